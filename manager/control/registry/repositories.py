"""Creates, changes and removes repositories and their webhooks. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from manager.access.caller import rights_in
from manager.access.places import checked_collection
from manager.control.admission import note_use
from manager.control.registry.access import CREATE, DELETE, find_repository, new_repository
from manager.control.registry.contents import add_repository, immutable_error, is_immutable
from manager.control.registry.retention import pushed_at
from manager.control.registry.targets import TARGETS_MAX, check_allowed, parse_url
from manager.store import Transaction
from manager.store.images.repositories import manifests_of, with_collection
from proto.access.subjects import check_description
from proto.errors import ConflictError, InvalidError, NotFoundError
from proto.objects import (
    Delivery,
    ImageTag,
    Repository,
    RepositoryManifest,
    RetentionRule,
    UploadedBlob,
    Webhook,
)
from proto.objects.notes import INT64_MAX
from proto.text import quoted

PATTERNS_MAX = 20
"""How many retention rules a repository may have, and how many patterns of immutable tags."""
WEBHOOKS_MAX = 10
SECRET_CHARACTERS_MAX = 1_000
UPDATE = "repo.update"

_PATTERN = re.compile(r"[A-Za-z0-9_.*?\[\]!-]{1,128}")

replace = msgspec.structs.replace


def create_repository(
    tx: Transaction, name: str, collection: str, settings: Mapping[str, Any]
) -> Repository:
    """Store a new repository; `settings` has values of its fields."""
    new = replace(new_repository(tx, rights_in(tx), name, collection), **settings)
    _check_settings(tx, new, settings)
    return add_repository(tx, new)


def update_repository(
    tx: Transaction, name: str, collection: str, settings: Mapping[str, Any]
) -> None:
    """Change a repository's settings, and move it with its images if `collection` is another."""
    rights = rights_in(tx)
    repository = replace(find_repository(tx, rights, name, UPDATE), **settings)
    _check_settings(tx, repository, settings)
    if collection not in {"", repository.collection}:
        rights.require("repo.remove", repository.collection, f"repository {name}")
        _move(tx, repository, checked_collection(tx, rights, collection, CREATE))
        repository = replace(repository, collection=collection)
    tx.update(repository)


def _check_settings(tx: Transaction, repository: Repository, given: Mapping[str, Any]) -> None:
    check_description(repository.description)
    rules = repository.retention
    if given.get("retention") or given.get("untagged_seconds") is not None:
        rights_in(tx).require(DELETE, repository.collection, f"repository {repository.id}")
    if max(len(rules), len(repository.immutable_tags)) > PATTERNS_MAX:
        raise InvalidError(f"a repository can have at most {PATTERNS_MAX} patterns of each kind")
    for pattern in (*repository.immutable_tags, *(rule.pattern for rule in rules)):
        if not _PATTERN.fullmatch(pattern):
            raise InvalidError(
                f"invalid pattern {quoted(pattern)}: use the characters of tags, and * ? [ ]"
            )
    numbers = [repository.quota_bytes, repository.untagged_seconds or 0]
    check_limits(rules, numbers)


def check_limits(rules: Sequence[RetentionRule], others: Sequence[float] = ()) -> None:
    """Check the counts and ages of retention rules, and some other numbers."""
    numbers = [*others, *(n for rule in rules for n in (rule.keep_last, rule.keep_seconds))]
    if not all(0 <= number <= INT64_MAX for number in numbers):
        raise InvalidError(f"a quota, a count or a duration must be from 0 to {INT64_MAX}")
    for rule in rules:
        if not rule.keep_last and not rule.keep_seconds:
            raise InvalidError(
                f"the retention rule for {rule.pattern} would remove every such tag at once: give "
                "it a count or an age"
            )


def _move(tx: Transaction, repository: Repository, collection: str) -> None:
    """Move the tags and images. Services of the former collection can still run theirs."""
    tx.allow_parts()
    note_use(tx, collection)
    for image in manifests_of(tx, repository.id):
        tx.update(with_collection(image, collection, instead_of=_left(tx, repository, image.id)))
    for tag in tx.image_tags.find("repository", repository.id):
        tx.update(replace(tag, collection=collection, pushed_at=pushed_at(tag)))


