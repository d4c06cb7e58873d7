"""Names the changes of a plan by the keys and units of a compose file. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Any

from gotext.durations import format_duration
from proto.deployments.stacks import IMAGE_LABEL
from stack.plan.changes import Path, Unquoted

_CONTAINER = "TaskTemplate.ContainerSpec"
_PREFIXES = {
    tuple(fields.split(".")): tuple(keys.split(".")) if keys else ()
    for fields, keys in {
        _CONTAINER: "",
        f"{_CONTAINER}.Args": "command",
        f"{_CONTAINER}.CapabilityAdd": "cap_add",
        f"{_CONTAINER}.CapabilityDrop": "cap_drop",
        f"{_CONTAINER}.Command": "entrypoint",
        f"{_CONTAINER}.DNSConfig.Nameservers": "dns",
        f"{_CONTAINER}.DNSConfig.Options": "dns_opt",
        f"{_CONTAINER}.DNSConfig.Search": "dns_search",
        f"{_CONTAINER}.Dir": "working_dir",
        f"{_CONTAINER}.Env": "environment",
        f"{_CONTAINER}.Groups": "group_add",
        f"{_CONTAINER}.Hosts": "extra_hosts",
        f"{_CONTAINER}.Mounts": "volumes",
        f"{_CONTAINER}.OpenStdin": "stdin_open",
        f"{_CONTAINER}.Privileges": "security_opt",
        "TaskTemplate.LogDriver": "logging",
        "TaskTemplate.LogDriver.Name": "logging.driver",
        "TaskTemplate.Networks": "networks",
        "TaskTemplate.Placement": "deploy.placement",
        "TaskTemplate.Placement.MaxReplicas": "deploy.placement.max_replicas_per_node",
        "TaskTemplate.Resources": "deploy.resources",
        "TaskTemplate.Resources.MemorySwappiness": "mem_swappiness",
        "TaskTemplate.RestartPolicy": "deploy.restart_policy",
        "EndpointSpec.Mode": "deploy.endpoint_mode",
        "EndpointSpec.Ports": "ports",
        "Labels": "deploy.labels",
        "Mode": "deploy.mode",
        "Mode.Replicated.Replicas": "deploy.replicas",
        "Mode.ReplicatedJob.TotalCompletions": "deploy.replicas",
        "RollbackConfig": "deploy.rollback_config",
        "UpdateConfig": "deploy.update_config",
    }.items()
}
"""The keys for the start of a field's path in a service's spec; the longest start counts."""

_KEYS = {
    "BindOptions": "bind",
    "ConfigID": "id",
    "ConfigName": "source",
    "DriverConfig": "driver",
    "File": "",
    "MemoryBytes": "memory",
    "NanoCPUs": "cpus",
    "NoCopy": "nocopy",
    "PublishMode": "mode",
    "PublishedPort": "published",
    "SecretID": "id",
    "SecretName": "source",
    "SizeBytes": "size",
    "Spread": "",
    "SpreadDescriptor": "spread",
    "SwapBytes": "swap",
    "TargetPort": "target",
    "TmpfsOptions": "tmpfs",
    "VolumeOptions": "volume",
}
"""The keys that are not a field's name in snake case; "" for a level that compose files lack."""

_COLLECTIONS = frozenset(
    {"environment", "labels", "sysctls", "options", "driver_opts", "constraints", "ulimits"}
    | {"volumes", "ports", "networks", "secrets", "configs", "command", "entrypoint", "test"}
)
"""Keys below which the user has chosen the names."""

_IMAGE = ("TaskTemplate", "ContainerSpec", "Image")
_PLATFORMS = ("TaskTemplate", "Placement", "Platforms")
_WORD_START = re.compile(r"(?<=[a-z0-9])(?=[A-Z])")
_NANO = 10**9


def _format_size(count: int) -> str:
    for power, unit in ((4, "T"), (3, "G"), (2, "M"), (1, "K")):
        if count > 0 and count % 1024**power == 0:
            return f"{count // 1024**power}{unit}"
    return str(count)


_DURATIONS = "Delay Interval Monitor StartInterval StartPeriod StopGracePeriod Timeout Window"
_FORMATS: Mapping[str, Callable[[int], str]] = {
    **dict.fromkeys(_DURATIONS.split(), format_duration),
    **dict.fromkeys(("MemoryBytes", "SizeBytes", "SwapBytes"), _format_size),
    "NanoCPUs": lambda count: f"{Decimal(count) / _NANO:f}",
    "Mode": lambda bits: f"0{bits:o}",
}


def reword_service_changes(changes: Mapping[Path, tuple[Any, Any]]) -> dict[Path, tuple[Any, Any]]:
    """Return the changes of a service's spec under the keys of its compose file, sorted."""
    reworded = {}
    for path, (before, after) in changes.items():
        # These follow from the image.
        if _IMAGE in changes and (path == ("Labels", IMAGE_LABEL) or path[:3] == _PLATFORMS):
            continue
        keys = _find_keys(path)
        reworded[path if keys in reworded else keys] = (
            _format_value(path, before),
            _format_value(path, after),
        )
    return dict(sorted(reworded.items()))


def reword_object_changes(changes: Mapping[Path, tuple[Any, Any]]) -> dict[Path, tuple[Any, Any]]:
    """Do the same for a network, secret or config."""
    return {_append_keys((), path): values for path, values in changes.items()}


def _find_keys(path: Path) -> Path:
    length = next((n for n in range(len(path), 0, -1) if path[:n] in _PREFIXES), 0)
    keys = _append_keys(_PREFIXES.get(path[:length], ()), path[length:])
    is_file_name = path[-2:] == ("File", "Name") and keys[0] in {"secrets", "configs"}
    return (*keys[:-1], "target") if is_file_name else keys


def _append_keys(start: Path, fields: Path) -> Path:
    keys, is_users = list(start), bool(start) and start[-1] in _COLLECTIONS
    for field in fields:
        key = field if is_users else _KEYS.get(field, _WORD_START.sub("_", field).lower())
        if key:
            keys.append(key)
        is_users = not is_users and key in _COLLECTIONS
    return tuple(keys)


def _format_value(path: Path, value: Any) -> Any:
    if isinstance(value, str) and path[-2:-1] == ("Env",):
        return value.removeprefix(f"{path[-1]}=")
    if isinstance(value, int) and path[-1] in _FORMATS:
        return Unquoted(_FORMATS[path[-1]](value))
    return value
