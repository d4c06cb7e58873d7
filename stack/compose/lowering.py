"""Rewrites a manifest with Compose's meaning to the keys and labels that a stack has. Pure."""

from __future__ import annotations

from typing import Any

from proto.services.choices import KEEP_VOLUMES
from proto.services.dependencies import RUNS_ONCE
from proto.volumes.anonymous import FROM_LABEL, PER_REPLICA, SHARED
from stack.compose.keys import convert_security_options, is_harmless
from stack.compose.networking import MODE_NETWORKS, attach_with_aliases, label_addresses, list_ports
from stack.compose.restarts import list_one_offs, list_servers
from stack.compose.sharing import list_lenders
from stack.compose_mode import IS_COMPOSE
from stack.schema.securityoptions import has_no_new_privileges
from stack.schema.tmpfs import add_tmpfs_mounts

_REWRITTEN = frozenset(
    {"container_name", "cpu_period", "cpu_quota", "links", "network_mode", "security_opt"}
    | {"shm_size", "tmpfs", "volumes_from"}
)
_CPU_PERIOD_MICROSECONDS = 100_000
_CONDITIONS = {"always": "any", "unless-stopped": "any", "no": "none"}
"""The words of `restart` that Compose also takes under `deploy.restart_policy`."""


def lower_manifest(stack: str, manifest: dict[str, Any]) -> dict[str, Any]:
    """Return the manifest for `Conversion`. Keys that remain unknown to that have no effect."""
    services, networks = manifest["services"], manifest.get("networks", {})
    attachments = attach_with_aliases(stack, services)
    one_offs, servers = list_one_offs(services), list_servers(services)
    lenders = {name for service in services.values() for name in list_lenders(service)}
    lowered = {}
    for name, service in services.items():
        found = {k: v for k, v in service.items() if k not in _REWRITTEN and not is_harmless(k, v)}
        labels = _label_volumes(stack, service, is_lender=name in lenders)
        found |= {
            "deploy": _limit_cpus(service),
            "environment": {k: v and _escape(v) for k, v in service.get("environment", {}).items()},
            "labels": labels | service.get("labels", {}),
            "networks": attachments[name],
            "ports": list_ports(service, networks),
            "privileges": convert_security_options(service),
            "security_opt": ["no-new-privileges"] if has_no_new_privileges(service) else [],
            "volumes": add_tmpfs_mounts(service),
        }
        if addresses := label_addresses(found["ports"]):
            found["deploy"]["labels"] = addresses | found["deploy"].get("labels", {})
            found["ports"] = [port | {"host_ip": ""} for port in found["ports"]]
        _set_restart(found, is_one_off=name in one_offs, is_server=name in servers)
        lowered[name] = found
    networks = {name: _drop_bridge(network) for name, network in networks.items()}
    return manifest | {
        "services": lowered,
        "networks": {**networks, **MODE_NETWORKS},
        IS_COMPOSE: False,
    }


def _escape(text: str) -> str:
    """Return the Go template that yields a text."""
    return text.replace("{{", '{{"{{"}}')


def _label_volumes(stack: str, service: dict[str, Any], *, is_lender: bool) -> dict[str, str]:
    labels = {}
    # Each run of a job has a new slot, and would leave another volume behind.
    if is_lender or not service.get("deploy", {}).get("mode", "").endswith("-job"):
        labels[KEEP_VOLUMES] = SHARED if is_lender else PER_REPLICA
    if "volumes_from" in service:
        labels[FROM_LABEL] = ",".join(f"{stack}_{item}" for item in service["volumes_from"])
    return labels


def _limit_cpus(service: dict[str, Any]) -> dict[str, Any]:
    """Return a copy of `deploy`, with the limit that `cpu_quota` stands for."""
    deploy = dict(service.get("deploy", {}))
    if service.get("cpu_quota", 0) > 0:
        cpus = service["cpu_quota"] / (service.get("cpu_period") or _CPU_PERIOD_MICROSECONDS)
        resources = deploy.get("resources", {})
        limits = {"cpus": f"{cpus:.6f}"} | resources.get("limits", {})
        deploy["resources"] = resources | {"limits": limits}
    return deploy


def _set_restart(service: dict[str, Any], *, is_one_off: bool, is_server: bool) -> None:
    deploy = service["deploy"]
    if condition := _CONDITIONS.get(deploy.get("restart_policy", {}).get("condition")):
        deploy["restart_policy"] = deploy["restart_policy"] | {"condition": condition}
    if service.get("restart") == "no" and not is_server:
        deploy["restart_policy"] = {"condition": "none"} | deploy.get("restart_policy", {})
    if is_server or "restart_policy" in deploy:
        service.pop("restart", None)
    if is_one_off:
        deploy["labels"] = {RUNS_ONCE: "true"} | deploy.get("labels", {})
        # A mere order is given up after a while, and this service may have only one attempt.
        conditions = service.get("depends_on", {}).items()
        service["depends_on"] = {name: word or "service_started" for name, word in conditions}


def _drop_bridge(network: dict[str, Any]) -> dict[str, Any]:
    """Leave out what describes the bridge on a single machine; the network is an overlay."""
    if network.get("driver", "bridge") != "bridge":
        return network
    options = network.get("driver_opts", {}).items()
    kept = {k: v for k, v in options if not k.startswith("com.docker.network.bridge.")}
    return network | {"driver": "", "driver_opts": kept}
