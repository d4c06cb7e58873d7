"""Describes stacks that follow git, and their deployments. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal

from msgspec.structs import replace

from manager.access.caller import rights_in
from manager.access.places import stack_collections
from manager.alerts.messages import format_time
from manager.control.deployments.drift import history_of, was_reverted
from manager.control.stacks.outcomes import decide_outcome, find_live, find_rollout
from manager.control.stacks.rollouts import is_return_due
from manager.git.previews import find_expiry, has_compose_meaning, list_hosts
from manager.git.specs import list_fingerprints
from manager.git.statuses import find_report_error
from manager.proxy.table import proxy_settings
from manager.store import View
from manager.store.backup_sets import awaits_takeover
from manager.store.git_sources import list_all_deployments, list_deployments, list_previews
from proto.access.collections import ROOT
from proto.deployments.gitwire import (
    DEPLOYED,
    WEBHOOK_PATH,
    WireGitDeployment,
    WirePreview,
    WireRolloutFailure,
    WireSource,
)
from proto.objects import GitDeployment, NodeRole, Rollout, RolloutFailure, StackSource

_HTTPS_PORT = 443


def convert_deployment(row: GitDeployment, failed: frozenset[int]) -> WireGitDeployment:
    """Describe a deployment; `failed` has the revisions whose rollouts have failed."""
    return WireGitDeployment(
        id=row.number,
        commit=row.commit,
        author=row.author,
        subject=row.subject,
        cause=row.cause,
        state=row.state,
        error=row.error,
        revision=row.revision,
        rollout_failed=row.state == DEPLOYED and row.revision in failed,
        started_at=format_time(row.created_at),
        finished_at=format_time(row.finished_at),
        warnings=row.warnings,
        removed_services=row.removed_services,
        left_volumes=row.left_volumes,
        opened_ports=row.opened_ports,
        files=row.files,
        mounts=row.mounts,
        harms=dict(row.harms),
    )


def describe_deployments(
    view: View, stack: str, rows: Iterable[GitDeployment]
) -> list[WireGitDeployment]:
    """Describe deployments of a stack with their outcomes, as the view's caller may see them."""
    live, rights = find_live(view, stack), rights_in(view)
    reads_logs = all(rights.allows("service.logs", path) for path in stack_collections(view, stack))
    failed = frozenset(row.number for row in history_of(view, stack) if row.has_failed)
    of_live = (r for r in list_all_deployments(view, stack) if r.revision == live.revision > 0)
    live_id = next((row.id for row in of_live), "")

    def describe(row: GitDeployment) -> WireGitDeployment:
        rollout = find_rollout(view, row) or Rollout(ended_at=row.finished_at)
        return replace(
            convert_deployment(row, failed),
            outcome=decide_outcome(view, row),
            ended_at=format_time(rollout.ended_at and max(rollout.ended_at, row.finished_at)),
            user=row.user,
            restores=row.restores,
            is_live=row.id == live_id,
            failures=tuple(_convert_failure(f, reads_logs=reads_logs) for f in rollout.failures),
            is_returning=is_return_due(rollout),
            returned_to=rollout.returned_to,
            return_error=rollout.return_error,
        )

    return list(map(describe, rows))


def _convert_failure(failure: RolloutFailure, *, reads_logs: bool) -> WireRolloutFailure:
    return WireRolloutFailure(
        service=failure.service,
        service_id=failure.service_id,
        cause=failure.cause,
        message=failure.message,
        task_id=failure.task_id,
        node=failure.node,
        task_error=failure.task_error if reads_logs else "",
        exit_code=failure.exit_code,
        rolled_back=failure.is_rolled_back,
    )


def find_drift_cause(view: View, stack: str) -> Literal["", "failure", "rollback"]:
    """Say what has last taken a stack, or some of its services, back; "" if nothing has."""
    rows = [row for row in list_all_deployments(view, stack) if row.rollout]
    if rows and rows[0].restores:
        is_automatic = any(row.rollout and row.rollout.returned_to for row in rows[1:2])
        return "failure" if is_automatic else "rollback"
    if not was_reverted(view, stack):
        return ""
    statuses = (row.update_status for row in view.services.find("stack", stack))
    return "failure" if any(s and s.rollback_cause for s in statuses) else "rollback"


def _format_webhook(view: View, source: StackSource) -> str:
    """Prefer the stack's own host, which has a certificate."""
    settings = proxy_settings(view)
    host = next((host for host in list_hosts(view, source) if "*" not in host), "")
    if settings is None or not host:
        statuses = (node.manager_status for node in view.nodes if node.role is NodeRole.MANAGER)
        host = min((status.addr for status in statuses if status and status.addr), default="")
    elif settings.https_port != _HTTPS_PORT:
        host += f":{settings.https_port}"
    return f"https://{host}{WEBHOOK_PATH}{source.id}" if host and not source.parent else ""


def _describe_state(view: View, source: StackSource) -> str:
    if awaits_takeover(view):
        return "awaiting-takeover"
    return "removing" if source.ending_since else "stopped" if source.is_stopped else "following"


def _convert_preview(view: View, parent: StackSource, preview: StackSource) -> WirePreview:
    last = next((row.state for row in list_deployments(view, preview.id)), "")
    return WirePreview(
        stack=preview.id,
        branch=preview.spec.branch,
        host=preview.spec.host,
        expires_at=format_time(find_expiry(parent, preview)),
        state="removing" if preview.ending_since else last,
    )


def _list_warnings(source: StackSource) -> list[str]:
    warnings = []
    if source.collection == ROOT and source.owns_account:
        warnings.append(
            f"stack {source.id} is in the root collection, so its commits can use and change the "
            "objects of all collections: move it with swarm stack move"
        )
    if source.credentials.token and source.spec.url.startswith("http:"):
        warnings.append("the token is sent without encryption: use an https:// address")
    return warnings


def convert_source(
    view: View,
    source: StackSource,
) -> WireSource:
    """Describe what a stack follows, without its drift and its webhook's secret."""
    live = find_live(view, source.id)
    spec = replace(source.spec, compose=has_compose_meaning(view, source))
    credentials = source.credentials
    account, rows = view.accounts.get(source.account_id), list_deployments(view, source.id)
    return WireSource(
        stack=source.id,
        collection=source.collection,
        account="" if account is None else account.name,
        **{name: getattr(spec, name) for name in spec.__struct_fields__},
        has_token=bool(credentials.token),
        deploy_key=credentials.public_key,
        host_keys=list_fingerprints(credentials.known_hosts),
        webhook_url=_format_webhook(view, source),
        state=_describe_state(view, source),
        pending=bool(source.pending),
        error=source.error,
        failing_since=format_time(source.failing_since),
        commit=source.deployed_commit,
        revision=source.revision,
        last_deployment=describe_deployments(view, source.id, rows[:1])[0] if rows else None,
        report_error=find_report_error(view, source),
        live_revision=live.revision,
        live_commit=live.commit,
        preview_stacks=[_convert_preview(view, source, p) for p in list_previews(view, source.id)],
        waiting_branches=source.waiting,
        parent=source.parent,
        warnings=_list_warnings(source),
    )
