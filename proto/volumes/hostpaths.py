"""The absolute paths that services write to, and what nodes say of them. Pure."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Mapping
from enum import StrEnum

import msgspec

from proto.ids import NodeID
from proto.objects import ServiceSpec, is_global
from proto.services.choices import VOLUME_STAY

HOME_LABEL = "swarm.placement.home"
"""The service label with the constraint that the leader has added to keep a project together."""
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


def list_paths(spec: ServiceSpec, *, only_written: bool) -> set[str]:
    """Return the sources of a service's bind mounts that may hold its data."""
    mounts = (m for m in spec.task.container.mounts if m.type == "bind" and "{{" not in m.source)
    paths = (posixpath.normpath(m.source) for m in mounts if m.keeps_writes or not only_written)
    return {path for path in paths if path.startswith("/") and not _SYSTEM.fullmatch(path)}


def list_tied_paths(spec: ServiceSpec) -> set[str]:
    """Return the writable paths that tie a service to its node, unless they are `SHARED` there."""
    is_free = is_global(spec.mode) or spec.labels.get(VOLUME_STAY.label) == "false"
    return set() if is_free else list_paths(spec, only_written=True)


def reads_docker(spec: ServiceSpec) -> bool:
    """Tell whether a service mounts Docker's socket, which shows only one node's containers."""
    return any(m.type == "bind" and m.source in _DOCKER_SOCKETS for m in spec.task.container.mounts)
