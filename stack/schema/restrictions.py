"""Finds the keys that would restrict a service, but that a cluster cannot apply. Pure.

Other unsupported keys only get a warning. These are refused, since the service would run with more
than its author has allowed. Source: the Compose specification; Docker's bridge driver.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from stack.schema.securityoptions import ignored_security_options

_REMEDIES = {
    "blkio_config": "remove it",
    "cgroup_parent": "use deploy.resources.limits",
    "cpuset": "use cpus",
    "storage_opt": "remove it",
}
_UNRESTRICTING = {
    "ipc": ("", "host", "private", "shareable"),
    "runtime": ("", "runc", "crun", "nvidia"),
    "userns_mode": ("", "host"),
}
_LOOSENING_OPTIONS = ("unconfined", ":disable", "apparmor:docker-default", "seccomp:builtin")
_BRIDGE = "com.docker.network.bridge."
_BRIDGE_REMEDIES = {
    "enable_icc": "put the services on different networks",
    "enable_ip_masquerade": "use internal: true",
}
_REFUSAL = "is not supported in stacks, and the service would run without this restriction"


def list_restrictions(service: Mapping[str, Any], *, is_compose: bool) -> Iterator[tuple[str, str]]:
    """Yield such keys of a service, each with the reason; `stack.compose.keys` has more."""
    for key, remedy in _REMEDIES.items():
        if service.get(key):
            yield key, f"{_REFUSAL}: {remedy}"
    for key, values in _UNRESTRICTING.items():
        value = service.get(key, "")
        is_refused_elsewhere = ":" in value if key == "ipc" else key == "runtime" and is_compose
        if value not in values and not is_refused_elsewhere:
            yield key, f"{_REFUSAL}: remove it"
    if is_compose:
        return
    if str(service.get("cpu_quota", 0)) not in {"0", "-1"}:
        yield "cpu_quota", f"{_REFUSAL}: use cpus"
    options = (text.replace("=", ":", 1) for text in ignored_security_options(service))
    if not all(text.endswith(_LOOSENING_OPTIONS) for text in options):
        yield "security_opt", f"{_REFUSAL}: keep only no-new-privileges"
    if service.get("network_mode") == "none":
        for key in filter(service.get, ("networks", "ports")):
            yield "network_mode", f"is none, which cannot be combined with {key}: remove one"


def find_network_restriction(network: Mapping[str, Any], *, is_compose: bool) -> str:
    """Return why the options of a network are refused; "" if they are not."""
    options = network.get("driver_opts", {})
    for name, remedy in _BRIDGE_REMEDIES.items():
        if options.get(_BRIDGE + name, "").lower() in {"false", "f", "0"}:
            return f"has {_BRIDGE}{name}, which overlay networks do not support: {remedy}"
    if not is_compose and options.get(f"{_BRIDGE}host_binding_ipv4", "0.0.0.0") != "0.0.0.0":  # noqa: S104 -- only compared
        return f"has {_BRIDGE}host_binding_ipv4, which stacks lack: give each port its address"
    return ""


def list_opened_networks(earlier: Mapping[str, Any], later: Mapping[str, Any]) -> Iterator[str]:
    """Yield the internal networks that a later file replaces without saying so."""
    for name, network in later.get("networks", {}).items():
        was_internal = earlier.get("networks", {}).get(name, {}).get("internal")
        if was_internal and not network.keys() & {"internal", "external"}:
            yield name
