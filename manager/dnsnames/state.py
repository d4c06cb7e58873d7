"""Keeps `Cluster.dns`. Pure apart from the transaction."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from manager.store import Transaction, View
from manager.store.backup_sets import is_trial
from proto.networking.publicaddresses import list_public_addresses
from proto.objects.dnsnames import DnsName, DnsState


def get_state(view: View) -> DnsState:
    """Return the state, which is empty until there have been names."""
    return (view.cluster and view.cluster.dns) or DnsState()


def is_held(view: View) -> bool:
    """Tell whether the names must not be changed."""
    return get_state(view).is_held or is_trial(view)


def set_held(tx: Transaction, *, is_held: bool) -> None:
    """Begin or end the hold of a restored cluster."""
    _put(tx, replace(get_state(tx), is_held=is_held))


def begin_anew(tx: Transaction) -> None:
    """Have the names that a user has just given read at once, also in a restored cluster."""
    _put(tx, DnsState(get_state(tx).own))


def list_node_addresses(view: View) -> set[str]:
    """Return the public addresses of all nodes."""
    return {address for node in view.nodes for address in list_public_addresses(node)}


def claim_addresses(tx: Transaction) -> None:
    """Store the nodes' addresses as the cluster's own."""
    state = get_state(tx)
    _put(tx, replace(state, own=tuple(sorted({*state.own, *list_node_addresses(tx)}))))


def record_names(tx: Transaction, names: Iterable[DnsName], *, may_forget: bool) -> None:
    """Store what was read. An address that no node and no name has may become somebody else's."""
    state = replace(get_state(tx), names=tuple(names))
    if may_forget and not any(row.error for row in state.names):
        used = list_node_addresses(tx).union(*(row.addresses for row in state.names))
        state = replace(state, own=tuple(address for address in state.own if address in used))
    _put(tx, state)


def _put(tx: Transaction, state: DnsState) -> None:
    if state != get_state(tx):
        tx.update(replace(tx.require_cluster(), dns=None if state == DnsState() else state))
