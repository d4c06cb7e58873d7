"""Why tasks and updates are in their states, as the store keeps it beside their messages."""

from __future__ import annotations

from enum import StrEnum

from proto.objects.spec import Stored


class StopReason(StrEnum):
    """Why the cluster has ordered a task to stop."""

    ENDED = "ended"
    """It had ended already."""
    UPDATED = "updated"
    MOVED = "moved"
    GAVE_WAY = "gave-way"
    """Its successor could not be prepared or started beside it."""
    SUPERSEDED = "superseded"
    """Another update began, and the slot keeps only one of its tasks."""
    FAILING = "failing"
    """It is of a new version that fails its requests."""
    WITHDRAWN = "withdrawn"
    """It was to replace a task, and that is no longer wanted or possible."""
    NODE_UNAVAILABLE = "node-unavailable"
    """Its node is down, drained, shutting down or removed."""
    CONSTRAINTS = "constraints"
    NODE_FORBIDDEN = "node-forbidden"
    VOLUME = "volume"
    """Its volume is being moved or restored, or is on another node."""
    BACKUP = "backup"
    PREEMPTED = "preempted"
    RUN_OVER = "run-over"
    """It belongs to an earlier or skipped run of a job or a one-off service."""
    COMPLETED = "completed"
    """Another task has completed its slot."""
    SPEC_AMENDED = "spec-amended"
    """The volumes of its image were added to the spec."""
    SCALED_DOWN = "scaled-down"
    SERVICE_REMOVED = "service-removed"
    VOLUME_GONE = "volume-gone"
    """It was placed for a volume that its node no longer has, and has not started."""


class FailureCause(StrEnum):
    """The failures of a task that the cluster treats differently from others."""

    UNMONITORED = "unmonitored"
    """A starting daemon has found it dead, as after a power failure."""
    MEMORY_LIMIT = "memory-limit"
    NODE_MEMORY = "node-memory"


class WaitKind(StrEnum):
    """What a task or an update waits for; `proto.services.waits` has the wording of each."""

    SERVICE_CREATION = "service-creation"
    SERVICE_START = "service-start"
    SERVICE_HEALTH = "service-health"
    SERVICE_RUNNING = "service-running"
    SERVICE_COMPLETION = "service-completion"
    SERVICE_UPDATE = "service-update"
    REMOVED_SERVICE = "removed-service"
    DEPLOYMENT = "deployment"
    MIGRATION = "migration"

    TRIAL = "trial"
    BACKUP_RESTORE = "backup-restore"
    SNAPSHOT_RESTORE = "snapshot-restore"
    SNAPSHOT = "snapshot"
    PROMOTION = "promotion"
    VOLUME_OWNER = "volume-owner"
    VOLUME_MOVE = "volume-move"
    VOLUME_PREPARATION = "volume-preparation"
    VOLUME_CONFIRMATION = "volume-confirmation"
    VOLUME_MISSING = "volume-missing"
    VOLUMES_APART = "volumes-apart"
    PREVIOUS_WRITER = "previous-writer"
    RUN = "run"

    NODE = "node"
    ADDRESS = "address"
    PREEMPTION = "preemption"
    RETURNING_NODES = "returning-nodes"
    LOST_RUN = "lost-run"
    OUTAGE = "outage"
    NODES_AWAY = "nodes-away"

    RESTART_DELAY = "restart-delay"
    PREVIOUS_TASK = "previous-task"
    SUCCESSOR = "successor"
    PRESENT_VERSION = "present-version"
    NEW_TASK = "new-task"
    MONITORING = "monitoring"
    ANSWER = "answer"
    STAND_IN = "stand-in"
    UPDATE_DELAY = "update-delay"
    PAUSE = "pause"

    UNKNOWN = "unknown"
    """A manager of an earlier release has stored only a message."""

    DATABASE = "database"
    """The upgrade of a database's data, or the change of its password."""


class UpdateCause(StrEnum):
    """Why an update or a rollback is in its state."""

    IN_PROGRESS = "in-progress"
    RESUMED = "resumed"
    ROLLBACK_REQUESTED = "rollback-requested"
    COMPLETED = "completed"
    LEFT_PENDING = "left-pending"
    """It has completed, but some tasks have found no node."""

    PAUSED_BY_USER = "paused-by-user"
    CANCELLED = "cancelled"
    STEP_PAUSE = "step-pause"
    HELD_TOO_LONG = "held-too-long"

    TASK_FAILED = "task-failed"
    TASK_STUCK = "task-stuck"
    REQUESTS_FAILED = "requests-failed"
    """The new tasks run, but fail their requests or lack a routed port."""
    SERVICE_FAILED = "service-failed"
    """A service whose completion it awaits has failed."""
    ROLLBACK_REFUSED = "rollback-refused"
    PORT_TAKEN = "port-taken"
    """It cannot be rolled back, because a former port is in use."""

    UNKNOWN = "unknown"
    """A manager of an earlier release has stored a message that this one does not know."""

    PASSWORD_KEPT = "password-kept"  # noqa: S105 -- a cause
    """It has completed, but the database does not have the new password."""

    @property
    def is_failure(self) -> bool:
        """Whether the new version has failed, and has paused the update or rolled it back."""
        return self in _FAILURES


_FAILURES = frozenset(
    {
        UpdateCause.TASK_FAILED,
        UpdateCause.TASK_STUCK,
        UpdateCause.REQUESTS_FAILED,
        UpdateCause.SERVICE_FAILED,
        UpdateCause.ROLLBACK_REFUSED,
        UpdateCause.PORT_TAKEN,
    }
)


class UpdateReport(Stored, frozen=True):
    """What the message of an update is rendered from.

    Attributes:
        detail: the text that completes the wording of the cause.
        held_by: what the update waits for before it replaces its first task; "" if nothing.
        monitored_until: when the monitoring of the canary ends, in seconds since the epoch.
        holdup: what keeps it from going on with the next tasks; "" if nothing.
    """

    cause: UpdateCause = UpdateCause.IN_PROGRESS
    detail: str = ""
    held_by: str = ""
    monitored_until: float | None = None
    holdup: str = ""
