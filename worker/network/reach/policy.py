"""The leader's last word on what fenced containers may reach. It is kept in a file too."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import msgspec
import structlog

from disk.replace import replace_file
from proto.errors import reason_of
from proto.ids import NodeID
from proto.system.waiting import Changes

if TYPE_CHECKING:
    from proto.networking.reach import ReachPolicy

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_CHANGE = "policy"


class Scope(NamedTuple):
    """Whose container it is, which decides what an administrator has allowed it.

    Attributes:
        keeps_node_ports: whether it is a standalone container that 0.4 has created.
    """

    collection: str
    service_id: str = ""
    keeps_node_ports: bool = False


class KnownPolicy:
    """The policy of one node; it is decoded only if a container needs it."""

    def __init__(self, file: Path) -> None:
        """Read nothing yet."""
        self._file = file
        self._told: tuple[NodeID, bytes] | None = None
        self._decoded: ReachPolicy | None = None
        self._changes: Changes[str] = Changes()
        self._saving: asyncio.Task[None] | None = None

    def follow(self, node_id: NodeID, data: bytes) -> None:
        """Take `SessionInfo.reach`."""
        if data and (node_id, data) != self._told:
            self._told, self._decoded = (node_id, data), None
            self._changes.notify(_CHANGE)
            if self._saving is None or self._saving.done():
                self._saving = asyncio.create_task(self._save())

    async def changed(self) -> None:
        """Wait for another policy."""
        await self._changes.next(_CHANGE)

    async def get(self) -> ReachPolicy | None:
        """Return the policy as it applies to this node; None if it has never got one."""
        from proto.networking.reach import ReachPolicy  # noqa: PLC0415 -- only with users

        stored = None if self._told else await asyncio.to_thread(_read, self._file)
        self._told = self._told or stored
        if self._decoded is None and self._told is not None:
            node_id, data = self._told
            policy = msgspec.msgpack.decode(data, type=ReachPolicy)
            ports = () if node_id in policy.without_proxy else policy.proxy_ports
            self._decoded = msgspec.structs.replace(policy, proxy_ports=ports)
        return self._decoded

    async def _save(self) -> None:
        saved = None
        while saved != self._told:
            saved = self._told
            try:
                await asyncio.to_thread(replace_file, self._file, msgspec.msgpack.encode(saved))
            except OSError as error:  # The next change or daemon tries again.
                log.warning("reach_policy_not_saved", reason=reason_of(error))


def _read(file: Path) -> tuple[NodeID, bytes] | None:
    try:
        return msgspec.msgpack.decode(file.read_bytes(), type=tuple[NodeID, bytes])
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:  # The next session brings it.
        log.warning("reach_policy_not_read", reason=reason_of(error))
        return None
