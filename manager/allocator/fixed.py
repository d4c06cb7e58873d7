"""Checks the addresses that users choose for the tasks of a service. Pure.

They are kept for the slots of the service: nobody else gets one, also while a slot has no task. A
task gets its address when the one before it in its slot has ended, or when that one's node is down.
"""

from __future__ import annotations

import ipaddress

from manager.store import View
from proto.errors import ConflictError, InvalidError
from proto.ids import NetworkID, ServiceID
from proto.networking.fixed_addresses import IPAddress, fixed_addresses, has_fixed_address
from proto.objects import (
    Network,
    ReplicatedMode,
    ServiceSpec,
)
from proto.states import TaskState

_HIDDEN = "another service"


def kept_addresses(view: View, network_id: NetworkID) -> dict[IPAddress, ServiceID]:
    """Return the addresses on a network that are kept for slots, each with its service."""
    found: dict[IPAddress, ServiceID] = {}
    for service in view.services.find("fixed_address", network_id):
        found |= dict.fromkeys(chosen_addresses(service.spec, network_id), service.id)
    return found


def chosen_addresses(spec: ServiceSpec, network_id: NetworkID) -> dict[IPAddress, int]:
    """Return the addresses that a service's spec chooses on a network, each with its slot."""
    count = spec.mode.replicas if isinstance(spec.mode, ReplicatedMode) else 0
    return {
        address: slot
        for asked in spec.task.networks
        if asked.target == network_id and has_fixed_address(asked.driver_options)
        for slot in range(1, count + 1)
        for address in fixed_addresses(asked.driver_options, slot)
    }


def check_rules(spec: ServiceSpec) -> None:
    """Refuse fixed addresses for a service whose tasks cannot have them.

    Raises:
        InvalidError: its tasks have no numbers, or two tasks of one slot would run at a time.
    """
    if not any(has_fixed_address(asked.driver_options) for asked in spec.task.networks):
        return
    if not isinstance(spec.mode, ReplicatedMode):
        raise InvalidError(
            f"service {spec.name} has fixed addresses, which only replicated services support: "
            "addresses are assigned by slot number"
        )
    for word, config in (("update", spec.update), ("rollback", spec.rollback)):
        if config is not None and config.order == "start-first":
            raise InvalidError(
                f"service {spec.name} has fixed addresses and the {word} order start-first: a new "
                f"task would need the address of a task that is still running; use --{word}-order "
                "stop-first"
            )


def holder_of(view: View, network_id: NetworkID, address: str) -> str:
    """Name who has an address, which is given with its prefix length; "" if nobody has it."""
    key = (network_id, address)
    for task in view.tasks.find("address", key):
        service = view.services.get(task.service_id)
        name = task.service_id if service is None else service.spec.name
        return (
            f"task {task.slot or task.node_id} of service {name}" if view.shows(task) else _HIDDEN
        )
    for service in view.services.find("address", key):
        return f"service {service.spec.name} as its VIP" if view.shows(service) else _HIDDEN
    for node in view.nodes.find("address", key):
        where = f" on node {node.description.hostname or node.id}" if view.shows(node) else ""
        return f"a standalone container{where}"
    return ""


def check_chosen(view: View, service_id: ServiceID, spec: ServiceSpec, network: Network) -> None:
    """Refuse a service's fixed addresses on a network that its tasks could not get.

    Raises:
        InvalidError: an address is not in the network, or has another purpose there.
        ConflictError: somebody else has one, or it is kept for another service.
    """
    chosen = chosen_addresses(spec, network.id)
    if not chosen:
        return
    if not network.subnets:
        raise InvalidError(
            f"service {spec.name} has fixed addresses on network {network.spec.name}, where each "
            "node assigns addresses itself: omit them"
        )
    kept = kept_addresses(view, network.id)
    for address, slot in chosen.items():
        config = next(
            (one for one in network.subnets if address in ipaddress.ip_network(one.subnet)), None
        )
        what = f"address {address} for task {slot} of service {spec.name}"
        if config is None:
            subnets = " or ".join(one.subnet for one in network.subnets)
            raise InvalidError(f"{what} is not in {subnets} of network {network.spec.name}")
        subnet = ipaddress.ip_network(config.subnet)
        unusable = {config.gateway, str(subnet[0]), *config.reserved.values()}
        if subnet.version == address.version == 4:  # noqa: PLR2004 -- the version of the protocol
            unusable.add(str(subnet[-1]))
        if str(address) in unusable:
            raise InvalidError(
                f"{what} is the gateway, or reserved, on network {network.spec.name}: choose "
                "other addresses"
            )
        owner = view.services.get(kept.get(address, service_id))
        if owner is not None and owner.id != service_id:
            who = f"service {owner.spec.name}" if view.shows(owner) else _HIDDEN
            raise ConflictError(f"{what} is reserved for {who}: choose other addresses")
        text = f"{address}/{subnet.prefixlen}"
        tasks = list(view.tasks.find("address", (network.id, text)))
        # A task that is being stopped gives its address up soon, such as one of a service that was
        # removed and is created again. The new task waits for that.
        if tasks and all(
            (one.service_id, one.slot) == (service_id, slot)
            or one.desired_state > TaskState.RUNNING
            for one in tasks
        ):
            continue
        if holder := holder_of(view, network.id, text):
            raise ConflictError(f"{what} is in use by {holder}: choose other addresses")
