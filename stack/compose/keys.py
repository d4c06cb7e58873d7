"""Sorts the keys that `docker stack` ignores into harmless and refused ones. Pure.

`lowering.py` implements others. The rest only tune a container, and get a warning.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any

from stack.schema.securityoptions import ignored_security_options

_HARMLESS = frozenset(
    {"annotations", "attach", "cpu_count", "cpu_percent", "credential_spec", "develop", "expose"}
    | {"build", "external_links", "platform", "pull_policy", "pull_refresh_after", "runtime"}
)
_DEFAULTS = {"cgroup": ("private",), "ipc": ("private", "shareable")}
HARMLESS_OPTIONS = frozenset(
    {f"the volume option {word}" for word in ("z", "Z", "cached", "consistent", "delegated")}
    | {"ports.app_protocol", "volumes.bind.selinux", "networks.priority"}
)
"""What `Spot.ignore` is told of, and nobody misses."""
_REFUSED = {
    "device_cgroup_rules": "list the devices under devices",
    "post_start": "run the command in the entrypoint, or in a one-off service",
    "pre_stop": "let the entrypoint run the command when it gets the stop signal",
}
_UNCONFINED = {
    "apparmor:unconfined": {"AppArmor": {"Mode": "disabled"}},
    "seccomp:unconfined": {"Seccomp": {"Mode": "unconfined"}},
}
_RESTART = re.compile(r"no|always|unless-stopped|on-failure(:[0-9]{1,9})?")
_NETWORK_MODE = re.compile(r"host|none|bridge|default|(service|container):.*")


def is_harmless(key: str, value: Any) -> bool:
    """Tell whether a service works as well without a key."""
    return key in _HARMLESS or value in _DEFAULTS.get(key, ())


def _list_security_options(service: Mapping[str, Any]) -> list[str]:
    options = (text.replace("=", ":", 1) for text in ignored_security_options(service))
    return [text for text in options if text not in {"label:disable", "apparmor:docker-default"}]


def convert_security_options(service: Mapping[str, Any]) -> dict[str, Any]:
    """Return the members of `Privileges` that turn seccomp or AppArmor off."""
    options = _list_security_options(service)
    return {key: mode for text in options for key, mode in _UNCONFINED.get(text, {}).items()}


def list_refusals(service: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the keys that a service depends on and cannot have, each with the reason."""
    for key, remedy in _REFUSED.items():
        if key in service:
            yield key, f"is not supported in stacks: {remedy}"
    if service.get("runtime", "runc") not in {"runc", "crun"}:
        yield "runtime", "is not supported in stacks: remove it; for GPUs, use gpus"
    if any(len(set(link.split(":"))) > 1 for link in service.get("external_links", ())):
        yield "external_links", "cannot set an alias: give it to that service on a common network"
    if set(_list_security_options(service)) - _UNCONFINED.keys():
        yield "security_opt", f"can only have no-new-privileges, {' and '.join(_UNCONFINED)}"
    if not _RESTART.fullmatch(service.get("restart", "no")):
        yield "restart", "must be no, always, unless-stopped or on-failure[:COUNT]"
    if not _NETWORK_MODE.fullmatch(service.get("network_mode", "host")):
        yield "network_mode", "must be host, none or bridge: list other networks under networks"
    elif "network_mode" in service and "networks" in service:
        yield "network_mode", "cannot be combined with networks: remove one of them"
