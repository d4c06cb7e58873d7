"""The keys of services by which containers have more of their nodes. Pure.

Docker's client ignores them, and so do clusters that do not allow them: a file with `privileged`
can be deployed in either case, as it always could.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from proto.containers.hostaccess import ALL_GPUS, ALLOWABLE, DEVICES, GPUS, NAMESPACES, PRIVILEGED
from proto.errors import InvalidError

RESERVED_DEVICES = "deploy.resources.reservations.devices"
_WORDS = {
    "devices": "devices",
    RESERVED_DEVICES: "devices",
    "ipc": "host-ipc",
    "pid": "host-pid",
    "privileged": "privileged",
    "uts": "host-uts",
}
"""The keys, each with the word of the cluster's policy that it needs."""


def keys_of(service: Mapping[str, Any]) -> set[str]:
    """Return the keys of a service, with the path of the one further down that matters here."""
    return {*service, *((RESERVED_DEVICES,) if _value(RESERVED_DEVICES, service) else ())}


def _value(key: str, service: Mapping[str, Any]) -> Any:
    found: Any = service
    for name in key.split("."):
        found = (found or {}).get(name)
    return found


def _gpus(requests: Iterable[Mapping[str, Any]]) -> str:
    """Return what the label for GPUs says of reserved devices.

    Raises:
        InvalidError: there are several reservations, or one of something else.
    """
    one, *others = requests
    if others or "gpu" not in one.get("capabilities", ()):
        raise InvalidError(
            f"{RESERVED_DEVICES}: services can only reserve GPUs, with a single item that has "
            "capabilities: [gpu]"
        )
    names = one.get("device_ids")
    if names and "count" in one:
        raise InvalidError(f"{RESERVED_DEVICES}: specify either count or device_ids")
    count = str(one.get("count", ALL_GPUS))
    return f"device={','.join(names)}" if names else ALL_GPUS if count == "-1" else count


def _label_of(key: str, service: Mapping[str, Any]) -> tuple[str, str] | None:
    """Return the label of the container that a key means; None if it has no effect there."""
    value = _value(key, service)
    match key:
        case "privileged" if value:
            return PRIVILEGED, "true"
        case "devices" if value:
            return DEVICES, ",".join(value)
        case "deploy.resources.reservations.devices" if value:
            return GPUS, _gpus(value)
        case "ipc" | "pid" | "uts" if value == "host":
            return NAMESPACES[key], "host"
        case _:
            return None


def host_labels(service: Mapping[str, Any], allowed: Collection[str]) -> dict[str, str]:
    """Return the labels for those of a service's keys that the cluster allows."""
    found = (_label_of(key, service) for key, word in _WORDS.items() if word in allowed)
    return dict(filter(None, found))


def allowable(services: Iterable[Mapping[str, Any]]) -> set[str]:
    """Return the keys that services have, and that a cluster could allow, each `WORD` of those."""
    return {
        word
        for service in services
        for key, word in _WORDS.items()
        if _label_of(key, service) is not None
    }


def is_honoured(key: str, service: Mapping[str, Any], allowed: Collection[str]) -> bool:
    """Tell whether the cluster allows what a key of a service asks for."""
    return _WORDS.get(key) in allowed and _label_of(key, service) is not None


def hint(wanted: Collection[str], allowed: Collection[str]) -> str:
    """Return how to have the wanted words honoured; "" if they are."""
    if not set(wanted) - set(allowed):
        return ""
    words = ",".join(word for word in ALLOWABLE if word in {*wanted, *allowed})
    return f"To apply them, allow them and deploy again: swarm update --allow {words}\n"
