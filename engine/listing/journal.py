"""Keeps the daemon's last events, and passes new ones on to all clients of /events.

One watch of the cluster's state serves all clients. A node that is not in a swarm has no such
state, so the journal tries again from time to time.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncGenerator, Iterable, Mapping
from typing import TYPE_CHECKING

from aiohttp import web

from engine.convert.common import Json, collection_member
from engine.interfaces.backend import ContainerBackend
from engine.listing.events import container_event, event_of, network_event, volume_event
from manager.access.places import place_of
from manager.store import View
from manager.store.watch import Change, Created, Resync, Watch
from proto.access.collections import ROOT
from proto.clock import Clock
from proto.errors import NotFoundError, UnavailableError
from proto.ids import ContainerID
from proto.objects import NODE_NETWORKS, OVERLAY, Config, Network, Node, Object, Secret, Service
from worker.standalone.networks import BRIDGE_ID
from worker.task.summary import ContainerSummary, NetworkMembership

if TYPE_CHECKING:
    from proto.volumes.trash import TrashEntry

KEPT_MAX = 256
"""How many past events are kept, for `since`. Source: moby daemon/events (eventsLimit)."""

AHEAD_MAX = 1_024
"""How many events wait for a client that reads slowly; if there are more, it loses the oldest."""

ABSENT_SECONDS = 1.0
"""How often the journal checks whether the node has joined a swarm."""


_KINDS: tuple[type[Object], ...] = (Node, Service, Network, Secret, Config)
"""The objects of the cluster whose changes are events."""
_NO_STATE = View.empty()  # Each of these objects has its collection in its own row.


class Journal:
    """The events of one daemon. It belongs to one event loop."""

    def __init__(self, backend: ContainerBackend, clock: Clock) -> None:
        """Begin without events; `run` adds those of the cluster."""
        self._backend = backend
        self._clock = clock
        self._kept: deque[Json] = deque(maxlen=KEPT_MAX)
        self._readers: set[asyncio.Queue[Json]] = set()
        self._is_asked = asyncio.Event()
        backend.follow_containers(self._container_changed)

    def add(self, event: Json) -> None:
        """Add an event, and pass it on to all clients."""
        self._kept.append(event)
        for queue in self._readers:
            if queue.full():
                queue.get_nowait()
            queue.put_nowait(event)

    async def read(self, since_ns: int = 0, end: float | None = None) -> AsyncGenerator[Json]:
        """Yield events, the oldest first.

        Args:
            since_ns: begin with the kept events from this time on, in nanoseconds since the epoch;
                0 means without past events.
            end: the event loop's time at which the iterator ends; None means never.
        """
        queue: asyncio.Queue[Json] = asyncio.Queue(AHEAD_MAX)
        self._readers.add(queue)
        earlier = [event for event in self._kept if since_ns and event["timeNano"] >= since_ns]
        self._is_asked.set()
        try:
            for event in earlier:
                yield event
            while True:
                try:
                    async with asyncio.timeout_at(end):
                        event = await queue.get()
                except TimeoutError:
                    return
                yield event
        finally:
            self._readers.discard(queue)

    async def run(self) -> None:
        """Add events for the changes of the cluster's objects, until cancelled."""
        absent_since = self._clock.wall()
        while True:
            self._is_asked.clear()
            with contextlib.suppress(UnavailableError):
                async with self._backend.watch(*_KINDS) as watch:
                    await self._follow(watch, absent_since)
            absent_since = self._clock.wall()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(ABSENT_SECONDS):
                    await self._is_asked.wait()

    async def _follow(self, watch: Watch, absent_since: float) -> None:
        """Add events for the changes in a watch, and for objects created just before it began."""
        view = watch.view
        tables: Iterable[Iterable[Object]] = (
            *(view.nodes, view.services, view.networks),
            *(view.secrets, view.configs),
        )
        found = [one for table in tables for one in table if one.created_at >= absent_since]
        for one in sorted(found, key=lambda one: one.created_at):
            self._take(Created(new=one))
        async for changes in watch:
            for change in changes:
                if not isinstance(change, Resync):
                    self._take(change)

    def _container_changed(
        self, action: str, container: ContainerSummary, attributes: Mapping[str, str]
    ) -> None:
        if action == "die":
            seconds = max(int((container.ended_at or self._clock.wall()) - container.started_at), 0)
            attributes = {**attributes, "execDuration": str(seconds if container.started_at else 0)}
        if action == "start":
            self.memberships_changed(container.id, (), container.memberships, container.collection)
        self.add(container_event(action, container, attributes, now=self._clock.wall()))
        if action == "die":
            self.memberships_changed(container.id, container.memberships, (), container.collection)

    def container_used(self, action: str, container_id: ContainerID, **attributes: str) -> None:
        """Add an event for what a client has done with a container, unless that is gone."""
        container = self._backend.container(container_id)
        if container is not None:
            self._container_changed(action, container, attributes)

    def volume_changed(self, action: str, name: str, driver: str, collection: str = ROOT) -> None:
        """Add an event for a volume that a client has created or removed."""
        self.add(
            volume_event(action, name, driver, now=self._clock.wall())
            | collection_member(collection)
        )

    def add_trash_event(self, action: str, entry: TrashEntry, cause: str) -> None:
        """Add an event for a volume that has left the trash; `cause` says why it was purged."""
        driver = "replicated" if entry.is_replicated else "local"
        event = volume_event(action, entry.name, driver, now=self._clock.wall())
        event["Actor"]["Attributes"] |= {"trash": entry.id} | ({"cause": cause} if cause else {})
        self.add(event | collection_member(entry.collection))

    def memberships_changed(
        self,
        container_id: ContainerID,
        before: Iterable[NetworkMembership],
        after: Iterable[NetworkMembership],
        collection: str = ROOT,
    ) -> None:
        """Add events for the networks that a running container has left and joined."""
        left = {one.network_id: one.name for one in before}
        joined = {one.network_id: one.name for one in after}
        for action, found, others in (("disconnect", left, joined), ("connect", joined, left)):
            for network_id in sorted(found.keys() - others.keys()):
                event = network_event(
                    *(action, network_id, found[network_id], self._driver_of(network_id)),
                    container=container_id,
                    now=self._clock.wall(),
                )
                if collection != ROOT:
                    event["ContainerCollection"] = collection
                    event |= collection_member(self._collection_of(network_id) or collection)
                self.add(event)

    def network_changed(self, action: str, network: Network) -> None:
        """Add an event for a network of this node that was created or removed."""
        found = (network.id, network.spec.name, network.spec.driver)
        self.add(
            network_event(action, *found, now=self._clock.wall())
            | collection_member(network.collection)
        )

    def _collection_of(self, network_id: str) -> str:
        """Return a network's collection; "" for those that everybody sees."""
        if network_id in {BRIDGE_ID, *NODE_NETWORKS}:
            return ""
        with contextlib.suppress(NotFoundError):
            return self._backend.standalone.networks.find(network_id).collection
        with contextlib.suppress(NotFoundError, UnavailableError):
            return self._backend.control().networks.get(network_id).collection
        return ROOT

    def _driver_of(self, network_id: str) -> str:
        if network_id in NODE_NETWORKS:
            return NODE_NETWORKS[network_id].spec.driver
        try:
            return self._backend.standalone.networks.find(network_id).spec.driver
        except NotFoundError:
            return OVERLAY

    def _take(self, change: Change) -> None:
        event = event_of(change, now=self._clock.wall())
        if event is not None:
            place = place_of(_NO_STATE, change.old if change.new is None else change.new)
            self.add(event if place is None else event | collection_member(place[1]))


JOURNAL: web.AppKey[Journal] = web.AppKey("journal", Journal)


async def keep_journal(app: web.Application) -> AsyncGenerator[None]:
    """Run the journal as long as the application serves requests."""
    running = asyncio.create_task(app[JOURNAL].run())
    yield
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
