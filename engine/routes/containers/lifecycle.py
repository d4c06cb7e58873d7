"""The routes below /containers that change containers: create, start, stop, remove and so on.

The containers of tasks can be stopped here, too. Then the task has failed, and its manager replaces
it.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple, get_args

import msgspec
from aiohttp import web

from engine.convert import older
from engine.convert.common import Json
from engine.convert.names import new_name
from engine.convert.wire import decoded, decoded_fields
from engine.gate.call import CALL
from engine.gate.local.lookup import has_access_control, new_collection, refuse_replicated_mounts
from engine.gate.policy import Resource
from engine.gate.rights import require_this_node, rights_of
from engine.gate.route import Body, Place, Route, on_any_node
from engine.gate.targets import (
    created,
    whole,
)
from engine.http.requests import (
    CLOCK,
    RNG,
    STREAMS,
    api_version_of,
    backend_of,
    container_backend_of,
    flag,
    json_body,
    json_response,
    once_per_request,
    to_the_end,
)
from engine.images.imageaccess import access_in, image_for_container
from engine.images.storednames import sync_name
from engine.images.trust.hooks import has_policies
from engine.listing.filters import (
    CONTAINER_PRUNE_FILTERS,
    Filters,
    matches_labels,
    parse_filters,
    until_of,
)
from engine.listing.journal import JOURNAL
from engine.listing.reports import Removed, with_report
from engine.routes.containers.containers import (
    CONTAINER,
    ENTERED,
    containers_of,
    found_container,
    lookup_container,
)
from gotext.logtag import check_log_option
from proto.access.collections import ROOT
from proto.errors import ConflictError, InvalidError, NotFoundError
from proto.ids import ContainerID
from proto.objects import HostSettings, Ownership, StandaloneSpec
from proto.text import quoted, whole_number
from proto.validation.containers import CONTAINER_FIELDS
from proto.validation.fields import Field, check_fields
from worker.standalone.admission import Admission
from worker.standalone.containers import WaitCondition
from worker.standalone.planning import bind_warnings_of, mounts_of
from worker.standalone.sharing import joined_by, warnings_of
from worker.task.summary import ContainerSummary

_FIELDS = (
    *CONTAINER_FIELDS,
    Field("HostConfig.LogConfig.Config", "host.log_options", check_log_option),
)


class Creation(NamedTuple):
    """The body of a request to create a container, with warnings about its obsolete members."""

    spec: StandaloneSpec
    warnings: Sequence[str]


@once_per_request
async def _creation_in(request: web.Request) -> Creation:
    version = api_version_of(request)
    body = older.body_of("container", await json_body(request), version)
    warnings = older.check_new_container(body, version)
    return Creation(_with_runtime(decoded(body, StandaloneSpec), body), warnings)


def _with_runtime(spec: StandaloneSpec, body: Any) -> StandaloneSpec:
    """Take a known runtime from beside `HostConfig`, where docker-py puts it."""
    runtime = body.get("Runtime")
    if spec.host.runtime or runtime not in ("runc", "crun"):
        return spec
    return msgspec.structs.replace(spec, host=msgspec.structs.replace(spec.host, runtime=runtime))


async def create(request: web.Request) -> web.StreamResponse:
    """Create a container; a name is chosen for it unless the client gives one."""
    containers = container_backend_of(request).standalone
    spec, warnings = await _creation_in(request)
    if not spec.image:
        raise InvalidError("no image specified: a container requires an image")
    check_fields(_FIELDS, spec)
    spec, admission = _admitted(request, spec)
    collection, platform = admission.ownership.collection, request.query.get("platform", "")
    if (mandate := request[CALL].mandate) is None:
        image = await sync_name(request, spec.image, access_in(request, collection))
        if image is None or platform:
            image = image_for_container(request, spec.image, collection, platform)
    else:
        from engine.nodes.resources.receiving import mandated_image  # noqa: PLC0415 -- only then

        found_image = await mandated_image(request, mandate, spec.image, collection)
        if isinstance(found_image, web.Response):
            return found_image
        image, warnings = found_image, [*warnings, *mandate.warnings]
    admission = msgspec.structs.replace(admission, image=image)
    if has_policies(request):
        from engine.images.trust.containers import check_container  # noqa: PLC0415 -- only with policies

        warnings = [*warnings, *await check_container(request, spec.image, image, collection)]
    rng = request.app[RNG]
    container_id = ContainerID(f"{rng.getrandbits(256):064x}")
    name = request.query.get("name", "").removeprefix("/")
    taken = containers.names()
    while not name:
        chosen = new_name(rng, is_numbered=bool(taken))
        name = "" if chosen in taken else chosen
    _refuse_name_of_task(request, name)
    request[CALL].resource = Resource("container", name=name)
    await to_the_end(request, containers.create(spec, name, container_id, admission))
    found = warnings_of(spec.host, containers.runtime.missing_limits)
    if containers.runtime.has_user_ranges:
        found += bind_warnings_of(spec)
    if image.config.volumes and not spec.host.volumes_from:
        from proto.volumes.shadowing import describe_shadowing  # noqa: PLC0415 -- only then

        shadowed = describe_shadowing(mounts_of(spec), image.config.volumes)
        found += tuple(f"container {name}: {text}" for text in shadowed)
    return json_response({"Id": container_id, "Warnings": [*warnings, *found]}, 201)


def _admitted(request: web.Request, spec: StandaloneSpec) -> tuple[StandaloneSpec, Admission]:
    """Choose a new container's collection, and check what it asks for."""
    collection = new_collection(request, "container.create", spec.labels)
    if request[CALL].mandate is None:  # Otherwise the manager that has sent it has looked.
        refuse_replicated_mounts(request, spec)
    if rights_of(request).is_admin:
        spec = _with_joined_ids(request, spec)
        admission = Admission(ownership=Ownership(collection=collection))
    else:
        from engine.gate.local.admission import admit_container  # noqa: PLC0415 -- only with users

        spec, admission = admit_container(request, spec, collection)
    return spec, msgspec.structs.replace(admission, check=_quota_check(request, collection))


