"""The routes /images: this node's images; pulling, pushing, loading, tagging and removing them."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Collection, Iterable, Sequence
from functools import partial

from aiohttp import web

from engine.convert import older
from engine.convert.common import Json
from engine.convert.image import (
    deleted_to_json,
    history_to_json,
    image_summary_to_json,
    image_to_json,
)
from engine.gate.authorize import check_filter
from engine.gate.call import CALL, declared, note_failure
from engine.gate.policy import Resource
from engine.gate.rights import require_this_node
from engine.gate.route import UPLOAD, Consistency, Route
from engine.gate.targets import (
    DAEMON,
    Scope,
    Target,
    created,
    in_path,
    listed,
    whole,
)
from engine.gate.uploads import upload_of
from engine.gate.visibility import visibility_of
from engine.http.requests import (
    CLOCK,
    STREAMS,
    api_version_of,
    backend_of,
    daemon_of,
    flag,
    image_backend_of,
    json_response,
    registry_auth,
    to_the_end,
)
from engine.http.transport.frames import json_line, stream_line
from engine.http.transport.streams import with_progress
from engine.images.imageaccess import (
    check_store_name,
    image_lookup,
    images_with,
    reading_access,
    visible_images,
    writing_access,
)
from engine.images.storednames import sync_name
from engine.images.trust.hooks import has_policies
from engine.listing.events import image_event
from engine.listing.filters import (
    IMAGE_FILTERS,
    IMAGE_PRUNE_FILTERS,
    Filters,
    ImageBounds,
    flag_of,
    parse_filters,
    select_images,
    until_of,
)
from engine.listing.journal import JOURNAL
from engine.listing.lists import list_response
from engine.listing.reports import Removed, with_report
from engine.routes.containers.containers import users_of_images, visible_containers
from proto.access.collections import ROOT
from proto.errors import InvalidError, NotImplementedYetError, SwarmError
from proto.ids import ImageID
from proto.images.references import Reference, parse_reference, parse_tagged
from proto.system.waiting import closing
from worker.images.api import Deletion, Image, PushedManifest
from worker.images.content import ProgressSink
from worker.images.removal import ImageUse, Uses
from worker.images.store import ImageStore


def image_resource(image: Image) -> Resource:
    """Describe an image for the policy, by its first tag."""
    name = next(iter(image.repo_tags), "")
    return Resource("image", image.id, name, image.config.labels, image.collections[0])


def _collection_member(image: Image) -> Json:
    """Return the member `Collection`, which is left out for `/`."""
    return {} if image.collections[0] == ROOT else {"Collection": image.collections[0]}


_READS_CONTENT = frozenset({"image.save", "image.push", "image.tag"})


async def _sync_names(request: web.Request, names: Iterable[str]) -> None:
    """Bring the store's images of some names here, if the request reads their content."""
    action = declared(request).action
    for name in names if action in _READS_CONTENT else ():
        access = reading_access(request, action)
        await sync_name(request, name, access, for_use=action != "image.save")


async def _lookup(request: web.Request, reference: str) -> Resource:
    await _sync_names(request, [reference])
    return await image_lookup(request, reference, declared(request).action)


def _images(request: web.Request) -> ImageStore:
    """Return the images on which the caller has the action of the request."""
    return visible_images(request, declared(request).action)


_IMAGE = in_path("image", "name", _lookup, pins=False)  # Removing a tag is not removing the ID.


def _new_name(request: web.Request, _body: object) -> str:
    """Return the name that a pull, import or tag creates; "" for text that is no image name."""
    name = request.query.get("fromImage") if request.path.endswith("/create") else ""
    name, tag_ = name or request.query.get("repo", ""), request.query.get("tag", "")
    separator = "@" if ":" in tag_ else ":"
    try:
        reference = parse_reference(name)
        return (
            parse_reference(f"{reference.familiar_name}{separator}{tag_}").familiar
            if tag_
            else reference.familiar
        )
    except InvalidError:
        return ""  # It may be a URL with a password. The handler reports the error.


def _names_in(request: web.Request, _body: object = None) -> list[str]:
    given = request.query.getall("names", [])
    return [name for names in given for name in names.split(",") if name]


