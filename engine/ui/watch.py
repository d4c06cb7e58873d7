"""The route /watch/v1: the nodes, services and tasks that a caller may see, then their changes.

Events of the store only say which rows to look at; what is sent comes from the present state. So a
slow client gets fewer batches, and no backlog builds up for it.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from typing import Any

import msgspec
import structlog
from aiohttp import web

from engine.convert.node import node_to_json
from engine.fairness.admission import take_turn
from engine.gate.nodes import node_resource
from engine.gate.policy import Resource
from engine.gate.rights import rights_of
from engine.gate.targets import resource_of, task_resource
from engine.gate.visibility import visibility_of
from engine.http.requests import BACKEND, CLOCK, PEERS, STREAMS, backend_of
from engine.http.transport.frames import JSON_LINES_TYPE, json_line
from engine.routes.cluster.nodes import hidden_nodes
from engine.routes.services.tasks import task_explainer
from engine.ui.rows import reservations_of, service_row, task_row
from gotext.timestamps import parse_moment
from manager.access.places import collection_of_service, collection_of_task, place_of
from manager.store import View
from manager.store.tasks.spec_versions import is_up_to_date
from manager.store.watch import Change, Event, Resync, Watch
from proto import objects
from proto.errors import SwarmError
from proto.objects import (
    NANOSECONDS,
    Node,
    NodeState,
    Object,
    ProxySettings,
    Reachability,
    Service,
    Task,
    spec_version_id,
)
from proto.system.waiting import closing

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


BATCH_SECONDS = 0.05
"""The pause after a batch of changes, in which the next one gathers."""
TICK_SECONDS = 1.0
"""How often the quorum, the managers' reachability and the caller's rights are looked at."""
HEARTBEAT_SECONDS = 5.0
PART_ROWS = 200
"""How many rows one line has at most; they take about 3 ms."""
PART_PAUSE_SECONDS = 0.001
"""The pause after such a line. The page's other requests need several turns of the event loop."""

_ANNOUNCED: dict[type[Object], str] = {
    objects.Network: "network",
    objects.Secret: "secret",
    objects.Config: "config",
    **dict.fromkeys((objects.StackRevision, objects.GitDeployment), "stack"),
    objects.DomainAssignment: "domain",
    **dict.fromkeys((objects.Alert, objects.AlertChannel, objects.AlertSilence), "alert"),
    objects.AlertSettings: "alert",
    **dict.fromkeys(
        (objects.Account, objects.Group, objects.Membership, objects.Collection, objects.Role),
        "access",
    ),
    **dict.fromkeys((objects.Grant, objects.ApiToken, objects.ClientCertificate), "access"),
    **dict.fromkeys((objects.ImageTag, objects.Repository, objects.RepositoryManifest), "image"),
    **dict.fromkeys((objects.ScanReport, objects.Dismissal, objects.TrustPolicy), "image"),
}
"""For these only the kind of a change is sent."""


