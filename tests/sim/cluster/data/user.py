"""What the users of backups and of replicated volumes have in common."""

import contextlib
import json
import random
from unittest import mock

from tests.sim.cluster.feature import Feature

from .database import get_databases


class VolumeUser(Feature):
    """`FEATURE HOST VERB WORD…` calls the method `do_VERB`, whose commands run on that host."""

    refusals = ()

    def __init__(self, cluster):
        super().__init__(cluster)
        self.databases, self.host = get_databases(cluster), "n1"
        self.rng = random.Random(f"{cluster.seed}/{type(self).__name__}")

    def install(self):
        """Let commands ask for progress less often, which would take most of the CPU."""
        return mock.patch("cli.commands.backupjobs._POLL_SECONDS_MIN", 0.9)

    def perform(self, words):
        self.host, verb, *rest = words
        getattr(self, f"do_{verb.replace('-', '_')}")(*rest)

    def run(self, line):
        """Run a command that may fail."""
        self.cluster.note(f"{self.host}$ {line}")
        outcome = self.cluster.run(self.host, line)
        assert outcome.code != 125, outcome.errors
        said = (outcome.errors or outcome.output).strip()[-400:]
        self.cluster.note(f"exit {outcome.code}", said="" if "--format" in line else said)
        return outcome

    def attempt(self, line):
        """Run a valid command. Without faults, it may fail only for one of the `refusals`."""
        cluster, count = self.cluster, len(self.cluster.faults)
        was_calm = cluster.is_calm() and cluster.hosts[self.host].store
        outcome = self.run(line)
        is_refused = any(text in outcome.errors for text in self.refusals)
        if was_calm and len(cluster.faults) == count and not (is_refused or self.is_hindered()):
            self.insist(outcome)
        return outcome

    def is_hindered(self):
        """Tell whether the story has put something other than a fault of a node in the way."""
        return self.databases.is_hindered

    def record(self, words, _outcome):
        self.databases.is_hindered |= "--availability" in words and "active" not in words

    @contextlib.contextmanager
    def unplug(self, host):
        with self.cluster.disturb("unplug", [host]):
            host.kill(is_power_lost=True)
            yield
            host.start()

    def insist(self, outcome):
        """Fail the story unless a command has succeeded."""
        if outcome.code:
            self.cluster.violate(f"a command fails in a healthy cluster: {outcome.errors}")
            self.cluster.raise_violations()
        return outcome.output

    def list_rows(self, line):
        """Return the rows of a list; none if the command fails."""
        return list(map(json.loads, self.run(f"{line} --format json").output.splitlines()))

    def do_try(self, *words):
        self.run(" ".join(words))

    def do_wrong(self, *words):
        if not self.run(" ".join(words)).code:
            self.cluster.violate(f"a wrong command succeeds: {' '.join(words)}")

    def deploy(self, stack, volumes, **service):
        """Deploy the service `db` with some volumes, which are given as in a compose file."""
        for name in volumes:
            self.databases.add_volume(f"{stack}_{name}")
        mounts = [f"{name}:/srv/{stack}_{name}" for name in volumes]
        services = {"db": {"image": "web:1", "volumes": mounts, **service}}
        file = self.cluster.root / f"{stack}.yml"
        file.write_text(json.dumps({"services": services, "volumes": volumes}))
        return self.run(f"stack deploy -d --resolve-image never -c {file} {stack}")

    def await_writer(self, name, hosts=None):
        """Wait until the task of a healthy cluster writes to a volume."""
        for _ in range(60):
            self.cluster.wait(0.5)
            if self.databases.writers.get(name) in (hosts or self.cluster.hosts):
                return
        self.cluster.violate(f"nothing writes to a volume: {name}")

    def await_down(self, name):
        """Wait for a while until a node is shown as down."""
        for _ in range(5):
            self.cluster.wait(4)
            outcome = self.run(f"node inspect --format {{{{.Status.State}}}} {name}")
            if outcome.code or "down" in outcome.output:
                return
