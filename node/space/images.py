"""Which of the node's images it may remove by itself, unless the cluster names them. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from functools import partial

import msgspec

from proto.access.collections import ROOT
from proto.ids import ImageID
from proto.images.imagestore import RemovalCandidate
from proto.images.storenames import name_preview_images
from worker.images import holdings
from worker.images.state import StoreState, without_image

NEWEST_KEPT = 5
"""How many images of each repository stay, used or not, while the disk has room."""


class Unused(msgspec.Struct, frozen=True):
    """An image of one collection that no container uses, and that no user has made their own."""

    collection: str
    origin: str
    sequence: int
    candidate: RemovalCandidate


def find_unused(
    whole: StoreState, in_use: Collection[ImageID], *, is_under_pressure: bool
) -> list[Unused]:
    """Return the candidates for removal in all collections."""
    kept = 0 if is_under_pressure else NEWEST_KEPT
    return [
        image
        for collection, held in ((ROOT, whole), *sorted(whole.collections.items()))
        for image in _find_in_part(collection, held, kept)
        if image.candidate.image_id not in in_use
    ]


def _find_in_part(collection: str, held: StoreState, kept: int) -> Iterator[Unused]:
    tags: dict[ImageID, list[str]] = {}
    digests: dict[ImageID, set[str]] = {}
    for tag, image_id in sorted(held.tags.items()):
        tags.setdefault(image_id, []).append(tag)
    for name, image_id in held.digests.items():
        digests.setdefault(image_id, set()).add(name.partition("@")[2])
    own = [
        (record.provenance, image_id, record)
        for image_id, record in held.images.items()
        if record.provenance is not None and not record.is_hidden
    ]
    counts: Counter[str] = Counter()
    for provenance, image_id, record in sorted(own, key=lambda row: (-row[0].sequence, row[1])):
        counts[provenance.repository] += 1
        named = [tag for tag in tags.get(image_id, ()) if tag not in provenance.tags]
        preview = name_preview_images(collection) or name_preview_images(provenance.repository)
        is_recent = counts[provenance.repository] <= kept
        if (preview or not is_recent) and held.published_tags.issuperset(named):
            known = {*digests.get(image_id, ()), *record.documents, record.manifest} - {""}
            candidate = RemovalCandidate(
                image_id=image_id,
                digests=tuple(sorted(known)),
                tags=tuple(tags.get(image_id, ())),
                # The newest images of a preview stay only as long as the preview does.
                published=(*named, preview) if is_recent else tuple(named),
            )
            yield Unused(collection, provenance.origin, provenance.sequence, candidate)


def remove_unused(
    whole: StoreState, images: Iterable[Unused], in_use: Collection[ImageID]
) -> tuple[StoreState, list[Unused]]:
    """Remove those of the images that are still exactly as they were found; return them too."""
    present = set(find_unused(whole, in_use, is_under_pressure=True))
    present.update(find_unused(whole, in_use, is_under_pressure=False))
    removed = [image for image in images if image in present]
    for image in removed:
        image_id = ImageID(image.candidate.image_id)
        remove = partial(without_image, image_id=image_id, keep_layers=False)
        whole = holdings.with_part(whole, image.collection, remove)
    return whole, removed