def _quota_check(
    request: web.Request, collection: str, container_id: str = ""
) -> Callable[[StandaloneSpec], None]:
    mandate = request[CALL].mandate
    if mandate is None and not has_access_control(request):
        return lambda _spec: None
    from engine.gate.local.limits import check_quota  # noqa: PLC0415 -- only with collections

    check = partial(
        check_quota, container_backend_of(request), collection, container_id=container_id
    )
    return check if mandate is None else partial(check, allowances=mandate.allowances)


def _check_start(request: web.Request, container: ContainerSummary) -> None:
    """Reject a start on a node that the caller may not use, or with a port of others' services."""
    require_this_node(request)
    if container.collection == ROOT or container.spec is None:
        return
    from engine.gate.local import limits  # noqa: PLC0415 -- only with collections

    if (mandate := request[CALL].mandate) is not None:
        limits.check_listed_ports(mandate.ports, container.collection, container.spec)
    elif has_access_control(request):
        view = backend_of(request).control().view()
        limits.check_ports(view, container.collection, container.spec)


def _with_joined_ids(request: web.Request, spec: StandaloneSpec) -> StandaloneSpec:
    """Name the containers whose namespaces one joins by IDs: they may be tasks, or be renamed."""
    modes = {}
    for field in ("network_mode", "pid_mode", "ipc_mode"):
        if name := joined_by(getattr(spec.host, field)):
            with contextlib.suppress(NotFoundError):  # It has to exist at the start only.
                modes[field] = (
                    f"container:{found_container(container_backend_of(request), name).id}"
                )
    return msgspec.structs.replace(spec, host=msgspec.structs.replace(spec.host, **modes))


def _refuse_name_of_task(request: web.Request, name: str) -> None:
    if not rights_of(request).is_admin:
        from engine.gate.local.admission import check_container_name  # noqa: PLC0415 -- only with users

        check_container_name(name)
    other = container_backend_of(request).container(name) if "." in name else None
    if other is not None and other.task_id:
        raise ConflictError(
            f'Conflict. The container name "/{name}" is already in use by a task: choose another '
            "name"
        )


def _found(request: web.Request) -> ContainerSummary:
    return found_container(container_backend_of(request), request.match_info["name"])


def _refuse_task(container: ContainerSummary, what: str) -> None:
    if container.task_id:
        raise ConflictError(
            f"container {container.name} belongs to a task, so it cannot be {what}: change its "
            "service instead"
        )


async def start(request: web.Request) -> web.StreamResponse:
    """Start a container."""
    container = _found(request)
    _refuse_task(container, "started")
    _check_start(request, container)
    containers = container_backend_of(request).standalone
    is_new = await to_the_end(request, containers.start_one(container.id))
    return web.Response(status=204 if is_new else 304)


def _seconds_of(request: web.Request) -> float | None:
    """Read the parameter `t`: how long a container may take to end."""
    text = request.query.get("t", "")
    if not text:
        return None
    number = whole_number(text.removeprefix("-"))
    if number is None:
        raise InvalidError(f"invalid value {quoted(text)} for t: use a number of seconds")
    return -1.0 if text.startswith("-") else float(number)


