"""Turns the leader's tickets for one session into messages, from the host's own state. Pure."""

from __future__ import annotations

from collections import deque

import msgspec

from manager.dispatcher.assignments import complete_assignments, is_visible
from manager.dispatcher.events import Registration
from manager.dispatcher.networking.networks import NetworkDirectory
from manager.dispatcher.session import Session
from manager.store.tables import View
from proto.errors import RemovedError
from proto.ids import TaskID
from proto.networking.examination import ExaminationRequest
from proto.sessions.assignments import CompleteAssignments, Numbered, Outgoing, SessionInfo
from proto.sessions.connections import TaskRequest
from proto.sessions.hosting import ANY_MANAGER, Ticket
from proto.sessions.resuming import changes_since, fingerprint
from proto.states import TaskState

WAITING_MAX = 10_000
"""How many tickets and requests may wait for a host that is behind; then the session ends."""
_AWAITED_MAX = 64

Order = Ticket | TaskRequest | ExaminationRequest


class _Undrained:
    """All tasks, except those whose stop the leader has released."""

    def __init__(self) -> None:
        self.released: set[TaskID] = set()

    def __contains__(self, task_id: object) -> bool:
        return task_id not in self.released


class Feed:
    """What one hosted node has been sent, and what it is to be sent.

    Attributes:
        has_stale_networks: whether the host's state has changes of the node's networks that no
            ticket has asked for yet. They are sent before any task, which may need them.
    """

    def __init__(self, registration: Registration, info: SessionInfo) -> None:
        """Begin a session that the leader has accepted with `info`."""
        self.has_stale_networks = False
        self._session = Session(registration, info)
        self._info = info
        self._is_adrift = False
        self._waiting: deque[Order] = deque()
        self._held = _Undrained()
        self._sent = dict(registration.greeting.tasks)
        # The tasks that have changed in the host's state since they were sent.
        self._unsent: set[TaskID] = set()
        self._directory: NetworkDirectory | None = None
        self._has_begun = self._has_sent_tasks = False
        # The leader's number for networks that are yet to be sent; then that with the host's own.
        self._wanted = 0
        self._awaited: deque[tuple[int, int]] = deque(maxlen=_AWAITED_MAX)
        self._applied: tuple[int, tuple[TaskID, ...]] = (0, ())
        self._confirmed: tuple[int, tuple[TaskID, ...]] = (0, ())

    @property
    def heartbeat_seconds(self) -> float:
        """How often the node sends a heartbeat."""
        return self._info.heartbeat_seconds

    @property
    def is_waiting(self) -> bool:
        """Whether a ticket has not been used yet."""
        return bool(self._waiting)

    @property
    def has_unsent_tasks(self) -> bool:
        """Whether the host's state has changes of tasks that the node was not sent."""
        return bool(self._unsent)

    def tell(self, info: SessionInfo) -> None:
        """Take the leader's information; the session keeps its ID with another leader."""
        self._info = msgspec.structs.replace(info, session_id=self._session.id)
        self._update_info()

    def set_adrift(self, *, is_adrift: bool) -> None:
        """Advise the node to move to any other manager, or withdraw that."""
        self._is_adrift = is_adrift
        self._update_info()

    def put(self, order: Order) -> bool:
        """Queue a ticket or a request; return False if too many wait."""
        self._waiting.append(order)
        return len(self._waiting) <= WAITING_MAX

    def task_changed(self, task_id: TaskID) -> None:
        """Record a change in the host's state; it is sent only when a ticket asks for it."""
        self._unsent.add(task_id)

    def uplink_lost(self) -> None:
        """Forget the leader's numbers and requests; the next uplink's first ticket is complete."""
        self._waiting.clear()
        self._awaited.clear()
        self._wanted, self._confirmed = 0, (0, ())

    def applied(self, version: int, busy: tuple[TaskID, ...]) -> None:
        """Record the node's confirmation of the host's own version of the networks."""
        self._applied = (version, busy)

    def take_answer(self, number: int) -> bool:
        """Record the answer to an examination; return whether the node was asked for it."""
        return self._session.take_answer(number)

    def take_confirmation(self) -> tuple[int, tuple[TaskID, ...]] | None:
        """Return the leader's version that the node has applied and its busy tasks, if new."""
        (applied, busy), version = self._applied, self._confirmed[0]
        while self._awaited and self._awaited[0][0] <= applied:
            version = self._awaited.popleft()[1]
        if not version or (version, busy) == self._confirmed:
            return None
        self._confirmed = (version, busy)
        return self._confirmed

    def next_message(self, view: View, directory: NetworkDirectory | None) -> Outgoing | None:
        """Return the next message; `directory` has the networks of `view`, or is not built yet.

        Raises:
            RemovedError: the node is not in this state, which is newer than its registration.
        """
        session = self._session
        if (info := session.take_info()) is not None or directory is None:
            return info
        if directory is not self._directory:
            self._change_directory(directory)
        while self._waiting and self._use(self._waiting[0], view):
            self._waiting.popleft()
        if not self._has_begun:
            return None
        if session.node_id not in view.nodes:
            # A snapshot brings a removal without an event, and the leader may be out of reach.
            raise RemovedError(session.node_id, is_known=True)
        if self.has_stale_networks and (self._wanted or session.has_tasks_to_send):
            self.has_stale_networks = False
            session.networks_changed()
        message = session.next_message(view, directory, self._held)
        if self._wanted and not session.has_new_networks:
            self._awaited.append((session.networks_version, self._wanted))
            self._wanted = 0
        if isinstance(message, Numbered):
            self._note_sent(message, view)
        return message

    def _update_info(self) -> None:
        info = self._info
        if self._is_adrift:
            info = msgspec.structs.replace(info, move_to=ANY_MANAGER)
        if not info.says_the_same(self._session.info):
            self._session.update_info(info)

    def _change_directory(self, directory: NetworkDirectory) -> None:
        """Begin with a directory, whose versions have nothing to do with a former one's."""
        if self._directory is not None:
            self._session.resync()
            self._wanted = self._wanted or (self._awaited[-1][1] if self._awaited else 0)
            self._awaited.clear()
            self._applied = (0, self._applied[1])
        self._directory = directory

    def _use(self, order: Order, view: View) -> bool:
        """Pass an order on to the session; return False if it has to wait for a newer state."""
        session = self._session
        if isinstance(order, ExaminationRequest):
            session.examine(order)
        elif not isinstance(order, Ticket):
            session.pass_on(order)
        elif order.version > view.version:
            return False
        else:
            self._use_ticket(order, view)
        return True

    def _use_ticket(self, ticket: Ticket, view: View) -> None:
        session, released = self._session, self._held.released
        self._has_begun = True
        self._wanted = ticket.networks or self._wanted
        changed = ticket.tasks
        # A stop is never taken back, even if a new leader drains its task again.
        for task_id in tuple(released) if ticket.is_complete else changed:
            if not is_visible(view.tasks.get(task_id), session.node_id):
                released.discard(task_id)
        released.update(ticket.stops)
        if ticket.is_complete and self._has_sent_tasks and self._unsent:
            present = complete_assignments(view, session.node_id, self._held)
            changes = changes_since(self._sent, present)
            changed = (*(assignment.task.id for assignment in changes.updated), *changes.removed)
            self._unsent = {*changed, *(i for i in self._unsent if self._is_held_back(i, view))}
        for task_id in changed:
            session.task_changed(task_id)
        if changed:
            session.release()

    def _is_held_back(self, task_id: TaskID, view: View) -> bool:
        """Tell whether a task is to stop, but is sent as running until it is drained."""
        task = view.tasks.get(task_id)
        return (
            task is not None
            and task.status.state is TaskState.RUNNING
            and task.desired_state is not TaskState.RUNNING
            and task_id in self._held
        )

    def _note_sent(self, message: Numbered, view: View) -> None:
        if not self._has_sent_tasks:
            # The first message leaves out what the node has already, such as a draining task.
            self._unsent.update(i for i in self._sent if self._is_held_back(i, view))
        self._has_sent_tasks = True
        content = message.content
        if isinstance(content, CompleteAssignments):
            self._sent, self._unsent, updated = {}, set(), content.assignments
        else:
            updated = content.updated
            for task_id in content.removed:
                self._sent.pop(task_id, None)
                self._unsent.discard(task_id)
        for told in (assignment.task for assignment in updated):
            if told.desired_state is TaskState.RUNNING and self._is_held_back(told.id, view):
                self._unsent.add(told.id)
            else:
                self._unsent.discard(told.id)
        self._sent |= {assignment.task.id: fingerprint(assignment) for assignment in updated}
