"""Silences, which hold back the messages about one subject."""

from __future__ import annotations

import msgspec

from manager.access.caller import rights_in
from manager.access.places import place_of
from manager.control.access.lookup import refuse_full
from manager.store import Transaction, View
from proto.access.collections import ROOT
from proto.errors import InvalidError, NotFoundError
from proto.objects import Alert, AlertSilence, Node, Service
from proto.text import quoted

SILENCES_MAX = 500
SILENCE_SECONDS_MAX = 366 * 86_400
SILENCE = "alert.silence"

_CLUSTER_SUBJECTS = ("backup", "quorum", "proxy", "network")


def _find_rows(view: View, kind: str, name: str) -> list[Node | Service]:
    rows: list[Node | Service | None] = []
    if kind == "node":
        rows = [*view.nodes.find("name", name), *view.nodes.find("hostname", name)]
        rows.append(view.nodes.get(name))
    elif kind == "service":
        rows = [*view.services.find("name", name), view.services.get(name)]
    return [row for row in rows if row is not None]


def _find_subject(view: View, text: str) -> tuple[str, str]:
    """Return the subject that a user means, as alerts spell it, and its collection."""
    kind, _, name = text.partition("/")
    for row in _find_rows(view, kind, name):
        if view.shows(row) and (place := place_of(view, row)):
            is_node = isinstance(row, Node)
            found = row.name if isinstance(row, Node) else row.spec.name
            return f"{kind}/{found}", ROOT if is_node else place[1]
    if text in _CLUSTER_SUBJECTS:
        return text, ROOT
    rights = rights_in(view)
    for alert in view.table(Alert):
        if alert.subject == text and rights.allows("alert.list", alert.collection):
            return text, alert.collection
    raise NotFoundError(
        "object",
        text,
        f"no such object: {quoted(text)}: use node/NAME, service/NAME, or an object that swarm "
        "alert ls shows",
    )


def add_silence(tx: Transaction, text: str, seconds: float) -> AlertSilence:
    """Silence a subject from now on; an earlier silence of it is replaced."""
    if not 1 <= seconds <= SILENCE_SECONDS_MAX:
        raise InvalidError(f"a silence lasts from 1 second to {SILENCE_SECONDS_MAX // 86_400} days")
    subject, collection = _find_subject(tx, text)
    rights = rights_in(tx)
    rights.require(SILENCE, collection, subject)
    table = tx.table(AlertSilence)
    for ended in [row for row in table if row.until <= tx.now]:
        tx.delete(AlertSilence, ended.id)
    row_id = f"{subject} {collection}"
    row = tx.table(AlertSilence).get(row_id)
    if row is None:
        refuse_full(tx.table(AlertSilence), SILENCES_MAX, "silences")
        row = tx.create(AlertSilence(id=row_id, subject=subject, collection=collection))
    return tx.update(msgspec.structs.replace(row, until=tx.now + seconds, author=rights.name))


def remove_silence(tx: Transaction, subject: str) -> None:
    """End the silences of a subject that the caller may end."""
    rights = rights_in(tx)
    rows = [
        row
        for row in tx.table(AlertSilence)
        if row.subject == subject and rights.allows(SILENCE, row.collection) and row.until > tx.now
    ]
    if not rows:
        raise NotFoundError("silence", subject, f"{quoted(subject)} is not silenced")
    for row in rows:
        tx.delete(AlertSilence, row.id)


def find_orphans(view: View) -> list[AlertSilence]:
    """Return the silences of removed nodes and services, once their alerts are resolved."""
    orphans = [row for row in view.table(AlertSilence) if _is_removed(view, row.subject)]
    if not orphans:
        return []
    active = {alert.subject for alert in view.table(Alert) if not alert.resolved_at}
    return [row for row in orphans if row.subject not in active]


def _is_removed(view: View, subject: str) -> bool:
    kind, _, name = subject.partition("/")
    return kind in {"node", "service"} and not _find_rows(view, kind, name)
