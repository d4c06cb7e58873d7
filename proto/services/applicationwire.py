"""The JSON of the list of applications. Times are RFC 3339; empty members are left out. Pure."""

from __future__ import annotations

from typing import Literal

import msgspec

from proto.services.states import Cause, ServiceState, Tone

APPLICATIONS_PATH = "/applications/v1"
PROGRESS_PATH = f"{APPLICATIONS_PATH}/progress"

type RemedyKind = Literal[
    "run-again",
    "skip-migration",
    "resume",
    "pause",
    "roll-back",
    "restore-trash",
    "restore-backup",
    "use-copy",
    "start-empty",
    "inspect-volume",
]


class _Wire(msgspec.Struct, frozen=True, kw_only=True, rename="pascal", omit_defaults=True):
    pass


class WireCondition(_Wire, frozen=True, kw_only=True):
    """A state in words, how good it is, and why. Decide on `Cause`, never on `Reason`."""

    label: str
    tone: Tone
    reason: str = ""
    cause: Cause = ""


def convert_state(state: ServiceState) -> WireCondition:
    """Return the JSON of a state."""
    return WireCondition(label=state.label, tone=state.tone, reason=state.reason, cause=state.cause)


class WireRemedy(_Wire, frozen=True, kw_only=True):
    """Something that may end a service's problem, whether or not the caller may do it.

    `Name` is the service to run again or to skip, or the volume, which was on `NodeID`. `Source`
    describes where its data is, and `ID` is that of the trash's entry, the backup or the copy's
    node. `Command` does the same.
    """

    kind: RemedyKind
    name: str = ""
    node_id: str = msgspec.field(default="", name="NodeID")
    id: str = msgspec.field(default="", name="ID")
    source: str = ""
    command: str = ""


class WireApplicationService(_Wire, frozen=True, kw_only=True):
    """A service's state. `TaskID` is the failed task whose log may have the cause.

    `RunsOnce` if its tasks are meant to end. `NextRunAt` is that of a job with a schedule.
    """

    id: str = msgspec.field(name="ID")
    name: str
    state: WireCondition
    addresses: tuple[str, ...] = ()
    runs_once: bool = False
    next_run_at: str = ""
    task_id: str = msgspec.field(default="", name="TaskID")
    remedies: tuple[WireRemedy, ...] = ()


class WireApplicationBackup(_Wire, frozen=True, kw_only=True):
    """How an application's volumes are backed up. `TakenAt` is the oldest of their last backups."""

    label: str
    tone: Tone
    taken_at: str = ""


class WireApplication(_Wire, frozen=True, kw_only=True):
    """A stack, a service outside of stacks, or a command of `swarm run`.

    `Commit` and `Revision` are those that are live.
    The requests are those of the last 10 s. `Backup` is missing if it has no volumes, or the caller
    may not list backups. `AddressState` is the worst of its routes', if it has any.
    """

    name: str
    kind: Literal["stack", "service", "run"]
    collection: str
    state: WireCondition
    services: tuple[WireApplicationService, ...]
    address_state: WireCondition | None = None
    commit: str = ""
    revision: int = 0
    requests_per_second: float = 0.0
    error_ratio: float = 0.0
    backup: WireApplicationBackup | None = None


class WireProgress(_Wire, frozen=True, kw_only=True):
    """Whether a service has reached a goal. If it has failed to, `TaskID` may have the cause."""

    name: str
    state: Literal["waiting", "done", "failed"]
    message: str = ""
    task_id: str = msgspec.field(default="", name="TaskID")
