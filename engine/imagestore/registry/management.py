"""The handlers of /registry/v1: repositories, their tags and their webhooks."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from http import HTTPStatus
from typing import Any

from aiohttp import web

from engine.convert import registry as wire
from engine.fairness.admission import run_in_thread
from engine.gate.rights import rights_of
from engine.gate.visibility import visibility_of
from engine.http.requests import RNG, attempt_of, backend_of, body_decoder, flag, json_response
from engine.imagestore.registry.context import view_in
from engine.listing.lists import list_response
from gotext.timestamps import rfc3339
from manager.access.channels import explain_webhook_suspension
from manager.access.places import collection_of_service
from manager.control.registry import repositories
from manager.control.registry.access import (
    find_repository,
    no_such_repository,
    readable_collections,
)
from manager.control.registry.contents import blobs_in, is_immutable
from manager.control.registry.releases import is_deployed, is_untagged
from manager.control.registry.retention import pushed_at
from manager.control.specs.image_pinning import images_in
from manager.store import Transaction, View
from manager.store.images.repositories import members
from proto.access.collections import COLLECTION_PARAMETER, parse_collection
from proto.errors import ConflictError, InvalidError, NotFoundError, SwarmError
from proto.ids import new_id
from proto.objects import ClusterImage, Delivery, Repository, RetentionRule, Webhook

_NO_LIMIT = -1


def _described(view: View, row: Repository, *, is_insider: bool) -> wire.WireRepository:
    """Describe a repository; those who know it only because it is public see no collection."""
    owner = view.accounts.get(row.owner_id) or view.groups.get(row.owner_id)
    return wire.WireRepository(
        name=row.id,
        owner="" if owner is None else owner.name,
        collection=row.collection if is_insider else "",
        description=row.description,
        public=row.is_public,
        scan_on_push=row.scans_on_push,
        immutable_tags=row.immutable_tags,
        retention=tuple(
            wire.WireRule(pattern=r.pattern, keep_last=r.keep_last, keep_seconds=r.keep_seconds)
            for r in row.retention
        ),
        untagged_seconds=row.untagged_seconds,
        quota_bytes=row.quota_bytes,
        size=sum(blob.size for blob in blobs_in(view, row.id)),
        tags=view.image_tags.count("repository", row.id),
        created_at=rfc3339(row.created_at),
    )


async def list_all(request: web.Request) -> web.StreamResponse:
    """List the repositories."""
    visibility_of(request)
    view, rights = view_in(request), rights_of(request)

    def described() -> list[wire.WireRepository]:
        rows = sorted(view.repositories, key=lambda row: row.id)
        seen = ((row, rights.allows("repo.list", row.collection)) for row in rows)
        return [_described(view, row, is_insider=own) for row, own in seen if own or row.is_public]

    return await list_response(request, await run_in_thread(request, described), list)


async def inspect(request: web.Request) -> web.StreamResponse:
    """Describe a repository."""
    view, rights = view_in(request), rights_of(request)
    row = find_repository(view, rights, request.match_info["name"])
    if not row.is_public:
        rights.require("repo.inspect", row.collection, f"repository {row.id}")
    is_insider = rights.allows("repo.inspect", row.collection)
    return json_response(_described(view, row, is_insider=is_insider))


async def list_tags(request: web.Request) -> web.StreamResponse:
    """List the tags of a repository, and the manifests that have none; the newest first."""
    view, name = view_in(request), request.match_info["name"]
    collections = readable_collections(view, rights_of(request), name)
    if not collections:
        raise no_such_repository(name)
    repository = view.repositories.get(name) or Repository(id=name)

    def described(tag: str, image: ClusterImage, time: float) -> wire.WireTag:
        parts = ((row.os, row.architecture, row.variant) for row in images_in(view, image))
        blobs = {blob for member in members(view, image) for blob in member.blobs}
        return wire.WireTag(
            tag=tag,
            digest=image.id,
            kind=image.kind or "image",
            platforms=["/".join(filter(None, platform)) for platform in parts],
            size=sum(blob.size for blob in blobs),
            pushed_at=rfc3339(time),
            is_immutable=bool(tag) and is_immutable(repository, tag),
            is_deployed=is_deployed(view, image.id),
        )

    def listed() -> list[wire.WireTag]:
        tags = (row for row in view.image_tags.find("repository", name))
        found = [(pushed_at(t), t.tag, t.digest) for t in tags if t.collection in collections]
        rows = (row for row in view.manifests.find("repository", name) if not row.expires_at)
        found += [(row.touched_at, "", row.digest) for row in rows if is_untagged(view, row)]
        return [
            described(tag, image, time)
            for time, tag, digest in sorted(found, reverse=True)
            if (image := view.images.get(digest)) is not None
        ]

    return await list_response(request, await run_in_thread(request, listed), list)


async def _change_in(request: web.Request) -> tuple[str, str, dict[str, Any]]:
    """Return the name, the collection and the values of fields that a request gives."""
    asked = await body_decoder(wire.WireRepositoryChange)(request)
    rules = asked.retention and tuple(
        RetentionRule(pattern=r.pattern, keep_last=r.keep_last, keep_seconds=r.keep_seconds)
        for r in asked.retention
    )
    values = {
        "description": asked.description,
        "is_public": asked.public,
        "scans_on_push": asked.scan_on_push,
        "immutable_tags": asked.immutable_tags,
        "retention": rules,
        "untagged_seconds": asked.untagged_seconds,
        "quota_bytes": asked.quota_bytes,
    }
    settings: dict[str, Any] = {name: value for name, value in values.items() if value is not None}
    if asked.untagged_seconds == _NO_LIMIT:
        settings["untagged_seconds"] = None
    collection = asked.collection or request.query.get(COLLECTION_PARAMETER, "")
    return asked.name, collection and parse_collection(collection), settings


async def _commit(
    request: web.Request,
    change: Callable[[Transaction], object],
    repeated: type[SwarmError] | tuple[()] = (),
) -> web.Response:
    """Run a transaction; `repeated` is its error if an earlier attempt has succeeded."""
    try:
        await backend_of(request).control().transact(change)
    except repeated:
        if not attempt_of(request).is_repeat:
            raise
    return web.Response(status=HTTPStatus.NO_CONTENT)


async def create(request: web.Request) -> web.StreamResponse:
    """Create a repository."""
    name, collection, settings = await _change_in(request)
    await _commit(
        request,
        lambda tx: repositories.create_repository(tx, name, collection, settings),
        ConflictError,
    )
    view = view_in(request)
    row = find_repository(view, rights_of(request), name)
    return json_response(_described(view, row, is_insider=True), HTTPStatus.CREATED)


async def update(request: web.Request) -> web.StreamResponse:
    """Change a repository."""
    (_, collection, settings), name = await _change_in(request), request.match_info["name"]
    return await _commit(
        request, lambda tx: repositories.update_repository(tx, name, collection, settings)
    )


async def remove(request: web.Request) -> web.StreamResponse:
    """Remove a repository."""
    name, is_forced = request.match_info["name"], flag(request, "force")
    return await _commit(
        request,
        lambda tx: repositories.remove_repository(tx, name, is_forced=is_forced),
        NotFoundError,
    )


def _deliveries_of(request: web.Request) -> tuple[Repository, list[Delivery]]:
    """Return a repository and its deliveries. A webhook's URL is for those who may change it."""
    view, name = view_in(request), request.match_info["name"]
    row = find_repository(view, rights_of(request), name, repositories.UPDATE)
    rows = view.deliveries.find("repository", name)
    return row, sorted(rows, key=lambda delivery: (delivery.sequence, delivery.id))


