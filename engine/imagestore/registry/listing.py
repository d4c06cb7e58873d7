"""Lists tags, repositories and referrers, in pages."""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Sequence
from urllib.parse import urlencode

import msgspec
from aiohttp import web

from engine.fairness.admission import run_in_thread
from engine.gate.rights import rights_of
from engine.gate.visibility import visibility_of
from engine.http.feature_state import SHARED
from engine.http.requests import json_response
from engine.imagestore.registry.context import (
    Readable,
    as_seen,
    checked_digest,
    files_in,
    name_in,
    readable,
    view_in,
)
from engine.imagestore.registry.errors import coded
from engine.imagestore.registry.manifests import Descriptor, referrer_of
from manager.control.registry.access import readable_collections
from manager.store.images.repositories import referrers
from proto.errors import InvalidError
from proto.images.oci import OCI_INDEX, apply_schema
from worker.images.blobs.verify import MANIFEST_BYTES_MAX

REFERRERS_READ_MAX = 1_000
"""How many manifests one request for referrers reads."""

_COUNT = re.compile(r"[0-9]{1,10}")


def _order(name: str) -> tuple[str, str]:
    return name.lower(), name


def _link(request: web.Request, **query: str) -> str:
    return f'<{request.rel_url.raw_path}?{urlencode(query)}>; rel="next"'


def _page(request: web.Request, names: Sequence[str], member: str, **more: str) -> web.Response:
    """Return the part of a list in `_order` that the parameters `n` and `last` ask for."""
    count, last = request.query.get("n", ""), request.query.get("last", "")
    if count and not _COUNT.fullmatch(count):
        raise coded(request, "UNSUPPORTED", InvalidError("n must be a number that is not negative"))
    start = bisect_right(names, _order(last), key=_order) if last else 0
    stop = start + int(count) if count else len(names)
    response = json_response({**more, member: names[start:stop]})
    if start < stop < len(names):
        response.headers["Link"] = _link(request, n=count, last=names[stop - 1])
    return response


class ListedTags:
    """The last list of tags, after its key and the table that it is from."""

    last: tuple[object, object, Sequence[str]] | None = None


def _sorted_tags(request: web.Request, repository: Readable) -> Sequence[str]:
    """Return the visible tags. The result is kept, so that a walk through the pages sorts once."""
    table, state = repository.view.image_tags, request.app[SHARED].get(ListedTags)
    key = (repository.name, repository.collections, id(table))
    if state.last is None or state.last[0] != key:
        found = table.find("repository", repository.name)
        tags = [row.tag for row in found if row.collection in repository.collections]
        state.last = key, table, sorted(tags, key=_order)
    return state.last[2]


async def list_tags(request: web.Request) -> web.StreamResponse:
    """List the tags of a repository."""
    tags = _sorted_tags(request, readable(request))
    return _page(request, tags, "tags", name=request.match_info["name"])


async def catalog(request: web.Request) -> web.StreamResponse:
    """List the repositories that the caller may pull from, with the names of built images."""
    visibility_of(request)
    view, rights = view_in(request), rights_of(request)

    def visible() -> list[str]:
        names = {row.id for row in view.repositories} | {tag.repository for tag in view.image_tags}
        return sorted(name for name in names if readable_collections(view, rights, name))

    return _page(request, await run_in_thread(request, visible), "repositories")


async def list_referrers(request: web.Request) -> web.StreamResponse:
    """List the manifests whose subject is a digest. A 404 would say that this API is missing."""
    repository = as_seen(request, name_in(request))
    digest = checked_digest(request, request.match_info["digest"])
    wanted, last = request.query.get("artifactType", ""), request.query.get("last", "")
    rows = referrers(repository.view, repository.name, digest) if repository.collections else []
    rows = [row for row in rows if row.id > last]
    headers = {"Content-Type": OCI_INDEX} | (
        {"OCI-Filters-Applied": "artifactType"} if wanted else {}
    )
    entries: list[msgspec.Struct] = []
    read_bytes = 0
    for number, row in enumerate(rows):
        read_bytes += row.blobs[0].size
        if number and (number >= REFERRERS_READ_MAX or read_bytes > MANIFEST_BYTES_MAX // 2):
            query = {"last": rows[number - 1].id} | ({"artifactType": wanted} if wanted else {})
            headers["Link"] = _link(request, **query)
            break
        entry = referrer_of(row, await files_in(request).read(row, row.blobs[0]))
        # In a query that was not encoded, the plus of a media type arrives as a space.
        if not wanted or entry.artifact_type == wanted.replace(" ", "+"):
            entries.append(apply_schema(entry, Descriptor))
    index = {"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": entries}
    return web.Response(body=msgspec.json.encode(index), headers=headers)
