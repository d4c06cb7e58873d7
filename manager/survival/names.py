"""Decides whether the names of routes still lead to a proxy after the loss of nodes. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from manager.certificates.settings import issuer_settings
from manager.dnsnames.state import is_held
from manager.proxy.reach import is_proxy_node
from manager.proxy.table import proxy_settings
from manager.store import View
from manager.store.volumes.replicated.rows import is_up
from proto.ids import NodeID
from proto.networking.publicaddresses import list_public_addresses
from proto.objects import Node, Service
from proto.routing.routes import read_routes
from proto.services.survival import Reason

_REMEDY = "let names follow the servers with swarm proxy enable --dns-name, or use a load balancer"


class Lookup(NamedTuple):
    """What DNS says of a host: the name at the end of its CNAMEs, and its addresses."""

    canonical: str
    addresses: frozenset[str]


class Reach(NamedTuple):
    """Why visitors get no answer, and whether they do once the leader has changed DNS."""

    reasons: tuple[Reason, ...] = ()
    is_withdrawn: bool = False


def list_hosts(services: Iterable[Service]) -> list[str]:
    """Return the hosts of some services' routes, sorted."""
    return sorted({r.host for service in services for r in read_routes(service.spec.labels)[0]})


def judge_hosts(
    view: View, hosts: Collection[str], killed: Collection[NodeID], lookups: Mapping[str, Lookup]
) -> Reach:
    """Judge some hosts. An address that no node has is taken for that of a load balancer."""
    settings = proxy_settings(view)
    proxies = [n for n in view.nodes if is_proxy_node(settings, n) and is_up(view, n.id)]
    lost = [node for node in proxies if node.id in killed]
    if not hosts or not lost:
        return Reach()
    if len(lost) == len(proxies):
        return Reach((Reason("constraint", "no other node runs the proxy", "run it on another"),))
    kept = () if is_held(view) else issuer_settings(view).dns.names
    gone, left = _list_public(lost), _list_public(n for n in proxies if n.id not in killed)
    dead = gone.union(node.status.addr for node in lost) - left
    reasons, is_withdrawn = [], False
    for host in hosts:
        found = lookups.get(host)
        if found is not None and dead.isdisjoint(found.addresses):
            continue
        # A record of its own overrides a wildcard, and then has other addresses.
        is_followed = found is None or found.addresses <= gone | left
        if left and is_followed and any(_covers(name, host, found) for name in kept):
            is_withdrawn |= bool(gone)
        elif found is not None:
            how = "only" if found.addresses <= dead else "some visitors"
            reasons.append(Reason("name", f"the name {host} leads {how} to that node", _REMEDY))
    return Reach(tuple(reasons), is_withdrawn)


def _list_public(nodes: Iterable[Node]) -> set[str]:
    return {address for node in nodes for address in list_public_addresses(node)}


def _covers(name: str, host: str, found: Lookup | None) -> bool:
    own = found.canonical if found else host
    return own == name or (name.startswith("*.") and own.endswith(name[1:]))