def _pushed(request: web.Request, _body: object) -> list[str]:
    """Return the tags that a push sends."""
    try:
        return [reference.familiar for reference in _tags_to_push(request)[1]]
    except SwarmError:
        return [request.match_info["name"]]  # The lookup or the handler reports the error.


def _bounds(request: web.Request, filters: Filters) -> ImageBounds:
    """Return the limits of the creation time that the filters set, alone or together."""
    images = _images(request)
    before = [images.resolve(ref).created for ref in filters.get("before", ())]
    since = [images.resolve(ref).created for ref in filters.get("since", ())]
    until = until_of(filters, request.app[CLOCK].wall())
    before += [] if until is None else [until]
    return ImageBounds(before=min(before) if before else None, since=max(since) if since else None)


def _users(request: web.Request) -> Counter[ImageID]:
    """Count the containers of each image that the caller may see."""
    if visibility_of(request).is_complete:
        return users_of_images(daemon_of(request))
    return Counter(container.image_id for container in visible_containers(request))


def _visible_uses(request: web.Request, uses: Uses) -> Uses:
    """Return the images of the containers that the caller may see; only those stop a removal."""
    if visibility_of(request).is_complete:
        return uses
    containers = sorted(visible_containers(request), key=lambda container: container.is_up)
    return {
        container.image_id: ImageUse(container_id=container.id, is_running=container.is_up)
        for container in containers
    }


async def list_all(request: web.Request) -> web.StreamResponse:
    """List images, newest first."""
    version = api_version_of(request)
    filters = parse_filters(request.query.get("filters", ""), IMAGE_FILTERS)
    if version >= (1, 54) and flag(request, "identity") and not flag(request, "manifests"):
        raise InvalidError("conflicting options: identity requires manifests=1")
    await check_filter(request, _IMAGE, (*filters.get("before", ()), *filters.get("since", ())))
    visible = visibility_of(request).rows(_images(request).images(), image_resource)
    images = select_images(visible, filters, _bounds(request, filters))
    # Older versions never said how many containers use an image.
    users = _users(request) if version >= (1, 51) else None

    def convert(image: Image) -> object:
        summary = image_summary_to_json(image, containers=-1 if users is None else users[image.id])
        return older.image_summary(summary | _collection_member(image), version)

    return await list_response(request, images, lambda part: list(map(convert, part)))


async def search(_request: web.Request) -> web.StreamResponse:
    """Search a registry for images: refused."""
    raise NotImplementedYetError(
        "searching for images: not supported by this version of Swarm; use the registry's website"
    )


async def inspect(request: web.Request) -> web.StreamResponse:
    """Describe an image."""
    backend = backend_of(request)
    image = _images(request).resolve(request.match_info["name"])
    members = image_to_json(image, backend.facts().driver)
    return json_response(older.image(members, api_version_of(request)) | _collection_member(image))


async def attestations(request: web.Request) -> web.StreamResponse:
    """List the attestations of an image. Images here are kept without any."""
    if api_version_of(request) < (1, 55):
        raise web.HTTPNotFound
    _images(request).resolve(request.match_info["name"])
    return json_response([])


async def history(request: web.Request) -> web.StreamResponse:
    """Return the history of an image."""
    images = _images(request)
    image = images.resolve(request.match_info["name"])
    known = {
        other.id: other for other in visibility_of(request).rows(images.images(), image_resource)
    }
    ancestors: list[Image] = []
    parent = known.get(image.parent)
    while parent is not None:
        ancestors.append(parent)
        parent = known.get(parent.parent)
    return json_response(history_to_json(image, ancestors))


def _tell(request: web.Request, collection: str, action: str, image: str, name: str = "") -> None:
    """Add an event for an action on an image of a collection."""
    now = request.app[CLOCK].wall()
    event = image_event(action, image, name or image, now=now)
    request.app[JOURNAL].add(event if collection == ROOT else event | {"Collection": collection})


