"""The routes /services, except their logs."""

from __future__ import annotations

import contextlib
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any

import msgspec
from aiohttp import web

from engine.consistency.attempts import Kind
from engine.consistency.repeats import is_gone, settle_removal
from engine.convert import older
from engine.convert.common import Json
from engine.convert.consequences import read_consent
from engine.convert.names import new_name
from engine.convert.service import (
    has_replicas,
    is_from_file,
    service_spec_of,
    service_spec_to_json,
    service_status_to_json,
    service_to_json,
)
from engine.fairness.admission import run_in_thread
from engine.gate.call import CALL
from engine.gate.policy import Resource
from engine.gate.rights import act_for_caller, rights_of
from engine.gate.route import Body, Consistency, Doc, Place, Route
from engine.gate.targets import (
    created,
    in_path,
    in_query,
    listed,
    resource_of,
)
from engine.gate.visibility import visibility_of
from engine.http.requests import (
    RNG,
    api_version_of,
    attempt_of,
    backend_of,
    flag,
    json_body,
    json_response,
    once_per_request,
    registry_auth,
    version_of,
)
from engine.images.trust.hooks import has_policies, with_review
from engine.listing.filters import SERVICE_FILTERS, parse_filters, select_services
from engine.listing.lists import WRITTEN, list_response
from engine.routes.services.volume_refresh import check_image_volumes, refresh_volumes
from engine.schema.responses import UpdateResult
from gotext.timestamps import rfc3339
from manager.access.places import collection_of_service
from manager.access.values import restore_values, show_service, show_spec
from manager.control import AuthSource, UpdateOrder
from manager.control.services.submission import (
    Creation,
    Rollback,
    ServiceResult,
    Submission,
    Update,
)
from proto.errors import InvalidError, NotFoundError
from proto.ids import NodeID
from proto.objects import (
    Listener,
    RegistryAuth,
    ReplicatedMode,
    Service,
    ServiceSpec,
)
from proto.services.autoscaling import scaling_rule
from proto.text import printable, whole_number

if TYPE_CHECKING:
    from manager.trust.review import Review

NAME_ATTEMPTS_MAX = 10
# A longer list of services with the counts of their tasks is sent while it is encoded.
COUNTED_MAX = 50


class _WireServiceRevision(msgspec.Struct, frozen=True, rename="pascal"):
    """A stored version of a service, with the number of its tasks."""

    version: int
    created_at: str
    tasks: int
    is_present: bool
    spec: Annotated[Json, ServiceSpec]


async def _lookup(request: web.Request, reference: str) -> Resource:
    return resource_of("service", backend_of(request).control().services.get(reference))


SERVICE = in_path("service", "id", _lookup)
SERVICE_IN_QUERY = in_query("service", "service", _lookup)


async def list_all(request: web.Request) -> web.StreamResponse:
    """List services, with the counts of their tasks on request."""
    control = backend_of(request).control()
    filters = parse_filters(request.query.get("filters", ""), SERVICE_FILTERS)
    visible = visibility_of(request).rows_in(
        control.services.all(), partial(resource_of, "service"), collection_of_service
    )
    services = select_services(visible, filters)
    has_status = flag(request, "status")
    written, view, rights = request.app[WRITTEN], control.view(), rights_of(request)

    def convert(service: Service) -> Json | msgspec.Raw:
        status = control.services.status(service) if has_status else None
        if (shown := show_service(view, rights, service)) is not service:
            return service_to_json(shown, status=status)
        return written.json_of(service, status and service_status_to_json(service, status))

    return await list_response(
        request,
        services,
        lambda part: list(map(convert, part)),
        part_rows=COUNTED_MAX if has_status else 0,
    )


async def inspect(request: web.Request) -> web.StreamResponse:
    """Describe a service."""
    control = backend_of(request).control()
    service = control.services.get(request.match_info["id"])
    service = show_service(control.view(), rights_of(request), service)
    members = service_to_json(service, insert_defaults=flag(request, "insertDefaults"))
    return json_response(members)


async def history(request: web.Request) -> web.StreamResponse:
    """List the versions of a service to which it can be rolled back, the newest first.

    Docker's Engine has no such list.
    """
    services = backend_of(request).control().services
    service = services.get(request.match_info["id"])
    view, rights = backend_of(request).control().view(), rights_of(request)
    collection = collection_of_service(service)
    kept = await run_in_thread(request, partial(services.history, service.id))
    return json_response(
        [
            _WireServiceRevision(
                version=one.row.spec_version,
                created_at=rfc3339(one.row.created_at),
                tasks=one.tasks,
                is_present=one.is_present,
                spec=service_spec_to_json(show_spec(view, rights, one.row.spec, collection)),
            )
            for one in kept
        ]
    )


