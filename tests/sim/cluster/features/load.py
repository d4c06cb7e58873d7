"""An autoscaled service follows its load."""

from typing import ClassVar

from tests.sim.cluster.feature import Feature

_REPLICAS = {"0.2": 1, "0.8": 2, "1.3": 3, "9": 4}


class Load(Feature):
    """`load CPUS` is the work that the running tasks share; each should use half a CPU."""

    rare_states = ("a service scales to its maximum",)
    procedures: ClassVar = {"autoscale": ["cluster 1 1 load", "load 1.3"]}

    @staticmethod
    def draw_lines(rng, managers, _hosts):
        others = ("restart -d", "rollback -d", "explain", "update -d --replicas 9", "ps")
        while True:
            yield f"load {rng.choice(list(_REPLICAS))}"
            yield f"{rng.choice(managers)}$ service {rng.choice(others)} load"

    def set_up(self):
        self._cpus = "0.2"
        rule = "--autoscale min=1,max=4,cpu=50%,up=5s,down=10s"
        self.cluster.require("n1", f"service create -d --no-resolve-image --name load {rule} web:1")
        self.cluster.repeat(0.5, self._work)

    def _work(self):
        containers = self.cluster.list_running("load.")
        for container in containers:
            seconds = 0.5 * float(self._cpus) / len(containers)
            container.host.machine.runtime.cpu_seconds[container.config.id] += seconds
            if int(container.config.name.split(".")[1]) == 4:
                self.cluster.reach("a service scales to its maximum")

    def perform(self, words):
        (self._cpus,) = words

    def summarize(self, _manager):
        return len(self.cluster.list_running("load."))

    def check(self, manager):
        if (count := self.summarize(manager)) != _REPLICAS[self._cpus]:
            yield f"a service does not follow its load: {count} tasks for {self._cpus} CPUs"

    def tear_down(self, manager):
        self.cluster.require(manager, "service rm load")


FEATURE = Load
