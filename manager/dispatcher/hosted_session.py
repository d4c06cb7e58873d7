"""The leader's record of a session that another manager hosts. Pure."""

from __future__ import annotations

from collections.abc import Container
from typing import override

from manager.dispatcher.networking.networks import NetworkDirectory
from manager.dispatcher.session import Session
from manager.store.tables import View
from proto.ids import TaskID
from proto.sessions.assignments import Outgoing
from proto.sessions.hosting import Ticket
from proto.states import TaskState


class TicketSession(Session):
    """A session whose changes of tasks, files and networks are sent as tickets."""

    def next_ticket(
        self, view: View, networks: NetworkDirectory, held: Container[TaskID]
    ) -> Ticket | None:
        """Return a ticket for all changes that are due; None if there are none."""
        if self._has_new_info or not (self._has_new_networks or self.has_tasks_to_send):
            return None
        is_complete = self._needs_complete
        changed = tuple(self._changed_tasks) if self.has_tasks_to_send else ()
        tasks = (
            view.tasks.find("node_id", self.node_id)
            if is_complete
            else filter(None, map(view.tasks.get, changed))
        )
        ticket = Ticket(
            version=view.version,
            networks=networks.version if self._has_new_networks else 0,
            is_complete=is_complete,
            tasks=changed,
            stops=tuple(
                sorted(
                    task.id
                    for task in tasks
                    if task.desired_state > TaskState.RUNNING >= task.status.state
                    and task.id not in held
                )
            ),
        )
        if self.has_tasks_to_send:
            self._changed_tasks.clear()
            self._is_released = False
        self._has_new_networks = self._needs_complete = False
        return ticket

    @override
    def next_message(
        self, view: View, networks: NetworkDirectory, held: Container[TaskID] = ()
    ) -> Outgoing | None:
        """Return the next message that is no ticket; call it only if `next_ticket` has none."""
        assert self._has_new_info or not (self._has_new_networks or self.has_tasks_to_send)
        return super().next_message(view, networks, held)