async def check(request: web.Request) -> web.StreamResponse:
    """Refuse a spec that no service could have, and create nothing. Docker has no such route."""
    if has_policies(request):
        act_for_caller(request)  # Also an administrator's collection decides which ones apply.
    services, spec = backend_of(request).control().services, await _spec_of(request)
    services.check(spec)

    async def check_image(review: Review | None = None) -> None:
        if review is not None:
            services.check_image(spec, review, registry_auth(request))

    await with_review(request, check_image)
    return web.Response()


async def create(request: web.Request) -> web.StreamResponse:
    """Create a service."""
    spec = await _spec_of(request)
    spare_names: tuple[str, ...] = ()
    if not spec.name:
        rng = request.app[RNG]
        spec = msgspec.structs.replace(spec, name=new_name(rng, is_numbered=False))
        spare_names = tuple(new_name(rng, is_numbered=True) for _ in range(NAME_ATTEMPTS_MAX - 1))
    creation = Creation(spec, attempt_of(request).object_id, registry_auth(request), spare_names)
    result = await _submit(request, creation)
    return json_response({"ID": result.id, "Warnings": result.warnings or None}, 201)


async def update(request: web.Request, *, is_dry_run: bool = False) -> web.StreamResponse:
    """Change a service's spec, or restore the previous one with `rollback=previous`.

    With the number of a kept version, `rollback` brings that one back, and with `progress` a user
    pauses, resumes or cancels an update. Docker has neither.
    """
    services = backend_of(request).control().services
    reference, version = request.match_info["id"], version_of(request, "service")
    change: Submission
    if rollback := request.query.get("rollback"):
        change = Rollback(reference, version, _parse_rollback(rollback))
    elif "progress" in request.query:
        if is_dry_run:
            raise InvalidError("the parameter progress has no dry run")
        await services.order(reference, version, _order_of(request.query["progress"]))
        return json_response({"Warnings": None})
    else:
        spec, auth = await _spec_of(request), _new_registry_auth(request)
        request_id = attempt_of(request).object_id
        change = Update(reference, version, spec, auth, attempt_of(request).is_repeat, request_id)
    result = await _submit(request, change, is_dry_run=is_dry_run)
    return json_response({"Warnings": result.warnings or None})


async def _submit(
    request: web.Request, change: Submission, *, is_dry_run: bool = False
) -> ServiceResult:
    """Make a change, with the I/O that a transaction cannot do: asking nodes and registries."""
    backend = backend_of(request)
    services, changed = backend.control().services, []
    if not isinstance(change, Creation):
        with contextlib.suppress(NotFoundError):  # The change reports that, by the newest state.
            changed.append(services.get(change.ref))
    if isinstance(change, Update) and changed:  # Now, since variables also say where data is.
        spec = restore_values(backend.control().view(), change.spec, changed[0].spec)
        change = msgspec.structs.replace(change, spec=spec)
    await refresh_volumes(request, [] if isinstance(change, Rollback) else [change.spec], changed)
    if request[CALL].is_restricted and not isinstance(change, Creation):
        from engine.nodes.resources.volumes import look_up_volumes  # noqa: PLC0415 -- only with users

        await look_up_volumes(request, [services.get(change.ref)])

    consent = read_consent(request.query, is_dockers_route=True)
    if isinstance(change, Update):
        consent = consent._replace(is_from_file=is_from_file(await _body_in(request)))
    notes: list[str] = []
    if not isinstance(change, Rollback) and any(
        row.task.container.mounts for row in (change.spec, *(s.spec for s in changed))
    ):
        from engine.routes.services.service_data import prepare_change  # noqa: PLC0415 -- only then

        change, notes = await prepare_change(request, change, next(iter(changed), None), consent)

    def read_listeners() -> dict[NodeID, tuple[Listener, ...]]:
        facts = backend.facts()
        return {} if facts.listeners is None else {facts.node_id: facts.listeners()}

    submit = partial(
        services.submit,
        change,
        read_listeners=read_listeners,
        consent=consent,
        is_dry_run=is_dry_run,
    )
    result, _ = await with_review(request, submit)  # The result has the review's warnings too.
    specs = [] if isinstance(change, Rollback) else [change.spec]
    warnings = [*notes, *result.warnings, *await check_image_volumes(request, specs, changed)]
    return msgspec.structs.replace(result, warnings=warnings)