class _Feed:
    """What one client has been sent, and what has changed since."""

    def __init__(self, request: web.Request) -> None:
        self._request = request
        self._visibility = visibility_of(request)
        self._peers = request.app[PEERS]
        # By kind and ID, the hash of the row that the client has.
        self._sent: dict[str, dict[str, int]] = {"node": {}, "service": {}, "task": {}}
        self._stale: defaultdict[str, set[str]] = defaultdict(set)
        self._announced: set[str] = set()
        self._nodes: dict[str, tuple[Node, object]] = {}
        self._reserved: dict[str, Any] | None = None

    def _view(self) -> View:
        return self._request.app[BACKEND].control().view()

    @property
    def has_quorum(self) -> bool:
        return self._peers is None or not self._peers.is_majority_lost

    def _leader_id(self) -> str:
        if self._peers is None or self._peers.is_leader:
            return self._request.app[BACKEND].node_id
        leader = self._peers.leader()
        return "" if leader is None else leader.node_id

    def status(self) -> bytes:
        own = self._request.app[BACKEND].node_id
        leader = self._leader_id() if self.has_quorum else ""
        return json_line(
            {"Kind": "status", "Quorum": self.has_quorum, "Node": own, "Leader": leader}
        )

    def snapshot(self) -> Iterator[bytes]:
        yield from self.node_lines(recounts=True)
        yield json_line({"Kind": "synced", "Of": "node"})
        yield from self._service_lines()
        yield json_line({"Kind": "synced", "Of": "service"})
        yield from self._task_lines()
        yield json_line({"Kind": "synced", "Of": "task"})

    def note(self, change: Change) -> None:
        """Remember the rows that a change may affect."""
        row, view = change.old if change.new is None else change.new, self._view()
        if isinstance(row, Task):
            self._stale["task"].add(row.id)
            self._stale["service"].add(row.service_id)
            self._stale["reservation"].add(row.node_id)
        elif isinstance(row, Service):
            self._stale["service"].add(row.id)
            self._stale["task"].update(view.tasks.find_ids("service_id", row.id))
        elif isinstance(row, Node):
            self._stale["node"].add(row.id)
            if not isinstance(change.old, Node) or change.old.status.state != row.status.state:
                # The tasks of a node that is down do not count as running.
                on_node = view.tasks.find("node_id", row.id)
                self._stale["service"].update(task.service_id for task in on_node)
        elif isinstance(row, ProxySettings):  # Its port is a part of each address.
            self._stale["service"].update(view.services.find_ids("routed", True))
        elif (place := place_of(view, row)) is None or self._visibility.shows(
            Resource(place[0], row.id, collection=place[1])
        ):
            self._announced.add(_ANNOUNCED[type(row)])

    def changes(self) -> Iterator[bytes]:
        if self._stale.pop("node", None):
            yield from self.node_lines()
        if ids := self._stale.pop("service", None):
            yield from self._service_lines(ids)
        if ids := self._stale.pop("task", None):
            yield from self._task_lines(ids)
        while self._announced:
            yield json_line({"Kind": "changed", "Of": self._announced.pop()})

    def node_lines(self, *, recounts: bool = False) -> Iterator[bytes]:
        """Yield the nodes that have changed; `recounts` allows it to sum up reservations again."""
        is_due = self._reserved is None or (recounts and bool(self._stale.pop("reservation", ())))
        if is_due and self._visibility.is_complete:  # They tell of hidden services.
            self._reserved = reservations_of(self._view())
        reserved, nothing = self._reserved, {"NanoCPUs": 0, "MemoryBytes": 0}
        known, self._nodes = self._nodes, {}
        for node in self._visibility.rows(self._present_nodes(), node_resource):
            self._nodes[node.id] = (
                node,
                None if reserved is None else reserved.get(node.id, nothing),
            )

        def convert(node: Node) -> object:
            members, amounts = node_to_json(node), self._nodes[node.id][1]
            del members["Description"]["TLSInfo"]
            members["Collection"] = node_resource(node).collection
            return members if amounts is None else members | {"Reserved": amounts}

        changed = [pair[0] for key, pair in self._nodes.items() if known.get(key) != pair]
        return self._lines("node", changed, convert, known.keys() - self._nodes.keys())

    def _present_nodes(self) -> Iterable[Node]:
        """A follower does not hear from the other followers, so it goes by their nodes' states."""
        leader = self._leader_id()
        if not self.has_quorum or leader == self._request.app[BACKEND].node_id:
            return self._request.app[BACKEND].control().nodes.all()
        return [_led_by(node, leader) for node in self._view().nodes]

    def _service_lines(self, ids: Collection[str] = ()) -> Iterator[bytes]:
        """Yield the lines about some services, or about all."""
        view = self._view()
        services = filter(None, map(view.services.get, ids)) if ids else view.services
        describe = partial(resource_of, "service")
        shown = list(self._visibility.rows_in(services, describe, collection_of_service))
        return self._lines("service", shown, partial(service_row, view), ids)

    def _task_lines(self, ids: Collection[str] = ()) -> Iterator[bytes]:
        view = self._view()
        tasks = filter(None, map(view.tasks.get, ids)) if ids else view.tasks
        control = backend_of(self._request).control()
        explained = task_explainer(control, hidden_nodes(self._request))

        def convert(task: Task) -> object:
            version = view.spec_versions.get(spec_version_id(task.service_id, task.spec_version))
            assert version is not None
            return task_row(explained(task), version.spec, is_up_to_date=is_up_to_date(view, task))

        with_spec = (
            task
            for task in tasks
            if spec_version_id(task.service_id, task.spec_version) in view.spec_versions
        )
        shown = self._visibility.rows_in(
            with_spec, partial(task_resource, control), partial(collection_of_task, view)
        )
        return self._lines("task", list(shown), convert, ids)

    def _lines[T: (Node, Service, Task)](
        self, kind: str, rows: Sequence[T], convert: Callable[[T], object], ids: Iterable[str]
    ) -> Iterator[bytes]:
        """Yield the rows that the client lacks, and remove the other `ids` that it has."""
        sent = self._sent[kind]
        for start in range(0, len(rows), PART_ROWS):
            put = []
            for row in rows[start : start + PART_ROWS]:
                text = msgspec.json.encode(convert(row))
                if sent.get(row.id) != hash(text):
                    sent[row.id] = hash(text)
                    put.append(msgspec.Raw(text))
            yield json_line({"Kind": kind, "Put": put, "Remove": []}) if put else b""
        gone = set(ids).difference(row.id for row in rows)
        if removed := [row_id for row_id in gone if sent.pop(row_id, None) is not None]:
            yield json_line({"Kind": kind, "Put": [], "Remove": removed})


