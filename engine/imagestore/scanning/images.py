"""Scans an image by its name, exports its SBOM, and lists the findings of many."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager
from pathlib import Path

from aiohttp import web

from engine.gate.rights import rights_of
from engine.gate.targets import resource_of
from engine.gate.visibility import visibility_of
from engine.http.requests import CLOCK, flag, image_backend_of, registry_auth
from engine.images.imageaccess import images_with, reading_access
from engine.imagestore.scanning.subjects import LIST, image_subjects
from engine.routes.images.imagestore import file_pieces
from manager.access.places import collection_of_service
from manager.scanning.convert import dismissals_for, repository_of
from manager.scanning.running import Running, running_tasks
from manager.scanning.services import service_subjects, stored_image
from manager.scanning.sources import LocalImage, RemoteImage, Source, StoredImage, TaskImage
from manager.scanning.subjects import Selection, Subject
from manager.store import View
from manager.store.images.repositories import split_name
from proto.access.collections import ROOT
from proto.errors import InvalidError, NotFoundError, SwarmError, with_message
from proto.images.references import has_host
from proto.images.scanning import SEVERITIES, UNKNOWN
from proto.objects import ScanReport
from proto.text import printable, quoted

_SCAN = "image.scan"
_SOURCES = {StoredImage: "store", LocalImage: "manager", TaskImage: "task", RemoteImage: "registry"}


async def _send(
    request: web.Request, report: AbstractAsyncContextManager[Path], kind: str
) -> web.StreamResponse:
    async with report as path:
        response = web.StreamResponse(headers={"Content-Type": kind})
        response.content_length = path.stat().st_size
        await response.prepare(request)
        async with contextlib.aclosing(file_pieces(path)) as pieces:
            async for piece in pieces:
                await response.write(piece)
    return response


def _source(request: web.Request, view: View, name: str) -> tuple[Source, set[str]]:
    """Find an image and its collections: in the store, here, in a task or in its registry.

    Whoever may see an image of the store gets its findings. A new scan needs `image.scan`.
    """
    rights = rights_of(request)
    if not name:
        raise InvalidError("the name of the image is missing")
    if found := stored_image(view, rights, name):
        digest, paths = found
        if digest not in view.table(ScanReport) and not any(
            rights.allows(_SCAN, path) for path in paths
        ):
            rights.require(_SCAN, min(paths), "this image, which has not been scanned yet,")
        return StoredImage(digest), paths
    access = reading_access(request, _SCAN)
    images = images_with(request, access, for_use=False)
    if images.has(name):
        return LocalImage(name, access), set(images.resolve(name).collections)
    for task in running_tasks(view):
        path = collection_of_service(task.service)
        if name in {task.image, task.image.partition("@")[0]} and rights.allows(_SCAN, path):
            return StoredImage(task.digest) if task.digest else TaskImage(task), {path}
    if not has_host(name) or split_name(view, name) is not None:
        hint = "" if has_host(name) else "; for Docker Hub, begin the name with docker.io/"
        message = f"no such image in the cluster's store, on this manager or in a task{hint}"
        raise NotFoundError("image", name, message)
    rights.require(_SCAN, access.collection)
    return RemoteImage(name, registry_auth(request), access.has_host_access), {access.collection}


def _choose_share(request: web.Request, paths: set[str]) -> str:
    """Return the collection whose share of the scanner a caller uses for an image."""
    rights = rights_of(request)
    own = (path for path in paths if rights.allows(_SCAN, path))
    return ROOT if rights.is_admin else min(own, default="")


def _known_digest(request: web.Request, source: Source) -> str:
    """Return the digest or ID of an image on a node, which is scanned under a manifest of ours."""
    if isinstance(source, TaskImage):
        return source.running.image.partition("@")[2]
    if not isinstance(source, LocalImage):
        return ""
    image = images_with(request, source.access, for_use=False).resolve(source.name)
    pulled = [text.partition("@") for text in image.repo_digests]
    named = (digest for name, _, digest in pulled if source.name.startswith(name))
    return next(named, image.id)


@contextlib.contextmanager
def _naming(name: str) -> Iterator[None]:
    try:
        yield
    except SwarmError as error:
        raise with_message(error, f"cannot scan {printable(name, 300)}: {error.message}") from error


async def scan(request: web.Request) -> web.StreamResponse:
    """Respond with the findings of an image."""
    backend, name = image_backend_of(request), request.query.get("name", "")
    view = backend.control().cluster.state()
    with _naming(name):
        source, paths = _source(request, view, name)
        dismissals = dismissals_for(
            view, paths, repository_of(view, name), request.app[CLOCK].wall()
        )
        subject = Subject(
            image=name,
            dismissals=dismissals,
            source=_SOURCES[type(source)],
            digest=_known_digest(request, source),
        )
        platform = request.query.get("platform", "")
        report = backend.scanner.scan(source, _choose_share(request, paths), subject, platform)
        return await _send(request, report, "application/json")


async def sbom(request: web.Request) -> web.StreamResponse:
    """Respond with the CycloneDX document of an image."""
    backend, name = image_backend_of(request), request.query.get("name", "")
    view = backend.control().cluster.state()
    with _naming(name):
        source, paths = _source(request, view, name)
        platform = request.query.get("platform", "")
        share, digest = _choose_share(request, paths), _known_digest(request, source)
        document = backend.scanner.sbom(source, share, name, platform, digest)
        return await _send(request, document, "application/vnd.cyclonedx+json")


def _selection(request: web.Request) -> Selection:
    severity = request.query.get("severity", "").lower() or UNKNOWN
    if severity not in SEVERITIES:
        raise InvalidError(
            f"invalid severity {quoted(severity)}: use one of {', '.join(SEVERITIES)}"
        )
    return Selection(
        severity_min=severity,
        vulnerability=request.query.get("id", "").strip(),
        is_dismissed=flag(request, "dismissed"),
    )


def _visible_tasks(request: web.Request, view: View) -> list[Running]:
    visibility, rights = visibility_of(request), rights_of(request)
    tasks = visibility.rows_in(
        list(running_tasks(view)),
        lambda task: resource_of("service", task.service),
        lambda task: collection_of_service(task.service),
    )
    return [task for task in tasks if rights.allows(LIST, collection_of_service(task.service))]


async def list_findings(request: web.Request) -> web.StreamResponse:
    """Respond with the findings of the running services, and of the images in the store."""
    backend, rights, now = image_backend_of(request), rights_of(request), request.app[CLOCK].wall()
    view, selection = backend.control().cluster.state(), _selection(request)
    tasks = _visible_tasks(request, view)
    subjects = service_subjects(view, rights, tasks, now)
    if not flag(request, "running"):
        subjects += image_subjects(view, rights, now)
    return await _send(
        request, backend.scanner.findings(subjects, tasks, selection), "application/json"
    )
