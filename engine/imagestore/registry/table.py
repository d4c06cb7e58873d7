"""The routes of the built-in registry: /v2 for its clients, and /registry/v1 to manage it.

Their handlers are in `engine.imagestore.registry`, which is imported at the first request. They
decide about the caller's rights themselves, since a repository may be public, or be created by a
push.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from engine.consistency.attempts import Kind
from engine.convert import registry as wire
from engine.gate.policy import Resource
from engine.gate.rights import state_of
from engine.gate.route import UPLOAD, Body, Consistency, Doc, Place, Route
from engine.gate.targets import Scope, Target, created, listed, whole
from engine.http.requests import body_decoder
from proto.access.collections import ROOT
from proto.images.registry import REGISTRY_PATH
from proto.late import LateName, call_late

if TYPE_CHECKING:
    import engine.imagestore.registry.entrance
    import engine.imagestore.registry.listing
    import engine.imagestore.registry.management
    import engine.imagestore.registry.pulling
    import engine.imagestore.registry.pushing
    import engine.imagestore.registry.uploads
else:
    engine = LateName("engine")


async def _lookup(request: web.Request, name: str) -> Resource:
    view = state_of(request)
    row = None if view is None else view.repositories.get(name)
    return Resource("repo", name=name, collection=ROOT if row is None else row.collection)


_REPOSITORY = Target(
    "repo",
    Scope.EXISTING,
    lambda request, _: (request.match_info["name"],),
    _lookup,
    is_exact=True,
    may_be_absent=True,
)
_LEADER: Mapping[str, Any] = {"place": Place.LEADER, "retry": Kind.REPEATABLE}
_V2 = "/v2/{name:.+}"
_MANIFEST, _BLOB = f"{_V2}/manifests/{{reference}}", f"{_V2}/blobs/{{digest}}"
_UPLOADS = f"{_V2}/blobs/uploads/"
_UPLOAD = f"{_UPLOADS}{{upload}}"
_REPOSITORIES = f"{REGISTRY_PATH}/repositories"
_NAMED = f"{_REPOSITORIES}/{{name}}"


def _route(method: str, path: str, handler: Handler, action: str, **more: Any) -> Route:
    target = more.pop("target", _REPOSITORY)
    # A client pushes a blob to one manager, and at once names it in a request to another.
    more.setdefault("consistency", Consistency.QUORUM if "place" in more else Consistency.STRICT)
    return Route(method, path, call_late(handler), action, target, **more)


def _uploading(method: str, path: str, handler: Handler, **more: Any) -> Route:
    """Declare a step of a blob's upload. The audit log records the manifest, which is the push."""
    return _route(method, path, handler, "repo.push", is_audited=False, **more)


def _read(path: str, handler: Handler, action: str, doc: Doc, **more: Any) -> Route:
    more |= {"consistency": Consistency.FRESH, "doc": doc}
    return _route("GET", path, handler, action, **more)


def _write(method: str, path: str, handler: Handler, action: str, doc: Doc, **more: Any) -> Route:
    asked: Any = doc.request
    body = Body(None if asked is None else body_decoder(asked))
    return _route(method, path, handler, action, doc=doc, body=body, **_LEADER, **more)


def _settings(_request: web.Request, asked: wire.WireRepositoryChange) -> Mapping[str, str]:
    given = msgspec.structs.asdict(asked)
    del given["name"], given["description"]
    return {
        name.replace("_", "-"): _format_setting(value)
        for name, value in given.items()
        if value is not None
    }


def _format_setting(value: object) -> str:
    match value:
        case tuple():
            return ",".join(map(_format_setting, value)) or "none"
        case wire.WireRule():
            return f"{value.pattern}:last={value.keep_last}:seconds={value.keep_seconds:.0f}"
        case bool():
            return str(value).lower()
        case _:
            return str(value)


def _describe_content(request: web.Request, _body: object) -> Mapping[str, str]:
    reference = request.match_info.get("reference") or request.match_info["digest"]
    return {"digest" if ":" in reference else "tag": reference}


