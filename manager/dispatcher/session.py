"""One node's session in the dispatcher's machine: which changes the node has yet to be sent. Pure.

There is no queue of messages. A session only remembers that a task of its node has changed. The
message is made from the present state when the connection can take one. So a node that reads slowly
costs only a set of IDs, and is sent the newest state when it reads again.
"""

from __future__ import annotations

from collections.abc import Container
from itertools import islice

import msgspec

from manager.dispatcher.assignments import CHANGES_MAX, assignment_changes, complete_assignments
from manager.dispatcher.events import Registration, SessionID
from manager.dispatcher.files import KnownFiles, file_update
from manager.dispatcher.networking.networks import KnownNetworks, NetworkDirectory
from manager.dispatcher.overload.stretch import SessionStretch
from manager.dispatcher.proxy_drains import Confirmation
from manager.store.tables import View
from pki.identity import MANAGER_ROLE
from proto.ids import NodeID, TaskID
from proto.networking.examination import ExaminationRequest
from proto.networking.networks import NetworkUpdate, split
from proto.objects import Node, NodeRole
from proto.sessions.assignments import FileUpdate, Numbered, Outgoing, SessionInfo
from proto.sessions.connections import TaskRequest
from proto.sessions.resuming import changes_since


class Session:
    """An open session.

    Attributes:
        id: the session's ID.
        node_id: the node's ID.
        registration: the request that opened the session.
        is_local: whether the node's agent runs in this process.
        info: the information about the node and the managers that was sent last or is sent next.
        heartbeat_seconds: the configured period of the node's heartbeats.
        stretch: the factor on that period.
        is_ready: whether the connection can take a message now.
        heard_at: when the node was heard last; seconds, monotonic.
        move_to: the manager to which the node is advised to move; "" if none.
        confirmed: the last change of networks that the node has applied.
    """

    def __init__(self, registration: Registration, info: SessionInfo) -> None:
        """Begin a session in which the node has not been sent anything."""
        self.id = SessionID(info.session_id)
        self.node_id: NodeID = info.node.id
        self.registration = registration
        self.is_local = registration.is_local
        self.info = info
        self.heartbeat_seconds = info.heartbeat_seconds
        has_old_host = bool(registration.host_id) and not registration.stretch
        self.stretch = SessionStretch(has_old_host=has_old_host)
        self.is_ready = False
        self.heard_at = 0.0
        self.move_to = ""
        # They describe the node only until it is sent its first update of networks.
        self._digests = registration.greeting.networks
        self.confirmed = Confirmation()
        self._has_new_info = True
        self._needs_complete = True
        self._changed_tasks: dict[TaskID, None] = {}
        self._is_released = False
        self._task_requests: dict[str, TaskRequest] = {}
        self._examinations: list[ExaminationRequest] = []
        # The numbers of requests that the node has not answered.
        self._unanswered: set[int] = set()
        self._number = 0
        self._known_networks = KnownNetworks()
        self._has_new_networks = True
        self._network_parts: list[NetworkUpdate] = []
        self._known_files: KnownFiles = frozenset()

    def has_certificate_of_other_role(self, node: Node) -> bool:
        """Tell whether the node's certificate is for another role than the node has now."""
        role = self.registration.certificate_role
        return bool(role) and (role == MANAGER_ROLE) is not (node.role is NodeRole.MANAGER)

    def update_info(self, info: SessionInfo) -> None:
        """Send the node new information about itself and the managers."""
        self.info = info
        self._has_new_info = True

    def take_info(self) -> SessionInfo | None:
        """Return the information if the node has yet to be sent it, and count it as sent."""
        is_new, self._has_new_info = self._has_new_info, False
        return self.info if is_new else None

    @property
    def has_new_networks(self) -> bool:
        """Whether changes of networks wait that are in no message yet."""
        return self._has_new_networks

    @property
    def networks_version(self) -> int:
        """The version of the networks that the node was sent last; 0 if none."""
        return self._known_networks.version

    def task_changed(self, task_id: TaskID) -> None:
        """Record that a task of the node has changed; the change is sent after `release`."""
        if not self._needs_complete:
            self._changed_tasks[task_id] = None

    def release(self) -> None:
        """Allow the changed tasks to be sent."""
        self._is_released = bool(self._changed_tasks)

    def pass_on(self, request: TaskRequest) -> None:
        """Send the node a manager's request that concerns one of its tasks."""
        self._task_requests[request.id] = request

    def examine(self, request: ExaminationRequest) -> None:
        """Ask the node to examine something."""
        self._examinations.append(request)
        self._unanswered.add(request.number)

    def take_answer(self, number: int) -> bool:
        """Record an answer of the node; return whether it was asked for it."""
        was_asked = number in self._unanswered
        self._unanswered.discard(number)
        return was_asked

    @property
    def unanswered(self) -> tuple[int, ...]:
        """The numbers of the requests to examine something that wait for an answer."""
        return tuple(sorted(self._unanswered))

    def networks_changed(self) -> None:
        """Record that there may be changes of networks to send."""
        self._has_new_networks = True

    def resync(self) -> None:
        """Send the node all its tasks, files and networks anew, because changes were lost."""
        self._known_networks = KnownNetworks()
        self.confirmed = Confirmation()
        self._known_files = frozenset()
        self._has_new_networks = True
        self._needs_complete = True
        self._changed_tasks.clear()

    @property
    def has_tasks_to_send(self) -> bool:
        """Whether a message about the node's tasks is due."""
        return self._needs_complete or (bool(self._changed_tasks) and self._is_released)

    def next_message(
        self, view: View, networks: NetworkDirectory, held: Container[TaskID] = ()
    ) -> Outgoing | None:
        """Return the next message, made from the present state; None if the node is up to date.

        The node is not told yet that the `held` tasks are to stop.
        """
        if (info := self.take_info()) is not None:
            return info
        if self._has_new_networks and not self._network_parts:
            self._has_new_networks = False
            update = networks.update_for(self.node_id, self._known_networks)
            if update is not None:
                whole, after = update
                if self.registration.greeting.attempt:
                    digests, self._digests = self._digests, {}
                    whole = networks.shortened(whole, self._known_networks, after, digests)
                self._known_networks = after
                self._network_parts = split(whole)
        if self._network_parts:
            # Networks come before tasks, because the containers of tasks join them.
            return self._network_parts.pop(0)
        if self.has_tasks_to_send:
            return self._next_tasks(view, held)
        if self._task_requests:
            # Requests of managers come after tasks, because the node must know the task.
            return self._task_requests.pop(next(iter(self._task_requests)))
        if self._examinations:
            return self._examinations.pop(0)
        return None

    def _next_tasks(self, view: View, held: Container[TaskID]) -> FileUpdate | Numbered:
        """Return the changes of the node's tasks, or first the files that these tasks need."""
        files = file_update(view, self.node_id, self._known_files)
        if files is not None:
            message, self._known_files = files
            return message
        before = self._number
        self._number += 1
        if self._needs_complete:
            self._needs_complete = False
            self._changed_tasks.clear()
            complete = complete_assignments(view, self.node_id, held)
            if not before and (known := self.registration.greeting.tasks):
                self.registration = _without_tasks(self.registration)
                return Numbered(changes_since(known, complete), False, before, self._number)
            return Numbered(complete, True, before, self._number)
        taken = tuple(islice(self._changed_tasks, CHANGES_MAX))
        for task_id in taken:
            del self._changed_tasks[task_id]
        self._is_released = bool(self._changed_tasks)
        changes = assignment_changes(view, self.node_id, taken, held)
        return Numbered(changes, False, before, self._number)


def _without_tasks(registration: Registration) -> Registration:
    """Drop the fingerprints, which would take memory for as long as the session lasts."""
    greeting = msgspec.structs.replace(registration.greeting, tasks={})
    return msgspec.structs.replace(registration, greeting=greeting)
