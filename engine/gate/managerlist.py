"""Tells a client's context where the managers are."""

from __future__ import annotations

from manager.store import View
from proto.networking.publicaddresses import list_public_addresses
from proto.parsing.address import split_port
from proto.sessions.managerlist import ManagerList


def list_managers(view: View, own_id: str) -> ManagerList:
    """Put public addresses first, and this node last, since the client has its address."""
    hosts = []
    for node in view.nodes:
        if node.manager_status is not None and node.manager_status.addr:
            advertised = split_port(node.manager_status.addr, "address")[0]
            for rank, found in enumerate((list_public_addresses(node), [advertised])):
                hosts += [(node.id == own_id, rank, node.id, host) for host in found]
    cluster = view.require_cluster()
    return ManagerList(cluster.id, list(dict.fromkeys(host for *_, host in sorted(hosts))))