def _parse_rollback(text: str) -> int | None:
    number = whole_number(text)
    if not number and text != "previous":
        raise InvalidError(
            f"unrecognized rollback option {printable(text, 100)}: use previous, or a version "
            "number"
        )
    return number


def _order_of(text: str) -> UpdateOrder:
    try:
        return UpdateOrder(text)
    except ValueError:
        raise InvalidError(
            f"unsupported progress value {printable(text, 100)}: use {', '.join(UpdateOrder)}"
        ) from None


@once_per_request
async def _spec_in(request: web.Request) -> ServiceSpec:
    return service_spec_of(await _body_in(request))


@once_per_request
async def _body_in(request: web.Request) -> Any:
    return older.body_of("service", await json_body(request), api_version_of(request))


async def _spec_of(request: web.Request) -> ServiceSpec:
    """Read a spec. A service that scales itself keeps its replicas unless the client names some."""
    spec = await _spec_in(request)
    rule = scaling_rule(spec.labels)
    if (
        rule is None
        or not isinstance(spec.mode, ReplicatedMode)
        or has_replicas(await _body_in(request))
    ):
        return spec
    reference = request.match_info.get("id")
    mode = backend_of(request).control().services.get(reference).spec.mode if reference else None
    replicas = rule.within(mode.replicas if isinstance(mode, ReplicatedMode) else 0)
    return msgspec.structs.replace(spec, mode=ReplicatedMode(replicas=replicas))


def _new_registry_auth(request: web.Request) -> RegistryAuth | AuthSource | None:
    """Return the credentials that an update sets, or which of the stored ones it keeps.

    A client that sends the header without credentials has none any more, and so has the service.
    """
    if request.headers.get("X-Registry-Auth"):
        return registry_auth(request)
    source = request.query.get("registryAuthFrom") or AuthSource.SPEC
    try:
        return AuthSource(source)
    except ValueError:
        raise InvalidError(
            f"unsupported registryAuthFrom value {printable(source, 100)}: use spec or "
            "previous-spec"
        ) from None


async def remove(request: web.Request) -> web.StreamResponse:
    """Remove a service."""
    control = backend_of(request).control()
    reference = request.match_info["id"]
    try:
        await control.services.remove(reference)
    except NotFoundError:
        if not attempt_of(request).is_repeat:
            raise
        settle_removal(is_committed=is_gone(control.services.get, reference))
    return web.Response()


ROUTES = (
    Route(
        "GET",
        "/services",
        list_all,
        "service.list",
        listed("service"),
        consistency=Consistency.FRESH,
    ),
    Route(
        "POST",
        "/services/create",
        create,
        "service.create",
        created("service"),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(_spec_in),
        audited_query=("accept",),
    ),
    Route(
        "POST",
        "/checks/v1/service",
        check,
        "service.validate",
        created("service"),
        body=Body(_spec_in),
        is_audited=False,
        doc=Doc(
            "Validate the body of `POST /services/create`; create nothing.", request=dict[str, Any]
        ),
    ),
    Route(
        "GET", "/services/{id}", inspect, "service.inspect", SERVICE, consistency=Consistency.FRESH
    ),
    Route(
        "GET",
        "/services/{id}/history",
        history,
        "service.inspect",
        SERVICE,
        consistency=Consistency.FRESH,
        doc=Doc(
            "List the stored revisions of a service, the newest first.",
            response=list[_WireServiceRevision],
        ),
    ),
    Route(
        "POST",
        "/services/{id}/update",
        update,
        "service.update",
        SERVICE,
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        is_once=lambda query: bool(query.get("rollback") or query.get("progress")),
        body=Body(_spec_in),
        audited_query=("rollback", "progress", "accept"),
    ),
    # A path of its own, since a leader of 0.4 would ignore a parameter and make the change.
    Route(
        *("POST", "/services/v1/{id}/plan", partial(update, is_dry_run=True)),
        *("service.update", SERVICE),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(_spec_in),
        is_audited=False,
        doc=Doc(
            "Answer as `POST /services/{id}/update` would; change nothing.",
            request=dict[str, Any],
            response=UpdateResult,
        ),
    ),
    Route(
        "DELETE",
        "/services/{id}",
        remove,
        "service.remove",
        SERVICE,
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
    ),
)