async def list_webhooks(request: web.Request) -> web.StreamResponse:
    """List the webhooks of a repository."""
    repository, deliveries = _deliveries_of(request)

    def described(webhook: Webhook) -> wire.WireWebhook:
        own = [row for row in deliveries if row.webhook_id == webhook.id]
        suspension = explain_webhook_suspension(view_in(request), repository, webhook)
        return wire.WireWebhook(
            i_d=webhook.id,
            u_r_l=webhook.url,
            is_signed=bool(webhook.secret),
            pending=sum(bool(row.due_at) for row in own),
            failed=sum(not row.due_at for row in own),
            last_error=suspension or next((row.error for row in reversed(own) if row.error), ""),
        )

    return json_response(list(map(described, repository.webhooks)))


async def list_deliveries(request: web.Request) -> web.StreamResponse:
    """List the calls of webhooks and the updates of services that have not succeeded."""
    view, rights, found = view_in(request), rights_of(request), []
    for row in _deliveries_of(request)[1]:
        service = view.services.get(row.service_id)
        if row.webhook_id or (service and rights.knows("service", collection_of_service(service))):
            found.append(
                wire.WireDelivery(
                    webhook_i_d=row.webhook_id,
                    service="" if service is None else service.spec.name,
                    action=row.action,
                    tag=row.tag,
                    digest=row.digest,
                    created_at=rfc3339(row.created_at),
                    attempts=row.attempts,
                    next_attempt_at=rfc3339(row.due_at) if row.due_at else None,
                    error=row.error,
                )
            )
    return json_response(found)


async def add_webhook(request: web.Request) -> web.StreamResponse:
    """Add a webhook to a repository."""
    asked, name = await body_decoder(wire.WireWebhookSpec)(request), request.match_info["name"]
    webhook_id = attempt_of(request).object_id or new_id(request.app[RNG])
    webhook = Webhook(id=webhook_id, url=asked.u_r_l, secret=asked.secret)
    await _commit(request, lambda tx: repositories.add_webhook(tx, name, webhook))
    return json_response({"ID": webhook_id}, HTTPStatus.CREATED)


async def remove_webhook(request: web.Request) -> web.StreamResponse:
    """Remove a webhook."""
    name, webhook_id = request.match_info["name"], request.match_info["webhook"]
    return await _commit(
        request, lambda tx: repositories.remove_webhook(tx, name, webhook_id), NotFoundError
    )


async def inspect_targets(request: web.Request) -> web.StreamResponse:
    """Return the allowed targets of webhooks."""
    settings = view_in(request).registry_settings
    found = wire.WireTargets(
        targets=settings.webhook_targets, c_a_certificate=settings.webhook_ca_pem
    )
    return json_response(found)


async def update_targets(request: web.Request) -> web.StreamResponse:
    """Allow or disallow targets of webhooks."""
    asked = await body_decoder(wire.WireTargetsChange)(request)
    if ca_pem := asked.c_a_certificate:
        try:
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=ca_pem)
        except (ssl.SSLError, TypeError, ValueError) as error:
            raise InvalidError("the CA of webhooks is not a certificate in PEM format") from error
        if "PRIVATE KEY" in ca_pem:
            raise InvalidError("the CA of webhooks has a private key: give only certificates")
    return await _commit(
        request, lambda tx: repositories.change_targets(tx, asked.add, asked.remove, ca_pem)
    )
