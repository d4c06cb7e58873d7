"""Nothing is disturbed without a reason: no node marked down, and no task replaced."""

import math
import posixpath
from itertools import pairwise

from msgspec.structs import asdict

from proto.objects import (
    Node,
    NodeAvailability,
    NodeRole,
    NodeState,
    Service,
    Task,
    file_version_id,
    spec_version_id,
)
from proto.states import TaskState

_HARMLESS = frozenset(
    {"advance-clock", "rewind-clock", "reform", "rough", "interrupt"}
    | {"slow-kernel", "slow-threads", "slow-runtime"}
)
"""These faults silence no node."""
_STOPS = frozenset({"kill", "unplug", "restart", "reboot"})
_STALLS = frozenset({"pause", "pause-until-down", "slow-cpu"})
_DISK_FAULTS = frozenset({"slow-disk", "fill-disk", "fail-disk", "fail-memory"})
_LINK_FAULTS = frozenset({"cut", "cut-until-down", "isolate", "lag", "reset", "fail-writes"})
_BLIPS = frozenset({"kill", "restart", "reset", "isolate", "pause"})
_BLIP_SECONDS_MAX = 0.2
_OUTAGE_NODES_MIN = 3
_OUTAGE_SECONDS_MIN = 5.0
"""After a shorter one, the nodes that return in time have not been silent."""
_SLOW_OUTAGE_SECONDS_MIN = 20.0
"""The same after an earlier fault, which may have lengthened the timeouts."""
_OUTAGE_WAIT_SECONDS = {"black-out": 16.0, "disconnect": 30.0}
"""For so long the manual promises to wait for nodes that go silent together."""
_YOUNG_SECONDS = 10.0
"""For so long after its start, a manager takes any outage for one of the power."""
_EVICTION_SECONDS = 5.0
"""So long after a change of a node, tasks may still leave the nodes that they must not use."""


class Stability:
    """Watches all services and nodes of every story."""

    def __init__(self, cluster):
        self._cluster, self._began = cluster, cluster.loop.time()
        self._node_changed_at, self._former_templates = -math.inf, {}
        cluster.on_change.append(self._see_change)

    def _see_change(self, old, new):
        # The previous spec does not tell, since it skips a version that has not passed.
        if isinstance(old, Service) and new and old.spec.task != new.spec.task:
            self._former_templates[old.id] = old.spec.task
        if isinstance(old, Node) and new and (old.spec, old.role) != (new.spec, new.role):
            self._node_changed_at = self._cluster.loop.time()
        if isinstance(old, Node) and new and old.status.state is not NodeState.DOWN:
            if new.status.state is NodeState.DOWN and not self._may_be_down(new):
                self._cluster.violate(f"a healthy node is marked down: {new.name}")
        elif isinstance(old, Task) and new and is_stopped(old, new) and self._is_needless(new):
            self._cluster.violate(f"an update replaces a task with its like: {new.id}")

    def _may_be_down(self, node):
        cluster, host = self._cluster, self._cluster.hosts.get(node.name)
        faults = [f for f in cluster.list_recent_faults() if f.kind not in _HARMLESS]
        if cluster.features.keys() & {"member", "keep"} or cluster.was_locked():
            return True
        if all(map(_is_blip, faults)) and _are_apart(faults):
            return False
        wait = len(faults) == 1 and _OUTAGE_WAIT_SECONDS.get(faults[0].kind)
        if wait and len(cluster.hosts) >= _OUTAGE_NODES_MIN:
            if faults[0].kind == "disconnect" and self._is_brief(faults[0]):
                return True
            if any(f.kind == "reform" and f.ended > faults[0].began for f in cluster.faults):
                return True  # Only the first leader after an outage knows of it.
            if faults[0].began < self._began + _YOUNG_SECONDS:
                wait = _OUTAGE_WAIT_SECONDS["black-out"]
            is_drained = node.spec.availability is NodeAvailability.DRAIN
            return is_drained or cluster.loop.time() > faults[0].began + wait
        # A fault omits the role of a manager that was down when it began.
        has_disk_fault = any(f.kind in _DISK_FAULTS and host in f.hosts for f in faults)
        return (
            (has_disk_fault and node.role is NodeRole.MANAGER)
            or _is_stopped_manager_cut(faults)
            or any(_can_silence(fault, host, is_alone=len(faults) == 1) for fault in faults)
        )

    def _is_brief(self, outage):
        is_first = all(f is outage or f.kind in _HARMLESS for f in self._cluster.faults)
        return outage.seconds < (_OUTAGE_SECONDS_MIN if is_first else _SLOW_OUTAGE_SECONDS_MIN)

    def _is_needless(self, task):
        """Tell whether an update has stopped a task for another that will be the same."""
        view = self._cluster.committed
        service = view.services.get(task.service_id)
        if not (service and service.update_status and service.update_status.state.is_active):
            return False
        if self._cluster.loop.time() < self._node_changed_at + _EVICTION_SECONDS:
            return False
        spec = find_spec(view, task)
        if task.spec_version == service.spec_version or _has_swapped_files(task, spec):
            return False
        # After a real change in between, the tasks get the grants of the last author.
        is_direct = self._former_templates.get(service.id) == spec.task
        is_same = is_direct or spec.task.ownership == service.spec.task.ownership
        is_same = is_same and _describe_tasks(view, spec) == _describe_tasks(view, service.spec)
        # A later version may have gone back to this one, after its successor was started.
        is_replaced_by_present = any(
            other.spec_version == service.spec_version and other.desired_state <= TaskState.RUNNING
            for other in view.tasks.find("slot", (service.id, task.slot))
            if other.moved_from != task.node_id
        )
        return is_same and is_replaced_by_present and is_usable(view.nodes.get(task.node_id))


