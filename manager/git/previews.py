"""Gives branches stacks of their own, and ends these.

A preview is a source with a parent. It has its own collection, below that of the parent, so the
team sees it and the team's quota counts, while its account reaches nothing else.
"""

from __future__ import annotations

import contextlib
import hashlib
import random
import re
from collections.abc import Mapping
from fnmatch import fnmatchcase

import msgspec

from manager.access.places import collection_exists, stack_collections
from manager.access.quotas import usage_of_service
from manager.control.access.collections import remove_collection
from manager.control.access.lookup import refuse_full
from manager.control.images.retention import forget_expired
from manager.control.registry.retention import expire_tag
from manager.control.stacks.projects import find_project
from manager.control.stacks.variables import STACKS_COLLECTION, get_variables, store_variables
from manager.git import accounts
from manager.git.deployments import SOURCES_MAX, delete_source, start_if_due, wake
from manager.store import Transaction, View
from manager.store.git_sources import cancel_deployment, get_source, list_deployments, list_previews
from proto.access.collections import ROOT
from proto.deployments.gitwire import FOLLOW, RUNNING
from proto.errors import NameConflictError, PreconditionError, SwarmError
from proto.images.storenames import name_preview_images
from proto.objects import DomainAssignment, ExpiredName, Quota, SourceSpec, StackSource
from proto.routing.routes import read_routes

WAITING_MAX = 100
"""How many branches without a preview are named."""
_QUOTA_TASKS = 100
"""A new preview's quota, unless production is large. One of CPU or memory would require limits."""
_SLUG_CHARACTERS_MAX, _HASH_CHARACTERS = 20, 6

replace = msgspec.structs.replace


def matches(pattern: str, branch: str) -> bool:
    """Tell whether a branch gets a preview; `*` stands for any text, also with slashes."""
    return bool(pattern) and fnmatchcase(branch, pattern)


def name_branch(stack: str, branch: str) -> str:
    """Return a DNS label. Its hash keeps apart similar branches, and the team's other hosts."""
    words = "-".join(re.findall(r"[a-z0-9]+", branch.lower()))[:_SLUG_CHARACTERS_MAX]
    digest = hashlib.sha256(f"{stack} {branch}".encode()).hexdigest()[:_HASH_CHARACTERS]
    return f"{words.rstrip('-')}-{digest}".lstrip("-")


def name_collection(parent: str, stack: str) -> str:
    """Return the collection of a preview, given that of its parent."""
    return f"{STACKS_COLLECTION if parent == ROOT else parent}/{stack}"


def list_hosts(view: View, source: StackSource) -> tuple[str, ...]:
    """Return the hosts of a stack; the main one is first, and is no wildcard or redirect."""
    routes = [
        route
        for service in view.services.find("stack", source.id)
        for route in read_routes(service.spec.labels)[0]
    ]
    routes.sort(key=lambda r: (bool(r.options.redirect), "*" in r.host, len(r.host), r.host))
    return tuple(dict.fromkeys(filter(None, (source.spec.host, *(r.host for r in routes)))))


def has_compose_meaning(view: View, source: StackSource) -> bool:
    """Tell whether commits get Compose's meaning: on request, or because the stack has it."""
    return source.spec.compose or find_project(view, source.id) is not None


def find_expiry(parent: StackSource, preview: StackSource) -> float:
    """Return when a preview expires, in seconds since the epoch."""
    return preview.pushed_at + parent.spec.preview_seconds


def end_expired(tx: Transaction, stack: str) -> None:
    """End the previews whose last deployment is too long ago."""
    parent = get_source(tx, stack)
    assert parent is not None
    for preview in list_previews(tx, stack):
        if find_expiry(parent, preview) <= tx.now and not preview.pending:
            end_preview(tx, preview, is_expired=True)


def end_preview(tx: Transaction, preview: StackSource, *, is_expired: bool = False) -> None:
    """Have a preview removed; with `is_expired`, its branch gets none until its next commit."""
    if preview.ending_since:
        return
    tx.update(replace(preview, ending_since=tx.now, pending=""))
    cancel_deployment(tx, preview.id, "the preview is being removed")
    if is_expired and (parent := get_source(tx, preview.parent)) is not None:
        tx.update(replace(parent, expired={**parent.expired, preview.spec.branch: preview.commit}))


def follow_branches(
    tx: Transaction, stack: str, branches: Mapping[str, str], rng: random.Random
) -> None:
    """Make the previews of a stack match the commits of its repository's branches."""
    parent = get_source(tx, stack)
    assert parent is not None
    expired = {name: head for name, head in parent.expired.items() if branches.get(name) == head}
    wanted = {
        name: head
        for name, head in branches.items()
        if matches(parent.spec.previews, name) and name != parent.spec.branch
    }
    present = {row.spec.branch: row for row in list_previews(tx, stack)}
    for branch, preview in present.items():
        if branch not in wanted:
            end_preview(tx, preview)
        elif not preview.ending_since:
            if (spec := _derive_spec(tx, parent, branch, preview.spec.host)) != preview.spec:
                tx.update(replace(preview, spec=spec, pending=FOLLOW))
            start_if_due(tx, preview.id, wanted[branch])
    waiting, count = list[str](), len(present)
    for branch in sorted(wanted.keys() - present.keys() - expired.keys()):
        has_room = count < parent.spec.previews_max and len(waiting) < WAITING_MAX
        if has_room and _try_to_create(tx, parent, branch, wanted[branch], rng):
            count += 1
        else:
            waiting.append(branch)
    tx.update(replace(parent, expired=expired, waiting=tuple(waiting[:WAITING_MAX])))


