"""The rules about stacks that follow git, and services that poll a tag."""

from __future__ import annotations

from collections.abc import Iterator

from manager.access.places import collection_of_service
from manager.alerts.conditions import Condition, choose_hold
from manager.alerts.situation import Situation
from manager.control.stacks.outcomes import find_rollout
from manager.git.tags import find_polled_tag
from manager.store import View
from manager.store.git_sources import list_deployments
from proto.deployments.gitwire import CANCELLED, FAILED, RETRY, RUNNING
from proto.objects import PolledTag, StackSource
from proto.text import printable

UNREACHABLE_SECONDS = 3_600.0
_REASON_CHARACTERS_MAX = 300


def list_quiet_collections(view: View) -> set[str]:
    """Return the collections of the previews that raise no alerts; each has its own."""
    sources = view.table(StackSource)
    asking = {row.id for row in sources if row.spec.preview_alerts}
    return {
        row.collection
        for row in sources
        if row.parent and (row.ending_since or row.parent not in asking)
    }


def find_git_problems(situation: Situation) -> Iterator[Condition]:
    """Yield failed deployments and unreachable repositories."""
    view = situation.view
    for source in view.table(StackSource):
        stack = source.id
        if source.is_stopped:
            continue
        ended = (r for r in list_deployments(view, stack) if r.state not in {RUNNING, CANCELLED})
        if (last := next(ended, None)) is not None and last.state == FAILED:
            is_retried = source.pending == RETRY or any(
                (row.state, row.cause) == (RUNNING, RETRY) for row in list_deployments(view, stack)
            )
            yield Condition(
                rule="git-deployment-failed",
                identity=stack,
                subject=f"stack/{stack}",
                collection=source.collection,
                summary=f"Commit {last.commit[:12]} of stack {stack} could not be deployed",
                affects="The stack was not changed.",
                advice=f"See swarm stack deployments {stack} --logs {last.number}",
                since=last.finished_at,
                items=(last.commit,),
                deployment_id=last.id,
                hold_seconds=choose_hold(is_planned=is_retried, seconds=0.0),
                has_failed=not is_retried,
            )
        # A later commit that changes nothing leaves the failure as it is.
        rollout = None if last is None else find_rollout(view, last)
        if last is not None and rollout is not None and rollout.returned_to:
            yield Condition(
                rule="git-deployment-failed",
                identity=stack,
                subject=f"stack/{stack}",
                collection=source.collection,
                summary=f"Commit {last.commit[:12]} of stack {stack} has failed",
                affects=f"The stack was rolled back to revision {rollout.returned_to}.",
                advice=f"See swarm stack deployments {stack} --logs {last.number}",
                since=rollout.ended_at,
                items=(str(last.revision),),
                has_failed=True,
            )
        if source.failing_since and not source.parent:
            yield Condition(
                rule="git-unreachable",
                identity=stack,
                subject=f"stack/{stack}",
                collection=source.collection,
                summary=f"The repository of stack {stack} cannot be read",
                affects="New commits are not deployed.",
                advice=f"See the cause with swarm stack source {stack}",
                since=source.failing_since,
                due_at=source.failing_since + UNREACHABLE_SECONDS,
            )


def find_failing_polls(situation: Situation) -> Iterator[Condition]:
    """Yield the services whose tags cannot be read, or whose updates are refused."""
    for row in situation.view.table(PolledTag):
        service = situation.view.services.get(row.id)
        if row.failing_since and service is not None and find_polled_tag(service) == row.image:
            yield Condition(
                rule="image-poll-failed",
                identity=row.id,
                subject=f"service/{service.spec.name}",
                collection=collection_of_service(service),
                summary=f"Service {service.spec.name} cannot follow {row.image}",
                affects="New images of the tag are not deployed.",
                advice=f"Fix the cause: {printable(row.error, _REASON_CHARACTERS_MAX)}",
                since=row.failing_since,
                due_at=row.failing_since + UNREACHABLE_SECONDS,
            )