def _led_by(node: Node, leader_id: str) -> Node:
    if node.manager_status is None:
        return node
    is_up = node.status.state is NodeState.READY or node.id == leader_id
    status = msgspec.structs.replace(
        node.manager_status,
        is_leader=node.id == leader_id,
        reachability=Reachability.REACHABLE if is_up else Reachability.UNREACHABLE,
    )
    return msgspec.structs.replace(node, manager_status=status)


def _permissions(request: web.Request) -> object:
    rights = rights_of(request)
    return rights.is_admin, rights.inherited, rights.exact


async def _has_noted(watch: Watch, feed: _Feed, deadline: float) -> bool:
    """Wait for changes until a time, and note them; return False if some were missed."""
    events: tuple[Event, ...] | None = ()
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout_at(deadline):
            events = await anext(watch, None)
    if events is None:
        return False
    for event in (*events, *watch.drain()):
        if isinstance(event, Resync):
            return False
        feed.note(event)
    return True


async def _lines(request: web.Request, feed: _Feed, until: float) -> AsyncGenerator[bytes]:
    loop, permissions = asyncio.get_running_loop(), _permissions(request)
    async with request.app[BACKEND].watch(Node, Service, Task, ProxySettings, *_ANNOUNCED) as watch:
        status, tick_at, beat_at = feed.status(), 0.0, loop.time() + HEARTBEAT_SECONDS
        yield status
        for line in feed.snapshot():
            yield line
            await asyncio.sleep(PART_PAUSE_SECONDS)
            await take_turn(request)
        while not until or request.app[CLOCK].wall() < until:
            if not await _has_noted(watch, feed, tick_at) or _permissions(request) != permissions:
                return
            for line in feed.changes():
                yield line
                await take_turn(request)
            if loop.time() >= tick_at:
                tick_at = loop.time() + TICK_SECONDS
                if feed.status() != status or loop.time() >= beat_at:
                    status, beat_at = feed.status(), loop.time() + HEARTBEAT_SECONDS
                    yield status
                yield b"".join(feed.node_lines(recounts=True))
            await asyncio.sleep(BATCH_SECONDS)


async def _until_refused(lines: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
    """End the stream if the credential is revoked, or this node stops being a manager."""
    try:
        async with closing(lines):
            async for line in lines:
                yield line
    except SwarmError as error:  # The client's next request gets it as its response.
        log.debug("watch_ended", reason=error.message)


async def stream(request: web.Request) -> web.StreamResponse:
    """Stream the rows until the client disconnects, or has to start again."""
    backend_of(request).control()  # This raises on a node that is not a manager.
    until = parse_moment(request.query.get("until", ""), "until") / NANOSECONDS
    response = web.StreamResponse()
    response.content_type = JSON_LINES_TYPE
    lines = _until_refused(_lines(request, _Feed(request), until))
    return await request.app[STREAMS].send(request, response, lines)
