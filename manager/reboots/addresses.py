"""Which DNS names can do without a node's addresses, and which still have them. Pure."""

from __future__ import annotations

from collections.abc import Collection

from manager.certificates.settings import issuer_settings
from manager.dnsnames.records import find_type, list_removals
from manager.dnsnames.state import get_state, is_held
from manager.proxy.reach import is_proxy_node, proxy_state
from manager.proxy.table import proxy_settings
from manager.store import View
from proto.networking.publicaddresses import list_public_addresses
from proto.objects import Node
from proto.objects.dnsnames import DnsName

MARGIN_SECONDS = 5.0
"""For a visitor who has looked a name up at the last moment."""


def list_kept_names(view: View) -> tuple[str, ...]:
    """Return the names that follow the servers now."""
    names = () if is_held(view) else issuer_settings(view).dns.names
    return tuple(row.name for row in _select(view, names) if not row.error)


def _select(view: View, names: Collection[str]) -> list[DnsName]:
    return [row for row in get_state(view).names if row.name in names]


def has_proxy(view: View, node: Node) -> bool:
    """Tell whether a node's proxy serves."""
    settings = proxy_settings(view)
    if settings is None or not is_proxy_node(settings, node):
        return False
    return proxy_state(settings, node)[0] == "running"


def _list_removable(view: View, node: Node, row: DnsName) -> list[str]:
    """No record becomes empty, and an address that nodes share stays."""
    others = (other for other in view.nodes if other.id != node.id and has_proxy(view, other))
    own = set(list_public_addresses(node)).difference(*map(list_public_addresses, others))
    records = ([a for a in row.addresses if find_type(a) == kind] for kind in ("A", "AAAA"))
    return [address for listed in records for address in list_removals(listed, own)]


def can_withdraw(view: View, node: Node) -> bool:
    """Tell whether there are names, all are kept, and none needs an address of a node."""
    rows, own = _select(view, list_kept_names(view)), set(list_public_addresses(node))
    return 0 < len(rows) == len(issuer_settings(view).dns.names) and all(
        own.intersection(row.addresses).issubset(_list_removable(view, node, row)) for row in rows
    )


def find_listing(view: View, node: Node, names: Collection[str]) -> DnsName | None:
    """Return a name from which an address of a node has yet to be withdrawn."""
    return next((row for row in _select(view, names) if _list_removable(view, node, row)), None)


def find_lacking(view: View, node: Node, names: Collection[str]) -> DnsName | None:
    """Return a name that lacks an address of a node."""
    own = set(list_public_addresses(node))
    return next((row for row in _select(view, names) if not own.issubset(row.addresses)), None)


def compute_cache_seconds(view: View, node: Node, names: Collection[str]) -> float:
    """Return for how long name servers and their caches may keep a withdrawn address."""
    rows, settings = _select(view, names), issuer_settings(view).dns
    if not rows or not list_public_addresses(node) or not is_proxy_node(proxy_settings(view), node):
        return 0.0
    ttl_seconds = max(settings.ttl_seconds, *(row.ttl_seconds for row in rows))
    return settings.wait_seconds + ttl_seconds + MARGIN_SECONDS
