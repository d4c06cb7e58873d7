"""Finds changes that cannot be made in place, each with the steps to take instead. Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Iterable, Iterator

import msgspec

from manager.allocator.subnets import parse_subnet
from manager.store import View
from proto.networking.mtu import mtu_of
from proto.networking.subnets import completed_subnet
from proto.objects import Driver, Network, NetworkSpec, Service, ServiceSpec, SubnetConfig
from proto.objects.replication import is_replicated_driver
from proto.parsing.names import NAMESPACE_LABEL

_DEFAULT_VOLUME_DRIVER = "local"


def foreign(noun: str, spec: NetworkSpec | ServiceSpec, stack: str) -> str:
    """Return why a stack may not change an existing object; "" if it is the stack's own."""
    owner = spec.labels.get(NAMESPACE_LABEL, "")
    if owner == stack:
        return ""
    whose = f"belongs to stack {owner}" if owner else "was not created by a stack"
    remedy = ", or declare it as external" if noun == "network" else ""
    return f"{noun} {spec.name} already exists and {whose}: use another name{remedy}"


def mode_obstacle(service: Service, wanted: ServiceSpec, *, is_rollback: bool) -> str:
    """Return why a service cannot get a spec's mode or name; "" if it can."""
    name = service.spec.name
    old, new = (spec.mode.__struct_config__.tag for spec in (service.spec, wanted))
    if old != new:
        change = f"service mode change is not allowed ({old} to {new})"
    elif name != wanted.name:
        change = f"it cannot be renamed to {wanted.name}"
    else:
        return ""
    if is_rollback:
        return f"service {name}: {change}: run `swarm service rm {name}` and roll back again"
    return (
        f"service {name}: {change}: run `swarm service rm {name}` and deploy again, or give the "
        "service a new name and deploy with --prune"
    )


def network_obstacle(view: View, network: Network, wanted: NetworkSpec, stack: str) -> str:
    """Return why a network cannot get a spec; "" if it can. Labels and `attachable` can change.

    Raises:
        InvalidError: a subnet of the spec is invalid.
    """
    old = network.spec
    subnets = [config for config in wanted.subnets if config.subnet]
    has_ipv6 = wanted.has_ipv6 or any(":" in config.subnet for config in subnets)
    settings = {
        "driver": old.driver == wanted.driver and old.config_from == wanted.config_from,
        "internal": old.is_internal == wanted.is_internal,
        "encrypted": old.is_encrypted == wanted.is_encrypted,
        "the MTU": mtu_of(old) == mtu_of(wanted),
        "enable_ipv4": old.has_ipv4 == wanted.has_ipv4,
        "enable_ipv6": old.has_ipv6 == has_ipv6,
        "the subnet": {_key(config) for config in subnets} <= set(map(_key, network.subnets)),
    }
    if changed := [setting for setting, is_same in settings.items() if not is_same]:
        required = "a new name and an unused subnet" if subnets else "a new name"
        return (
            f"network {old.name}: {', '.join(changed)} cannot be changed while the network exists: "
            f"give it {required} in the file, which moves the services by a rolling update, or run "
            f"`swarm stack rm --wait {stack}` and deploy again"
        )
    is_closing = old.is_attachable and not wanted.is_attachable
    if is_closing and view.nodes.count("address", (network.id, "")):
        return (
            f"network {old.name} has to stay attachable while standalone containers are on it: "
            "disconnect them and deploy again"
        )
    return ""


def _key(config: SubnetConfig) -> tuple[object, ...]:
    full = completed_subnet(config, parse_subnet(config.subnet))
    ip_range = ipaddress.ip_network(full.ip_range or full.subnet)
    return full.subnet, full.gateway, ip_range, frozenset(full.reserved.values())


def volume_obstacles(
    present: Iterable[ServiceSpec],
    wanted: Iterable[ServiceSpec],
    stack: str,
    is_replicated: Callable[[str], bool] = lambda _: False,
) -> Iterator[str]:
    """Yield a problem for each volume that services use now, and would use with other options.

    Nodes keep a volume as it was created, so new options would be ignored or fail the tasks.
    """
    wanted = list(wanted)
    known: dict[str, list[Driver]] = {}
    for name, driver in _volumes(present):
        if driver not in known.setdefault(name, []):
            known[name].append(driver)
    changed = {name for name, driver in _volumes(wanted) if driver not in known.get(name, [driver])}
    for name in sorted(changed):
        if is_replicated(name):
            continue  # Its options can change, and a mount need not name its driver.
        if any(n == name and is_replicated_driver(d.name, d.options) for n, d in _volumes(wanted)):
            yield f"volume {name} is a local volume: run `swarm volume convert {name}` first"
            continue
        yield (
            f"volume {name}: the driver and options of an existing volume cannot be changed: give "
            f"it a new name in the file, or run `swarm stack rm --wait {stack}`, then `swarm "
            f"volume rm {name}` on each node that has it, and deploy again"
        )


def _volumes(specs: Iterable[ServiceSpec]) -> Iterator[tuple[str, Driver]]:
    """Yield the named volumes that a stack defines; external ones have no label."""
    for spec in specs:
        for mount in spec.task.container.mounts:
            if mount.type == "volume" and mount.source and NAMESPACE_LABEL in mount.volume_labels:
                name = mount.volume_driver.name or _DEFAULT_VOLUME_DRIVER
                yield mount.source, msgspec.structs.replace(mount.volume_driver, name=name)
