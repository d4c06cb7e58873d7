"""Keeps the tasks of a trial restore from reaching anything outside the cluster. Pure.

Their nodes set the rules, in each task's network namespace. A task for which that is not enough
waits. Only an isolated cluster loads this module.
"""

from __future__ import annotations

from msgspec.structs import replace

from manager.store.tables import View
from manager.store.volumes.replicated.rows import has_only_own_drivers
from proto.containers.capabilities import kernel_name
from proto.containers.hostaccess import host_access_of
from proto.objects import Driver, ServiceSpec, TaskSpec
from proto.sessions.assignments import ISOLATED_LABEL

_LOCAL_LOG_DRIVERS = frozenset({"", "json-file", "local", "none", "journald"})
_UNSAFE_CAPABILITIES = frozenset({"ALL", "CAP_NET_ADMIN", "CAP_SYS_ADMIN", "CAP_SYS_MODULE"})
_LOCAL_FILE_SYSTEMS = frozenset({"", "none", "bind", "tmpfs", "ext4", "xfs", "btrfs"})


def find_way_out(view: View, task: TaskSpec) -> str:
    """Say how a template would reach other machines despite its node's rules; "" if it cannot."""
    for place in task.networks:
        network = view.networks.get(place.target)
        if place.target == "host":
            return "it uses the host's network"
        if network is not None and network.spec.driver in {"macvlan", "ipvlan"}:
            return f"its network {network.spec.name} is part of the node's own"
    added = map(kernel_name, task.container.capability_add)
    if host_access_of(task.container.labels).has_host_ids or _UNSAFE_CAPABILITIES & set(added):
        return "its privileges would let it lift the isolation"
    return _find_outside_mount(task)


def _find_outside_mount(task: TaskSpec) -> str:
    if not has_only_own_drivers(task):
        return "it has a volume of a plugin"
    for mount in task.container.mounts:
        if mount.type == "bind" and mount.source.endswith((".sock", ".socket")):
            return f"it uses the host's socket {mount.source}"
        if mount.volume_driver.options.get("type", "") not in _LOCAL_FILE_SYSTEMS:
            return f"its volume at {mount.target} may be on another machine"
    return ""


def isolate_spec(view: View, spec: ServiceSpec) -> ServiceSpec:
    """Return a spec whose node isolates its tasks, and keeps their logs."""
    task = spec.task
    driver = task.log_driver or view.require_cluster().spec.task_log_driver
    if driver is not None and driver.name not in _LOCAL_LOG_DRIVERS:
        task = replace(task, log_driver=Driver(name="json-file"))
    return replace(spec, labels={**spec.labels, ISOLATED_LABEL: ""}, task=task)
