"""Combines images of the store for different platforms into an OCI index. Pure."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from manager.control.specs.image_pinning import find_image
from manager.store.tables import View
from proto.access.imageaccess import ImageAccess
from proto.errors import InvalidError, NotFoundError
from proto.images import oci
from proto.images.imagestore import PLATFORMS_MAX, Export
from proto.objects import ClusterImage, ImageBlob
from proto.objects.images import INDEX
from proto.text import printable
from worker.images.formats.config import digest_of


def combine_images(view: View, references: Sequence[str], access: ImageAccess) -> Export:
    """Return the index of some images. Their order does not change its digest.

    Raises:
        NotFoundError: the store has no such image for this caller.
        InvalidError: the images are not for different platforms, or one is an index.
    """
    if not 0 < len(references) <= PLATFORMS_MAX:
        raise InvalidError(f"an index combines 1 to {PLATFORMS_MAX} images")
    images: dict[tuple[str, str, str], ClusterImage] = {}
    for text in references:
        image = find_image(view, text, access)
        if image is None:
            raise NotFoundError("image", printable(text, 300))
        if image.kind:
            raise InvalidError(f"{printable(text, 300)} is an index itself")
        platform = (image.os, image.architecture, image.variant)
        if images.setdefault(platform, image) is not image:
            raise InvalidError(f"several of the images are for {'/'.join(filter(None, platform))}")
    entries = [
        oci.Descriptor(
            image.media_type,
            image.id,
            image.blobs[0].size,
            oci.PlatformField(architecture, system, variant),
        )
        for (system, architecture, variant), image in sorted(images.items())
    ]
    data = msgspec.json.encode(
        oci.Manifest(schema_version=2, media_type=oci.OCI_INDEX, manifests=entries)
    )
    row = ClusterImage(
        id=digest_of(data),
        blobs=(ImageBlob(digest=digest_of(data), size=len(data)),),
        media_type=oci.OCI_INDEX,
        kind=INDEX,
        children=tuple(entry.digest for entry in entries),
    )
    return Export(row, data)