def _left(tx: Transaction, repository: Repository, digest: str) -> str:
    """Return the repository's collection, unless that has an image for another reason too."""
    rows: list[ImageTag | RepositoryManifest] = [*tx.image_tags.find("image", digest)]
    rows += tx.manifests.find("image", digest)
    is_shared = any(row.repository != repository.id for row in rows)
    return "" if is_shared or tx.spec_versions.count("image", digest) else repository.collection


def remove_repository(tx: Transaction, name: str, *, is_forced: bool) -> None:
    """Remove a repository; with `is_forced` also one that has tags."""
    rights = rights_in(tx)
    repository = find_repository(tx, rights, name, "repo.remove")
    tags = sorted(tx.image_tags.find("repository", name), key=lambda tag: tag.id)
    if tags or tx.manifests.count("repository", name):
        if not is_forced:
            raise ConflictError(f"repository {name} is not empty: use --force to delete its images")
        rights.require(DELETE, repository.collection, f"repository {name}")
    tx.allow_parts()
    for tag in tags:
        if is_immutable(repository, tag.tag):
            raise immutable_error(tag)
        tx.delete(ImageTag, tag.id)
    for kind in (RepositoryManifest, UploadedBlob, Delivery):
        for row_id in list(tx.table(kind).find_ids("repository", name)):
            tx.delete(kind, row_id)
    tx.delete(Repository, name)


def add_webhook(tx: Transaction, name: str, webhook: Webhook) -> None:
    """Add a webhook, unless an earlier attempt with its ID has."""
    rights = rights_in(tx)
    repository = find_repository(tx, rights, name, UPDATE)
    if any(present.id == webhook.id for present in repository.webhooks):
        return
    check_allowed(webhook.url, tx.registry_settings.webhook_targets)
    if len(webhook.secret) > SECRET_CHARACTERS_MAX:
        raise InvalidError(f"a webhook's secret has at most {SECRET_CHARACTERS_MAX} characters")
    if len(repository.webhooks) >= WEBHOOKS_MAX:
        raise InvalidError(f"repository {name} has {WEBHOOKS_MAX} webhooks, which is the limit")
    if rights.account_id:
        webhook = replace(webhook, author=rights.name, author_id=rights.account_id)
    tx.update(replace(repository, webhooks=(*repository.webhooks, webhook)))


def remove_webhook(tx: Transaction, name: str, webhook_id: str) -> None:
    """Remove a webhook with its deliveries."""
    repository = find_repository(tx, rights_in(tx), name, UPDATE)
    kept = tuple(webhook for webhook in repository.webhooks if webhook.id != webhook_id)
    if kept == repository.webhooks:
        raise NotFoundError("webhook", webhook_id, f"No such webhook: {quoted(webhook_id)}")
    tx.allow_parts()
    for row in tx.deliveries.find("repository", name):
        if row.webhook_id == webhook_id:
            tx.delete(Delivery, row.id)
    tx.update(replace(repository, webhooks=kept))


def change_targets(
    tx: Transaction, added: Sequence[str], removed: Sequence[str], ca_pem: str | None
) -> None:
    """Allow and disallow targets of webhooks, and set the CA that is trusted for them."""
    settings = tx.registry_settings
    gone = {parse_url(url) for url in removed}
    by_address = {parse_url(url): url for url in (*settings.webhook_targets, *added)}
    if any("?" in url for url in added):
        raise InvalidError("a target of webhooks cannot have a query")
    targets = tuple(sorted(url for address, url in by_address.items() if address not in gone))
    if len(targets) > TARGETS_MAX:
        raise InvalidError(f"at most {TARGETS_MAX} targets of webhooks can be allowed")
    ca_pem = settings.webhook_ca_pem if ca_pem is None else ca_pem
    changed = replace(settings, webhook_targets=targets, webhook_ca_pem=ca_pem)
    if changed.version:
        tx.update(changed)
    else:
        tx.create(changed)