def _told_removals(
    request: web.Request, deleted: Iterable[Deletion], ids: Collection[str]
) -> list[Deletion]:
    """Add events for the names and images that a removal has removed, but not for layers.

    `ids` are of the images that existed before the removal. The result has each step once, although
    it may have been made in several collections.
    """
    steps = {}
    for step in deleted:
        steps[step.untagged, step.deleted] = step
        if step.untagged:
            _tell(request, step.collection, "untag", step.untagged)
        elif step.deleted in ids:
            _tell(request, step.collection, "delete", step.deleted)
    return list(steps.values())


async def tag(request: web.Request) -> web.StreamResponse:
    """Give an image another name."""
    repository = request.query.get("repo", "")
    if not repository:
        raise InvalidError("the new name is missing: set ?repo=, and ?tag= if not latest")
    name = request.query.get("tag", "")
    target = f"{repository}:{name}" if name else repository
    access = writing_access(request, "image.tag", reads="image.tag")
    check_store_name(request, access, target)
    await sync_name(request, request.match_info["name"], access)
    await images_with(request, access).tag(request.match_info["name"], target)
    tagged = (
        image_backend_of(request).images
        if access.is_full
        else images_with(request, access.only_own())
    )
    _tell(request, access.collection, "tag", tagged.resolve(target).id, target)
    return web.Response(status=201)


async def remove(request: web.Request) -> web.StreamResponse:
    """Remove a name of an image; the last name takes the image with it."""
    images = _images(request)
    before, uses = images.list_ids(), image_backend_of(request).images_in_use()
    deleted = await images.remove(
        request.match_info["name"],
        force=flag(request, "force"),
        in_use=_visible_uses(request, uses),
        in_hidden_use=uses,
    )
    deleted = _told_removals(request, deleted, before)
    return json_response(deleted_to_json(deleted))


async def prune(request: web.Request) -> web.StreamResponse:
    """Remove images that no container uses: those without a name, or all of them."""
    filters = parse_filters(request.query.get("filters", ""), IMAGE_PRUNE_FILTERS)
    return await with_report(request, lambda tell: _prune(request, filters, tell))


async def _prune(request: web.Request, filters: Filters, tell: Removed) -> Json:
    images = _images(request)
    only_dangling = flag_of(filters, "dangling", default=True)
    others = {name: values for name, values in filters.items() if name != "dangling"}
    before, uses = images.list_ids(), image_backend_of(request).images_in_use()
    deleted, freed_bytes = await images.prune(
        all=not only_dangling,
        in_use=_visible_uses(request, uses),
        in_hidden_use=uses,
        filters=others,
    )
    deleted = _told_removals(request, deleted, before)
    for one in deleted:
        tell(one.untagged or one.deleted)
    return {"ImagesDeleted": deleted_to_json(deleted) or None, "SpaceReclaimed": freed_bytes}


async def _json_stream(request: web.Request, chunks: AsyncGenerator[bytes]) -> web.StreamResponse:
    """Send a JSON stream. An error before its first line becomes an error response instead."""
    try:
        first = await anext(chunks)
    except BaseException:
        await chunks.aclose()
        raise
    response = web.StreamResponse()
    response.content_type = "application/json"
    return await request.app[STREAMS].send(request, response, _prepended(first, chunks))


