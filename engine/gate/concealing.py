"""Hides the values of variables in responses about containers, and the passwords of volumes.

The manager that knows the caller's grants does this, also for another node's response.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from http import HTTPStatus
from typing import Any

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from engine.gate.authorize import find_visible
from engine.gate.call import CALL, declared
from engine.gate.rights import rights_of
from engine.gate.route import NODE_PARAMETER
from engine.http.requests import backend_of
from engine.schema.exceptions import Json
from manager.access.actions import HOST_ACCESS, READ_VALUES
from manager.access.rights import Rights
from manager.access.values import (
    HIDDEN,
    hide_env,
    hide_options,
    hide_words,
    reads_collection,
    reads_spec,
)
from manager.store import View
from proto.access.collections import ROOT
from proto.errors import UnavailableError
from proto.ids import container_id_of

_TASK_LABEL = "com.docker.swarm.task.id"


async def conceal_values(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Answer a request whose route `has_values` for a restricted caller."""
    rights, action = rights_of(request), declared(request).action
    if rights.allows(READ_VALUES, ROOT):
        return await handler(request)
    if action == "container.top" and await _reads_processes(request):
        return await handler(request)
    request[CALL].is_concealed = True
    response = await handler(request)
    assert isinstance(response, web.Response)
    if response.status == HTTPStatus.OK and isinstance(response.body, bytes):
        try:
            answer = msgspec.json.decode(response.body)
            _conceal(request, action, answer)
        except msgspec.DecodeError, RecursionError, LookupError, TypeError, AttributeError:
            raise UnavailableError("the node has sent an invalid response") from None
        response.body = msgspec.json.encode(answer)
    return response


async def _reads_processes(request: web.Request) -> bool:
    """Decide beforehand, since the response does not say whose container it is."""
    control, rights = backend_of(request).control(), rights_of(request)
    name = request.match_info["name"].removeprefix("/")
    if task := await asyncio.to_thread(control.tasks.of_container, name):
        return reads_spec(control.view(), rights, control.tasks.spec_of(task))
    if NODE_PARAMETER in request.query:  # Only that node knows the collection.
        paths = rights.collections("container.top")
    else:
        paths = (
            (await find_visible(request, declared(request).resource, name)).collection or ROOT,
        )
    return all(_reads_standalone(control.view(), rights, path) for path in paths)


def _conceal(request: web.Request, action: str, answer: Any) -> None:
    if action == "container.top":
        for process in answer["Processes"] or ():
            process[-1] = _hide_line(process[-1])
    elif action == "container.inspect":
        if not _reads(request, answer, answer["Config"].get("Labels")):
            _hide_details(answer)
    elif action in {"volume.list", "volume.inspect"}:
        _hide_passwords(request, (answer["Volumes"] or ()) if "Volumes" in answer else [answer])
    else:
        if action == "system.df":
            _hide_passwords(request, _list_usage(answer, "Volume"))
            answer = _list_usage(answer, "Container")
        for row in answer:
            if not _reads(request, row, row.get("Labels")):
                row["Command"] = _hide_line(row["Command"])


def _list_usage(answer: Json, kind: str) -> list[Json]:
    """Return the objects of a kind in both forms of `/system/df`."""
    usage = answer.get(f"{kind}Usage") or {}
    return [*(answer.get(f"{kind}s") or ()), *(usage.get("Items") or ())]


def _hide_passwords(request: web.Request, volumes: Iterable[Json]) -> None:
    rights = rights_of(request)
    for volume in (row for row in volumes if row.get("Options")):
        path = volume.get("Collection", ROOT)
        if not (rights.allows(READ_VALUES, path) or rights.allows(HOST_ACCESS, path)):
            volume["Options"] = hide_options(volume["Options"])


def _reads(request: web.Request, container: Json, labels: Json | None) -> bool:
    control, rights = backend_of(request).control(), rights_of(request)
    view, collection = control.view(), container.get("Collection", ROOT)
    task_id = (labels or {}).get(_TASK_LABEL)
    if task_id is None:
        return _reads_standalone(view, rights, collection)
    task = view.tasks.get(task_id)
    # The author of a standalone container may have given it any label, and an image may have one.
    if task is None or container_id_of(task.id) != container["Id"]:
        return rights.allows(READ_VALUES, collection)
    return reads_spec(view, rights, control.tasks.spec_of(task), collection)


def _reads_standalone(view: View, rights: Rights, collection: str) -> bool:
    may_create = rights.allows("container.create", collection)
    return may_create or reads_collection(view, rights, collection)


def _hide_line(command: str) -> str:
    program, _, arguments = command.partition(" ")
    return f"{program} {HIDDEN}" if arguments else program


def _hide_details(container: Json) -> None:
    config = container["Config"]
    container["Args"] = hide_words(container["Args"])
    config["Env"] = config.get("Env") and hide_env(config["Env"])
    config["Cmd"] = config["Cmd"] and hide_words(config["Cmd"], 0 if config["Entrypoint"] else 1)
    config["Entrypoint"] = config["Entrypoint"] and hide_words(config["Entrypoint"], 1)
    if test := (config.get("Healthcheck") or {}).get("Test"):
        config["Healthcheck"]["Test"] = hide_words(test, 1)
    for mount in container["HostConfig"].get("Mounts") or ():
        driver = (mount.get("VolumeOptions") or {}).get("DriverConfig") or {}
        if driver.get("Options"):
            driver["Options"] = hide_options(driver["Options"])
