"""The routes /stacks/v1: atomic deployments and revisions. Docker's API has no stacks."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

import msgspec
from aiohttp import web

from engine.consistency.attempts import Kind
from engine.convert.consequences import CONSENT_QUERY, read_consent
from engine.convert.service import service_spec_to_json
from engine.convert.stack import (
    WireDeployment,
    WireDifference,
    WirePlan,
    WireRevision,
    WireRevisionDetails,
    WireRollback,
)
from engine.gate.call import CALL, principal_of
from engine.gate.policy import Resource
from engine.gate.rights import rights_of
from engine.gate.route import Body, Consistency, Doc, Place, Route
from engine.gate.targets import in_path
from engine.http.requests import (
    asked_of,
    attempt_of,
    backend_of,
    flag,
    json_response,
    once_per_request,
    registry_auth_in,
)
from engine.images.trust.hooks import with_review
from engine.routes.services.volume_refresh import check_image_volumes, refresh_volumes
from engine.schema.write import to_json
from gotext.timestamps import rfc3339
from manager.access.actions import READ_VALUES
from manager.access.values import HIDDEN, hide_spec, reads_stack
from manager.store.git_sources import CREDENTIAL_KIND, get_source
from proto.deployments.gitwire import CommitResult
from proto.deployments.outcomes import OnFailure
from proto.deployments.projects import WireStoredProject
from proto.deployments.stacks import DEPLOYMENT_BYTES_MAX, check_stack_name
from proto.errors import InvalidError
from proto.ids import NodeID
from proto.objects import LocalVolume, ServiceSpec, StackRevision, TrashedVolume
from proto.parsing.names import NAMESPACE_LABEL
from proto.text import printable, whole_number

if TYPE_CHECKING:
    from manager.control.deployments.request import Deployment
    from manager.control.stacks.control import Outcome
    from manager.control.stacks.revisions import Origin
    from manager.store import View
    from manager.store.stacks.state import StackState

# ruff: noqa: PLC0415 -- A cluster without stacks loads none of their code.


async def _lookup(_request: web.Request, name: str) -> Resource:
    return Resource("stack", name, name, {NAMESPACE_LABEL: name})


STACK = in_path("stack", "name", _lookup, pins=False, is_exact=True)
ANY_STACK = msgspec.structs.replace(STACK, may_be_absent=True)


def _name(request: web.Request) -> str:
    check_stack_name(request.match_info["name"])
    return request.match_info["name"]


def _number(text: str) -> int:
    """Read the number of a revision; 0 if none is given."""
    number = whole_number(text) if text else 0
    if number is None or (text and not number):
        raise InvalidError(f"invalid revision {printable(text, 40)}: use a number from the history")
    return number


def _origin(request: web.Request) -> Origin:
    from manager.control.stacks.revisions import Origin

    return Origin(principal_of(request).name, attempt_of(request).object_id)


def _read_on_failure(request: web.Request) -> OnFailure:
    text = request.query.get("onFailure") or OnFailure.REVERT
    if text not in set(OnFailure):
        raise InvalidError(f"invalid onFailure {printable(text, 40)}: use {', '.join(OnFailure)}")
    return OnFailure(text)


@once_per_request
async def _deployment_in(request: web.Request) -> Deployment:
    from engine.routes.services.stack_plans import deployment_of

    deployment = await deployment_of(_name(request), await asked_of(request, WireDeployment))
    return msgspec.structs.replace(deployment, consent=read_consent(request.query))


@once_per_request
async def _rollback_in(request: web.Request) -> WireRollback:
    return await asked_of(request, WireRollback)


async def _planned(
    request: web.Request,
    change: Callable[..., Awaitable[Outcome]],
    *specs: ServiceSpec,
    is_project: bool = False,
) -> web.StreamResponse:
    from engine.routes.services.stack_plans import plan_of

    view = backend_of(request).control().view()  # The stack may be gone afterwards.
    outcome = await _run_change(request, change, specs)
    is_plan = is_project and (flag(request, "dryRun") or outcome.new != outcome.old)
    if is_plan and len(view.nodes) > 1:
        from engine.routes.services.survival import list_plan_warnings

        warnings = await list_plan_warnings(request, outcome.new_view, _name(request))
        outcome = outcome._replace(warnings=(*outcome.warnings, *warnings))
    shows_values = _reads_values(request, view, outcome.old, outcome.new)
    return json_response(await plan_of(outcome, shows_values=shows_values))


def _reads_values(request: web.Request, view: View, *states: StackState) -> bool:
    return reads_stack(view, rights_of(request), _name(request), *states)


async def _run_change(
    request: web.Request, change: Callable[..., Awaitable[Outcome]], specs: Sequence[ServiceSpec]
) -> Outcome:
    services = list(backend_of(request).control().view().services.find("stack", _name(request)))
    await refresh_volumes(request, specs, services)
    if request[CALL].is_restricted:
        from engine.nodes.resources.volumes import look_up_volumes

        await look_up_volumes(request, services)
    outcome, warnings = await with_review(request, change)
    warnings = [*warnings, *await check_image_volumes(request, specs, services)]
    return outcome._replace(warnings=(*outcome.warnings, *warnings))


async def _add_orphans(request: web.Request, deployment: Deployment) -> Deployment:
    view = backend_of(request).control().view()
    omitted = {row.spec.name for row in view.services.find("stack", deployment.stack)}
    omitted -= {spec.name for spec in deployment.list_specs()}
    if not omitted or deployment.deferred:
        return deployment
    from engine.routes.services.orphans import list_orphans

    orphans = await asyncio.to_thread(list_orphans, view, deployment, omitted)
    return msgspec.structs.replace(deployment, orphans=orphans)


async def deploy(request: web.Request) -> web.StreamResponse:
    """Deploy a stack as one change."""
    stacks = backend_of(request).control().stacks
    deployment, is_dry_run = await _deployment_in(request), flag(request, "dryRun")
    if flag(request, "removeOrphans"):
        deployment = await _add_orphans(request, deployment)
    origin = _origin(request)._replace(on_failure=_read_on_failure(request))
    change = partial(stacks.deploy, origin=origin)
    kind, _, row_id = principal_of(request).credential.partition(":")
    if kind == CREDENTIAL_KIND:
        from manager.git.commits import CommitSteps

        result = (await asked_of(request, WireDeployment)).commit or CommitResult()
        source = get_source(backend_of(request).control().view(), deployment.stack)
        on_failure = OnFailure.REVERT if source is None else source.spec.on_failure
        origin = origin._replace(on_failure=on_failure, deployment_id=row_id)
        change = partial(change, origin=origin, steps=CommitSteps(row_id, result))
    if not is_dry_run or kind == CREDENTIAL_KIND:  # A commit begins with a dry run.
        await backend_of(request).control().networks.displace_previews(*deployment.networks)
    if deployment.uploads:
        from engine.nodes.resources.inventory import refresh_names

        await refresh_names(request, deployment.uploads, _list_upload_nodes(request))
    specs = [wanted.spec for wanted in deployment.services]
    mounts = (mount for spec in specs for mount in spec.task.container.mounts)
    if any(mount.type == "bind" for mount in mounts):
        deployment = await _find_paths(request, deployment, None if is_dry_run else change)
    change = partial(change, deployment, is_dry_run=is_dry_run)
    return await _planned(request, change, *specs, is_project=deployment.project is not None)


def _list_upload_nodes(request: web.Request) -> list[NodeID]:
    """A large cluster is not asked as a whole, so the client says where it has uploaded."""
    return [NodeID(key) for key in request.query.get("uploadedTo", "").split(",") if key]


async def _find_paths(
    request: web.Request, deployment: Deployment, change: Callable[..., Awaitable[Outcome]] | None
) -> Deployment:
    """Ask the nodes for a stack's paths; with `change`, create a project's that none has."""
    from engine.nodes.resources.hostpaths import add_paths, create_paths
    from proto.volumes.hostpaths import PathState

    deployment = await add_paths(request, deployment)
    states = (
        found.state for answer in (deployment.paths or {}).values() for found in answer.values()
    )
    if change is None or deployment.project is None or PathState.MISSING not in states:
        return deployment
    trial = await _run_change(
        request,
        partial(change, deployment, is_dry_run=True),
        [wanted.spec for wanted in deployment.services],
    )
    if not trial.missing_paths or trial.obstacles:
        return deployment
    await create_paths(request, trial.missing_paths)
    return await add_paths(request, deployment)


async def roll_back(request: web.Request) -> web.StreamResponse:
    """Deploy an earlier revision again."""
    stacks = backend_of(request).control().stacks
    auths = (await _rollback_in(request)).registry_auths
    change = partial(
        stacks.roll_back,
        _name(request),
        _number(request.query.get("revision", "")),
        {name: registry_auth_in(value) for name, value in auths.items()},
        _origin(request),
        is_dry_run=flag(request, "dryRun"),
        restores_volumes=flag(request, "volumes"),
        consent=read_consent(request.query),
    )
    return await _planned(request, change)


def _revision_to_json(row: StackRevision) -> WireRevision:
    return WireRevision(
        *(row.number, rfc3339(row.created_at), row.user, row.description, row.summary),
        service_count=row.service_count,
        failed=row.has_failed,
    )


async def history(request: web.Request) -> web.StreamResponse:
    """List the revisions of a stack."""
    rows = backend_of(request).control().stacks.history(_name(request))
    return json_response([_revision_to_json(row) for row in rows])


async def inspect(request: web.Request) -> web.StreamResponse:
    """Describe a revision."""
    number = _number(request.match_info["revision"])
    row, state = backend_of(request).control().stacks.revision(_name(request), number)
    if not _reads_values(request, backend_of(request).control().view(), state):
        text = f"# {HIDDEN}: reading this file needs the permission {READ_VALUES}\n"
        state = msgspec.structs.replace(
            state,
            compose_files=dict.fromkeys(state.compose_files, text),
            services={name: hide_spec(spec) for name, spec in state.services.items()},
        )
    details = WireRevisionDetails(
        **msgspec.structs.asdict(_revision_to_json(row)),
        compose_files=dict(state.compose_files),
        networks=[to_json(spec) for _, spec in sorted(state.networks.items())],
        secrets=[to_json(file.spec) for _, file in sorted(state.secrets.items())],
        configs=[to_json(file.spec) for _, file in sorted(state.configs.items())],
        services=[service_spec_to_json(spec) for _, spec in sorted(state.services.items())],
    )
    return json_response(details)


async def _inspect_project(request: web.Request) -> web.StreamResponse:
    stacks = backend_of(request).control().stacks
    found = stacks.inspect_project(_name(request))
    # A volume may just have come back from the trash, or have got its first data.
    view, stack = backend_of(request).control().view(), _name(request)
    names = {mount.volume for mount in found.mounts if mount.volume}
    names.update(r.name for r in view.table(TrashedVolume) if r.name.startswith(f"{stack}_"))
    if not found.meaning:
        names.update(r.name for r in view.table(LocalVolume) if r.name.startswith(f"{stack}_"))
    if names:
        from engine.nodes.resources.copies import describe_copies
        from engine.nodes.resources.inventory import refresh_names

        # Whoever starts again has just removed them, and expects the data folders to be uploaded.
        await refresh_names(request, names)
        found = stacks.inspect_project(_name(request))
        copies, unwritten = await describe_copies(request, _name(request), set(found.volumes))
        found = msgspec.structs.replace(found, copies=copies, unwritten=unwritten)
    return json_response(found)


async def diff(request: web.Request) -> web.StreamResponse:
    """Say what has changed since a revision."""
    from engine.routes.services.stack_plans import described

    number = _number(request.query.get("revision", ""))
    found = backend_of(request).control().stacks.compare(_name(request), number)
    shows_values = _reads_values(request, found.view, found.old, found.new)
    changes = await described(
        found.old, found.new, found.view, found.view, shows_values=shows_values
    )
    return json_response(WireDifference(found.revision, changes))


_DRY_RUN = {"dryRun": "With 1, return the plan and change nothing."}
_UPLOADED = {"uploadedTo": "The IDs of the nodes that have the `Uploads`, separated by commas."}
_ON_FAILURE = {
    "onFailure": "What follows a failed rollout: `revert` (default) for the old version "
    "of a service without data, `rollback` for the whole stack, or `pause`."
}
_ORPHANS = {"removeOrphans": "With 1, remove the services that the same files no longer have."}
_VOLUMES = {"volumes": "With 1, replicated volumes return to their data of that revision."}
_REVISION = {"revision": "The revision's number; by default the previous one that has not failed."}
ROUTES = (
    Route(
        "POST",
        "/stacks/v1/{name}/deploy",
        deploy,
        "stack.deploy",
        ANY_STACK,
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(_deployment_in, DEPLOYMENT_BYTES_MAX),
        audited_query=("dryRun", "accept", "onFailure"),
        doc=Doc(
            "Deploy a stack: all of it, or nothing and an error with all problems.",
            query=_DRY_RUN | _UPLOADED | _ORPHANS | _ON_FAILURE | CONSENT_QUERY,
            request=WireDeployment,
            response=WirePlan,
        ),
    ),
    Route(
        "POST",
        "/stacks/v1/{name}/rollback",
        roll_back,
        "stack.rollback",
        STACK,
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(_rollback_in),
        audited_query=("revision", "dryRun", "volumes", "accept"),
        doc=Doc(
            "Deploy an earlier revision of a stack again, as a new revision.",
            query=_REVISION | _DRY_RUN | _VOLUMES | CONSENT_QUERY,
            request=WireRollback,
            response=WirePlan,
        ),
    ),
    Route(
        "GET",
        "/stacks/v1/{name}/project",
        _inspect_project,
        "stack.inspect",
        ANY_STACK,
        place=Place.LEADER,
        retry=Kind.READ,
        consistency=Consistency.STRICT,
        doc=Doc("Return a stack's meaning, and its mounts.", response=WireStoredProject),
    ),
    Route(
        "GET",
        "/stacks/v1/{name}/revisions",
        history,
        "stack.inspect",
        ANY_STACK,
        consistency=Consistency.FRESH,
        doc=Doc("List the revisions of a stack, the newest first.", response=list[WireRevision]),
    ),
    Route(
        "GET",
        "/stacks/v1/{name}/revisions/{revision}",
        inspect,
        "stack.inspect",
        STACK,
        consistency=Consistency.FRESH,
        doc=Doc(
            "Return a revision with its compose files and specs.", response=WireRevisionDetails
        ),
    ),
    Route(
        "GET",
        "/stacks/v1/{name}/diff",
        diff,
        "stack.inspect",
        STACK,
        consistency=Consistency.FRESH,
        doc=Doc(
            "List the changes from a revision to the present state of the stack.",
            query=_REVISION,
            response=WireDifference,
        ),
    ),
)
