"""Creates a network in a transaction; its name must be free, and only one may be for ingress."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from manager.allocator.subnets import allocate_subnets, allocate_vni
from proto.access.collections import ROOT
from proto.errors import ConflictError, UnavailableError
from proto.ids import NetworkID
from proto.objects import Network, NetworkSpec

if TYPE_CHECKING:
    from manager.store import Transaction


def create_network(
    tx: Transaction, network_id: NetworkID, spec: NetworkSpec, collection: str = ROOT
) -> Network:
    """Store a new network, and allocate its subnets and its VXLAN identifier (VNI).

    Raises:
        ConflictError: another network has the name or a subnet, or is the ingress network already.
        InvalidError: a subnet breaks a rule.
        ResourceExhaustedError: no subnet or VNI is free.
        UnavailableError: this manager has not received the state of a cluster yet.
    """
    if any(True for _ in tx.networks.find("name", spec.name)):
        raise ConflictError(f"network with name {spec.name} already exists")
    if spec.is_ingress:
        for other in tx.networks:
            if other.spec.is_ingress and not other.removed_at:
                raise ConflictError(
                    f"network {other.spec.name} is already the ingress network, and a cluster can "
                    "have only one; remove it first"
                )
    cluster = tx.cluster
    if cluster is None:
        raise UnavailableError("this manager has no cluster yet; create one with: swarm init")
    if spec.config_from:
        # Each node has the subnet for itself, and no packets go between them.
        return tx.create(Network(id=network_id, spec=spec, collection=collection))
    subnets = allocate_subnets(tx, cluster, spec)
    # Who names an IPv6 subnet has it, also without asking for IPv6 in general.
    has_ipv6 = any(":" in config.subnet for config in subnets)
    return tx.create(
        Network(
            id=network_id,
            spec=msgspec.structs.replace(spec, has_ipv6=has_ipv6),
            subnets=subnets,
            vni=allocate_vni(tx),
            collection=collection,
        )
    )