async def _prepended(first: bytes, rest: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
    try:
        yield first
        async for chunk in rest:
            yield chunk
    finally:
        await rest.aclose()


async def create(request: web.Request) -> web.StreamResponse:
    """Pull an image (`fromImage`), or make one from a root file system (`fromSrc`)."""
    if request[CALL].mandate is not None:
        require_this_node(request)  # An image takes up the node's disk.
    if request.query.get("fromImage"):
        return await _pull(request)
    if request.query.get("fromSrc"):
        return await _import(request)
    raise InvalidError("no image source specified: set ?fromImage= or ?fromSrc=-")


async def _pull(request: web.Request) -> web.StreamResponse:
    reference = parse_reference(request.query["fromImage"])
    name = request.query.get("tag", "")
    if name:
        separator = "@" if ":" in name else ":"
        reference = parse_reference(f"{reference.familiar_name}{separator}{name}")
    access = writing_access(request, "image.create")
    store = images_with(request, access)
    auth = registry_auth(request)
    platform = request.query.get("platform", "")
    ref = reference.familiar

    async def run(show: ProgressSink) -> None:
        # A name alone stands for all tags; clients that mean the latest say so.
        tagged = [reference]
        if reference.is_name_only:
            tagged = await store.registry_tags(reference, auth=auth, progress=show)
        for each in tagged:
            image = await store.pull(each.familiar, auth=auth, platform=platform, progress=show)
            if auth is not None and has_policies(request):
                from engine.images.trust.containers import keep_signatures  # noqa: PLC0415 -- only then

                await keep_signatures(request, each, image, has_host_access=access.has_host_access)
        _tell(request, access.collection, "pull", ref)

    # The first step is held back until the second: by then it is known whether the image exists,
    # and if not, the response can still have the status 404.
    return await _json_stream(
        request, with_progress(run, held_count=1, on_error=partial(note_failure, request))
    )


async def _import(request: web.Request) -> web.StreamResponse:
    source = request.query["fromSrc"]
    if source != "-":
        raise NotImplementedYetError(
            "importing from a URL is not supported by this version of Swarm: download the file "
            "and import it from standard input"
        )
    repository, name = request.query.get("repo", ""), request.query.get("tag", "")
    ref = f"{repository}:{name}" if name else repository
    if ref:
        ref = parse_tagged(ref).familiar
    access = writing_access(request, "image.create")
    store = images_with(request, access)
    check_store_name(request, access, ref)
    changes = tuple(request.query.getall("changes", []))
    message = request.query.get("message") or "Imported from -"
    platform = request.query.get("platform", "")

    async def run(show: ProgressSink) -> Image:
        image = await store.import_rootfs(
            upload_of(request),
            ref,
            changes=changes,
            message=message,
            platform=platform,
            progress=show,
        )
        _tell(request, access.collection, "import", image.id, ref)
        return image

    return await _json_stream(request, with_progress(run, on_error=partial(note_failure, request)))


async def load(request: web.Request) -> web.StreamResponse:
    """Load images from a tar archive.

    As in Docker, the status is always 200, and errors are lines of the answer. A client that has
    sent the whole archive may disconnect: the images are loaded all the same.
    """
    _refuse_platform(request, "load")
    access = writing_access(request, "image.load")
    store = images_with(request, access)
    is_quiet = flag(request, "quiet") if "quiet" in request.query else True

    async def run(show: ProgressSink) -> list[str]:
        shown: ProgressSink = (lambda _: None) if is_quiet else show

        async def read_all() -> list[str]:
            # The store of a backend need not know collections.
            load_all = store.load
            if not access.is_admin:
                load_all = partial(load_all, check_name=partial(check_store_name, request, access))
            refs = list(await load_all(upload_of(request), progress=shown))
            for ref in refs:
                _tell(request, access.collection, "load", ref)
            request[CALL].resource = Resource("image", name=",".join(refs))
            return refs

        return await to_the_end(request, read_all())

    def finish(refs: list[str]) -> bytes:
        return b"".join(
            stream_line(f"Loaded image ID: {ref}" if _is_id(ref) else f"Loaded image: {ref}")
            for ref in refs
        )

    return await _json_stream(
        request,
        with_progress(
            run, finish=finish, is_status_fixed=True, on_error=partial(note_failure, request)
        ),
    )


def _is_id(ref: str) -> bool:
    return ref.startswith("sha256:")


def _refuse_platform(request: web.Request, what: str) -> None:
    if request.query.get("platform"):
        raise NotImplementedYetError(
            f"choosing a platform to {what} is not supported by this version of Swarm: local "
            "images have a single platform, so omit it"
        )


async def save_one(request: web.Request) -> web.StreamResponse:
    """Send an image as a tar archive."""
    return await _save(request, [request.match_info["name"]])


async def save_many(request: web.Request) -> web.StreamResponse:
    """Send several images as one tar archive."""
    names = _names_in(request)
    if not names:
        raise InvalidError("no image specified: set ?names=")
    return await _save(request, names)


async def _save(request: web.Request, names: list[str]) -> web.StreamResponse:
    _refuse_platform(request, "save")
    await _sync_names(request, names)
    pieces = _pieces(_images(request).save(names))  # This raises if an image does not exist.
    response = web.StreamResponse()
    response.content_type = "application/x-tar"
    return await request.app[STREAMS].send(request, response, pieces)


async def _pieces(source: AsyncIterator[bytes]) -> AsyncGenerator[bytes]:
    async with closing(source):
        async for piece in source:
            yield piece


def _images_to_push(request: web.Request) -> ImageStore:
    return images_with(request, reading_access(request, "image.push"))


def _tags_to_push(request: web.Request) -> tuple[str, Sequence[Reference]]:
    """Return the name in a request to push, and the tags that it stands for."""
    reference = parse_reference(request.match_info["name"])
    name = request.query.get("tag", "")
    if name and reference.is_name_only:
        reference = parse_reference(f"{reference.familiar}:{name}")
    store = _images_to_push(request)
    return reference.familiar, store.local_tags(reference) if reference.is_name_only else [
        reference
    ]


async def push(request: web.Request) -> web.StreamResponse:
    """Send an image to its registry, or all images of a repository if no tag is given."""
    ref, tagged = _tags_to_push(request)
    await _sync_names(request, (each.familiar for each in tagged))
    store = _images_to_push(request)
    auth = registry_auth(request)

    async def run(show: ProgressSink) -> list[PushedManifest]:
        names = [each.familiar for each in tagged]
        owners = {store.find(name, for_use=False).collection for name in names if store.has(name)}
        manifests = [await store.push(name, auth=auth, progress=show) for name in names]
        for collection in sorted(owners):
            _tell(request, collection, "push", ref)
        return manifests

    def finish(manifests: list[PushedManifest]) -> bytes:
        lines = []
        for each, sent in zip(tagged, manifests, strict=True):
            name, size = each.tag or each.digest, sent.size_bytes
            # The status is for people, `aux` for programs.
            status = f"{name}: digest: {sent.digest} size: {size}"
            lines.append(json_line({"status": status}))
            lines.append(json_line({"aux": {"Tag": name, "Digest": sent.digest, "Size": size}}))
        return b"".join(lines)

    return await _json_stream(
        request, with_progress(run, finish=finish, on_error=partial(note_failure, request))
    )


ROUTES = (
    Route(
        "GET",
        "/images/json",
        list_all,
        "image.list",
        listed("image"),
        consistency=Consistency.LOCAL,
    ),
    Route("GET", "/images/search", search, "registry.inspect", DAEMON),
    Route(
        "GET",
        "/images/get",
        save_many,
        "image.save",
        Target("image", Scope.EXISTING, _names_in, _lookup),
        is_audited=True,
        is_stream=True,
    ),
    Route(
        "POST",
        "/images/create",
        create,
        "image.create",
        created("image", _new_name),
        body=UPLOAD,
        reaches_nodes=True,
    ),
    Route("POST", "/images/load", load, "image.load", whole("image"), body=UPLOAD),
    Route("POST", "/images/prune", prune, "image.prune", whole("image"), reaches_nodes=True),
    Route(
        "GET",
        "/images/{name:.+}/json",
        inspect,
        "image.inspect",
        _IMAGE,
        consistency=Consistency.LOCAL,
    ),
    Route(
        "GET",
        "/images/{name:.+}/history",
        history,
        "image.inspect",
        _IMAGE,
        consistency=Consistency.LOCAL,
    ),
    Route("GET", "/images/{name:.+}/attestations", attestations, "image.inspect", _IMAGE),
    Route(
        "GET",
        "/images/{name:.+}/get",
        save_one,
        "image.save",
        _IMAGE,
        is_audited=True,
        is_stream=True,
    ),
    Route(
        "POST",
        "/images/{name:.+}/tag",
        tag,
        "image.tag",
        _IMAGE,
        related=(created("image", _new_name),),
        audited_query=("repo", "tag"),
    ),
    Route(
        "POST",
        "/images/{name:.+}/push",
        push,
        "image.push",
        Target("image", Scope.EXISTING, _pushed, _lookup),
        is_stream=True,
    ),
    Route("DELETE", "/images/{name:.+}", remove, "image.remove", _IMAGE, audited_query=("force",)),
)
