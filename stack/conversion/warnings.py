"""The warnings about options of a manifest that a cluster ignores, in Docker's words. Pure.

Source: docker/cli `cli/compose/types` (UnsupportedProperties, DeprecatedProperties).
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from proto.containers.hostaccess import ALLOWABLE
from proto.services.labelhints import warn_of_labels
from stack.compose.lowering import lower_manifest
from stack.compose_mode import is_compose
from stack.conversion.hostaccess import RESERVED_DEVICES, allowable, hint, is_honoured, keys_of
from stack.loading.manifest import Manifest
from stack.schema.containerkeys import IGNORED
from stack.schema.dependencies import apply_one_off_policies
from stack.schema.duplicates import duplicated
from stack.schema.securityoptions import has_no_new_privileges, ignored_security_options

UNSUPPORTED = frozenset(
    (
        *("build", "cgroup_parent", "cgroupns_mode", "credential_spec", "develop", "devices"),
        *("domainname", "external_links", "ipc", "links", "mac_address", "network_mode", "pid"),
        *("privileged", "restart", "security_opt", "shm_size", "userns_mode", RESERVED_DEVICES),
        *("uts", *IGNORED),
    )
)
DEPRECATED = {
    "container_name": "Setting the container name is not supported.",
    "expose": "Exposing ports is unnecessary - services on the same network can access each "
    "other's containers on any port.",
}


def warnings_of(manifest: Manifest, allowed: Collection[str] = ()) -> Iterator[str]:
    """Yield the warnings that a user gets when a stack is deployed.

    `allowed` is what the cluster lets services have of its nodes.
    """
    if is_compose(manifest):
        manifest, allowed = lower_manifest("", manifest), ALLOWABLE
    services = apply_one_off_policies(manifest["services"])
    used = {key for service in services.values() for key in service}
    ignored = {
        key
        for service in services.values()
        for key in keys_of(service) & UNSUPPORTED
        if not is_honoured(key, service, allowed) and not _is_applied(key, service)
    }
    if ignored:
        yield f"Ignoring unsupported options: {', '.join(sorted(ignored))}\n"
    if way := hint(allowable(services.values()), allowed):
        yield way
    deprecated = [f"{key}: {DEPRECATED[key]}" for key in sorted(used & DEPRECATED.keys())]
    if deprecated:
        yield "Ignoring deprecated options:\n\n" + "\n".join(deprecated) + "\n"
    for name, network in sorted(manifest.get("networks", {}).items()):
        if network.get("driver") == "bridge" and not network.get("external"):
            yield f"network {name}: a bridge network cannot span nodes, so overlay is used\n"
    yield from _warn_of_file_labels(manifest)
    for name, service in sorted(services.items()):
        yield from (f"service {name}: {remark}\n" for remark in _remarks(service))
        for key in duplicated(service):
            yield f"service {name}: {key} has several items for one place, and only one is used\n"


def _warn_of_file_labels(manifest: Manifest) -> Iterator[str]:
    for kind in ("secret", "config"):
        for name, file in sorted(manifest.get(f"{kind}s", {}).items()):
            found = warn_of_labels(file.get("labels") or (), "secret or config", f"{kind} {name}")
            yield from (f"{warning}\n" for warning in found)


def _is_applied(key: str, service: Mapping[str, Any]) -> bool:
    if key == "security_opt":
        return not ignored_security_options(service)
    if key == "network_mode":
        return bool(service[key] == "none")
    return _is_restart_applied(key, service)


def _is_restart_applied(key: str, service: Mapping[str, Any]) -> bool:
    has_policy = "restart_policy" in service.get("deploy", {})
    return key == "restart" and not has_policy and service[key] != "no"


def _remarks(service: Mapping[str, Any]) -> Iterator[str]:
    """Yield what to write instead of ignored keys whose absence changes much."""
    if "build" in service:
        yield "it has an image, so it is built only with --build or with pull_policy: build"
    if has_no_new_privileges(service) and ignored_security_options(service):
        yield "of security_opt, only no-new-privileges is applied"
