"""The interface of a controller, and what it gets."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Sequence
from typing import TYPE_CHECKING, NamedTuple, Protocol

if TYPE_CHECKING:
    import socket

    from manager.controllers.host import (
        BackupLinks,
        Directories,
        Manager,
        ReplicationLinks,
        VolumeLinks,
    )
    from manager.controllers.images.service import ClusterImages
    from manager.controllers.scanning.scanner import Scanner
    from manager.store import View
    from manager.trust.review import Review
    from proto.clock import Clock
    from proto.objects import Object, Task
    from proto.sessions.logs import LogOptions, LogRecord


class Services(Protocol):
    """What controllers share with the API. Each part is loaded at its first use."""

    @property
    def config(self) -> Directories:
        """The node's directories."""

    def cluster_images(self) -> ClusterImages:
        """Return the cluster's image store."""

    def scanner(self) -> Scanner:
        """Return the scanner."""

    def backup_links(self) -> BackupLinks:
        """Return the connections with the volumes of nodes."""

    def replication_links(self) -> ReplicationLinks:
        """Return the connections with the nodes that have copies of volumes."""

    def volume_links(self) -> VolumeLinks:
        """Return the connections on which nodes report their volumes."""

    def read_task_logs(
        self, tasks: Sequence[Task], options: LogOptions
    ) -> AsyncGenerator[tuple[Task, LogRecord]]:
        """Yield the output of tasks on any node."""

    def is_refused(self) -> bool:
        """Tell whether the cluster's leader has rejected this node, as after its removal."""

    def find_deployer(self) -> str:
        """Return the module of the process that deploys a commit."""

    async def serve_account(self, account_id: str, credential: str, client: socket.socket) -> None:
        """Serve the API on a connection, whose caller is a service account."""

    async def apply_reviewed(
        self, manager: Manager, change: Callable[[Review], Awaitable[object]]
    ) -> None:
        """Make a change of a service under the image policies."""


class Context(NamedTuple):
    """All that a controller gets."""

    manager: Manager
    services: Services
    clock: Clock


Loop = Callable[[Context], Coroutine[object, object, None]]
"""Works until cancelled. Events only wake it; the stored state decides."""


class Controller(NamedTuple):
    """A loop of a manager.

    Attributes:
        kinds: it is started once the store has a row of one of these.
        load: imports the loop, in a thread.
        is_leader_only: whether it runs once in each term in which this manager leads, or always.
        has_local_work: tells whether it is needed even without such a row.
        is_needed: tells that by the state, in place of "has a row"; it is asked when these change.
    """

    name: str
    kinds: tuple[type[Object], ...]
    load: Callable[[], Loop]
    is_leader_only: bool = True
    has_local_work: Callable[[Context], bool] | None = None
    is_needed: Callable[[View], bool] | None = None
