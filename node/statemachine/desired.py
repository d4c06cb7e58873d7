"""The role that the cluster wants a node to have, and why it does not have it yet. Pure."""

from __future__ import annotations

from node.statemachine import events as on
from node.statemachine.states import State
from proto.errors import reason_of


class DesiredRole:
    """The role that the leader last asked for.

    Attributes:
        role: the role; None until a leader has sent one.
        problem: why the node does not work in this role; "" if it does, or if nothing has failed.
    """

    def __init__(self) -> None:
        """Begin without a role."""
        self.role: on.Role | None = None
        self.problem = ""
        self._is_expelled = False

    def hear(self, event: on.SessionHeard) -> bool:
        """Note the role that the leader sent; tell whether it has changed."""
        before = self.role, self._is_expelled
        self.role, self._is_expelled = event.role, event.is_expelled
        return before != (self.role, self._is_expelled)

    def begin_manager(self, *, is_expelled: bool) -> None:
        """Note whether the managers' group has removed a member that begins to work."""
        self._is_expelled = is_expelled

    def explain(self, error: BaseException) -> None:
        """Keep the reason of a failure, which `docker info` shows."""
        if self.role is not None:
            self.problem = (
                f"this node has the role {self.role} but is not running as one yet: "
                f"{reason_of(error)}; retrying"
            )

    def is_met(self, state: State) -> bool:
        """Tell whether a node in this state works in the role that is wanted."""
        if state is State.WORKER:
            return self.role != "manager"
        if state is State.FORGETFUL:
            return self.role is None  # without a role from the leader there is nothing to change
        # A node that was demoted and promoted again before it noticed has lost its place in the
        # group.
        return state is State.MANAGER and self.role != "worker" and not self._is_expelled