def _can_silence(fault, host, *, is_alone):
    """Tell whether a fault is a reason to mark a host down. The managers' own troubles are none."""
    if fault.kind in _DISK_FAULTS:
        return host in fault.hosts and host in fault.managers
    if host in fault.hosts or fault.kind not in _STOPS | _STALLS | _LINK_FAULTS:
        return True
    others = set(fault.managers) - set(fault.hosts)
    has_other_way = is_alone and 2 * len(others) > len(fault.managers)
    return fault.kind in _LINK_FAULTS and len(others) < len(fault.managers) and not has_other_way


def _is_stopped_manager_cut(faults):
    """Tell whether a manager's link was cut while it was down, so that the fault omits its role."""
    managers = {manager for fault in faults for manager in fault.managers}
    cuts = (fault for fault in faults if fault.kind in _LINK_FAULTS)
    return any(managers.difference(cut.managers).intersection(cut.hosts) for cut in cuts)


def _is_blip(fault):
    """Tell whether a fault silences only a worker, and for far less than its timeout."""
    is_brief = fault.kind in _BLIPS and 0 < fault.seconds <= _BLIP_SECONDS_MAX
    return is_brief and set(fault.hosts).isdisjoint(fault.managers)


def _are_apart(faults):
    return all(later.began >= former.ended + 1 for former, later in pairwise(faults))


def is_stopped(old, new):
    """Tell whether a change tells a running task to shut down."""
    was_wanted = old.desired_state is new.status.state is TaskState.RUNNING
    return was_wanted and new.desired_state is TaskState.SHUTDOWN


def is_usable(node):
    """Tell whether a node gives no reason to move its tasks."""
    is_ready = node and node.status.state is NodeState.READY and not node.absence
    return is_ready and node.spec.availability is not NodeAvailability.DRAIN


def find_spec(view, task):
    """Return the version of its service's spec that a task has."""
    return view.spec_versions.get(spec_version_id(task.service_id, task.spec_version)).spec


def _has_swapped_files(task, spec):
    container = spec.task.container
    named = {file_version_id(row.secret_id, row.version) for row in container.secrets}
    named |= {file_version_id(row.config_id, row.version) for row in container.configs}
    return task.status.is_outdated or named != set(task.status.files or ())


def _describe_tasks(view, spec):
    """Return what a spec's containers get, without its spelling and its author."""
    template = asdict(spec.task)
    container = template["container"] = asdict(spec.task.container)
    template["ownership"] = spec.task.ownership and spec.task.ownership.collection
    for kind, folder in (("secret", "/run/secrets"), ("config", "/")):
        container[f"{kind}s"] = [
            (
                posixpath.join(folder, row.file.name),
                (row.file.uid, row.file.gid, row.file.mode, key := getattr(row, f"{kind}_id")),
                getattr(view.file_versions.get(file_version_id(key, row.version)), "data", None),
            )
            for row in getattr(spec.task.container, f"{kind}s")
        ]
    for key in ("env", "mounts", "secrets", "configs", "capability_add", "capability_drop"):
        container[key] = sorted(container[key], key=repr)
    ports = spec.endpoint.ports if spec.endpoint else ()
    return template, [port for port in ports if port.publish_mode.value == "host"]
