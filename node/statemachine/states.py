"""The states of a node's membership, and the events that each of them takes. Pure.

An event that is not in the table cannot happen. `Lifecycle.handle` asserts this, and a test covers
the whole table.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum

from node.statemachine import events as on


class State(Enum):
    """The state of a node's membership; `DESIGN.md` shows the values."""

    INACTIVE = "is in no cluster; or its identity on the disk cannot be read, which `info` shows"
    FOUNDING = "creates a cluster"
    JOINING = "joins a cluster that exists"
    OPENING = "continues the membership that is stored on the disk"
    LOCKED = "is a manager with encrypted keys; its containers go on, but not the cluster's API"
    UNLOCKING = "tries the unlock key that a user gave"
    BROKEN = "could not be opened, or its store failed; shows the reason, and is tried again"
    WORKER = "works as a worker"
    PROMOTING = "becomes a manager; at rest if that failed, and tried again"
    MANAGER = "works as a manager"
    DEMOTING = "becomes a worker, even if that is taken back; at rest if it failed"
    FORGETFUL = "is a manager whose log has lost confirmed entries; its agent works with the leader"
    FORCING = "removes all other members from its log"
    LEAVING = "leaves its cluster; at rest if something could not be removed"


MANAGERS = frozenset({State.LOCKED, State.UNLOCKING, State.MANAGER, State.FORGETFUL, State.FORCING})
"""States that only a manager is in."""

RETRYING = frozenset({State.BROKEN, State.PROMOTING, State.DEMOTING})
"""States that never last: something is tried again."""

TRYING = RETRYING | {State.WORKER, State.MANAGER, State.FORGETFUL}
"""States in which the node follows what the cluster wants it to be."""

MOVABLE = frozenset({State.WORKER, State.MANAGER, State.BROKEN})
"""States in which the node's addresses can be changed."""

type Row = Mapping[type[on.Event], set[State]]

