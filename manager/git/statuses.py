"""Decides which statuses the commits of a stack get at their forge. Pure.

A status has fixed words and names from the repository. Errors and logs may hold secrets.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from manager.control.stacks.outcomes import decide_outcome, find_rollout
from manager.git.forges import State, Status
from manager.git.previews import list_hosts
from manager.proxy.table import proxy_settings
from manager.store import Transaction, View
from manager.store.git_sources import get_source, list_deployments, list_previews
from proto.access.signin import UI_PATH
from proto.deployments.outcomes import DeploymentOutcome
from proto.objects import GitDeployment, NodeRole, StackSource
from proto.parsing.address import join_port

DUE_SECONDS_MAX = 24 * 3600
"""For how long the status of a deployment is tried, once there is a newer one."""
_HTTPS_PORT = 443
_PENDING = (State.PENDING, "Deploying")
_WORDS = {
    DeploymentOutcome.BUILDING: _PENDING,
    DeploymentOutcome.ROLLING_OUT: _PENDING,
    DeploymentOutcome.PAUSED: _PENDING,
    DeploymentOutcome.SUCCEEDED: (State.SUCCESS, "Deployed"),
    DeploymentOutcome.UNCHANGED: (State.SUCCESS, "Deployed without changes"),
    DeploymentOutcome.FAILED: (State.FAILURE, "Failed before the rollout"),
    DeploymentOutcome.REPLACED: (State.CANCELLED, "Replaced by a later deployment"),
    DeploymentOutcome.CANCELLED: (State.CANCELLED, "Cancelled"),
}


class Report(NamedTuple):
    """A status that the forge does not have yet, and the ID of its deployment."""

    row_id: str
    status: Status


def is_reporting(view: View, source: StackSource) -> bool:
    """Tell whether a stack's commits get statuses; a preview's do if its parent's do."""
    owner = get_source(view, source.parent) if source.parent else source
    return owner is not None and owner.spec.report_status and owner.spec.url == source.spec.url


def list_due(view: View, source: StackSource, now: float) -> list[Report]:
    """Return what is to be reported, the newest first. A commit's last deployment counts."""
    rows = list_deployments(view, source.id) if is_reporting(view, source) else []
    last = {row.commit: row for row in reversed(rows)}
    return [
        Report(row.id, _describe(view, source, row, outcome))
        for row in rows
        if row.commit and last[row.commit] is row
        if row is rows[0] or now - row.updated_at < DUE_SECONDS_MAX
        if _WORDS[outcome := decide_outcome(view, row)][0] != row.reported
    ]


def _describe(
    view: View, source: StackSource, row: GitDeployment, outcome: DeploymentOutcome
) -> Status:
    state, text = _WORDS[outcome]
    site = _format_site(view, source)
    if state is State.FAILURE and row.revision:
        rollout = find_rollout(view, row)
        names = sorted({failure.service for failure in rollout.failures}) if rollout else []
        text = f"The rollout has failed{': ' if names else ''}{', '.join(names)}"
    elif state is State.SUCCESS and source.parent and site:
        text = f"Preview at {site}"
    ui = _format_ui(view)
    link = f"{ui}stacks/{source.id}/deployments?id={row.number}" if ui else site
    ref = source.spec.tag or source.spec.branch
    return Status(row.commit, ref, f"swarm/{source.id}", state, text, link)


def _format_origin(host: str, port: int) -> str:
    return f"https://{join_port(host.strip('[]'), port)}".removesuffix(f":{_HTTPS_PORT}")


def _format_site(view: View, source: StackSource) -> str:
    settings = proxy_settings(view)
    host = next((host for host in list_hosts(view, source) if "*" not in host), "")
    return _format_origin(host, settings.https_port) if host and settings is not None else ""


def _format_ui(view: View) -> str:
    """Prefer the name that has a public certificate."""
    if (web := view.web_settings) is None:
        return ""
    statuses = (node.manager_status for node in view.nodes if node.role is NodeRole.MANAGER)
    addresses = sorted(status.addr.rpartition(":")[0] for status in statuses if status)
    hosts = (web.certificate_host, *web.hosts, *addresses)
    host = next((host for host in hosts if host and "*" not in host), "")
    return host and _format_origin(host, web.port) + UI_PATH


def record_attempt(tx: Transaction, report: Report, error: str, *, is_final: bool) -> None:
    """Store how an attempt has ended; after a final one, that state is not sent again."""
    if (row := tx.table(GitDeployment).get(report.row_id)) is not None:
        reported = report.status.state.value if is_final else row.reported
        if (reported, error) != (row.reported, row.report_error):
            tx.update(replace(row, reported=reported, report_error=error))


def retry_failed(tx: Transaction, stack: str) -> None:
    """Have the statuses sent again that were refused, since the token may be another now."""
    for name in (stack, *(preview.id for preview in list_previews(tx, stack))):
        for row in list_deployments(tx, name):
            if row.report_error:
                tx.update(replace(row, reported="", report_error=""))


def find_report_error(view: View, source: StackSource) -> str:
    """Return why the status of the newest commit is missing; "" if it is not."""
    rows = list_deployments(view, source.id) if is_reporting(view, source) else []
    return rows[0].report_error if rows else ""
