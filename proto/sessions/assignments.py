"""The messages between the managers' dispatcher and a node's agent.

They are the same whether the agent runs in the manager's own process or on another node.
"""

from __future__ import annotations

from typing import override

import msgspec

from proto.access.collections import ROOT
from proto.ids import ServiceID, TaskID
from proto.images.references import parse_reference, registry_of
from proto.networking.examination import ExaminationRequest
from proto.networking.networks import NetworkUpdate
from proto.objects import (
    Departure,
    Node,
    Ownership,
    PortConfig,
    ServiceSpec,
    Task,
    TaskSpec,
    TaskStatus,
)
from proto.sessions.connections import TaskRequest
from proto.sessions.managers import ManagerPeer
from proto.states import TaskState

ISOLATED_LABEL = "swarm.trial.isolated"
"""The leader adds this label to the spec of a task that must reach only its own networks."""


class Assignment(msgspec.Struct, frozen=True):
    """A task of this node with the version of its service's spec that it was made from.

    `ports` are the spec's with their published numbers as allocated by the manager; when empty,
    those in the spec are taken. An ingress port with the number 0 is closed. With
    `names_volumes`, the leader names the anonymous volumes of a task that is rejected for them;
    a leader of 0.4 does not say.
    """

    task: Task
    spec: ServiceSpec
    ports: tuple[PortConfig, ...] = ()
    names_volumes: bool | None = None


class CompleteAssignments(msgspec.Struct, frozen=True, tag=True):
    """All tasks that the node has to run; containers of other tasks are to be removed."""

    assignments: tuple[Assignment, ...]


class AssignmentChanges(msgspec.Struct, frozen=True, tag=True):
    """The assignments that changed since the last message.

    The containers of `removed` tasks are to be removed, and the tasks forgotten.
    """

    updated: tuple[Assignment, ...] = ()
    removed: tuple[TaskID, ...] = ()

    @property
    def is_ending_tasks(self) -> bool:
        """Whether a task is to be stopped or removed."""
        wanted = (one.task.desired_state for one in self.updated)
        return bool(self.removed) or any(state > TaskState.RUNNING for state in wanted)


AssignmentMessage = CompleteAssignments | AssignmentChanges


class FileContent(msgspec.Struct, frozen=True):
    """The content of a secret or config; its ID is that of a `FileVersion`.

    A content that is a template is expanded for each task. A service's credentials for a registry
    travel in the same way, as msgpack of `RegistryAuth` with the ID `registry_auth_id()`.
    """

    id: str
    data: bytes
    is_template: bool = False

    @override
    def __repr__(self) -> str:
        """Hide the content."""
        return f"FileContent({self.id!r}, content hidden)"


def registry_auth_id(service_id: ServiceID, image: str, ownership: Ownership | None = None) -> str:
    """Return the ID of the content with a service's credentials for the image of a template."""
    return f"{service_id}.{_auth_scope(image, ownership)}"


def may_share_auth(source: TaskSpec, target: TaskSpec) -> bool:
    """Tell whether the registry credentials of one template may be used for another's image."""
    wanted = _auth_scope(target.container.image, target.ownership)
    return _auth_scope(source.container.image, target.ownership) == wanted


def _auth_scope(image: str, ownership: Ownership | None) -> str:
    """Return an image's registry, or its repository if the author may not use all images.

    Somebody else may have stored the credentials, which may open the repositories of other teams.
    """
    registry = registry_of(image)
    if not registry or ownership is None or ROOT in ownership.images:
        return registry
    return parse_reference(image).name


class FileUpdate(msgspec.Struct, frozen=True, tag=True):
    """The contents that a node's tasks begin to need, and the IDs of those that no task needs now.

    The node keeps them in memory only. It gets them before the tasks that need them. A content that
    has changed is sent again.
    """

    contents: tuple[FileContent, ...] = ()
    removed: tuple[str, ...] = ()


