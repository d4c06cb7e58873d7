"""Which images the cluster's services, kept versions and stack revisions name. Pure.

Unlike the index `image` of their tables, this covers images of any origin. In doubt, an image
counts as named: a reference with a tag and a digest names both.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from manager.control.registry.releases import is_deployed
from manager.store import View
from manager.store.images.copies import is_durable, managers_of
from manager.store.images.repositories import members
from manager.store.stacks.state import decode_state
from proto.errors import InvalidError
from proto.images.imagestore import RemovalCandidate
from proto.images.references import parse_reference
from proto.images.storenames import claimed_name
from proto.objects import ExpiredName, ImageTag, ServiceSpec

RevisionCache = Mapping[tuple[str, int], frozenset[str]]
"""The images of stack revisions, by their ID and version."""

_HEX_DIGITS = frozenset("0123456789abcdef")


class References(msgspec.Struct, frozen=True):
    """What is named.

    Attributes:
        tags: full references.
        digests: those of manifests, indexes and configurations.
        prefixes: texts that may be the beginning of an image's ID, with `sha256:`.
    """

    tags: frozenset[str] = frozenset()
    digests: frozenset[str] = frozenset()
    prefixes: tuple[str, ...] = ()


def find_references(view: View, cache: RevisionCache) -> tuple[References, RevisionCache]:
    """Return all that is named, and the cache for the next call."""
    revisions = {
        (row.id, row.version): cache.get((row.id, row.version))
        or _list_images(decode_state(row.data).services.values())
        for row in view.stack_revisions
    }
    texts = _list_images(row.spec for row in view.spec_versions).union(
        _list_images(spec for row in view.services for spec in (row.spec, row.previous_spec)),
        *revisions.values(),
    )
    tags, digests, prefixes = set(), set(), set()
    for text in sorted(texts):
        digits = text.removeprefix("sha256:")
        if digits and _HEX_DIGITS.issuperset(digits):
            prefixes.add(f"sha256:{digits}")
        try:
            reference = parse_reference(text)
        except InvalidError:
            continue  # It is an ID, or no node can find an image by it.
        if reference.tag or not reference.digest:
            tags.add(f"{reference.name}:{reference.tag or 'latest'}")
        if reference.digest:
            digests.add(reference.digest)
        if (image := view.images.get(reference.digest)) is not None:
            digests.update(member.image_id for member in members(view, image))
    return References(frozenset(tags), frozenset(digests), tuple(sorted(prefixes))), revisions


def _list_images(specs: Iterable[ServiceSpec | None]) -> frozenset[str]:
    return frozenset(spec.task.container.image for spec in specs if spec is not None)


def is_needed(view: View, named: References, image: RemovalCandidate) -> bool:
    """Tell whether a node has to keep an image."""
    if (
        image.image_id.startswith(named.prefixes)
        or not named.tags.isdisjoint(image.tags)
        or not named.digests.isdisjoint((image.image_id, *image.digests))
    ):
        return True
    expired = view.table(ExpiredName)
    if any(n in view.image_tags or n not in expired for n in map(claimed_name, image.published)):
        return True
    # Managers fetch what they have lost from the nodes.
    stored = view.images.find("image_id", image.image_id)
    return any(not is_durable(row, managers_of(view)) for row in stored)


def is_tag_used(view: View, named: References, tag: ImageTag) -> bool:
    """Tell whether something names a tag of the store, or its image."""
    image = view.images.get(tag.digest)
    return (
        is_deployed(view, tag.digest)
        or parse_reference(tag.id).full() in named.tags
        or (image is not None and image.image_id.startswith(named.prefixes))
    )
