"""What a service's containers may have of their nodes: devices, namespaces, everything. Pure.

These are labels of the container, as every client and compose file can set them, and the stock
client drops fields that it does not know. A cluster refuses them unless its policy allows each kind
(`swarm update --allow`). The labels of an image mean nothing here.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from proto.errors import InvalidError

PRIVILEGED = "swarm.privileged"
DEVICES = "swarm.devices"
GPUS = "swarm.gpus"
NAMESPACES: Mapping[str, str] = {kind: f"swarm.{kind}" for kind in ("ipc", "pid", "uts")}
"""The label for each namespace of the node that a container can share."""

ALLOWABLE = ("privileged", "devices", *(f"host-{kind}" for kind in NAMESPACES))
"""The words of a cluster's policy."""

DEVICES_MAX = 64
ALL_GPUS = "all"
_DIGITS_MAX = 4
_LABELS = frozenset({PRIVILEGED, DEVICES, GPUS, *NAMESPACES.values()})
_ACCESS = frozenset("rwm")


class Device(NamedTuple):
    """A device of the node, its path in the container, and what is allowed: some of `rwm`."""

    source: str
    target: str
    access: str


class HostAccess(NamedTuple):
    """What a container has of its node; `shared` are the kinds of namespaces.

    `gpus` has a number, or `all`, or the names of some.
    """

    is_privileged: bool = False
    devices: tuple[Device, ...] = ()
    shared: tuple[str, ...] = ()
    gpus: tuple[str, ...] = ()

    @property
    def has_host_ids(self) -> bool:
        """Whether its user IDs have to be those of the node."""
        return self.is_privileged or "pid" in self.shared

    @property
    def words(self) -> tuple[str, ...]:
        """What the cluster's policy has to allow."""
        wanted = {f"host-{kind}" for kind in self.shared}
        wanted |= {"privileged"} if self.is_privileged else set()
        wanted |= {"devices"} if self.devices or self.gpus else set()
        return tuple(word for word in ALLOWABLE if word in wanted)


def host_access_of(labels: Mapping[str, str]) -> HostAccess:
    """Read the labels of a container.

    Raises:
        InvalidError: one has a value without a meaning; the message has an example.
    """
    if _LABELS.isdisjoint(labels):
        return HostAccess()
    devices = [_device(text) for text in labels.get(DEVICES, "").split(",") if text.strip()]
    if len(devices) > DEVICES_MAX:
        raise InvalidError(f"the container has {len(devices)} devices: the limit is {DEVICES_MAX}")
    return HostAccess(
        is_privileged=_is_chosen(labels, PRIVILEGED, ("false", "true")),
        devices=tuple(devices),
        shared=tuple(
            kind
            for kind, label in NAMESPACES.items()
            if _is_chosen(labels, label, ("private", "host"))
        ),
        gpus=gpus_of(labels.get(GPUS, "")),
    )


def gpus_of(text: str) -> tuple[str, ...]:
    """Read `all`, a number, or `device=0,GPU-3a23c669` as Docker does for single containers.

    The number of a GPU stands for the name of its device.

    Raises:
        InvalidError: the text is something else.
    """
    text = text.strip().strip('"').removeprefix("count=")
    if not text or (text.isascii() and text.isdigit() and len(text) <= _DIGITS_MAX):
        return (text,) if text.strip("0") else ()
    if text == ALL_GPUS:
        return (text,)
    names = text.removeprefix("device=").split(",")
    if not text.startswith("device=") or not all(names) or len(set(names)) < len(names):
        raise InvalidError(f"invalid GPU request {text[:100]!r}: use all, a number, or device=0,1")
    return tuple(f"/dev/nvidia{name}" if name.isdigit() else name for name in names)


def _is_chosen(labels: Mapping[str, str], label: str, words: tuple[str, str]) -> bool:
    word = labels.get(label) or words[0]
    if word not in words:
        raise InvalidError(
            f"the container label {label} is {word[:60]!r}: use {' or '.join(words)}"
        )
    return word == words[1]


def _device(text: str) -> Device:
    """Read `/dev/x`, `/dev/x:/dev/y`, `/dev/x:rw` or `/dev/x:/dev/y:rw`, as Docker does."""
    source, *rest = text.strip().split(":")
    access = "rwm"
    if rest and rest[-1] and set(rest[-1]) <= _ACCESS:
        access = rest.pop()
    target = rest.pop() if rest else source
    if rest or not source.startswith("/") or not target.startswith("/"):
        raise InvalidError(
            f"invalid device {text[:100]!r}: use HOST_PATH[:CONTAINER_PATH][:PERMISSIONS], such "
            "as /dev/ttyUSB0:/dev/modem:rw"
        )
    return Device(source, target, access)


def policy_of(words: Sequence[str]) -> tuple[str, ...]:
    """Return the words of a policy in their order, each once.

    Raises:
        InvalidError: one is unknown.
    """
    unknown = [word for word in words if word not in ALLOWABLE]
    if unknown:
        raise InvalidError(
            f"unknown host access {unknown[0][:60]!r}: valid values are {', '.join(ALLOWABLE)}"
        )
    return tuple(word for word in ALLOWABLE if word in words)
