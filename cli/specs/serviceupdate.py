"""Turns a ServiceSpec and the flags of `service update` into the new ServiceSpec.

Pure. The flags with `-add` and `-rm` work as in Docker's client: an entry is removed by its key (a
name, a target or a whole value), and an added entry replaces the one with the same key. Lists whose
order has no meaning are sorted. So an update that changes nothing sends an equal spec, and no task
is replaced.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any

from cli.parsing.flags import Flags
from cli.parsing.keyvalues import as_mapping
from cli.parsing.values import (
    generic_resources,
    hosts_line,
    merged_environment,
)
from cli.specs.autoscale import apply_autoscale
from cli.specs.routes import apply_routes
from cli.specs.servicespec import (
    HEALTH_FIELDS,
    References,
    Spec,
    apply_choices,
    apply_default_orders,
    apply_policies,
    apply_scalars,
    at,
    attachments,
    file_references,
    health_command,
    log_driver,
    ports,
)
from proto.errors import InvalidError
from stack.conversion.capabilities import ALL, RESET, capability
from stack.schema.ports import Port

PROGRESS = ("pause", "resume", "cancel")
"""The flags that tell an update in progress what to do; the API has the same words."""

NOT_AN_UPDATE = frozenset({"rollback", *PROGRESS, "back", "detach", "quiet", "accept"})
"""The only flags that may be given together with `--rollback` or those of `PROGRESS`."""


def update_spec(spec: Spec, flags: Flags, references: References) -> Spec:
    """Return the new spec of a service.

    Args:
        spec: the present spec, which is not changed.
        flags: the flags of `service update`.
        references: the IDs of all networks, secrets and configs in the flags.

    Raises:
        InvalidError: flags contradict each other or the service.
    """
    new: Spec = _copied(spec)
    container = at(new, "TaskTemplate", "ContainerSpec")
    apply_scalars(new, flags)
    apply_policies(new, flags)
    _replicas(new, flags)
    _mappings(new, container, flags)
    apply_choices(new, flags)
    apply_autoscale(new, flags)
    apply_routes(new, flags)
    _lists(new, container, flags)
    _networks(new, flags, references)
    _files(container, flags, references)
    _generic_resources(new, flags)
    _health(container, flags)
    if flags.has_any("cap-add", "cap-drop"):
        _capabilities(container, flags)
    if flags.has_any("publish-add", "publish-rm"):
        _ports(new, flags)
    if flags.has_any("log-driver", "log-opt"):
        driver = new["TaskTemplate"].get("LogDriver") or {}
        new["TaskTemplate"]["LogDriver"] = log_driver(flags, driver.get("Name", ""))
    if flags.is_on("force"):
        new["TaskTemplate"]["ForceUpdate"] = new["TaskTemplate"].get("ForceUpdate", 0) + 1
    apply_default_orders(new, flags, spec)
    return new


def _copied(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _copied(item) for name, item in value.items()}
    return [_copied(item) for item in value] if isinstance(value, list) else value


def _replicas(new: Spec, flags: Flags) -> None:
    mode = new.get("Mode") or {}
    job = mode.get("ReplicatedJob")
    if "replicas" in flags:
        if mode.get("Replicated") is None and job is None:
            raise InvalidError("replicas can only be used with replicated mode")
        if job is None:
            mode["Replicated"]["Replicas"] = flags["replicas"]
        else:
            job["TotalCompletions"] = flags["replicas"]
    if "max-concurrent" in flags:
        if job is None:
            raise InvalidError("max-concurrent can only be used with replicated-job mode")
        job["MaxConcurrent"] = flags["max-concurrent"]


def _mappings(new: Spec, container: Spec, flags: Flags) -> None:
    """Change the labels and sysctls: remove entries first, then add the new ones."""
    for owner, field, name in (
        (new, "Labels", "label"),
        (container, "Labels", "container-label"),
        (container, "Sysctls", "sysctl"),
    ):
        if not flags.has_any(f"{name}-add", f"{name}-rm"):
            continue
        values = dict(owner.get(field) or {})
        for key in as_mapping(flags.many(f"{name}-rm")):
            values.pop(key, None)
        owner[field] = values | as_mapping(flags.many(f"{name}-add"))


def _lists(new: Spec, container: Spec, flags: Flags) -> None:
    """Change the lists of the spec, those whose entries have a key and those of plain values."""
    if flags.has_any("env-add", "env-rm"):
        removed = set(flags.many("env-rm"))
        kept = [
            variable
            for variable in container.get("Env") or []
            if variable.partition("=")[0] not in removed
        ]
        container["Env"] = _replaced(kept, flags.many("env-add"))
    if flags.has_any("host-add", "host-rm"):
        container["Hosts"] = _hosts(container.get("Hosts") or [], flags)
    if flags.has_any("mount-add", "mount-rm"):
        container["Mounts"] = _mounts(container.get("Mounts") or [], flags)
    if flags.has_any("ulimit-add", "ulimit-rm"):
        limits = {limit["Name"]: limit for limit in container.get("Ulimits") or []}
        for name in as_mapping(flags.many("ulimit-rm")):
            limits.pop(name, None)
        limits |= {limit.name: limit.engine() for limit in flags.many("ulimit-add")}
        container["Ulimits"] = [limits[name] for name in sorted(limits)]
    _sorted_list(container, "Groups", "group", flags)
    for field, name in (
        ("Nameservers", "dns"),
        ("Search", "dns-search"),
        ("Options", "dns-option"),
    ):
        if flags.has_any(f"{name}-add", f"{name}-rm"):
            _sorted_list(at(container, "DNSConfig"), field, name, flags)
    if flags.has_any("constraint-add", "constraint-rm"):
        placement = at(new, "TaskTemplate", "Placement")
        removed = set(map(_strip_constraint, flags.many("constraint-rm")))
        present = placement.get("Constraints") or []
        placement["Constraints"] = [c for c in present if _strip_constraint(c) not in removed]
        _sorted_list(placement, "Constraints", "constraint", flags)
    if flags.has_any("placement-pref-add", "placement-pref-rm"):
        _preferences(at(new, "TaskTemplate", "Placement"), flags)


def _strip_constraint(text: str) -> str:
    """Return a constraint without the spaces around its operator, which mean nothing."""
    return "".join(part.strip() for part in re.split("([=!]=)", text, maxsplit=1))


def _sorted_list(owner: Spec, field: str, name: str, flags: Flags) -> None:
    if flags.has_any(f"{name}-add", f"{name}-rm"):
        values = {*(owner.get(field) or []), *flags.many(f"{name}-add")}
        owner[field] = sorted(values - set(flags.many(f"{name}-rm")))


def _replaced(old: list[str], added: list[str]) -> list[str]:
    """Replace variables that exist, at the same position, and add new ones at the end."""
    latest = {variable.partition("=")[0]: variable for variable in merged_environment(old, added)}
    order = dict.fromkeys(variable.partition("=")[0] for variable in [*old, *added])
    return [latest[name] for name in order]


def _hosts(lines: list[str], flags: Flags) -> list[str]:
    """Remove host names from the lines `ADDRESS NAME…`, and add new lines.

    A line without a name that is left is removed.
    """
    kept = []
    removals = [removal.partition(":") for removal in flags.many("host-rm")]
    for line in lines:
        where, *names = line.split()
        for name, _, only_at in removals:
            if only_at in {"", where}:
                names = [other for other in names if other != name]
        if names:
            kept.append(" ".join([where, *names]))
    return list(dict.fromkeys([*kept, *map(hosts_line, flags.many("host-add"))]))


def _mounts(mounts: list[Spec], flags: Flags) -> list[Spec]:
    added: dict[str, Spec] = {}
    for mount in flags.many("mount-add"):
        if mount["Target"] in added:
            raise InvalidError("duplicate mount target")
        added[mount["Target"]] = mount
    by_target = {mount["Target"]: mount for mount in mounts}
    for target in flags.many("mount-rm"):
        by_target.pop(target, None)
    by_target |= added
    return sorted(by_target.values(), key=lambda m: (m.get("Source", ""), m["Target"]))


def _preferences(placement: Spec, flags: Flags) -> None:
    removed = set(flags.many("placement-pref-rm"))
    kept = [
        preference
        for preference in placement.get("Preferences") or []
        if (preference.get("Spread") or {}).get("SpreadDescriptor") not in removed
    ]
    added = [{"Spread": {"SpreadDescriptor": name}} for name in flags.many("placement-pref-add")]
    placement["Preferences"] = kept + added


def _networks(new: Spec, flags: Flags, references: References) -> None:
    if not flags.has_any("network-add", "network-rm"):
        return
    removed = {references.networks[name] for name in flags.many("network-rm")}
    task = new["TaskTemplate"]
    kept = [item for item in task.get("Networks") or [] if item["Target"] not in removed]
    present = {item["Target"] for item in kept}
    for network in flags.many("network-add"):
        identifier = references.networks[network.target]
        if identifier in present:
            raise InvalidError(f"service is already attached to network {network.target}")
        present.add(identifier)
        kept += attachments([network], references.networks)
    task["Networks"] = sorted(kept, key=lambda item: str(item["Target"]))


def _files(container: Spec, flags: Flags, references: References) -> None:
    for kind, identifiers in (("Secret", references.secrets), ("Config", references.configs)):
        name = kind.lower()
        if not flags.has_any(f"{name}-add", f"{name}-rm"):
            continue
        removed = set(flags.many(f"{name}-rm"))
        kept = [
            item for item in container.get(f"{kind}s") or [] if item[f"{kind}Name"] not in removed
        ]
        added = file_references(kind, flags.many(f"{name}-add"), identifiers)
        container[f"{kind}s"] = kept + added


def _generic_resources(new: Spec, flags: Flags) -> None:
    if not flags.has_any("generic-resource-add", "generic-resource-rm"):
        return
    reservations = at(new, "TaskTemplate", "Resources", "Reservations")
    by_kind: dict[str, Spec] = {}
    listed: list[Spec] = reservations.get("GenericResources") or []
    for resource in [*listed, *generic_resources(flags.many("generic-resource-add"))]:
        discrete = resource.get("DiscreteResourceSpec") or resource.get("NamedResourceSpec") or {}
        by_kind[str(discrete.get("Kind"))] = resource
    for kind in flags.many("generic-resource-rm"):
        if by_kind.pop(kind, None) is None:
            raise InvalidError(f"could not find generic-resource `{kind}` to remove it")
    reservations["GenericResources"] = [by_kind[kind] for kind in sorted(by_kind)]


def _health(container: Spec, flags: Flags) -> None:
    names = ("health-cmd", *HEALTH_FIELDS)
    if not flags.has_any("no-healthcheck", *names):
        return
    if flags.is_on("no-healthcheck"):
        if flags.has_any(*names):
            raise InvalidError("--no-healthcheck conflicts with --health-* options")
        container["Healthcheck"] = {"Test": ["NONE"]}
        return
    health = at(container, "Healthcheck")
    if health.get("Test") == ["NONE"]:
        health["Test"] = []
    health |= {field: flags[name] for name, field in HEALTH_FIELDS.items() if name in flags}
    if "health-cmd" in flags:
        health["Test"] = health_command(flags.text("health-cmd"))


def _capabilities(container: Spec, flags: Flags) -> None:
    """Change the lists of added and dropped capabilities.

    If a capability is added that was dropped, it is only removed from the list of dropped ones, and
    the other way round. `RESET` empties a list first. A capability in both flags is added.
    """
    added = set(map(capability, container.get("CapabilityAdd") or []))
    dropped = set(map(capability, container.get("CapabilityDrop") or []))
    to_add = set(map(capability, flags.many("cap-add")))
    to_drop = set(map(capability, flags.many("cap-drop")))
    if RESET in to_add:
        added.clear()
    if RESET in to_drop:
        dropped.clear()
    to_add.discard(RESET)
    to_drop -= {RESET, *to_add}
    new_added = (added - to_drop) | (to_add - dropped)
    new_dropped = (dropped - to_add) | (to_drop - added)
    for field, values in (("CapabilityAdd", new_added), ("CapabilityDrop", new_dropped)):
        container[field] = [ALL] if ALL in values else sorted(values)


def _ports(new: Spec, flags: Flags) -> None:
    endpoint = at(new, "EndpointSpec")
    present = list(map(_port, endpoint.get("Ports") or []))
    removed = {_removed(port, present) for port in ports(flags, "publish-rm")}
    kept = [port for port in present if (port.target, port.protocol, port.mode) not in removed]
    _check_unpublished(ports(flags, "publish-rm"), kept)
    added = ports(flags, "publish-add")
    if any(port.address for port in added):
        raise InvalidError(
            "all published ports of a service must use the same host IP: set it with "
            "--publish-address"
        )
    wanted = dict.fromkeys([*kept, *added])
    order: Callable[[Port], str] = _port_key
    endpoint["Ports"] = [port.engine() for port in sorted(wanted, key=order)]


def _check_unpublished(named: list[Port], kept: list[Port]) -> None:
    """Reject a `--publish-rm` whose number stays published, as its user would not expect."""
    numbers = {(port.published or port.target, port.protocol) for port in named}
    for port in kept:
        if (port.published, port.protocol) in numbers:
            raise InvalidError(
                f"port {port.published} would stay published: to remove it, use --publish-rm "
                f"target={port.target},protocol={port.protocol},mode={port.mode}"
            )


def _removed(port: Port, present: list[Port]) -> tuple[int, str, str]:
    """Return what a value of `--publish-rm` removes: target, protocol and mode.

    The short form names no mode. It means a port of mode ingress, as in Docker, and where there is
    none also one of mode host, with which Docker does nothing.
    """
    modes = {p.mode for p in present if (p.target, p.protocol) == (port.target, port.protocol)}
    mode = "host" if not port.mode and modes == {"host"} else port.mode or "ingress"
    return (port.target, port.protocol, mode)


def _port(port: Mapping[str, Any]) -> Port:
    return Port(
        port["TargetPort"],
        port.get("PublishedPort", 0),
        port.get("Protocol") or "tcp",
        port.get("PublishMode") or "ingress",
    )


def _port_key(port: Port) -> str:
    return f"{port.published}:{port.target}/{port.protocol}/{port.mode}"
