"""The absolute paths that services write to, and what nodes say of them. Pure."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Mapping
from enum import StrEnum

import msgspec
from msgspec.structs import replace

from proto.ids import NodeID
from proto.objects import PortMode, ReplicatedMode, ServiceSpec, is_global
from proto.services.choices import STOPPED, VOLUME_STAY

HOME_LABEL = "swarm.placement.home"
"""The service label with the constraint that the leader has added to keep it with its paths."""
PATHS_MAX = 500
_DOCKER_SOCKETS = frozenset({"/run/docker.sock", "/var/run/docker.sock", "/run/swarm/docker.sock"})
_SYSTEM = re.compile(
    r"/|/(etc|var|run|var/run|var/log|var/lib|tmp)|.*\.sock(et)?"
    r"|/(proc|sys|dev|boot|s?bin|lib(64)?|usr/(s?bin|lib(64)?|share/zoneinfo))(/.*)?"
    r"|/etc/(localtime|timezone|passwd|group|hosts|hostname|machine-id|resolv.conf|os-release)"
    r"|/etc/ssl/certs(/.*)?|/var/lib/(docker|swarm)(/.*)?|/tmp/\.X11-unix(/.*)?"
    r"|(/var)?/run/(udev|dbus|systemd|user|swarm|containerd)(/.*)?"
)
"""What each node has its own of."""


class PathState(StrEnum):
    """What a node has at a path."""

    MISSING = "missing"
    EMPTY = "empty"
    DATA = "data"
    SHARED = "shared"
    """A socket, a device or a network file system, which ties no task to this node."""


class PathReport(msgspec.Struct, frozen=True):
    """A path on one node; `changed_at` is the newest change that the node has found."""

    state: PathState = PathState.MISSING
    changed_at: float = 0.0


PathReports = Mapping[NodeID, Mapping[str, PathReport]]
"""The answers of the nodes that have responded."""


def may_hold_data(path: str) -> bool:
    """Tell whether a path of a node is absolute, and neither a system path nor a socket."""
    return path.startswith("/") and not _SYSTEM.fullmatch(posixpath.normpath(path))


def list_paths(spec: ServiceSpec, *, only_written: bool) -> set[str]:
    """Return the sources of a service's bind mounts that may hold its data."""
    mounts = (m for m in spec.task.container.mounts if m.type == "bind" and "{{" not in m.source)
    paths = (posixpath.normpath(m.source) for m in mounts if m.keeps_writes or not only_written)
    return {path for path in paths if may_hold_data(path)}


def list_tied_paths(spec: ServiceSpec) -> set[str]:
    """Return the writable paths that tie a service to its node, unless they are `SHARED` there."""
    is_free = is_global(spec.mode) or spec.labels.get(VOLUME_STAY.label) == "false"
    return set() if is_free else list_paths(spec, only_written=True)


def reads_docker(spec: ServiceSpec) -> bool:
    """Tell whether a service mounts Docker's socket, which shows only one node's containers."""
    return any(m.type == "bind" and m.source in _DOCKER_SOCKETS for m in spec.task.container.mounts)


def count_replicas(spec: ServiceSpec) -> int:
    """Return how many replicas a service has, or gets back when it is started; else 1."""
    return (
        (spec.mode.replicas or STOPPED.of(spec.labels))
        if isinstance(spec.mode, ReplicatedMode)
        else 1
    )


def asks_for_spread(spec: ServiceSpec) -> bool:
    """Tell whether a spec wants its replicas on several nodes, and so storage on each of them."""
    placement, ports = spec.task.placement, spec.endpoint.ports if spec.endpoint else ()
    has_host_port = any(port.publish_mode is PortMode.HOST for port in ports)
    is_asked = placement.max_replicas_per_node or placement.spread_preferences or has_host_port
    return bool(is_asked) and count_replicas(spec) > 1


def describe_tie(spec: ServiceSpec) -> str:
    """Return the end of a sentence that explains the leader's constraint; "" without one."""
    paths, node = list_tied_paths(spec), spec.labels.get(HOME_LABEL, "").partition("==")[2]
    return f": its data in {min(paths)} is on node {node}" if paths and node else ""


def pin(spec: ServiceSpec, constraint: str) -> ServiceSpec:
    """Return a spec with a constraint that is marked as the leader's."""
    spec = unpin(spec)
    placement = replace(
        spec.task.placement, constraints=(*spec.task.placement.constraints, constraint)
    )
    labels = {**spec.labels, HOME_LABEL: constraint}
    return replace(spec, labels=labels, task=replace(spec.task, placement=placement))


def unpin(spec: ServiceSpec) -> ServiceSpec:
    """Return a spec without that constraint."""
    if HOME_LABEL not in spec.labels:
        return spec
    labels, constraints = dict(spec.labels), list(spec.task.placement.constraints)
    if (own := labels.pop(HOME_LABEL)) in constraints:
        constraints.reverse()
        constraints.remove(own)
        constraints.reverse()
    placement = replace(spec.task.placement, constraints=tuple(constraints))
    return replace(spec, labels=labels, task=replace(spec.task, placement=placement))
