"""The handlers for stacks that follow git, their deployments and their webhooks."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from aiohttp import web

from engine.convert.consequences import read_consent
from engine.gate.call import principal_of
from engine.gate.rights import rights_of
from engine.gate.state import transact
from engine.git.convert import convert_source, describe_deployments, find_drift_cause
from engine.git.keys import PendingKeys, name_owner
from engine.git.variables import get_stack_name
from engine.http.feature_state import SHARED
from engine.http.requests import (
    attempt_of,
    backend_of,
    body_bytes,
    body_decoder,
    flag,
    json_response,
)
from engine.routes.services.stack_plans import described
from manager.access.values import reads_stack
from manager.control.admission import knows_stack, require_on_stack
from manager.control.stacks.rollouts import record_failed_build
from manager.git import settings
from manager.git.deployments import read_log, wake
from manager.git.webhooks import is_signed
from manager.store.git_sources import get_source, list_all_deployments, list_deployments
from manager.store.stacks.revisions import revisions_of
from manager.store.stacks.state import decode_state, state_of
from proto.deployments.gitwire import FailedBuild, FollowChange, WireGitLog
from proto.errors import NotFoundError, UnauthorizedError
from proto.objects import StackSource
from proto.text import printable
from proto.world import get_world

_INSPECT = "stack.inspect"


async def list_sources(request: web.Request) -> web.StreamResponse:
    """List the stacks that follow git, and their previews."""
    view, rights = backend_of(request).control().view(), rights_of(request)
    rows = sorted(view.table(StackSource), key=lambda row: row.id)
    return json_response(
        [
            convert_source(view, row)
            for row in rows
            if rights.allows(_INSPECT, row.collection) and knows_stack(view, row.id)
        ]
    )


async def _describe(
    request: web.Request, action: str, warnings: Sequence[str] = ()
) -> web.StreamResponse:
    view, stack = backend_of(request).control().view(), get_stack_name(request)
    source, rights = settings.find_source(view, stack, action), rights_of(request)
    wire = convert_source(view, source)
    revision = next((r for r in revisions_of(view, stack) if r.number == source.revision), None)
    drift = []
    if revision is not None and rights.allows(_INSPECT, source.collection):
        old, new = decode_state(revision.data), state_of(view, stack)
        shows_values = reads_stack(view, rights, stack, old, new)
        drift = await described(old, new, view, view, shows_values=shows_values)
    may_deploy = rights.allows("stack.deploy", source.collection)
    return json_response(
        msgspec.structs.replace(
            wire,
            warnings=[*warnings, *wire.warnings],
            webhook_secret=source.webhook_secret if may_deploy else "",
            # Deployments by hand may have pushed the commit's revision out of the history.
            has_drift=bool(drift or (source.revision and revision is None)),
            drift_cause=find_drift_cause(view, stack) if drift else "",
            drift=msgspec.to_builtins(drift),
        )
    )


async def inspect(request: web.Request) -> web.StreamResponse:
    """Describe what a stack follows, and how it differs from its commit."""
    return await _describe(request, _INSPECT)


async def follow(request: web.Request) -> web.StreamResponse:
    """Let a stack follow a repository, or change how it does."""
    stack, change = get_stack_name(request), await body_decoder(FollowChange)(request)
    rng = get_world().secure_rng
    keys, owner = request.app[SHARED].get(PendingKeys), name_owner(request, stack, change)
    change, pair = await keys.prepare(owner, change)
    warnings = await transact(
        request, lambda tx: settings.follow(tx, stack, change, rng, lambda: pair)
    )
    keys.forget(owner)
    return await _describe(request, "stack.deploy", warnings)


async def unfollow(request: web.Request) -> web.StreamResponse:
    """Stop following."""
    stack = get_stack_name(request)
    try:
        await transact(request, lambda tx: settings.unfollow(tx, stack))
    except NotFoundError:
        if not attempt_of(request).is_repeat:
            raise
    return web.Response(status=204)


async def redeploy(request: web.Request) -> web.StreamResponse:
    """Ask for a deployment of the newest commit."""
    stack, is_forced = get_stack_name(request), flag(request, "force")
    accepted = read_consent(request.query).accepted
    await transact(
        request, lambda tx: settings.redeploy(tx, stack, is_forced=is_forced, accepted=accepted)
    )
    return await _describe(request, "stack.deploy")


async def list_history(request: web.Request) -> web.StreamResponse:
    """List the deployments of a stack's commits, or all."""
    view, stack = backend_of(request).control().view(), get_stack_name(request)
    if not knows_stack(view, stack):
        return json_response([])
    require_on_stack(view, stack, _INSPECT)
    rows = (list_all_deployments if flag(request, "all") else list_deployments)(view, stack)
    return json_response(describe_deployments(view, stack, rows))


async def inspect_deployment(request: web.Request) -> web.StreamResponse:
    """Describe a deployment with its log."""
    view, stack = backend_of(request).control().view(), get_stack_name(request)
    rows = list_all_deployments(view, stack) if knows_stack(view, stack) else []
    if not rows:
        settings.find_source(view, stack, _INSPECT)
    require_on_stack(view, stack, _INSPECT)
    number = request.match_info["id"]
    row = next((row for row in rows if str(row.number) == number), None)
    if row is None:
        message = f"stack {stack} has no deployment {printable(number, 40)}"
        raise NotFoundError("deployment", number, message)
    fields = msgspec.structs.asdict(describe_deployments(view, stack, [row])[0])
    return json_response(WireGitLog(**fields, log=read_log(row), log_offset=row.log_offset))


async def record_failure(request: web.Request) -> web.StreamResponse:
    """Record a client's deployment whose build has failed."""
    stack, failed = get_stack_name(request), await body_decoder(FailedBuild)(request)
    user = principal_of(request).name
    await transact(request, lambda tx: record_failed_build(tx, stack, user, failed.error))
    return web.Response(status=204)


async def receive_webhook(request: web.Request) -> web.StreamResponse:
    """Wake the poll. Nothing of the body is used, and an unknown stack is like a wrong secret."""
    stack = request.match_info["name"]
    source = get_source(backend_of(request).control().view(), stack)
    secret = "" if source is None else source.webhook_secret
    if not is_signed(secret, request.headers, await body_bytes(request)):
        raise UnauthorizedError("the webhook is not signed with the secret of this stack")
    await transact(request, lambda tx: wake(tx, stack))
    return web.Response(status=204)
