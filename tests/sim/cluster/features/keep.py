"""A user does all that can part a service from its local volume, and follows what waits advise."""

import contextlib
import json
import random
import re
import shutil
from types import SimpleNamespace
from unittest import mock

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from tests.sim.cluster.client import run_command
from tests.sim.cluster.data.database import get_databases
from tests.sim.cluster.data.journal import TARGET, Journal
from tests.sim.cluster.data.kernels import Kernels
from tests.sim.cluster.data.targets import Target
from tests.sim.cluster.features.member import Member
from tests.sim.cluster.models.restic import Restic
from tests.sim.cluster.models.tar import run_tar

_DATA = "keep_data"
_VOLUMES = (_DATA, _DATA, _DATA, "keep-shard-1", "keep-shard-2")
_LABELS = {"swarm.volume.writers": "one", "swarm.backup.method": "live"}
_SHARDS = "source=keep-shard-{{.Task.Slot}},target=" + TARGET
_SHARDS += "".join(f",volume-label={key}={value}" for key, value in _LABELS.items())
_COLLECTION = "/Shared/keep"


class Keep(Member):
    """`keep HOST VERB WORD…` calls `do_VERB`. `Journal` judges each write, and each task's start.

    The stack `keep` has a database, and `keep-shard` a volume for each replica. The seed draws
    whether a restricted user deploys the stack, and whether the cluster has a backup target.
    """

    rare_states = (
        "a task starts without the former data",
        "a wait ends with the trash",
        "a wait ends with a backup",
        "a wait ends with a copy",
        "a wait ends with an empty volume",
        "a database stays on its manager",
    )

    @staticmethod
    def draw_lines(rng, managers, hosts):
        while True:
            name, node = rng.choice(_VOLUMES), rng.choice(hosts)
            answer = f"answer {rng.choice(('restore', 'restore', 'empty'))}"
            deploy = f"deploy {rng.choice(('db', 'db', 'store'))}"
            back_up = rng.choice((f"back-up {name}", "rest"))
            weights = {
                (deploy,): 3,
                (f"{deploy} {node} {rng.choice(('', '', 'accept'))}",): 3,
                ("stop", f"prune {name}", "start"): 2,
                ("stop", f"rm {name} {rng.choice(('', '', '--purge'))}", "start"): 1,
                ("stop", f"rm {name}", f"untrash {name}", "start"): 1,
                ("unstack", f"prune {name}", rng.choice((f"untrash {name}", "rest")), deploy): 1,
                ("unstack", deploy): 1,
                (back_up, "stop", f"unmount {_DATA}", f"{deploy} {node}", "start", answer): 1,
                (f"scale {rng.choice((0, 1, 2, 'rm'))}",): 2,
                ("scale 2", "rest", "scale 1", "rest", "prune keep-shard-2", "scale 2", answer): 2,
                (f"migrate {name} {node}",): 3,
                (back_up, f"remove-node {name}", answer, rng.choice(("join", "rest"))): 3,
                (back_up, "stop", f"unmount {name}", "start", rng.choice((answer, "mount"))): 2,
                (back_up, f"boot-without {name}", rng.choice((answer, "mount"))): 1,
                (rng.choice(("join", "join", f"untrash {name}", "purge", answer)),): 4,
            }
            (verbs,) = rng.choices([*weights], weights.values())
            yield "\n".join(f"keep {rng.choice(managers)} {verb}".strip() for verb in verbs)

    @contextlib.contextmanager
    def install(self):
        self._rng, self._kernels = random.Random(f"{self.cluster.seed}/keep"), Kernels({})
        self._target = Target(self.cluster, "directory")
        self._restic = Restic(self.cluster.loop.network.sockets.get, file_seconds=0.05)
        with (
            self._kernels.install(),
            self._target.install(),
            mock.patch("worker.backups.restic.shutil", SimpleNamespace(which=str)),
            mock.patch("cli.commands.backupjobs._POLL_SECONDS_MIN", 0.9),
        ):
            yield

    def list_models(self, host):
        return self._kernels.list_models(host)

    def list_programs(self, host):
        """Scheduled backups freeze the tasks of other services."""
        return (
            get_databases(self.cluster).equip(host)
            | self._restic.programs
            | self._target.programs
            | {"tar": run_tar}
        )

    def set_up(self):
        super().set_up()
        cluster, self._host, self._bundle = self.cluster, "n1", None
        self._journal, self._service, self._unmounted = Journal(cluster), "db", {}
        self._has_target = self._rng.random() < 0.6
        if self._has_target:
            key = X25519PrivateKey.from_private_bytes(self._rng.randbytes(32))
            with mock.patch.object(X25519PrivateKey, "generate", return_value=key):
                cluster.require("n1", "backup-key keep.key")
            address = self._target.address
            cluster.require("n1", f"backup-target set {address} --recipient keep.key.pub")
        if self._rng.random() < 0.4:
            self._add_user()
        self.do_deploy("db")
        self.do_scale("2")
        self.do_rest()

    def _add_user(self):
        """Begin without workers, so that the user's database is on a manager."""
        self._bundle = self.cluster.root / "carol"
        for line in (
            *("user create carol", f"collection create {_COLLECTION}"),
            f"user update --default-collection {_COLLECTION} carol",
            f"grant create --subject carol --role full-control --collection {_COLLECTION}",
            "role create keep-images --action image.use",
            "grant create --subject carol --role keep-images --collection /",
            f"client create carol --user carol -o {self._bundle}",
        ):
            self.cluster.require("n1", line)
        for host in (host for host in self.cluster.hosts.values() if not host.store):
            self._remove_node(host.name)
        self.cluster.wait(2)

    def perform(self, words):
        self._host, verb, *rest = words
        getattr(self, f"do_{verb.replace('-', '_')}")(*rest)
        self._journal.check()

    def _run(self, line, host=None, bundle=None):
        cluster, host = self.cluster, host or self._host
        cluster.note(f"{host}$ {line}")
        outcome = run_command(cluster.loop, cluster.hosts[host], line, bundle)
        said = "" if "--format" in line else (outcome.errors + outcome.output).strip()[-600:]
        cluster.note(f"exit {outcome.code}", said=said)
        assert outcome.code != 125, outcome.errors
        assert "unknown command" not in outcome.errors, outcome.errors
        cluster.raise_violations()
        return outcome

    def _run_accepting(self, name, line, bundle=None):
        """Run a command by which the user accepts other data, unless it is plainly refused."""
        journal = self._journal
        was_excused = name in journal.excused
        journal.excused.add(name)
        outcome = self._run(line, bundle=bundle)
        if outcome.code and not was_excused and not self.cluster.faults:
            journal.excused.discard(name)
        elif line.startswith("stack deploy"):
            journal.excused.add(name)  # A task of the former version may have started meanwhile.
        return outcome

    def _find_holder(self, name):
        return next(iter(self._journal.find_holders(name)), "n1")

    def do_rest(self):
        self.cluster.wait(7)

    def do_deploy(self, service, node="", accepts=""):
        """Deploy the stack. Another name is a rename, and a node is a new constraint."""
        placement = {"constraints": [f"node.hostname=={node}"] if node else []}
        spec = {"image": "web:1", "volumes": [f"data:{TARGET}"], "deploy": {"placement": placement}}
        file = {"services": {service: spec}, "volumes": {"data": {"labels": _LABELS}}}
        (self.cluster.root / "keep.yml").write_text(json.dumps(file))
        line = "stack deploy -d --prune --resolve-image never -c keep.yml keep"
        if accepts:
            outcome = self._run_accepting(_DATA, f"{line} --accept leave-data", self._bundle)
        elif node and self._chooses_volume(service, node):
            outcome = self._run_accepting(_DATA, line, self._bundle)
        else:
            outcome = self._run(line, bundle=self._bundle)
        if not outcome.code:
            self._service = service
        return outcome

    def _chooses_volume(self, service, node):
        """Tell whether a constraint asks for its node's volume, or a new stack's for a new one."""
        journal = self._journal
        has_stack = self.cluster.committed.services.count("stack", "keep")
        is_new = not has_stack and journal.writer_names.get(_DATA) != f"keep_{service}"
        is_there = journal.list_directories(node, _DATA)
        return node != self._find_holder(_DATA) and (is_new or bool(is_there))

    def do_unstack(self):
        self._run("stack rm --detach=false keep")

    def do_stop(self):
        self._run(f"service stop -d keep_{self._service}")
        self._run("service stop -d keep-shard")
        self.cluster.wait(5)

    def do_start(self):
        self._run(f"service start -d keep_{self._service}")
        self._run("service start -d keep-shard")
        self.do_rest()

    def do_scale(self, replicas):
        if replicas == "rm":
            self._run("service rm keep-shard")
        elif self._run(f"service scale -d keep-shard={replicas}").code:
            options = f"--replicas {replicas} --mount '{_SHARDS}'"
            self._run(f"service create -d --no-resolve-image --name keep-shard {options} web:1")

    def do_prune(self, name):
        """Only this feature's volumes have the label, since the others' users expect no prune."""
        label = "label=swarm.backup.method=live"
        self._run(f"volume prune --all --force --filter {label} --node {self._find_holder(name)}")

    def do_rm(self, name, flag=""):
        holder = self._find_holder(name)
        if flag:
            self._journal.accept_loss_in(self._journal.list_directories(holder, name))
        self._run_accepting(name, f"volume rm {flag} --node {holder} {name}")

    def do_untrash(self, name):
        """The entry may be that of an earlier volume, which the user then has chosen."""
        if not self._journal.find_holders(name):
            self._run_accepting(name, f"volume trash restore {name}")

    def do_purge(self):
        journal = self._journal
        for host in journal.joined_at:
            journal.accept_loss_in(journal.list_directories(host, ".trash-*"))
        journal.excused.update(name for name in _VOLUMES if not journal.find_holders(name))
        if entries := self._run("volume trash ls -q").output.split():
            self._run(f"volume trash purge -f {' '.join(entries)}")
            journal.accept_loss()

    def do_migrate(self, name, node):
        self._run(f"volume migrate {name} {node}")

    def do_back_up(self, name):
        journal, holder = self._journal, self._find_holder(name)
        if self._has_target and journal.expected[name] and holder in journal.find_holders(name):
            is_done = not self._run(f"volume backup --node {holder} {name}").code
            if is_done and journal.find_holders(name) == [holder]:
                journal.backed_up.add(name)

    def do_unmount(self, name):
        """Take an unused volume's directory away behind the daemon's back."""
        journal, holder = self._journal, self._find_holder(name)
        host = self.cluster.hosts[holder]
        used = {m.source for c in host.machine.runtime.running().values() for m in c.mounts}
        for path in journal.list_directories(holder, name):
            if str(path / "_data") not in used and path not in self._unmounted:
                journal.accept_loss_in([path])
                aside = self.cluster.root / f"unmounted-{holder}-{name}"
                self._unmounted[path] = path.rename(aside)

    def do_boot_without(self, name):
        """Cut the power of a volume's node, which then starts without that disk."""
        host = self.cluster.hosts[self._find_holder(name)]
        if host.program:
            with self.cluster.disturb("unplug", [host], 1):
                host.kill(is_power_lost=True)
                self.do_unmount(name)
                self.cluster.wait(1)
                host.start()
            self.do_rest()

    def do_mount(self):
        while self._unmounted:
            path, aside = self._unmounted.popitem()
            if path.exists() or self._journal.find_holders(path.name):
                shutil.rmtree(aside)
            else:
                self._journal.excused.add(path.name)  # It may have been replaced since.
                aside.rename(path)

    def do_remove_node(self, name):
        holder = self._find_holder(name)
        if not self.cluster.hosts[holder].store:
            self._remove_node(holder)
            self.do_rest()

    def _remove_node(self, name):
        """The user has accepted the loss of what only that node has, once it is out."""
        self._give_up(name)
        self._journal.joined_at.pop(name, None)
        self._journal.accept_loss()
        self._run("leave", host=name)
        self._run(f"node rm --force {name}")

    def do_join(self):
        cluster, before = self.cluster, self.cluster.list_running("keep_")
        was_calm, count = cluster.is_calm() or not cluster.faults, len(cluster.faults)
        for name in sorted(cluster.hosts.keys() - self._journal.joined_at.keys())[:1]:
            token = self._run("join-token -q worker").output.strip() or "none"
            line = f"join --token {token} {cluster.hosts[self._host].address}"
            was_settled = was_calm and self._is_settled(before)
            if not self._run(line, host=name).code:
                self._journal.joined_at[name] = cluster.loop.time()
            self.do_rest()
            if was_settled and len(cluster.faults) == count:
                if cluster.list_running("keep_") != before:
                    cluster.violate(f"a join stops a database: {before[0].config.name}")
                if any(node.kept_volumes for node in cluster.committed.nodes):
                    cluster.reach("a database stays on its manager")

    def _is_settled(self, containers):
        """Tell whether one task runs, and nothing is about to replace it."""
        self.do_rest()
        state = self.cluster.committed
        tasks = [state.tasks.get(container.task) for container in containers]
        if len(tasks) != 1 or not tasks[0] or self.cluster.list_running("keep_") != containers:
            return False
        service = state.services.get(tasks[0].service_id)
        return service is not None and service.spec_version == tasks[0].spec_version

    def do_answer(self, choice):
        """Run the first or the last command that each waiting task names."""
        self.do_rest()
        names = self._run("service ls --format {{.Name}}").output.split()
        for service in (name for name in names if name.startswith("keep")):
            rows = self._run(f"service ps --no-trunc --format '{{{{.Error}}}}' {service}").output
            for text in dict.fromkeys(rows.splitlines()):
                if commands := re.findall(r"`swarm (volume [^`]+)`", text):
                    self._follow(text, commands[0] if choice == "restore" else commands[-1])

    def _follow(self, text, command):
        cluster, name = self.cluster, re.search(r"volume ([^,]+), which", text)[1]
        was_calm, count = (
            not cluster.faults and cluster.hosts[self._host].store,
            len(cluster.faults),
        )
        # The trash has all writes, and the other ways lose some.
        is_whole = "trash restore" in command
        outcome = self._run(command) if is_whole else self._run_accepting(name, command)
        ways = {"trash": "the trash", "--id": "a backup", "--from": "a copy"}
        way = next((way for word, way in ways.items() if word in command), "an empty volume")
        if not outcome.code:
            cluster.reach(f"a wait ends with {way}")
        elif was_calm and len(cluster.faults) == count and not self._is_hindered(outcome):
            cluster.violate(f"the command of a wait fails: {command}: {outcome.errors}")

    def _is_hindered(self, outcome):
        """Tell whether no node could run the restored service, for which the error has advice."""
        return "name a node with --node" in outcome.errors

    def repair(self):
        """The writes are judged before anything is repaired."""
        self._journal.check()
        super().repair()
        for name in self.cluster.hosts.keys() - self._journal.joined_at.keys():
            self._journal.joined_at[name] = self.cluster.loop.time()

    def repair_services(self, manager):
        self._host = manager
        if self._bundle:
            self.cluster.require(manager, "access update --schedule-on-managers")
            renewal = f"client create --renew carol --user carol -o {self._bundle}2"
            self.cluster.require(manager, renewal)  # The CA may have been rotated.
            self._bundle = self._bundle.with_name("carol2")
        self.cluster.settle(self._deploy_plainly)

    def _deploy_plainly(self, _cluster, manager):
        self._host = manager
        if self.do_deploy(self._service).code:
            yield "the stack cannot be deployed"
        self._run(f"service scale -d keep_{self._service}=1")

    def check(self, manager):
        self._host = manager
        self.do_answer("restore")
        self._journal.check()
        # A long wait for a volume pauses the update, and tasks keep the former constraints.
        if '"paused"' in self._run(f"service inspect keep_{self._service}").output:
            self._run(f"service update -d --resume keep_{self._service}")
        if len(self.cluster.list_running("keep_")) != 1:
            yield "the database does not run"

    def tear_down(self, manager):
        self.cluster.run(manager, "stack rm keep")
        self.cluster.run(manager, "service rm keep-shard")
        if self._has_target:
            self.cluster.require(manager, "backup-target rm")


FEATURE = Keep