async def stop(request: web.Request) -> web.StreamResponse:
    """Ask a container to end, and kill it after a while."""
    container, backend = _found(request), container_backend_of(request)
    seconds, signal = _seconds_of(request), request.query.get("signal", "")
    if container.task_id:
        if container.state != "running":
            return web.Response(status=304)
        grace = math.inf if seconds is not None and seconds < 0 else seconds
        await backend.stop_task(container.id, signal=signal, seconds=grace)
        return web.Response(status=204)
    stopping = backend.standalone.stop(container.id, seconds=seconds, signal=signal)
    return web.Response(status=204 if await to_the_end(request, stopping) else 304)


async def restart(request: web.Request) -> web.StreamResponse:
    """Stop a container, and start it again."""
    container = _found(request)
    _refuse_task(container, "restarted")
    _check_start(request, container)
    again = container_backend_of(request).standalone.restart(
        container.id, seconds=_seconds_of(request), signal=request.query.get("signal", "")
    )
    await to_the_end(request, again)
    return web.Response(status=204)


async def kill(request: web.Request) -> web.StreamResponse:
    """Send a signal to a container's process."""
    container, backend = _found(request), container_backend_of(request)
    signal = request.query.get("signal", "")
    if container.task_id:
        if container.state != "running":
            raise ConflictError(f"container {container.id} is not running")
        await backend.signal_task(container.id, signal or "SIGKILL")
    else:
        await to_the_end(request, backend.standalone.kill(container.id, signal))
    return web.Response(status=204)


async def pause(request: web.Request) -> web.StreamResponse:
    """Stop all processes of a container for a while, or let them go on."""
    container = _found(request)
    _refuse_task(container, "paused")
    is_paused = request.match_info["verb"] == "pause"
    changing = container_backend_of(request).standalone.pause(container.id, is_paused=is_paused)
    await to_the_end(request, changing)
    return web.Response(status=204)


async def rename(request: web.Request) -> web.StreamResponse:
    """Give a container another name."""
    container = _found(request)
    _refuse_task(container, "renamed")
    name = request.query.get("name", "").removeprefix("/")
    if not name:
        raise InvalidError("Neither old nor new names may be empty")
    _refuse_name_of_task(request, name)
    await to_the_end(request, container_backend_of(request).standalone.rename(container.id, name))
    return web.Response(status=204)


async def remove(request: web.Request) -> web.StreamResponse:
    """Remove a container, or only its link; that of a task ends, and its manager removes it."""
    if flag(request, "link"):
        link = request.match_info["name"]
        if request[CALL].is_restricted:  # The gate has left only the ID of the link's owner.
            link += "/" + request.path.rstrip("/").rpartition("/")[2]
        await to_the_end(request, container_backend_of(request).standalone.unlink(link))
        return web.Response(status=204)
    container, backend = _found(request), container_backend_of(request)
    is_forced = flag(request, "force")
    if container.task_id:
        if not is_forced:
            _refuse_task(container, "removed")
        if container.state == "running":
            await backend.signal_task(container.id, "SIGKILL")
        return web.Response(status=204)
    removal = backend.standalone.remove(
        container.id, is_forced=is_forced, with_volumes=flag(request, "v")
    )
    await to_the_end(request, removal)
    return web.Response(status=204)


async def wait(request: web.Request) -> web.StreamResponse:
    """Answer with the exit code when a container has ended."""
    container, backend = _found(request), container_backend_of(request)
    asked = request.query.get("condition") or "not-running"
    conditions: tuple[WaitCondition, ...] = get_args(WaitCondition)
    condition = next((one for one in conditions if one == asked), None)
    if condition is None:
        raise InvalidError(f"invalid condition: {quoted(asked)}")
    waiting = (
        backend.task_ended(container)
        if container.task_id
        else backend.standalone.wait(container.id, condition)
    )
    response = web.StreamResponse()
    response.content_type = "application/json"
    # Clients start the container when they have the head of this answer.
    await response.prepare(request)
    with request.app[STREAMS].held():
        ended = await waiting
        answer: Json = {"StatusCode": ended.exit_code}
        if ended.error:
            answer["Error"] = {"Message": ended.error}
        await response.write(msgspec.json.encode(answer))
    return response


async def resize(request: web.Request) -> web.StreamResponse:
    """Change the size of a container's terminal."""
    container = _found(request)
    rows, columns = (whole_number(request.query.get(name, "")) for name in ("h", "w"))
    if rows is None or columns is None:
        raise InvalidError("resizing a terminal requires h and w, its height and width")
    _refuse_task(container, "resized")
    await container_backend_of(request).standalone.resize(container.id, rows, columns)
    request.app[JOURNAL].container_used(
        "resize", container.id, height=str(rows), width=str(columns)
    )
    return web.Response()


