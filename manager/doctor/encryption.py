"""Judges the encryption of the traffic between nodes, for `swarm doctor`. Pure."""

from __future__ import annotations

import itertools
from collections.abc import Iterator

from manager.doctor.cluster import names_of
from manager.store import View
from manager.store.peers import (
    TURN_OFF,
    describe_peer,
    is_encrypting,
    is_slow_allowed,
    is_upgraded,
)
from proto.monitoring.checks import Check, Grade, Topic, or_else_ok, some_of
from proto.networking.encryption import WIREGUARD_REMEDY, has_switched
from proto.networking.networks import tunnel_ports
from proto.objects import Node

_TOPIC: Topic = "security"
_KERNEL_REMEDY = "Boot a kernel that has the module wireguard"
_OR_TURN_OFF = f"If you trust the network between the servers, run {TURN_OFF}."


def check_encryption(view: View) -> list[Check]:
    """Name the nodes that exchange clear text, and those that encrypt slowly."""
    nodes = [node for node in view.nodes if node.description.engine.version]
    if len(nodes) <= 1 or not is_encrypting(view):
        return []
    passed = "All container traffic between nodes is encrypted."
    return or_else_ok(_TOPIC, _find_faults(view, nodes), passed)


def _find_faults(view: View, nodes: list[Node]) -> Iterator[Check]:
    old = [node for node in nodes if not is_upgraded(node)]
    unable = [node for node in nodes if is_upgraded(node) and not node.description.tunnel_key]
    pairs = _list_clear_pairs(view, nodes)
    in_clear = {node.id for pair in pairs for node in pair}
    slow = [node for node in nodes if node.description.is_tunnel_slow]
    waiting = [node for node in slow if node.id in in_clear and not is_slow_allowed(view)]
    grade: Grade = "warning" if old else "failure"
    if cut_off := [node for node in old if node.description.clear_peers is not None]:
        what = "Their swarmd cannot encrypt any more, so other nodes drop their container traffic."
        yield Check(_TOPIC, "failure", what, f"Upgrade them. {_OR_TURN_OFF}", names_of(cut_off))
    elif old:
        what = "Their swarmd is too old to encrypt all container traffic."
        yield Check(_TOPIC, "warning", what, "Upgrade them, or remove them.", names_of(old))
    if unable:
        what = "These nodes have no WireGuard, so their traffic is in clear text or dropped."
        remedy = f"On each of them, {WIREGUARD_REMEDY}. {_OR_TURN_OFF}"
        yield Check(_TOPIC, grade, what, remedy, names_of(unable))
    if waiting:
        what = "These nodes still send clear text, because they have only the slow wireguard-go."
        remedy = (
            f"{_KERNEL_REMEDY}, or accept the lower throughput with swarm update "
            f"--encrypt-traffic=true. {_OR_TURN_OFF}"
        )
        yield Check(_TOPIC, grade, what, remedy, names_of(waiting))
    if using := [node for node in slow if node not in waiting]:
        what = "These nodes encrypt with wireguard-go, which is slow."
        yield Check(_TOPIC, "advice", what, f"{_KERNEL_REMEDY}.", names_of(using))
    explained = {node.id for node in (*old, *unable, *waiting)}
    if rest := [pair for pair in pairs if explained.isdisjoint(node.id for node in pair)]:
        listed = some_of(sorted(" and ".join(names_of(pair)) for pair in rest))
        first, second = tunnel_ports(view.require_cluster().data_path_port)
        yield Check(
            _TOPIC,
            grade,
            f"These pairs of nodes still send clear text, as their tunnel is not up: {listed}.",
            f"Allow UDP ports {first} and {second} between them, and check that their swarmd runs. "
            f"{_OR_TURN_OFF}",
            names_of({node.id: node for pair in rest for node in pair}.values()),
        )


def _list_clear_pairs(view: View, nodes: list[Node]) -> list[tuple[Node, Node]]:
    peers = {node.id: describe_peer(view, node) for node in nodes}
    if all(peer.clear_peers == () for peer in peers.values()):
        return []
    pairs = itertools.combinations(nodes, 2)
    return [(a, b) for a, b in pairs if not has_switched(peers[a.id], peers[b.id])]
