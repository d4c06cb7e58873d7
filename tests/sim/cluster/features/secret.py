"""A secret is rotated, and each container ends up with the last value."""

import itertools

from tests.sim.cluster.feature import Feature


class Secret(Feature):
    """`secret HOST VALUE` stores a new value; `secret HOST back` is a rollback."""

    @staticmethod
    def draw_lines(rng, managers, _hosts):
        for number in itertools.count(1):
            yield f"secret {rng.choice(managers)} password-{number}"
            others = (
                "secret %s back",
                f"%s$ service update -d --file-update {rng.choice(('swap', 'roll'))} secret",
                *("%s$ service restart -d secret", "%s$ secret rm key"),
            )
            yield rng.choice(others) % rng.choice(managers)

    def set_up(self):
        self._file, self._possible = self.cluster.root / "secret", {(("password-0",), 0)}
        self._file.write_text("password-0")
        self.cluster.require("n1", f"secret create --keep-versions 20 key {self._file}")
        options = "-d --no-resolve-image --name secret --replicas 2 --secret key"
        self.cluster.require("n1", f"service create {options} web:1")

    def perform(self, words):
        host, value = words
        self._file.write_text(value)
        if value == "back":
            is_done = not self.cluster.run(host, "secret rollback key").code
            histories = {(values, max(index - 1, 0)) for values, index in self._possible}
        else:
            is_done = self.cluster.attempt(host, f"secret update key {self._file}")
            histories = {((*values, value), len(values)) for values, _ in self._possible}
        self._possible = histories if is_done else histories | self._possible

    def check(self, manager):
        if '"paused"' in self.cluster.require(manager, "service inspect secret"):
            self.cluster.require(manager, "service update -d --force secret")
        seen = [
            file.data.decode()
            for host in self.cluster.hosts.values()
            for container, config in host.machine.runtime.running().items()
            for file in host.machine.runtime.files[container]
            if config.name.startswith("secret.") and file.target.endswith("/key")
        ]
        if seen not in [[values[index]] * 2 for values, index in self._possible]:
            yield f"tasks have the wrong secret: {seen}, not {sorted(self._possible)}"
        for host in self.cluster.hosts.values():
            files, real = host.disk.files, host.config.worker_dir.glob("worker.db*")
            contents = [*map(files.content, files.paths()), *(path.read_bytes() for path in real)]
            if any(b"password-" in content for content in contents):
                yield f"a secret is on a disk in the clear: {host.name}"


FEATURE = Secret