_CHANGEABLE = frozenset(
    {
        *("restart", "restarts_max", "memory", "memory_reservation", "memory_swap", "nano_cpus"),
        *("cpu_shares", "cpu_period", "cpu_quota", "cpus", "memory_nodes", "pids_limit"),
        "blkio_weight",
    }
)


@once_per_request
async def _settings_in(request: web.Request) -> Mapping[str, Any]:
    body = older.body_of("update", await json_body(request), api_version_of(request))
    return decoded_fields(body, HostSettings)


async def update(request: web.Request) -> web.StreamResponse:
    """Change a container's restart policy and its limits."""
    container = _found(request)
    _refuse_task(container, "updated")
    given = await _settings_in(request)
    # Clients send 0 for all that stays.
    changes = {name: value for name, value in given.items() if name in _CHANGEABLE and value}
    if "restart" in changes:
        changes["restarts_max"] = given.get("restarts_max", 0)
    if not (rights := rights_of(request)).is_admin:
        from engine.gate.local.hostaccess import check_update  # noqa: PLC0415 -- only with users

        check_update(rights, container.collection, changes)
    check = _quota_check(request, container.collection, container.id)
    await to_the_end(
        request, container_backend_of(request).standalone.update(container.id, changes, check)
    )
    return json_response({"Warnings": None})


async def prune(request: web.Request) -> web.StreamResponse:
    """Remove all containers of users that do not run. Those of tasks go with their tasks."""
    filters = parse_filters(request.query.get("filters", ""), CONTAINER_PRUNE_FILTERS)
    return await with_report(request, lambda tell: _prune(request, filters, tell))


async def _prune(request: web.Request, filters: Filters, tell: Removed) -> Json:
    backend = container_backend_of(request)
    until = until_of(filters, request.app[CLOCK].wall())
    sizes = await asyncio.to_thread(backend.container_bytes)
    removed = []
    for one in containers_of(backend):
        is_old = until is None or one.created_at < until
        is_chosen = matches_labels(one.labels, filters.get("label", ())) and not any(
            matches_labels(one.labels, [text]) for text in filters.get("label!", ())
        )
        if one.task_id or one.state not in {"created", "exited", "dead"}:
            continue
        if is_old and is_chosen and rights_of(request).allows("container.prune", one.collection):
            try:
                await to_the_end(request, backend.standalone.remove(one.id))
            except NotFoundError, ConflictError:
                continue  # Somebody has removed or started it meanwhile.
            removed.append(one.id)
            tell(one.id)
    space = sum(sizes.get(container_id, 0) for container_id in removed)
    return {"ContainersDeleted": removed, "SpaceReclaimed": space}


async def _lookup_removed(request: web.Request, name: str) -> Resource:
    """Find a container, or the one that has a link `CONTAINER/ALIAS`."""
    owner = name.strip("/").rpartition("/")[0] if flag(request, "link") else name
    return await lookup_container(request, owner)


ROUTES = on_any_node(
    Route(
        "POST",
        "/containers/create",
        create,
        "container.create",
        created(
            "container", lambda request, _body: request.query.get("name", "").removeprefix("/")
        ),
        body=Body(_creation_in),
    ),
    Route("POST", "/containers/prune", prune, "container.prune", whole("container")),
    Route("POST", "/containers/{name:.+}/start", start, "container.start", ENTERED),
    Route("POST", "/containers/{name:.+}/stop", stop, "container.stop", CONTAINER),
    Route("POST", "/containers/{name:.+}/restart", restart, "container.restart", ENTERED),
    Route(
        "POST",
        "/containers/{name:.+}/kill",
        kill,
        "container.kill",
        CONTAINER,
        audited_query=("signal",),
    ),
    Route("POST", "/containers/{name:.+}/{verb:pause}", pause, "container.pause", CONTAINER),
    Route("POST", "/containers/{name:.+}/{verb:unpause}", pause, "container.unpause", CONTAINER),
    Route(
        "POST",
        "/containers/{name:.+}/rename",
        rename,
        "container.rename",
        CONTAINER,
        audited_query=("name",),
    ),
    Route(
        "POST",
        "/containers/{name:.+}/update",
        update,
        "container.update",
        ENTERED,
        body=Body(_settings_in),
    ),
    Route(
        "POST",
        "/containers/{name:.+}/wait",
        wait,
        "container.wait",
        CONTAINER,
        place=Place.TASK_NODE,
        is_audited=False,
        is_stream=True,
    ),
    Route(
        "POST",
        "/containers/{name:.+}/resize",
        resize,
        "container.attach",
        CONTAINER,
        is_audited=False,
    ),
    Route(
        "DELETE",
        "/containers/{name:.+}",
        remove,
        "container.remove",
        msgspec.structs.replace(CONTAINER, lookup=_lookup_removed),
        audited_query=("force", "v", "link"),
    ),
)
