"""The routes for the cluster's catalog. A manager fetches none that a caller names."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
from aiohttp import web

from engine.convert.compose import MEMORY_BYTES_MAX
from engine.gate.call import principal_of
from engine.gate.visibility import visibility_of
from engine.http.feature_state import SHARED
from engine.http.requests import backend_of
from engine.ui.conversions import Conversions, in_child
from proto.deployments.templatewire import CATALOG_LABEL
from proto.errors import InvalidError, PreconditionError
from proto.late import LateName
from worker.children import Program, find_module

if TYPE_CHECKING:
    import engine.ui.templatechild
else:
    engine = LateName("engine")

_PROGRAM = Program(
    find_module(engine.ui.templatechild.main),
    inherits_environment=True,
    variables={"GIT_TERMINAL_PROMPT": "0"},
    niceness=5,
    memory_bytes=MEMORY_BYTES_MAX,
)
_TOO_SLOW = "the catalog could not be read within the limits of time and memory: try again"


class _Fetches(Conversions):
    """A queue of its own, so that a slow git server delays no compose file."""


async def list_templates(request: web.Request) -> web.StreamResponse:
    """List the templates."""
    return await _ask_child(request, "", "")


async def translate(request: web.Request) -> web.StreamResponse:
    """Return the project for a template."""
    if not (name := request.query.get("name")):
        raise InvalidError("name a template")
    return await _ask_child(request, name, request.query.get("host", ""))


async def _ask_child(request: web.Request, name: str, host: str) -> web.StreamResponse:
    visibility_of(request)  # The gate requires it; the catalog is the same for all who deploy.
    backend = backend_of(request)
    address = backend.control().view().require_cluster().spec.labels.get(CATALOG_LABEL)
    if not address:
        raise PreconditionError(
            "the cluster has no catalog: an administrator names one with swarm update --catalog URL"
        )
    cache = Path(backend.facts().data_root, "catalogs")
    async with request.app[SHARED].get(_Fetches).turn(principal_of(request).id):
        job = msgspec.json.encode([str(cache), address, name, host])
        output = await in_child(job, _PROGRAM, _TOO_SLOW)
    if output.startswith(b'"'):
        raise InvalidError(msgspec.json.decode(output, type=str))
    return web.Response(body=output, content_type="application/json")
