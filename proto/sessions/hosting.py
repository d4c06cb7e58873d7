"""The messages between the leader and a manager that hosts sessions of nodes for it. Pure.

They travel in batches on one stream, the host's *uplink*, and keep their order. `key` is the host's
number for a session. `manager/dispatcher/hosting/README.md` has the design. Fields are only added.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from proto import errors
from proto.ids import NodeID, TaskID
from proto.monitoring.usage import TaskUsage
from proto.networking.examination import ExaminationAnswer, ExaminationRequest
from proto.objects import AttachmentRequest, NodeDescription
from proto.routing.proxy import RouteCounters
from proto.sessions.assignments import AgentState, SessionInfo, StatusUpdate
from proto.sessions.connections import ConnectionRequest
from proto.sessions.logs import LogRequest

ANY_MANAGER = NodeID("*")
"""In `SessionInfo.move_to`: this manager has lost the leader or is behind, so any other will do."""


class Greeting(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What an agent that can use any manager adds to its registration.

    Attributes:
        attempt: counts the program's registrations from 1, so that a later session always wins.
        insists: whether the node does not want to be sent to another manager.
        is_early: whether it comes before its turn (`proto.sessions.spread`), and so may be refused.
        tasks: the fingerprints of the assignments that it has (`proto.sessions.resuming`).
        networks: the digests of what it has of networks (`proto.networking.networkchanges`).
    """

    attempt: int = 0
    insists: bool = False
    tasks: Mapping[TaskID, bytes] = {}
    networks: Mapping[str, bytes] = {}
    is_early: bool = False


class Failure(msgspec.Struct, frozen=True):
    """A `SwarmError` in a message."""

    kind: str
    message: str
    fields: dict[str, str | int] = {}

    @classmethod
    def of(cls, error: errors.SwarmError) -> Failure:
        """Describe an error."""
        fields = {
            name: value
            for name, value in vars(error).items()
            if name != "message" and isinstance(value, str | int)
        }
        return cls(type(error).__name__, error.message, fields)

    def error(self) -> errors.SwarmError:
        """Return the error; that of a later version's class becomes an `UnavailableError`."""
        kind = getattr(errors, self.kind, None)
        if isinstance(kind, type) and issubclass(kind, errors.SwarmError):
            return errors.make_error(kind, self.message, self.fields)
        return errors.UnavailableError(self.message)


class _Message(msgspec.Struct, frozen=True, tag=True, omit_defaults=True):
    pass


# --- from the host ---


class Joined(_Message, frozen=True, kw_only=True):
    """A node asks for a session; `is_kept` if it has had it since an earlier uplink.

    `stretch` is the factor on the node's heartbeat period.
    """

    key: int
    node_id: NodeID
    description: NodeDescription
    address: str
    certificate_role: str
    certificate_until: float
    instance: str
    attempt: int
    state: AgentState
    is_kept: bool = False
    stretch: int


class Beats(_Message, frozen=True):
    """The sessions with a heartbeat since the last of these messages.

    Attributes:
        is_ping: whether the host wants `Progress`.
        is_behind: whether its state is too old to take sessions.
        late_seconds: the longest delay of its event loop since the last ping.
    """

    keys: tuple[int, ...] = ()
    is_ping: bool = False
    is_behind: bool = False
    late_seconds: float = 0.0


class Report(_Message, frozen=True):
    """Something of a node to be stored, which `Answered` confirms; it has one of the three."""

    key: int
    call: int
    statuses: tuple[StatusUpdate, ...] | None = None
    description: NodeDescription | None = None
    attachments: tuple[AttachmentRequest, ...] | None = None


class Applied(_Message, frozen=True):
    """A node has applied the networks of a ticket; `version` is the ticket's `networks`."""

    key: int
    version: int
    busy: tuple[TaskID, ...] = ()


class Measured(_Message, frozen=True):
    """What a node's tasks use, or the requests that its proxy has counted."""

    key: int
    usages: tuple[TaskUsage, ...] = ()
    counters: tuple[RouteCounters, ...] = ()


class Examined(_Message, frozen=True):
    """A node's answer to a request to examine something."""

    key: int
    answer: ExaminationAnswer


class Left(_Message, frozen=True):
    """A session has ended at the host."""

    key: int
    is_goodbye: bool = False


FromHost = Joined | Beats | Report | Applied | Measured | Examined | Left

# --- from the leader ---


class Ticket(msgspec.Struct, frozen=True, omit_defaults=True):
    """Tells a host what to send a node; the host takes the content from its own state.

    Attributes:
        version: the version of the state that the host needs at least.
        networks: if not 0, the node gets the changes of its networks; `Applied` returns it.
        is_complete: whether any of its tasks may have changed.
        tasks: else the tasks that have.
        stops: those among them that are drained, so that the node may learn that they are to stop.
    """

    version: int
    networks: int = 0
    is_complete: bool = False
    tasks: tuple[TaskID, ...] = ()
    stops: tuple[TaskID, ...] = ()


class Told(_Message, frozen=True):
    """One thing for a node. The first `info` of a session on an uplink accepts that session."""

    key: int
    info: SessionInfo | None = None
    ticket: Ticket | None = None
    logs: LogRequest | None = None
    connection: ConnectionRequest | None = None
    examination: ExaminationRequest | None = None


class Answered(_Message, frozen=True):
    """A report is durable, or has failed."""

    key: int
    call: int
    failure: Failure | None = None


class Ended(_Message, frozen=True):
    """The leader has refused or ended a session."""

    key: int
    failure: Failure


class Progress(_Message, frozen=True):
    """The version of the leader's state, in answer to a ping."""

    version: int


FromLeader = Told | Answered | Ended | Progress
