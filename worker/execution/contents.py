"""Keeps in memory what tasks need but no disk may hold: secrets, configs, registry credentials.

The managers send the contents before the task, and again after a restart of this daemon. A task
waits for its files before its container is created. Whether there are credentials for its image is
known only when a manager has sent all contents.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping

import msgspec

from proto.ids import ServiceID
from proto.objects import Ownership, RegistryAuth
from proto.sessions.assignments import FileContent, FileUpdate, registry_auth_id


class FileContents:
    """The contents that this node's tasks need."""

    def __init__(self) -> None:
        """Begin without contents."""
        self._known: dict[str, FileContent] = {}
        self._is_complete = False
        # What came in the present session, until a manager has sent everything.
        self._received: set[str] | None = None
        self._changed = asyncio.Condition()

    async def update(self, update: FileUpdate) -> None:
        """Add the contents that are needed from now on, and remove those that are not."""
        async with self._changed:
            for file_id in update.removed:
                self._known.pop(file_id, None)
            self._known |= {content.id: content for content in update.contents}
            if self._received is not None:
                self._received |= {content.id for content in update.contents}
            self._changed.notify_all()

    async def get(self, file_ids: Iterable[str]) -> Mapping[str, FileContent]:
        """Return contents by their IDs; this waits until all of them have arrived."""
        wanted = frozenset(file_ids)
        async with self._changed:
            await self._changed.wait_for(lambda: wanted <= self._known.keys())
            return {file_id: self._known[file_id] for file_id in wanted}

    def begin_session(self) -> None:
        """Note that a manager begins to send everything anew."""
        self._received = set()

    async def complete(self) -> None:
        """Note that a manager has sent all contents that the present tasks need.

        Contents that it has not sent were removed while this node had no session.
        """
        async with self._changed:
            if self._received is not None:
                self._known = {i: self._known[i] for i in self._received & self._known.keys()}
                self._received = None
            if not self._is_complete:
                self._is_complete = True
                self._changed.notify_all()

    async def registry_auth(
        self, service_id: ServiceID, image: str, ownership: Ownership | None = None
    ) -> RegistryAuth | None:
        """Return a service's credentials for the registry of an image; None if it has none.

        After the start of this daemon this waits until a manager has sent them, if there are any.
        """
        async with self._changed:
            await self._changed.wait_for(lambda: self._is_complete)
            content = self._known.get(registry_auth_id(service_id, image, ownership))
        if content is None:
            return None
        return msgspec.msgpack.decode(content.data, type=RegistryAuth)
