"""Adds, lists and removes dismissals."""

from __future__ import annotations

from http import HTTPStatus

import msgspec
from aiohttp import web

from engine.gate.rights import collection_for, rights_of
from engine.gate.visibility import visibility_of
from engine.http.requests import CLOCK, backend_of, body_decoder, image_backend_of, json_response
from engine.imagestore.scanning.subjects import LIST
from gotext.durations import parse_instant
from manager.access.rights import Rights
from manager.scanning.convert import repository_of, wire_dismissal
from manager.scanning.state import check_dismissal, dismissal_id
from manager.store import View
from proto.access.collections import COLLECTION_PARAMETER, ancestors
from proto.errors import InvalidError, NotFoundError
from proto.images.references import parse_reference
from proto.images.scanchanges import Dismiss, ScanChange, Undismiss
from proto.images.scanning import DismissalSpec
from proto.objects import Dismissal
from proto.text import quoted

_DISMISS = "vuln.dismiss"


def _repository(view: View, name: str) -> str:
    if not name:
        return ""
    reference = parse_reference(name)
    if reference.tag or reference.digest:
        raise InvalidError(
            f"a dismissal holds for all tags of an image: name it as {reference.familiar_name}"
        )
    return repository_of(view, name)


def _collection(request: web.Request, view: View, repository: str) -> str:
    """Return the collection that was asked for, or else for a user that of the repository."""
    rights = rights_of(request)
    if not request.query.get(COLLECTION_PARAMETER) and not rights.is_admin:
        paths = {tag.collection for tag in view.image_tags.find("repository", repository)}
        if len(paths) == 1 and rights.allows(_DISMISS, path := paths.pop()):
            return path
    return collection_for(request, _DISMISS)


async def create(request: web.Request) -> web.StreamResponse:
    """Dismiss the findings of a vulnerability."""
    backend, spec = image_backend_of(request), await body_decoder(DismissalSpec)(request)
    view, name = backend.control().cluster.state(), spec.vulnerability.strip()
    repository = _repository(view, spec.image)
    collection, rights = _collection(request, view, repository), rights_of(request)
    allowed = [path for path in ancestors(collection) if rights.allows(_DISMISS, path)]
    row = Dismissal(
        id="",
        vulnerability=name.upper() if name.upper().startswith("CVE-") else name,
        collection=collection,
        repository=repository,
        package=spec.package.strip(),
        reason=spec.reason.strip(),
        author=rights.name,
        authority=min(allowed, key=len, default=""),
        expires_at=parse_instant(spec.expires_at) or 0.0,
    )
    check_dismissal(row, request.app[CLOCK].wall())
    row = msgspec.structs.replace(row, id=dismissal_id(row))
    await backend.cluster_images.files.tell_leader(ScanChange(Dismiss(row)))
    return json_response(wire_dismissal(row), HTTPStatus.CREATED)


def _visible(request: web.Request, rights: Rights) -> list[Dismissal]:
    rows = backend_of(request).control().cluster.state().table(Dismissal)
    now = request.app[CLOCK].wall()
    return [row for row in rows if row.expires_at > now and rights.allows(LIST, row.collection)]


async def list_all(request: web.Request) -> web.StreamResponse:
    """List the dismissals that have not expired."""
    visibility_of(request)  # The gate requires it; the rights on each collection decide.
    rows = sorted(
        _visible(request, rights_of(request)), key=lambda row: (row.vulnerability, row.id)
    )
    return json_response([wire_dismissal(row) for row in rows])


async def remove(request: web.Request) -> web.StreamResponse:
    """Remove a dismissal by its ID, or the only one of a vulnerability."""
    rights, wanted = rights_of(request), request.match_info["id"]
    rows = [
        row
        for row in _visible(request, rights)
        if wanted.upper() in {row.id.upper(), row.vulnerability.upper()}
    ]
    if not rows:
        raise NotFoundError("dismissal", wanted, f"no such dismissal: {quoted(wanted)}")
    if len(rows) > 1:
        raise InvalidError(f"{quoted(wanted)} has {len(rows)} dismissals: give the ID of one")
    rights.require(_DISMISS, rows[0].collection)
    await image_backend_of(request).cluster_images.files.tell_leader(
        ScanChange(Undismiss(rows[0].id))
    )
    return web.Response(status=HTTPStatus.NO_CONTENT)
