"""A local volume moves between nodes, with all kinds of services that mount it."""

import json
from typing import ClassVar

from tests.sim.cluster.feature import Feature
from tests.sim.cluster.models.imagestore import install_store
from tests.support.mockregistry import layer

_DB = {"image": "move:1", "volumes": ["data:/data"]}
_INIT = {"image": "job:1", "volumes": ["data:/init"], "restart": "on-failure"}
_VERSIONS = {
    "plain": {"db": _DB},
    "renamed": {"store": _DB},
    "broken": {"web": {"image": "crash:1"}},
}


class Move(Feature):
    """`move HOST to NODE`, `move HOST deploys VERSION` and `move HOST backs-up`.

    The database's image is in the cluster's store, and `init` prepares its volume once.
    """

    needs, likes = ("replica",), ("backup",)
    rare_states = ("a local volume moves",)
    procedures: ClassVar = {"move": ["cluster 1 1 replica move", "move n1 to n1", "move n1 to n2"]}

    @staticmethod
    def draw_lines(rng, managers, hosts):
        while True:
            verbs = (
                f"to {rng.choice(hosts)}",
                f"deploys {rng.choice(list(_VERSIONS))}",
                "backs-up",
            )
            yield f"move {rng.choice(managers)} {rng.choice(verbs)}"

    def install(self):
        return install_store(self.cluster)

    def set_up(self):
        cluster, archive = self.cluster, self.cluster.root / "move.tar"
        archive.write_bytes(layer({"move": b""}))
        cluster.require("n1", f"""image import -c 'CMD ["/web"]' {archive} move:1""")
        cluster.require("n1", "image publish move:1")
        self._deploy("n1", "plain")
        cluster.wait(6)
        for host in cluster.hosts.values():
            host.on_start.append(self._see_start)

    def _see_start(self, config):
        if config.name.startswith("move_init."):
            self.cluster.violate("a service that has finished runs again: move_init")

    def _deploy(self, host, version):
        volumes = {
            "data": {"labels": {"swarm.backup.method": "stop", "swarm.volume.writers": "one"}}
        }
        file, services = self.cluster.root / "move.yml", _VERSIONS[version] | {"init": _INIT}
        file.write_text(json.dumps({"services": services, "volumes": volumes}))
        self.cluster.attempt(host, f"stack deploy -d --prune -c {file} move")

    def _run(self, host, line):
        """Tell whether a command has succeeded, as it must unless something is in its way."""
        features = self.cluster.features
        if any(features[name].is_hindered() for name in features.keys() & {"replica", "backup"}):
            return not self.cluster.run(host, line).code
        return self.cluster.attempt(host, line)

    def perform(self, words):
        match words:
            case [host, "deploys", version]:
                self._deploy(host, version)
            case [host, "backs-up"] if "backup" in self.cluster.features:
                self._run(host, "volume backup move_data")
            case [host, "to", node] if self._run(host, f"volume migrate move_data {node}"):
                self.cluster.reach("a local volume moves")
                if not self.cluster.faults and set(self.summarize(host)) - {node}:
                    self.cluster.violate(f"a task has not moved with its volume: {node}")

    def repair_services(self, manager):
        self._deploy(manager, "plain")

    def summarize(self, _manager):
        return [c.host.name for c in self.cluster.list_running("move_") if c.is_serving]

    def check(self, _manager):
        if (found := [c.service for c in self.cluster.list_running("move_")]) != ["move_db"]:
            yield f"a stack has the wrong services: {found}"


FEATURE = Move