Orders = AssignmentMessage | NetworkUpdate | FileUpdate
"""A message that tells an agent what to do. Messages have to be carried out in their order."""


class StatusUpdate(msgspec.Struct, frozen=True):
    """The status of one task, as its agent observed it; the state never goes back."""

    task_id: TaskID
    status: TaskStatus


class AgentState(msgspec.Struct, frozen=True, kw_only=True):
    """What an agent says about itself when it opens a session.

    Attributes:
        healthy: its tasks that run and have not been told to stop.
        departure: what it announces, if it is about to stop.
        pause_seconds: how long a manager's daemon has just been paused; no leader sees the pause
            of the leader before it.
    """

    healthy: frozenset[TaskID] = frozenset()
    departure: Departure | None = None
    pause_seconds: float = 0.0


class SessionInfo(msgspec.Struct, frozen=True, kw_only=True):
    """What the dispatcher tells a node about itself and about the managers.

    It is the first message of a session, and is sent again when something in it changes.

    Attributes:
        session_id: names the session in logs.
        node: the node as the managers see it.
        managers: all managers, the one that sends this included.
        heartbeat_seconds: how often the node has to send a heartbeat.
        roots_pem: the root certificates to trust; two while the root is being replaced.
        renew_certificate: whether the node has to renew its certificate now.
        spread_seconds: when the session is lost, the node waits a random time of at most this
            before it registers again, so that not all nodes come at once; once more as long if it
            has found the managers busy.
        measures_usage: whether the node has to report what its tasks use.
        cached_registries: those whose images the node gets from the pull-through cache.
        move_to: the manager to which the node should move its session, or
            `proto.sessions.hosting.ANY_MANAGER`; "" if it should stay.
        rotates_logs: whether the node rotates the logs that have no `max-size`.
        reach: a `ReachPolicy` as msgpack; empty if the node is to keep the one that it has.
    """

    session_id: str
    node: Node
    managers: tuple[ManagerPeer, ...] = ()
    heartbeat_seconds: float = 1.0
    roots_pem: bytes = b""
    renew_certificate: bool = False
    spread_seconds: float = 0.0
    measures_usage: bool = False
    cached_registries: tuple[str, ...] = ()
    move_to: str = ""
    rotates_logs: bool = False
    reach: bytes = b""

    def says_the_same(self, other: SessionInfo) -> bool:
        """Tell whether another message would tell the node nothing new.

        The node's description does not count: it comes from the node itself.
        """
        mine, its = self.node, other.node
        return (
            mine.spec == its.spec
            and mine.role is its.role
            and mine.attachments == its.attachments
            and mine.unreachable == its.unreachable
            and mine.reboot == its.reboot
            and self.managers == other.managers
            and self.heartbeat_seconds == other.heartbeat_seconds
            and self.roots_pem == other.roots_pem
            and self.renew_certificate == other.renew_certificate
            and self.spread_seconds == other.spread_seconds
            and self.measures_usage is other.measures_usage
            and self.cached_registries == other.cached_registries
            and self.move_to == other.move_to
            and self.rotates_logs is other.rotates_logs
            and self.reach == other.reach
        )


class Numbered(msgspec.Struct, frozen=True):
    """Assignments with the numbers by which a lost message is noticed.

    A message applies to the state that the message with the number `applies_to` has led to.
    """

    content: AssignmentMessage
    is_complete: bool
    applies_to: int
    results_in: int


Outgoing = SessionInfo | Numbered | NetworkUpdate | FileUpdate | TaskRequest | ExaminationRequest
"""Any message from the dispatcher to an agent."""


class Chain:
    """Checks, for the receiver of assignments, that no message of a session is missing."""

    def __init__(self) -> None:
        """Expect a complete set of assignments first."""
        self._state: int | None = None

    def accept(self, *, is_complete: bool, applies_to: int, results_in: int) -> bool:
        """Tell whether a message follows the one before it; after a gap no message does."""
        if not is_complete and applies_to != self._state:
            self._state = None
            return False
        self._state = results_in
        return True
