"""Reboots of nodes in turn. As in `spec.py`, fields are only appended."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum

from proto.ids import NodeID, ServiceID
from proto.objects.spec import Stored


class Boot(Stored, frozen=True):
    """What a node reports of its present boot.

    Attributes:
        id: changes with each boot.
        need: why it needs a reboot; "" if it needs none.
        is_rebootable: whether its daemon has a way to reboot it.
        error: why it could not follow the present request to reboot.
    """

    id: str = ""
    need: str = ""
    is_rebootable: bool = False
    error: str = ""


class RebootStep(StrEnum):
    """How far the turn of a node has come."""

    CHECK = "check"
    """It waits until the others can do without it."""
    LEAVE = "leave"
    """Its address, tasks and volumes go to others."""
    REBOOT = "reboot"
    RETURN = "return"
    """It has booted, and takes up its work."""


class RebootTurn(Stored, frozen=True):
    """The turn of a node. Only the boot `boot_id` is ended, so no node reboots twice."""

    node_id: NodeID
    boot_id: str
    step: RebootStep = RebootStep.CHECK


class RebootOutcome(StrEnum):
    """How a run went."""

    RUNNING = "running"
    COMPLETED = "completed"
    FAILED = "failed"
    CANCELLED = "cancelled"


class RebootRun(Stored, frozen=True):
    """The last run. Times are seconds since the epoch.

    Attributes:
        turns: those that have not ended; the first is under way, or has failed.
        done: the nodes whose turns have ended.
        accepted: the services that the plan has said would be down.
        absent: the nodes that were down at the start.
        names: the DNS names that followed the servers at the start.
        is_cancelled: whether the run ends after the present turn.
        since: when the present step began.
        message: what that step waits for, or why it has failed.
        replicas: how many tasks ran of each service on the node, when it began to leave.
        had_proxy: whether its proxy ran then.
        cache_seconds: for how long visitors may use its address after its withdrawal.
        withdrawn_at: when no name had that address any more; 0 before.
    """

    started_at: float
    turns: tuple[RebootTurn, ...]
    done: tuple[NodeID, ...] = ()
    accepted: tuple[ServiceID, ...] = ()
    absent: tuple[NodeID, ...] = ()
    names: tuple[str, ...] = ()
    outcome: RebootOutcome = RebootOutcome.RUNNING
    is_cancelled: bool = False
    since: float = 0.0
    message: str = ""
    replicas: Mapping[ServiceID, int] = {}
    had_proxy: bool = False
    cache_seconds: float = 0.0
    withdrawn_at: float = 0.0

    @property
    def is_running(self) -> bool:
        """Whether it has not ended."""
        return self.outcome is RebootOutcome.RUNNING