def _derive_spec(view: View, parent: StackSource, branch: str, host: str = "") -> SourceSpec:
    """A preview keeps its host while the parent has none."""
    main = next(iter(list_hosts(view, parent)), "").removeprefix("*.")
    if domain := parent.spec.preview_domain or main:
        host = f"{name_branch(parent.id, branch)}.{domain}"
    spec = parent.spec
    return SourceSpec(
        url=spec.url,
        branch=branch,
        directory=spec.directory,
        files=spec.files,
        host=host,
        port=spec.port,
        service=spec.service,
        compose=has_compose_meaning(view, parent),
    )


def _try_to_create(
    tx: Transaction, parent: StackSource, branch: str, commit: str, rng: random.Random
) -> bool:
    """Create a preview, unless its host is not known yet, its name is taken or a table is full."""
    spec = _derive_spec(tx, parent, branch)
    if not spec.host and any(row.state == RUNNING for row in list_deployments(tx, parent.id)):
        return False
    savepoint = tx.savepoint()
    try:
        start_if_due(tx, _create(tx, parent, spec, rng), commit)
    except SwarmError:
        tx.roll_back(savepoint)  # The caller lists the branch as waiting.
        return False
    return True


def _create(tx: Transaction, parent: StackSource, spec: SourceSpec, rng: random.Random) -> str:
    stack = f"{parent.id}-{name_branch(parent.id, spec.branch)}"
    collection = name_collection(parent.collection, stack)
    description = f"Preview of stack {parent.id}"
    left = tx.collections.get(collection)
    is_foreign = collection_exists(tx, collection) and not (
        left and left.description == description
    )
    if is_foreign or stack_collections(tx, stack) not in {(), (collection,)}:
        raise NameConflictError("stack", stack)
    refuse_full(tx.table(StackSource), SOURCES_MAX, "stacks that follow git")
    accounts.ensure_collection(tx, collection, description)
    _set_default_quota(tx, parent, collection)
    forget_expired(tx, name_preview_images(collection))
    shared = get_variables(tx, parent.collection, parent.id, for_previews=True)
    own = get_variables(tx, collection, stack)
    store_variables(tx, replace(own, values=shared.values, secrets=shared.secrets, generated=()))
    if parent.collection == ROOT and not parent.spec.preview_domain:
        # The parent's host needs no assignment there, but the preview's does.
        routed = tx.services.keys("route")
        if any(name.partition("/")[0] == spec.host.partition(".")[2] for name in routed):
            accounts.assign_free_hosts(tx, [spec.host], stack, collection)
    account_id = accounts.create_account(tx, stack, collection, rng)
    preview = StackSource(
        stack,
        spec=spec,
        collection=collection,
        account_id=account_id,
        owns_account=True,
        parent=parent.id,
    )
    return tx.create(preview).id


def _set_default_quota(tx: Transaction, parent: StackSource, collection: str) -> None:
    row = tx.collections.get(collection)
    assert row is not None
    if row.quota == Quota():
        services = tx.services.find("stack", parent.id)
        tasks = sum(usage_of_service(tx, service).tasks for service in services)
        tx.update(replace(row, quota=Quota(tasks=max(_QUOTA_TASKS, 2 * tasks))))


def forget_preview(tx: Transaction, stack: str) -> None:
    """Delete what the cluster has made for a preview, after its objects were removed."""
    preview = get_source(tx, stack)
    if preview is None or not preview.ending_since:
        return
    tx.allow_parts()
    collection = preview.collection
    for tag in list(tx.image_tags.find("collection", collection)):
        if tag.repository not in tx.repositories and tag.id.startswith(stack.lower()):
            expire_tag(tx, tag, accounts.name_account(stack))
    if (name := name_preview_images(collection)) not in tx.table(ExpiredName):
        tx.create(ExpiredName(id=name))
    domain = tx.table(DomainAssignment).get(preview.spec.host)
    if domain is not None and domain.collection == collection:
        tx.delete(DomainAssignment, domain.id)
    store_variables(tx, replace(get_variables(tx, collection, stack), values={}, secrets={}))
    accounts.remove_account(tx, preview)
    delete_source(tx, stack)
    with contextlib.suppress(PreconditionError):  # It stays with what others have put into it.
        remove_collection(tx, collection, leaves_volumes=True)
    wake(tx, preview.parent)  # Another branch may be waiting.