STATES: Mapping[State, Row] = {
    State.INACTIVE: {
        on.AttemptDue: {State.INACTIVE},
        on.Done: {State.INACTIVE},
        on.Failed: {State.INACTIVE},
        on.IdentityUnreadable: {State.INACTIVE},
        on.InitRequested: {State.INACTIVE, State.FOUNDING},
        on.JoinRequested: {State.INACTIVE, State.JOINING},
        on.LeaveRequested: {State.INACTIVE},
        on.DaemonStarted: {State.INACTIVE, State.OPENING, State.LEAVING},
        on.UnlockRequested: {State.INACTIVE},
    },
    State.FOUNDING: {
        on.ClusterCreated: {State.FOUNDING},
        on.Failed: {State.INACTIVE},
        on.IdentityWritten: {State.MANAGER},
        on.Serving: {State.FOUNDING},
        on.SessionHeard: {State.FOUNDING},
    },
    State.JOINING: {
        on.Admitted: {State.JOINING},
        on.Failed: {State.INACTIVE},
        on.IdentityWritten: {State.JOINING, State.WORKER},
        on.LetIn: {State.JOINING},
        on.Serving: {State.MANAGER},
        on.SessionHeard: {State.JOINING},
    },
    State.OPENING: {
        on.AddressFound: {State.OPENING, State.WORKER},
        on.Failed: {State.LOCKED, State.BROKEN},
        on.IdentityWritten: {State.OPENING, State.WORKER},
        on.LogOpened: {State.OPENING},
        on.Serving: {State.MANAGER},
        on.SessionHeard: {State.OPENING},
    },
    State.LOCKED: {
        on.AttemptDue: {State.LOCKED},
        on.Done: {State.LOCKED},
        on.Failed: {State.LOCKED},
        on.InitRequested: {State.LOCKED},
        on.JoinRequested: {State.LOCKED},
        on.LeaveRequested: {State.LOCKED, State.LEAVING},
        on.SessionHeard: {State.LOCKED},
        on.UnlockRequested: {State.LOCKED, State.UNLOCKING},
    },
    State.UNLOCKING: {
        on.Failed: {State.LOCKED},
        on.LogOpened: {State.OPENING},
        on.SessionHeard: {State.UNLOCKING},
    },
    State.BROKEN: {
        on.AddressesChanged: {State.BROKEN},
        on.AttemptDue: {State.OPENING, State.DEMOTING},
        on.Done: {State.BROKEN},
        on.Failed: {State.BROKEN},
        on.IdentityWritten: {State.BROKEN, State.OPENING},
        on.InitRequested: {State.BROKEN, State.FORCING},
        on.JoinRequested: {State.BROKEN},
        on.LeaveRequested: {State.BROKEN, State.LEAVING},
        on.SessionHeard: {State.BROKEN},
        on.UnlockRequested: {State.BROKEN},
    },
    State.WORKER: {
        on.AddressesChanged: {State.WORKER},
        on.AttemptDue: {State.WORKER, State.PROMOTING},
        on.Done: {State.WORKER},
        on.Failed: {State.WORKER},
        on.IdentityWritten: {State.WORKER},
        on.InitRequested: {State.WORKER},
        on.JoinRequested: {State.WORKER},
        on.LeaveRequested: {State.LEAVING},
        on.SessionHeard: {State.WORKER},
        on.UnlockRequested: {State.WORKER},
    },
    State.PROMOTING: {
        on.AddressFound: {State.PROMOTING},
        on.Admitted: {State.PROMOTING},
        on.AttemptDue: {State.PROMOTING, State.DEMOTING},
        on.Done: {State.PROMOTING},
        on.Failed: {State.WORKER, State.PROMOTING},
        on.IdentityWritten: {State.PROMOTING},
        on.InitRequested: {State.PROMOTING, State.FORCING},
        on.JoinRequested: {State.PROMOTING},
        on.LeaveRequested: {State.PROMOTING, State.LEAVING},
        on.LogOpened: {State.PROMOTING},
        on.Serving: {State.MANAGER},
        on.SessionHeard: {State.PROMOTING},
        on.UnlockRequested: {State.PROMOTING},
    },
    State.MANAGER: {
        on.AddressesChanged: {State.MANAGER},
        on.AttemptDue: {State.MANAGER, State.DEMOTING},
        on.Done: {State.MANAGER},
        on.Failed: {State.BROKEN, State.MANAGER},
        on.IdentityWritten: {State.MANAGER, State.OPENING},
        on.InitRequested: {State.MANAGER, State.FORCING},
        on.JoinRequested: {State.MANAGER},
        on.LeaveRequested: {State.MANAGER, State.LEAVING},
        on.SessionHeard: {State.MANAGER},
        on.StoreBroke: {State.BROKEN, State.FORGETFUL},
        on.UnlockRequested: {State.MANAGER},
    },
    State.DEMOTING: {
        on.AttemptDue: {State.DEMOTING},
        on.Done: {State.WORKER},
        on.Failed: {State.WORKER, State.DEMOTING},
        on.IdentityWritten: {State.DEMOTING},
        on.InitRequested: {State.DEMOTING, State.FORCING},
        on.JoinRequested: {State.DEMOTING},
        on.LeaveRequested: {State.DEMOTING, State.LEAVING},
        on.SessionHeard: {State.DEMOTING},
        on.UnlockRequested: {State.DEMOTING},
    },
    State.FORGETFUL: {
        on.Admitted: {State.DEMOTING, State.FORGETFUL},
        on.AttemptDue: {State.DEMOTING, State.FORGETFUL},
        on.Done: {State.FORGETFUL},
        on.Failed: {State.FORGETFUL},
        on.InitRequested: {State.FORGETFUL, State.FORCING},
        on.JoinRequested: {State.FORGETFUL},
        on.LeaveRequested: {State.FORGETFUL, State.LEAVING},
        on.SessionHeard: {State.FORGETFUL},
        on.UnlockRequested: {State.FORGETFUL},
    },
    State.FORCING: {
        on.Done: {State.OPENING},
        on.Failed: {State.OPENING},
        on.IdentityWritten: {State.FORCING},
        on.SessionHeard: {State.FORCING},
    },
    State.LEAVING: {
        on.AttemptDue: {State.LEAVING},
        on.Done: {State.INACTIVE},
        on.Failed: {State.LEAVING},
        on.IdentityWritten: {State.LEAVING},
        on.InitRequested: {State.LEAVING},
        on.JoinRequested: {State.LEAVING},
        on.LeaveRequested: {State.LEAVING},
        on.SessionHeard: {State.LEAVING},
        on.UnlockRequested: {State.LEAVING},
    },
}
"""The events that each state takes, and the states to which they lead.

A refused request does not change the state. An attempt may be due for a membership that has ended.
"""
