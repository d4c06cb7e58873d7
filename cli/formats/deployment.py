"""Puts the outcome of a deployment into words. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from proto.deployments.outcomes import DeploymentOutcome

_RESULTS: Mapping[str, str] = {
    DeploymentOutcome.ROLLING_OUT: "rolling out",
    DeploymentOutcome.PAUSED: "rollout paused",
    DeploymentOutcome.FAILED: "rollout failed",
    DeploymentOutcome.REPLACED: "replaced",
    DeploymentOutcome.CANCELLED: "cancelled",
}


def describe_result(deployment: Mapping[str, Any]) -> str:
    """Return the state of a deployment, or that of its rollout unless this has succeeded."""
    state = str(deployment["State"])
    if state == "unchanged" and deployment["Outcome"] == DeploymentOutcome.FAILED:
        return "unchanged, still failed"
    return _RESULTS.get(deployment["Outcome"], state) if state == "deployed" else state


def is_open(deployment: Mapping[str, Any]) -> bool:
    """Tell whether a deployment's outcome is still to come, without anybody's help."""
    is_rolling = deployment["Outcome"] == DeploymentOutcome.ROLLING_OUT
    return not deployment["FinishedAt"] or is_rolling or bool(deployment["IsReturning"])


def describe_failure(failure: Mapping[str, Any]) -> str:
    """Return what has gone wrong with one service."""
    error, message = failure["TaskError"], failure["Message"]
    place = f" on node {failure['Node']}" if failure["Node"] else ""
    detail = f" ({error}{place})" if error and error not in message else ""
    return f"Service {failure['Service']} has failed: {message}{detail}"


def describe_aftermath(stack: str, deployment: Mapping[str, Any]) -> Iterator[str]:
    """Yield what the cluster has done about a failed rollout."""
    if deployment["ReturnedTo"]:
        yield f"Stack {stack} is rolled back to revision {deployment['ReturnedTo']}"
        return
    for failure in deployment["Failures"]:
        if failure["RolledBack"]:
            yield f"Service {failure['Service']} gets its previous version back"
    if deployment["ReturnError"]:
        yield f"Stack {stack} was not rolled back: {deployment['ReturnError']}"


def summarize_failures(stack: str, deployment: Mapping[str, Any]) -> str:
    """Return the error of a command whose deployment has failed."""
    lines = [
        f"service {failure['Service']} failed to start: "
        + (f"{error}; " if (error := failure["TaskError"]) not in failure["Message"] else "")
        + failure["Message"]
        for failure in deployment["Failures"]
    ]
    return "\n".join([*lines, f"deployment {deployment['ID']} of stack {stack} has failed"])
