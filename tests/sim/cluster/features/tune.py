"""An administrator changes the cluster's settings and its CA, often several times in a row."""

from proto.objects import NodeState, Service
from tests.sim.cluster.feature import Feature

_HEARTBEAT_SECONDS = (1, 1, 2, 300)
_SETTINGS = (
    *("update --election-tick 10", "update --election-tick 30", "update --outage-wait 1m"),
    *("update --cert-expiry 2h", "update --cert-expiry 2160h", "ca --rotate -q", "ca --rotate -q"),
)
_UPDATE = "service update -d --no-resolve-image"
_SPARE_SECONDS = 25
"""For an election, and the time that a new leader gives its nodes."""
_PRIVILEGED = "swarm.privileged"


class Tune(Feature):
    """A setting holds from the moment when its command succeeds."""

    is_alone = True
    likes = ("secret",)
    rare_states = ("a node is Down after a new heartbeat period", "a rollback is refused")

    @staticmethod
    def draw_lines(rng, managers, hosts):
        while True:
            user = f"{rng.choice(managers)}$"
            match rng.randrange(4):
                case 0:
                    for seconds in rng.sample(_HEARTBEAT_SECONDS, 2):
                        yield f"{user} update --dispatcher-heartbeat {seconds}s\nwait 3"
                    yield f"after 1 unplug {rng.choice(hosts)} for 36\nwait 36"
                case 1:
                    yield "\n".join([f"{user} {rng.choice(_SETTINGS)}"] * rng.randint(1, 5))
                case _:
                    image = rng.choice(("web:1", "crash:1"))
                    changes = (
                        f"{_UPDATE} --privileged --image web:2 tune",
                        f"{_UPDATE} --privileged=false --image {image} tune",
                        f"update --allow {rng.choice(('none', 'none', 'privileged'))}",
                        "service rollback -d tune",
                    )
                    yield "\n".join(f"{user} {line}" for line in rng.sample(changes, 2))

    def set_up(self):
        cluster, self._periods = self.cluster, []
        options = "--name tune --privileged --update-failure-action rollback"
        cluster.require("n1", "update --allow privileged")
        cluster.require("n1", f"service create -d --no-resolve-image {options} web:1")
        cluster.wait(2)
        cluster.on_change.append(self._see_change)
        cluster.repeat(1.0, self._watch_nodes)

    def _see_change(self, old, new):
        if not (isinstance(old, Service) and new and new.spec.name == "tune"):
            return
        is_allowed = "privileged" in self.cluster.committed.cluster.spec.allowed
        is_privileged = new.spec.task.container.labels.get(_PRIVILEGED) == "true"
        if is_privileged and not is_allowed and new.spec.task != old.spec.task:
            self.cluster.violate("a service gets privileges that the cluster does not allow")
        if new.update_status and "privileged" in new.update_status.message:
            self.cluster.reach("a rollback is refused")

    def _watch_nodes(self):
        """A node that dies alone is Down after three heartbeats."""
        cluster, now, view = self.cluster, self.cluster.loop.time(), self.cluster.committed
        self._periods.append((now, view.cluster.spec.dispatcher_heartbeat_ns / 1e9))
        faults = [fault for fault in cluster.list_recent_faults() if fault.kind != "rough"]
        if [fault.kind for fault in faults] != ["unplug"] or (fault := faults[0]).ended <= now:
            return
        if fault.hosts[0].address not in cluster.loop.network.off:
            return  # The end of another fault has started it.
        period = max(seconds for at, seconds in self._periods if at > fault.began - 2)
        has_quorum = 2 * len(set(fault.managers) - set(fault.hosts)) > len(fault.managers)
        if has_quorum and now > fault.began + 3 * period + _SPARE_SECONDS:
            (node,) = (node for node in view.nodes if node.name == fault.hosts[0].name)
            if node.status.state is not NodeState.DOWN:
                cluster.violate(f"a dead node is not marked down: {node.name}")
            elif any(seconds > period for _, seconds in self._periods):
                cluster.reach("a node is Down after a new heartbeat period")

    def repair_services(self, manager):
        self.cluster.require(manager, "update --dispatcher-heartbeat 1s --election-tick 10")
        self.cluster.require(manager, f"{_UPDATE} --privileged=false --force --image web:3 tune")

    def check(self, _manager):
        found = [
            (c.config.argv, c.config.is_privileged) for c in self.cluster.list_running("tune.")
        ]
        if found != [(("/web", "3"), False)]:
            yield f"a service does not run as specified: tune has {found}"


FEATURE = Tune
