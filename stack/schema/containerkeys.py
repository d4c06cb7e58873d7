"""The keys that Docker Compose has for single containers, and what becomes of them in a cluster.

Pure. Each has an equivalent under `deploy`, is ignored with a warning, or is refused because the
service could not work without it. Source: the Compose specification.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from stack.schema.values import (
    Reader,
    Spot,
    anything,
    by_meaning,
    choice,
    cpus,
    fields,
    flag,
    items,
    limit,
    natural,
    one_or_more,
    pairs,
    size,
    text,
    texts,
    whole,
    word,
)

RESERVED_DEVICE = fields(
    {
        "capabilities": texts,
        "count": word,
        "device_ids": texts,
        "driver": text,
        "options": pairs("="),
    }
)
_LONG_DEVICE = fields({"source": text, "target": text, "permissions": text}, required=("source",))


def device(value: Any, spot: Spot) -> str:
    """Read an item of `devices`, and return its short form."""
    if not isinstance(value, dict):
        return text(value, spot)
    found = _LONG_DEVICE(value, spot)
    return ":".join(found[key] for key in ("source", "target", "permissions") if key in found)


def _gpus(value: Any, spot: Spot) -> list[dict[str, Any]]:
    requests = [{}] if value == "all" else items(RESERVED_DEVICE)(value, spot)
    return [{"capabilities": ["gpu"], **request} for request in requests]


def _swap(value: Any, spot: Spot) -> str:
    return "-1" if value in (-1, "-1") else size(value, spot)


def _read_quota(value: Any, spot: Spot) -> int:
    quota = whole(value, spot)
    if not -1 <= quota < 2**32:
        raise spot.wrong("is out of range: use microseconds, such as 50000")
    return quota


def _read_lender(value: Any, spot: Spot) -> str:
    item = text(value, spot).removeprefix("service:")
    if item.partition(":")[2] not in {"", "ro", "rw"}:
        raise spot.wrong("must be a service of this stack, as NAME or NAME:ro")
    return item


IGNORED: Mapping[str, Reader] = {
    "annotations": pairs("="),
    "attach": flag,
    "cgroup": choice("host", "private"),
    "oom_kill_disable": flag,
    **dict.fromkeys(("cpu_count", "cpu_percent", "cpu_period", "cpu_quota"), word),
    **dict.fromkeys(("cpu_rt_period", "cpu_rt_runtime", "cpu_shares"), word),
    **dict.fromkeys(("cpuset", "platform", "pull_policy", "pull_refresh_after", "runtime"), text),
    "device_cgroup_rules": texts,
    **dict.fromkeys(("blkio_config", "post_start", "pre_stop", "storage_opt"), anything),
}
"""The keys that mean nothing in a cluster."""

_REFUSED = {
    "models": "run the model as a service of its own",
    "pre_start": "run it as a service that this one awaits with service_completed_successfully",
    "provider": "run it as a service with an image",
    "use_api_socket": "mount /var/run/docker.sock",
    "volume_driver": "use the driver key of a top-level volume",
    "volumes_from": "use a top-level volume that both services mount, or `swarm up`",
}
_SHARED = ("network_mode", "ipc", "pid")
_EQUIVALENTS: Mapping[str, tuple[Reader, tuple[str, ...]]] = {
    "cpus": (cpus, ("resources", "limits", "cpus")),
    "gpus": (_gpus, ("resources", "reservations", "devices")),
    "mem_limit": (size, ("resources", "limits", "memory")),
    "mem_reservation": (size, ("resources", "reservations", "memory")),
    "pids_limit": (limit, ("resources", "limits", "pids")),
    "scale": (natural, ("replicas",)),
}
"""Keys with their readers, and the paths under `deploy` that mean the same."""

CONTAINER_KEYS: Mapping[str, Reader] = {
    **IGNORED,
    **dict.fromkeys(_REFUSED, anything),
    **{key: reader for key, (reader, _) in _EQUIVALENTS.items()},
    "cpu_period": by_meaning(stack=word, compose=natural),
    "cpu_quota": by_meaning(stack=word, compose=_read_quota),
    "volumes_from": by_meaning(stack=anything, compose=items(_read_lender)),
    "dns_opt": texts,
    "group_add": items(word, is_unique=True),
    "label_file": one_or_more,
    "mem_swappiness": limit,
    "memswap_limit": _swap,
    "uts": text,
}


def refusals(service: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the keys that a service depends on and cannot have, each with the reason."""
    for key, remedy in _REFUSED.items():
        if key in service:
            yield key, f"is not supported in stacks: {remedy}"
    for key in _SHARED:
        if service.get(key, "").startswith(("service:", "container:")):
            yield (
                key,
                (
                    "shares a namespace with another container, which is not supported in stacks: "
                    "run both programs in one container, or connect them by a network"
                ),
            )


def with_equivalents(
    service: dict[str, Any], spot: Spot, warn: Callable[[str], None]
) -> dict[str, Any]:
    """Return a service with keys such as `mem_limit` moved to `deploy`, whose own values win."""
    found = dict(service)
    for key, (_, path) in _EQUIVALENTS.items():
        if key not in found:
            continue
        value, parent = found.pop(key), found
        for name in ("deploy", *path[:-1]):
            parent[name] = dict(parent.get(name, {}))  # It may be shared with another service.
            parent = parent[name]
        used = parent.setdefault(path[-1], value)
        if "limits" in path and _read_limit(value) < _read_limit(used):
            spot.fail(spot.at(key).wrong(f"is below deploy.{'.'.join(path)}: remove one of them"))
        elif used != value:
            warn(f"{key} is ignored, because deploy.{'.'.join(path)} is set too")
    return found


def _read_limit(value: str | int) -> float:
    """Return a limit as a number; infinity if it is none, or invalid, which conversion reports."""
    try:
        return float(value) if float(value) > 0 else math.inf
    except ValueError:
        return math.inf