ROUTES = (
    _route(
        "GET",
        "/v2/",
        engine.imagestore.registry.entrance.ping,
        "system.ping",
        target=whole("daemon"),
        aliases=("/v2",),
    ),
    _route(
        "GET",
        "/v2/token",
        engine.imagestore.registry.entrance.issue_token,
        "session.prepare",
        target=whole("session"),
    ),
    _route(
        "GET",
        "/v2/_catalog",
        engine.imagestore.registry.listing.catalog,
        "repo.list",
        target=listed("repo"),
    ),
    _route("GET", f"{_V2}/tags/list", engine.imagestore.registry.listing.list_tags, "repo.pull"),
    _route(
        "GET",
        f"{_V2}/referrers/{{digest}}",
        engine.imagestore.registry.listing.list_referrers,
        "repo.pull",
    ),
    _route("GET", _MANIFEST, engine.imagestore.registry.pulling.get_manifest, "repo.pull"),
    _route("HEAD", _MANIFEST, engine.imagestore.registry.pulling.get_manifest, "repo.pull"),
    _route(
        "PUT",
        _MANIFEST,
        engine.imagestore.registry.pushing.put_manifest,
        "repo.push",
        audit_details=_describe_content,
    ),
    _route(
        "DELETE",
        _MANIFEST,
        engine.imagestore.registry.pushing.remove_manifest,
        "repo.delete",
        audit_details=_describe_content,
        **_LEADER,
    ),
    _route("GET", _BLOB, engine.imagestore.registry.pulling.get_blob, "repo.pull", is_stream=True),
    _route("HEAD", _BLOB, engine.imagestore.registry.pulling.get_blob, "repo.pull"),
    _route(
        "DELETE",
        _BLOB,
        engine.imagestore.registry.pushing.remove_blob,
        "repo.delete",
        audit_details=_describe_content,
        **_LEADER,
    ),
    _uploading(
        "POST",
        _UPLOADS,
        engine.imagestore.registry.uploads.begin,
        body=UPLOAD,
        aliases=(_UPLOADS.removesuffix("/"),),
    ),
    _uploading("GET", _UPLOAD, engine.imagestore.registry.uploads.status),
    _uploading("PATCH", _UPLOAD, engine.imagestore.registry.uploads.append, body=UPLOAD),
    _uploading("PUT", _UPLOAD, engine.imagestore.registry.uploads.complete, body=UPLOAD),
    _uploading("DELETE", _UPLOAD, engine.imagestore.registry.uploads.cancel),
    _read(
        *(_REPOSITORIES, engine.imagestore.registry.management.list_all, "repo.list"),
        Doc("List the repositories.", response=list[wire.WireRepository]),
        target=listed("repo"),
    ),
    _write(
        *("POST", _REPOSITORIES, engine.imagestore.registry.management.create, "repo.create"),
        Doc(
            "Create a repository.",
            request=wire.WireRepositoryChange,
            response=wire.WireRepository,
            status=201,
        ),
        target=created("repo"),
        audit_details=_settings,
    ),
    _read(
        *(_NAMED, engine.imagestore.registry.management.inspect, "repo.inspect"),
        Doc(
            "Describe a repository; the slashes of its name are %2F.", response=wire.WireRepository
        ),
    ),
    _write(
        *("POST", f"{_NAMED}/update", engine.imagestore.registry.management.update, "repo.update"),
        Doc(
            "Change a repository; members that are left out stay as they are.",
            request=wire.WireRepositoryChange,
            status=204,
        ),
        audit_details=_settings,
    ),
    _write(
        *("DELETE", _NAMED, engine.imagestore.registry.management.remove, "repo.remove"),
        Doc("Remove a repository.", query={"force": "1 also deletes its images."}, status=204),
        audited_query=("force",),
    ),
    _read(
        *(f"{_NAMED}/tags", engine.imagestore.registry.management.list_tags, "repo.pull"),
        Doc("List a repository's tags and untagged manifests.", response=list[wire.WireTag]),
    ),
    _read(
        *(f"{_NAMED}/webhooks", engine.imagestore.registry.management.list_webhooks, "repo.update"),
        Doc("List a repository's webhooks.", response=list[wire.WireWebhook]),
    ),
    _write(
        *(
            "POST",
            f"{_NAMED}/webhooks",
            engine.imagestore.registry.management.add_webhook,
            "repo.update",
        ),
        Doc("Add a webhook, and return its ID.", request=wire.WireWebhookSpec, status=201),
        audit_details=lambda _request, _asked: {"webhook": "added"},
    ),
    _write(
        *(
            "DELETE",
            f"{_NAMED}/webhooks/{{webhook}}",
            engine.imagestore.registry.management.remove_webhook,
            "repo.update",
        ),
        Doc("Remove a webhook.", status=204),
        audit_details=lambda _request, _asked: {"webhook": "removed"},
    ),
    _read(
        *(
            f"{_NAMED}/deliveries",
            engine.imagestore.registry.management.list_deliveries,
            "repo.update",
        ),
        Doc(
            "List the webhook calls and service updates that are pending or have failed.",
            response=list[wire.WireDelivery],
        ),
    ),
    _read(
        *(
            f"{REGISTRY_PATH}/webhook-targets",
            engine.imagestore.registry.management.inspect_targets,
            "registry.configure",
        ),
        Doc("Return the allowed targets of webhooks.", response=wire.WireTargets),
        target=whole("registry"),
    ),
    _write(
        *(
            "POST",
            f"{REGISTRY_PATH}/webhook-targets",
            engine.imagestore.registry.management.update_targets,
            "registry.configure",
        ),
        Doc("Allow or disallow targets of webhooks.", request=wire.WireTargetsChange, status=204),
        target=whole("registry"),
    ),
)
