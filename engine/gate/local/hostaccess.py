"""Says what gives access to the node, in requests and in containers that exist."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any

import msgspec
from aiohttp import web

from engine.gate.policy import Resource
from engine.gate.rights import rights_of
from engine.http.requests import daemon_of
from engine.interfaces.backend import Backend
from manager.access.actions import HOST_ACCESS
from manager.access.allowlist import AllowList, Rule, require_host_access
from manager.access.containerlist import (
    CONTAINERS,
    ENDPOINT_ADDRESS_FIELDS,
    ENDPOINT_FIELDS,
    EXEC_FIELDS,
    VOLUME_FIELDS,
)
from manager.access.rights import Rights
from manager.access.servicelist import CLUSTER_OBJECTS
from proto.access.collections import ROOT, is_within
from proto.errors import NotFoundError
from proto.objects import HostSettings, StandaloneSpec, TaskSpec, ownership_of
from worker.network.addressing import (
    EndpointAddresses,
    EndpointSettings,
    endpoint_settings,
    endpoints_of,
)
from worker.standalone.planning import mounts_of
from worker.standalone.sharing import joined_by
from worker.task.summary import ContainerSummary

ENDPOINTS = AllowList(
    {EndpointSettings: ENDPOINT_FIELDS, EndpointAddresses: ENDPOINT_ADDRESS_FIELDS}
)

SAFE_PS_ARGUMENTS = frozenset({"", "-e", "-ef", "-eF", "-el", "-elf", "aux", "-aux", "auxww", "ax"})
"""ps runs on the node. With other arguments it could be made to show the processes of others."""

_JOINED_DEPTH_MAX = 8


def spec_violations(spec: StandaloneSpec) -> list[str]:
    """Describe what a new container needs host access for, apart from the objects that it names.

    Raises:
        InvalidError: a mount or an endpoint is malformed.
    """
    endpoints = tuple(endpoint_settings(*pair) for pair in endpoints_of(spec).items())
    found = CONTAINERS.violations((spec, mounts_of(spec))) + ENDPOINTS.violations(endpoints)
    return list(dict.fromkeys(found))


def check_update(rights: Rights, collection: str, changes: Mapping[str, Any]) -> None:
    """Deny new values for fields of `HostSettings` that need host access."""
    require_host_access(rights, collection, CONTAINERS.violations(HostSettings(**changes)))


def check_exec(request: web.Request, collection: str, body: msgspec.Struct) -> None:
    """Deny options of `exec` that need host access."""
    _check_body(request, collection, body, EXEC_FIELDS)


def check_volume(request: web.Request, collection: str, body: msgspec.Struct) -> None:
    """Deny a new volume that needs host access."""
    _check_body(request, collection, body, VOLUME_FIELDS)


def check_top(request: web.Request, collection: str) -> None:
    """Deny arguments for ps that need host access."""
    if request.query.get("ps_args", "").strip() not in SAFE_PS_ARGUMENTS:
        require_host_access(rights_of(request), collection, ["arguments for ps but -ef or aux"])


def _check_body(
    request: web.Request, collection: str, body: msgspec.Struct, fields: Mapping[str, Rule]
) -> None:
    violations = _allow_list(type(body), tuple(fields.items())).violations(body)
    require_host_access(rights_of(request), collection, violations)


@cache
def _allow_list(kind: type, fields: tuple[tuple[str, Rule], ...]) -> AllowList:
    return AllowList({kind: dict(fields)})


def reach_of(backend: Backend, container: ContainerSummary, depth: int = 0) -> Iterator[str]:
    """Describe what a container has that a user with Restricted Control could not give it."""
    if container.task_spec is not None:
        yield from _reach_of_task(container.task_spec)
    if container.spec is None:
        return
    # The image's labels and the node's log driver were added, and give its processes nothing.
    host = msgspec.structs.replace(container.spec.host, log_driver="", log_options={})
    yield from spec_violations(msgspec.structs.replace(container.spec, labels={}, host=host))
    yield from CONTAINERS.violations(container.mounts)
    for mount in container.mounts:
        with contextlib.suppress(NotFoundError):
            if mount.type == "volume" and backend.volumes.inspect(mount.source).reaches_host:
                yield "a volume with a driver or with driver options"
    for name in filter(None, map(joined_by, (host.network_mode, host.pid_mode, host.ipc_mode))):
        donor = backend.container(name)
        if donor is None or depth >= _JOINED_DEPTH_MAX:
            yield "the namespaces of a container that does not exist"
        elif not is_within(donor.collection, container.collection):
            yield "the namespaces of a container in another collection"
        else:
            yield from reach_of(backend, donor, depth + 1)


def _reach_of_task(task: TaskSpec) -> Iterator[str]:
    yield from CLUSTER_OBJECTS.violations(msgspec.structs.replace(task, log_driver=None))
    ownership = ownership_of(task)
    if ownership.api_account:
        yield "an API socket"
    is_named = (mount.type == "volume" and mount.source for mount in task.container.mounts)
    if ownership.has_host_access and any(is_named):
        yield "volumes that were mounted with host access"


async def check_entry(request: web.Request, container: Resource) -> None:
    """Deny starting, changing or entering a container that has more than the caller could give it.

    The container may be that of a task on another node.
    """
    rights, backend = rights_of(request), daemon_of(request)
    collection = container.collection or ROOT
    if rights.allows(HOST_ACCESS, collection):
        return
    if (local := backend.container(container.id)) is not None:
        reach = reach_of(backend, local)
    else:
        tasks = backend.control().tasks
        task = tasks.of_known_container(container.id) or await asyncio.to_thread(
            tasks.of_container, container.id
        )
        if task is None:
            raise NotFoundError("container", container.id, f"No such container: {container.id}")
        reach = _reach_of_task(tasks.spec_of(task).task)
    found = [f"a container with {what}" for what in dict.fromkeys(reach)]
    require_host_access(rights, collection, found)
