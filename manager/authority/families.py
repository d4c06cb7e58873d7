"""Keeps the data paths of all nodes in one address family. Pure.

A VXLAN device sends either by IPv4 or by IPv6, so nodes of different families exchange no traffic.
"""

from __future__ import annotations

from collections.abc import Iterable

from proto.errors import InvalidError
from proto.objects import Node, NodeRole


def _get_family(address: str) -> str:
    return "IPv6" if ":" in address else "IPv4"


def group_by_family(nodes: Iterable[Node]) -> dict[str, list[Node]]:
    """Return the nodes that have described themselves, by the family of their data path."""
    groups: dict[str, list[Node]] = {}
    for node in nodes:
        if node.description.engine.version and node.data_path_address:
            groups.setdefault(_get_family(node.data_path_address), []).append(node)
    return groups


def check_family(nodes: Iterable[Node], role: NodeRole, address: str, data_path: str) -> None:
    """Check the addresses of a node that joins; `data_path` is "" unless its user chose one.

    Raises:
        InvalidError: its containers would reach those of no other node.
    """
    groups = group_by_family(nodes)
    if len(groups) != 1:
        return
    ((family, members),) = groups.items()
    if data_path or role is NodeRole.MANAGER:
        possible = [data_path or address]
    else:
        # A worker's address is that of its connection to a manager.
        possible = [node.status.addr for node in members if node.role is NodeRole.MANAGER]
    families = set(map(_get_family, filter(None, possible)))
    if families and family not in families:
        is_separate = data_path not in {"", address} or any(
            node.description.data_path_address not in {"", node.status.addr} for node in members
        )
        flag = "--data-path-addr" if is_separate else "--advertise-addr"
        raise InvalidError(
            f"the swarm's nodes exchange container traffic over {family}, but this node would use "
            f"{families.pop()}: join with {flag} and an {family} address of this machine"
        )
