"""Judges from the machines and the faults which alerts are due, and which have no cause."""

from collections import Counter

from proto.objects import NodeAvailability, ReplicatedMode

NODE_SECONDS, SERVICE_SECONDS = 48, 58
"""The manual's times, and some for noticing and sending."""
_HOLD_SECONDS = 30
_PLANNED = frozenset({"restart", "reboot"})
_SUDDEN = frozenset({"unplug", "kill", "isolate", "pause"})


class Outages:
    """Is sampled once a second.

    Attributes:
        steady_seconds: for how long one leader has had a quorum, and no fault of its own.
    """

    def __init__(self, cluster):
        self._cluster, self._leader, self.steady_seconds = cluster, None, 0
        self._out, self._lacking, self._running, self._drained = Counter(), Counter(), set(), set()

    def _is_judged(self, service):
        return service.startswith(("pager", "route")) or not self._cluster.is_of_feature(service)

    def _is_steady(self, leader, faults):
        former, self._leader = self._leader, leader.store and (leader.program, leader.store.term)
        hit = {host for fault in faults for host in fault.hosts}
        hit |= {h for h in self._cluster.hosts.values() if not (h.node and h.node.agent)}
        if not former or former != self._leader or not leader.store.term or leader in hit:
            return False
        return all(fault.kind in _SUDDEN for fault in faults)

    def list_overdue(self):
        """Take a sample, and return the objects of which an open alert has to tell by now."""
        cluster, leader = self._cluster, self._cluster.find_leader()
        faults = [fault for fault in cluster.faults if fault.ended > cluster.loop.time()]
        self.steady_seconds = self.steady_seconds + 1 if self._is_steady(leader, faults) else 0
        if not leader.store:
            return []
        view = leader.store.view()
        drained = {n.name for n in view.nodes if n.spec.availability is NodeAvailability.DRAIN}
        self._drained |= drained
        planned = {h.name for f in cluster.faults if f.kind in _PLANNED for h in f.hosts}
        isolated = {host for fault in faults if fault.kind == "isolate" for host in fault.hosts}
        out = {
            f"node/{name}": NODE_SECONDS
            for name, host in cluster.hosts.items()
            if (not host.program or host in isolated) and name not in planned | self._drained
        }
        # When a node returns, its services get their time to recover anew.
        is_returning = any(0 <= cluster.loop.time() - fault.ended < 1 for fault in cluster.faults)
        for name in self._list_dark_services(view):
            if not (drained or is_returning) and planned.isdisjoint(
                h.name for f in faults for h in f.hosts
            ):
                out[f"service/{name}"] = SERVICE_SECONDS
        self._out = Counter({key: min(self._out[key] + 1, self.steady_seconds) for key in out})
        return [key for key, seconds in out.items() if self._out[key] > seconds]

    def _list_dark_services(self, view):
        running = [c for c in self._cluster.list_running() if c.is_serving]
        serving = Counter(c.service for c in running if c.config.id in self._running)
        self._running = {container.config.id for container in running}
        for service in view.services:
            name, mode, update = service.spec.name, service.spec.mode, service.update_status
            is_replicated = isinstance(mode, ReplicatedMode)
            is_updating = bool(update and update.state.is_active)
            self._lacking[name] += is_updating or not is_replicated or serving[name] < mode.replicas
            is_dark = is_replicated and mode.replicas and not serving[name]
            if is_dark and not is_updating and self._is_judged(name):
                yield name

    def _measure_faults(self, faults):
        """Return the longest time for which faults and the recovery from them have followed."""
        longest = began = ended = 0
        for fault in faults:
            began = fault.began if fault.began > ended else began
            ended = max(ended, min(2 * fault.ended - fault.began + 10, self._cluster.loop.time()))
            longest = max(longest, ended - began)
        return longest

    def has_right_clocks(self):
        """Tell whether no time of day has jumped, which shortens holds and silences."""
        hosts, faults = self._cluster.hosts.values(), self._cluster.faults
        return not any(h.clock.offset for h in hosts) and all("clock" not in f.kind for f in faults)

    def has_cause(self, rule, subject):
        """Tell whether anything has happened that justifies an alert."""
        cluster, (kind, _, name) = self._cluster, subject.partition("/")
        faults, host = cluster.faults, cluster.hosts.get(name)
        may_be_locked = "autolock" in cluster.features and (rule != "node-down" or len(faults) > 1)
        if faults and (may_be_locked or not self.has_right_clocks()):
            return True
        if rule in {"node-down", "quorum-lost", "quorum-at-risk"}:
            faults = [f for f in faults if not {host, *f.managers}.isdisjoint(f.hosts)]
            is_planned = len(faults) == 1 and faults[0].kind in _PLANNED
            return self._measure_faults(faults) >= _HOLD_SECONDS and not is_planned
        if rule == "state-not-stored":
            return any("disk" in fault.kind and host in fault.hosts for fault in faults)
        if kind == "service" and self._is_judged(name) and not self._drained:
            seconds = {"service-down": 40, "task-pending": 40, "route-down": 25, "crash-loop": 1}
            return self._lacking[name] + self._measure_faults(faults) >= seconds.get(rule, 0)
        return rule != "manager-locked"
