"""The part of a stack's deployment that concerns its commit, within the same transaction."""

from __future__ import annotations

import msgspec

from manager.control.deployments.request import Deployment, refuse
from manager.control.stacks.projects import judge_project
from manager.git.accounts import assign_free_hosts
from manager.git.confinement import find_preview_problems
from manager.git.results import add_changes
from manager.store import Transaction, View
from manager.store.backup_sets import awaits_takeover
from manager.store.git_sources import get_source
from proto.deployments.gitwire import DEPLOYED, FORCE, REDEPLOY, RUNNING, CommitResult
from proto.errors import DeniedError, PreconditionError
from proto.objects import (
    GitDeployment,
    Service,
    StackSource,
    UpdateCause,
    UpdateReport,
    UpdateState,
    UpdateStatus,
)
from proto.routing.routes import read_routes
from proto.services.causes import read_update_cause
from proto.services.updatereports import with_report

SHORT_COMMIT = 12
_RETRIED = {UpdateCause.TASK_FAILED, UpdateCause.TASK_STUCK, UpdateCause.REQUESTS_FAILED}
replace = msgspec.structs.replace


class CommitSteps:
    """A `manager.control.deployments.request.Steps` for the deployment with a row's ID."""

    def __init__(self, row_id: str, result: CommitResult) -> None:
        """Take what the deploying process has found."""
        self._row_id = row_id
        self._result = result
        self._before: list[Service] = []

    def _find(self, view: View) -> tuple[GitDeployment, StackSource]:
        row = view.table(GitDeployment).get(self._row_id)
        source = None if row is None else get_source(view, row.stack)
        if row is None or source is None or row.state != RUNNING or awaits_takeover(view):
            raise PreconditionError("this deployment has ended, and changes nothing any more")
        return row, source

    def admit(self, tx: Transaction, deployment: Deployment) -> str:
        """Check that the commit may still be deployed, and return its revision's description."""
        row, source = self._find(tx)
        if deployment.stack != source.id:
            raise DeniedError(f"a commit of stack {source.id} cannot deploy another stack")
        if source.parent:
            refuse(source.id, list(find_preview_problems(deployment, source.spec.host)))
        elif source.assigns_hosts:
            routes = (read_routes(wanted.spec.labels)[0] for wanted in deployment.services)
            hosts = [route.host for found in routes for route in found]
            assign_free_hosts(tx, hosts, source.id, source.collection)
        if not deployment.is_confirmed and (question := judge_project(tx, deployment).question):
            remedy = f"confirm that with `swarm stack redeploy --force {source.id}`"
            refuse(source.id, [f"{question}: {remedy}"])
        self._before = list(tx.services.find("stack", source.id))
        return f"commit {row.commit[:SHORT_COMMIT]}"

    def record(self, tx: Transaction, revision: int) -> None:
        """Mark the commit as deployed."""
        row, source = self._find(tx)
        row = add_changes(row, self._before, list(tx.services.find("stack", source.id)))
        if row.cause in {REDEPLOY, FORCE}:
            _retry_failed_updates(tx, source.id)
        tx.update(replace(row, state=DEPLOYED, revision=revision))
        tx.update(
            replace(
                source,
                assigns_hosts=False,
                accepted=(),
                deployed_commit=row.commit,
                revision=revision,
                fingerprint=self._result.fingerprint,
                images=self._result.images,
            )
        )


def _retry_failed_updates(tx: Transaction, stack: str) -> None:
    """Whoever redeploys the same version wants another attempt, with its monitoring."""
    for service in sorted(tx.services.find("stack", stack), key=lambda row: row.id):
        status = service.update_status
        if status and status.state is UpdateState.PAUSED and read_update_cause(status) in _RETRIED:
            status = UpdateStatus(UpdateState.UPDATING, started_at=tx.now, is_first_batch=True)
            tx.update(replace(service, update_status=with_report(status, UpdateReport())))
