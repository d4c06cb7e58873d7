"""Decides whose addresses the names get. Pure."""

from __future__ import annotations

import math
from typing import NamedTuple

from manager.proxy.reach import is_proxy_node, proxy_state
from manager.proxy.table import proxy_settings
from manager.store import View
from proto.ids import NodeID
from proto.networking.publicaddresses import list_public_addresses
from proto.objects import Node, NodeState, ProxySettings
from proto.objects.absence import Departure
from proto.system.backoff import compute_pause

DOUBT_SECONDS = 15.0
"""How long a node that is not known to be down may fail to serve before it is removed."""
RETURN_SECONDS_MIN, RETURN_SECONDS_MAX = 30.0, 600.0
"""How long a node has to serve before it is added again, from its second removal on."""
MEMORY_SECONDS = 3600.0
"""After so long without one, its removals are forgotten."""


class Verdict(NamedTuple):
    """The addresses to add and to remove, and when time alone may change them."""

    serving: frozenset[str]
    gone: frozenset[str]
    due_at: float = math.inf


class _Record(NamedTuple):
    is_serving: bool
    since: float
    is_listed: bool = True
    removals: int = 0
    removed_at: float = -math.inf

    @property
    def return_at(self) -> float:
        if self.is_listed or self.removals <= 1:
            return self.since
        return self.since + compute_pause(self.removals - 2, RETURN_SECONDS_MIN, RETURN_SECONDS_MAX)


class Roster:
    """What one leader has seen of the nodes. Times are monotonic."""

    def __init__(self) -> None:
        """Begin without a history, so that each node has the benefit of the doubt."""
        self._records: dict[NodeID, _Record] = {}

    def judge(self, view: View, own: frozenset[str], now: float) -> Verdict:
        """Sort the `own` addresses. Those of neither kind stay as they are."""
        settings, dues = proxy_settings(view), [math.inf]
        serving, waiting, undecided = set[str](), set[str](), set[str]()
        records = {}
        for node in view.nodes:
            if settings is None or not is_proxy_node(settings, node):
                continue
            record, due_at = _advance(self._records.get(node.id), settings, node, now)
            records[node.id] = record
            dues.append(due_at)
            addresses = list_public_addresses(node)
            if record.is_serving:
                (serving if record.is_listed else waiting).update(addresses)
            elif record.is_listed:
                undecided.update(addresses)
        self._records = records
        serving = serving or waiting  # A server that comes and goes is better than none.
        return Verdict(frozenset(serving), own - serving - undecided, min(dues))


def _advance(
    record: _Record | None, settings: ProxySettings, node: Node, now: float
) -> tuple[_Record, float]:
    """Return what is known of a node now, and when that may change by itself."""
    is_ready = node.status.state is NodeState.READY and not node.is_unreachable
    is_serving = is_ready and not node.awaits_reboot and proxy_state(settings, node)[0] == "running"
    if record is None or record.is_serving != is_serving:
        record = (record or _Record(is_serving, now))._replace(is_serving=is_serving, since=now)
    if is_serving:
        is_due = now >= record.return_at
        return record._replace(is_listed=is_due), math.inf if is_due else record.return_at
    is_silent = node.absence is not None and node.absence.is_silent
    is_restarting = node.absence is not None and node.absence.departure is Departure.RESTART
    # A daemon that restarts leaves its proxy serving, and an outage of many may be the leader's.
    if not record.is_listed or node.is_held or (is_restarting and not is_silent):
        return record, math.inf
    is_gone = node.is_lost or node.is_shutting_down or node.is_unreachable or node.awaits_reboot
    is_gone |= is_silent and not is_restarting
    if not is_gone and now < record.since + DOUBT_SECONDS:
        return record, record.since + DOUBT_SECONDS
    removals = record.removals * (now - record.removed_at < MEMORY_SECONDS) + 1
    removals *= not node.awaits_reboot  # A planned one does not delay the return.
    return record._replace(is_listed=False, removals=removals, removed_at=now), math.inf
