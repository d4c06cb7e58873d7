"""Divides the image store's metadata among collections. Pure.

Each collection has a *part*: a `StoreState` with its own images and names. The part of `/` is the
top level of the state, and all parts share its layers. A change is computed on one part by the same
functions as in a store without collections, so it cannot touch, or depend on, another one.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import msgspec

from proto.access.collections import ROOT, is_within
from proto.access.imageaccess import ImageAccess
from proto.errors import InvalidError
from proto.ids import ImageID
from proto.images import references
from worker.images import state as states
from worker.images.removal import no_such_image
from worker.images.state import StoreState

SHORT_ID_DIGITS = 12
"""A shorter prefix may be meant as a name, and anybody can make an ID that begins with it."""

replace = msgspec.structs.replace
Change = Callable[[StoreState], StoreState]


class Found(NamedTuple):
    """An image, the collection in which it was found, and the name if that was not an ID."""

    collection: str
    image_id: ImageID
    name: references.Reference | None


class Proven(NamedTuple):
    """The content that an operation may take from the store without having sent or fetched it."""

    diff_ids: frozenset[str]
    blobs: frozenset[str]


def part(state: StoreState, collection: str) -> StoreState:
    """Return the part of a collection, with all layers."""
    if collection == ROOT:
        return state
    return replace(state.collections.get(collection) or StoreState(), layers=state.layers)


def with_part(state: StoreState, collection: str, change: Change) -> StoreState:
    """Change the part of a collection; the result is `state` itself if nothing has changed."""
    before = part(state, collection)
    after = change(before)
    if after is before:
        return state
    if collection == ROOT:
        return after
    others = {path: held for path, held in state.collections.items() if path != collection}
    if after.images:
        names, old = _names(after), _names(before)
        kept = frozenset(name for name in before.admin_names if names.get(name) == old[name])
        others[collection] = replace(after, layers={}, admin_names=kept)
    return replace(state, layers=after.layers, collections=others)


def with_all_parts(state: StoreState, change: Change) -> StoreState:
    """Apply a change to the part of each collection."""
    for collection in (ROOT, *state.collections):
        state = with_part(state, collection, change)
    return state


def changed(state: StoreState, access: ImageAccess, change: Change) -> StoreState:
    """Change the part of an operation's collection, if it may set the names that this sets.

    Raises:
        ConflictError: a name is taken.
    """
    before = part(state, access.collection)
    state = with_part(state, access.collection, change)
    if access.is_admin and not state.collections:
        return state
    after = part(state, access.collection)
    old, was_local = _names(before), _local_tags(before)
    new = {name for name, image_id in _names(after).items() if old.get(name) != image_id}
    for tag in sorted(new & was_local):
        access.check_overwrite(_familiar(tag), access.collection)
    # A pulled tag only repeats what its registry says, so each collection may have its own.
    for tag in sorted(_local_tags(after) - was_local):
        for owner in _rivals(state, tag, access.collection, after.tags[tag]):
            access.check_overwrite(_familiar(tag), owner)
            state = with_part(state, owner, partial(states.without_names, names={tag}))
    return _set_by_admin(state, access.collection, new) if access.is_admin else state


def check_tag(state: StoreState, access: ImageAccess, name: references.Reference) -> None:
    """Refuse, before any work is done, a tag that `changed` would refuse for a new image."""
    tag, own = name.full(), access.collection
    is_own = tag in _local_tags(part(state, own))
    for owner in [own] if is_own else _rivals(state, tag, own, ImageID("")):
        access.check_overwrite(name.familiar, owner)


def _rivals(state: StoreState, tag: str, collection: str, image_id: ImageID) -> list[str]:
    """Return the other collections that have given a tag to another image."""
    return [
        path
        for path, held in ((ROOT, state), *sorted(state.collections.items()))
        if path != collection
        and held.tags.get(tag, image_id) != image_id
        and tag not in held.pulled_tags
    ]


def _set_by_admin(state: StoreState, collection: str, names: set[str]) -> StoreState:
    held = state.collections.get(collection)
    if held is None or names <= held.admin_names:
        return state
    held = replace(held, admin_names=held.admin_names | names)
    return replace(state, collections={**state.collections, collection: held})


def _names(held: StoreState) -> dict[str, ImageID]:
    return held.tags | held.digests


def _local_tags(held: StoreState) -> set[str]:
    return held.tags.keys() - held.pulled_tags


def _familiar(name: str) -> str:
    return references.parse_reference(name).familiar


def in_reach(state: StoreState, access: ImageAccess) -> dict[str, StoreState]:
    """Return the parts that an operation may read: its own, those above it, and then the others."""

    def rank(path: str) -> tuple[int, bool, str]:
        nearness = len(path) if is_within(access.collection, path) else 0
        return -nearness, not access.trusts(path), path

    paths = sorted(filter(access.reaches, (ROOT, *state.collections)), key=rank)
    return {path: state.collections.get(path, state) for path in paths}


def find(state: StoreState, access: ImageAccess, text: str, *, for_use: bool) -> Found | None:
    """Find an image in reach as `state.find_image` does; `for_use` skips names without trust.

    Raises:
        InvalidError: `text` is neither a name nor an ID.
    """
    parts = in_reach(state, access)
    try:
        is_id = references.is_digest(text) or references.is_hex_id(text)
        name = None if is_id else states.name_key(references.parse_tagged(text))
    except InvalidError:
        if (found := _by_id(parts, access, text, for_use=for_use)) is None:
            raise
        return found
    if name is not None:
        key, untrusted = name.full(), None
        for path, held in parts.items():
            if image_id := held.tags.get(key) or held.digests.get(key):
                if access.trusts(path, is_set_by_admin=key in held.admin_names):
                    return Found(path, image_id, name)
                untrusted = untrusted or Found(path, image_id, name)
        if untrusted is not None and not for_use:
            return untrusted
    return _by_id(parts, access, text, for_use=for_use)


def _by_id(
    parts: dict[str, StoreState], access: ImageAccess, text: str, *, for_use: bool
) -> Found | None:
    digits = text.removeprefix("sha256:")
    needs_trust = for_use and len(digits) < SHORT_ID_DIGITS
    matches: dict[ImageID, str] = {}
    for path, held in parts.items() if digits else ():
        if not needs_trust or access.trusts(path):
            for image_id, record in held.images.items():
                if image_id.startswith(f"sha256:{digits}") and not record.is_hidden:
                    matches.setdefault(image_id, path)
    if len(matches) != 1:
        return None
    ((image_id, path),) = matches.items()
    return Found(path, image_id, None)


def proven(state: StoreState, access: ImageAccess, served: str = "") -> Proven:
    """Return the content of the images in reach, and of the one that a registry has just named.

    `served` is that image's `repository@digest`. Any other digest proves nothing: a manifest or an
    archive can name the layers of an image that its author has never had.
    """
    diff_ids: set[str] = set()
    blobs: set[str] = set()
    for path, held in ((ROOT, state), *state.collections.items()):
        named = [held.digests[served]] if served in held.digests else []
        for image_id in held.images if access.reaches(path) else named:
            record = held.images[image_id]
            diff_ids.update(record.diff_ids)
            blobs.update((image_id, record.manifest, *record.documents))
            blobs.update(blob.digest for blob in record.blobs)
    blobs.update(state.layers[diff_id].blob for diff_id in diff_ids)
    return Proven(frozenset(diff_ids), frozenset(blobs))


def with_copy(held: StoreState, state: StoreState, image_id: ImageID) -> StoreState:
    """Add to a part an image that another one has, without its names.

    Raises:
        NotFoundError: no part has it.
    """
    present = held.images.get(image_id)
    if present is not None and not present.is_hidden:
        return held
    for other_id, record in state.records():
        if other_id == image_id and not record.is_hidden:
            provenance = record.provenance and replace(record.provenance, tags=())
            copied = states.with_image(held, image_id, record)
            return states.with_provenance(copied, image_id, provenance)
    raise no_such_image(image_id)


def moved(state: StoreState, found: Found, access: ImageAccess) -> StoreState:
    """Move an image with all its names to the collection of an administrator's operation."""
    source, image_id = part(state, found.collection), found.image_id
    names = states.names_of(source, image_id)

    def add(held: StoreState) -> StoreState:
        held = states.with_image(held, image_id, source.images[image_id])
        for name in names:
            reference = references.parse_reference(name)
            held = states.with_name(held, reference, image_id, is_pulled=name in source.pulled_tags)
        return states.with_published(held, source.published_tags, image_id)

    state = with_part(
        state,
        found.collection,
        lambda held: states.without_image(held, image_id, keep_layers=False),
    )
    return _set_by_admin(changed(state, access, add), access.collection, set(names))
