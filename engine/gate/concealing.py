"""Hides the values of variables in responses about containers.

The manager that knows the caller's grants does this, also for another node's response.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import Any

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from engine.gate.call import CALL, declared
from engine.gate.rights import rights_of
from engine.schema.exceptions import Json
from manager.access.actions import READ_VALUES
from manager.access.rights import Rights
from manager.access.values import HIDDEN, hide_env, hide_words
from proto.access.collections import ROOT
from proto.errors import UnavailableError

_TASK_LABEL = "com.docker.swarm.task.id"


async def conceal_values(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Answer a request whose route `has_values` for a restricted caller."""
    rights, action = rights_of(request), declared(request).action
    seen = rights.collections("container.list" if action == "system.df" else action)
    if all(rights.allows(READ_VALUES, path) for path in seen):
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


def _conceal(request: web.Request, action: str, answer: Any) -> None:
    rights = rights_of(request)
    if action == "container.top":
        # Of a container that `node` names, only that node knows the collection.
        places = [access.resource.collection or ROOT for access in request[CALL].allowed]
        if not places or not all(rights.allows(READ_VALUES, path) for path in places):
            for process in answer["Processes"] or ():
                process[-1] = _hide_line(process[-1])
    elif action == "container.inspect":
        if not _reads(rights, answer, answer["Config"].get("Labels")):
            _hide_details(answer)
    else:
        if action == "system.df":
            usage = answer.get("ContainerUsage") or {}
            answer = [*(answer.get("Containers") or ()), *(usage.get("Items") or ())]
        for row in answer:
            if not _reads(rights, row, row.get("Labels")):
                row["Command"] = _hide_line(row["Command"])


def _reads(rights: Rights, container: Json, labels: Json | None) -> bool:
    collection = container.get("Collection", ROOT)
    is_standalone = _TASK_LABEL not in (labels or {})
    return rights.allows(READ_VALUES, collection) or (
        is_standalone and rights.allows("container.create", collection)
    )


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
