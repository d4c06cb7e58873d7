"""Says why names do not follow the servers, for alerts and `swarm proxy status`. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from manager.certificates.settings import issuer_settings
from manager.dnsnames.state import get_state, is_held
from manager.proxy.reach import is_proxy_node
from manager.proxy.table import proxy_settings
from manager.store import View
from proto.monitoring.checks import some_of
from proto.networking.publicaddresses import PUBLIC_ADDRESS_LABEL, list_public_addresses


class Problem(NamedTuple):
    """One about a name, or with "" about all."""

    name: str
    summary: str
    advice: str


def list_problems(view: View) -> Iterator[Problem]:
    """Yield the problems of the names that are set."""
    names, state, proxy = issuer_settings(view).dns.names, get_state(view), proxy_settings(view)
    if not names or proxy is None:
        return
    if is_held(view):
        yield Problem(
            "",
            "This cluster was restored, and leaves the DNS names to its original",
            "If that is gone, run swarm backup-target takeover; without a backup target, run swarm "
            "proxy enable with --dns-name again.",
        )
        return
    if lacking := sorted(
        node.name
        for node in view.nodes
        if is_proxy_node(proxy, node) and node.description.addresses
        if PUBLIC_ADDRESS_LABEL not in node.spec.labels and not list_public_addresses(node)
    ):
        yield Problem(
            "",
            f"No public address is known for {some_of(lacking)}",
            f"Run swarm node update --label-add {PUBLIC_ADDRESS_LABEL}=IP NODE; leave out the IP "
            "for a node that has none.",
        )
    for row in (row for row in state.names if row.name in names):
        if row.error:
            summary = f"The name {row.name} is not kept up to date: {row.error}"
            yield Problem(row.name, summary, "Swarm tries again every minute.")
        elif foreign := [address for address in row.addresses if address not in state.own]:
            summary = f"The name {row.name} also leads to {some_of(foreign)}, which no node has"
            yield Problem(row.name, summary, "Remove that record: Swarm changes only its own.")
