"""The words for the outcome of a deployment, and for what follows its failure. Pure."""

from __future__ import annotations

from enum import StrEnum

DEPLOY, ROLLBACK = "deploy", "rollback"
"""The causes of the deployments that are not those of a commit."""


class DeploymentOutcome(StrEnum):
    """How far a deployment has come, from its build to the end of its rollout."""

    BUILDING = "building"
    ROLLING_OUT = "rolling-out"
    PAUSED = "paused"
    """By a user, or by a step of an update."""
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    UNCHANGED = "unchanged"
    REPLACED = "replaced"
    """A later deployment began before its rollout had ended."""
    CANCELLED = "cancelled"


class RolloutCause(StrEnum):
    """Why a service has failed its deployment."""

    TASK_FAILED = "task-failed"
    MIGRATION_FAILED = "migration-failed"
    REQUESTS_FAILED = "requests-failed"
    STUCK = "stuck"


class OnFailure(StrEnum):
    """What a failed rollout leads to."""

    PAUSE = "pause"
    """Each service follows its own `failure_action`."""
    REVERT = "revert"
    """A service without data gets its old version back, if the new one has never worked."""
    ROLLBACK = "rollback"
    """The whole stack returns to its last good revision."""


class Goal(StrEnum):
    """How far a command waits for a service."""

    STARTED = "started"
    """The containers of all its tasks have started."""
    SERVING = "serving"
    """They are also healthy, and listen on their routed ports."""
    SETTLED = "settled"
    """They have also outlived the monitoring time."""
