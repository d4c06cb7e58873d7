"""The first settings of a new cluster, and the changes to a forced new one."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from engine.interfaces.backend import InitRequest
from node.host.machine import Machine, describe
from node.stored.identity import Identity
from proto.networking.subnets import DEFAULT_ADDRESS_POOLS, list_clear_pools
from proto.parsing.address import node_port_address, split_port

if TYPE_CHECKING:
    from manager.store import Transaction
    from node.managers.manager import Manager
    from node.managers.membership import NewCluster


def new_cluster(
    request: InitRequest, advertise_addr: str, machine: Machine, data_path_port: int
) -> NewCluster:
    """Fill in the settings that the user did not give."""
    spec = request.spec
    if request.auto_lock:
        spec = msgspec.structs.replace(spec, auto_lock_managers=True)
    from node.managers.membership import NewCluster  # noqa: PLC0415 -- a worker never loads it

    description = describe(machine)
    addresses = (split_port(advertise_addr, "address")[0], *description.addresses)
    pools = tuple(list_clear_pools(DEFAULT_ADDRESS_POOLS, addresses)) or DEFAULT_ADDRESS_POOLS
    return NewCluster(
        spec=spec,
        availability=request.availability,
        # A new cluster cannot store the listeners yet; they come with the first session.
        description=msgspec.structs.replace(description, listeners=()),
        advertise_addr=advertise_addr,
        default_address_pool=request.default_addr_pool or pools,
        subnet_size=request.subnet_size or 24,
        data_path_port=request.data_path_port or data_path_port,
        restored=request.restored,
    )


async def settle_forced(manager: Manager, identity: Identity, request: InitRequest) -> None:
    """Store the settings that were given with a forced new cluster."""
    address = node_port_address(identity.advertise_addr)
    if not manager.knows_address(identity.node_id, address, identity.advertise_addr):
        await manager.admit(identity.node_id, address, identity.advertise_addr)
    if request.data_path_port:

        def change(tx: Transaction) -> None:
            cluster = tx.require_cluster()
            tx.update(msgspec.structs.replace(cluster, data_path_port=request.data_path_port))

        await manager.store.update(change)
    cluster = manager.control.cluster.get()
    if request.auto_lock and not cluster.spec.auto_lock_managers:
        spec = msgspec.structs.replace(cluster.spec, auto_lock_managers=True)
        await manager.control.cluster.update(cluster.version, spec)
