"""Schedules, jobs and restart policies start as many containers as they say."""

from collections import Counter, defaultdict
from typing import ClassVar

from tests.sim.cluster.feature import Feature

_CREATE = "service create -d --no-resolve-image --name"
_SCHEDULE = "--mode cron --schedule '* * * * *'"
_DELAY_SECONDS = 3
_SERVICES = {
    "cron": f"{_SCHEDULE} job:1",
    "cron-forbid": f"{_SCHEDULE} --time-zone Europe/Berlin web:1",
    "cron-replace": f"{_SCHEDULE} --schedule-overlap replace --schedule-deadline 20s web:1",
    "cron-batch": "--mode replicated-job --replicas 4 --max-concurrent 2 job:1",
    "cron-global": "--mode global-job job:1",
    "cron-never": "--restart-condition none crash:1",
    "cron-once": "--restart-condition on-failure job:1",
    "cron-thrice": f"--restart-max-attempts 2 --restart-delay {_DELAY_SECONDS}s crash:1",
}
_STARTS = {"cron-batch": 4, "cron-never": 1, "cron-once": 1, "cron-thrice": 3}
_AT_ONCE = {"cron": 1, "cron-forbid": 1, "cron-batch": 2}


class Cron(Feature):
    """Only a fault or a drain may repeat work, and nothing may exceed a restart policy."""

    rare_states = ("a job's task is repeated", "a scheduled run is skipped")
    procedures: ClassVar = {
        name: ["cluster 1 1 cron", f"n1$ {_CREATE} {name} {_SERVICES[name]}"]
        for name in ("cron", "cron-thrice")
    }

    @staticmethod
    def draw_lines(rng, managers, _hosts):
        while True:
            name, options = rng.choice(list(_SERVICES.items()))
            yield f"{rng.choice(managers)}$ {_CREATE} {name} {options}"

    def set_up(self):
        self._starts, self._completions = defaultdict(list), Counter()
        self._is_withdrawn = False
        for host in self.cluster.hosts.values():
            host.on_start.append(self._see_start)
            host.on_exit.append(self._see_exit)

    def announce(self, words):
        self._is_withdrawn |= words[0] == "node"

    @property
    def _is_exact(self):
        return not (self.cluster.faults or self._is_withdrawn)

    def _see_exit(self, config, code):
        self._completions[config.name.partition(".")[0]] += not code

    def _see_start(self, config):
        cluster, name = self.cluster, config.name.partition(".")[0]
        (starts := self._starts[name]).append(cluster.hosts["n1"].clock.wall())
        if len(starts) > _STARTS.get(name, len(starts)):
            cluster.reach("a job's task is repeated")
            if self._is_exact or name == "cron-never":
                cluster.violate(f"a task starts too often: {name}, {len(starts)} times")
        if not self._is_exact or len(starts) < 2:
            return
        if name in _AT_ONCE and len(cluster.list_running(f"{name}.")) > _AT_ONCE[name]:
            cluster.violate(f"too many tasks of a job run at once: {name}")
        if name == "cron-thrice" and starts[-1] - starts[-2] < 0.9 * _DELAY_SECONDS:
            cluster.violate("a restart does not wait for its delay")

    def repair_services(self, _manager):
        self._runs_before = self._completions["cron"]

    def _list_names(self, manager):
        names = self.cluster.require(manager, "service ls --format {{.Name}}").split()
        return [name for name in names if name in _SERVICES]

    def check(self, manager):
        cluster = self.cluster
        wanted = {"cron": self._runs_before + 1, "cron-batch": 4, "cron-once": 1}
        wanted["cron-global"] = len(cluster.hosts)
        if any(fault.kind == "advance-clock" for fault in cluster.faults):
            del wanted["cron"]  # Its next runs may have been made early.
        for name in self._list_names(manager):
            if self._completions[name] < wanted.get(name, 0):
                yield f"a job does not complete: {name}"
            if self._is_exact and len(self._starts[name]) < _STARTS.get(name, 0):
                yield f"a task is not restarted: {name}"
            if _SCHEDULE in _SERVICES[name]:
                runs = cluster.list(manager, f"service runs {name}")
                if any("left out" in run["Outcome"] for run in runs):
                    cluster.reach("a scheduled run is skipped")
                if len({run["Due"] for run in runs}) < len(runs):
                    yield f"a scheduled run is repeated: {runs}"
                if len(cluster.list_running(f"{name}.")) > 1:
                    yield f"scheduled runs overlap: {name}"

    def summarize(self, _manager):
        return {name: len(starts) for name, starts in self._starts.items()}

    def tear_down(self, manager):
        if names := self._list_names(manager):
            self.cluster.require(manager, f"service rm {' '.join(names)}")


FEATURE = Cron
