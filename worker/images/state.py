"""The metadata of the image store: images, their names and their layers. Pure.

`StoreState` is all of the metadata. It is written to one file, which is replaced as a whole, so a
crash cannot leave it inconsistent. There are no reference counts: a layer is in use if an image has
it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

import msgspec

from proto.errors import InvalidError
from proto.ids import ImageID
from proto.images import references

VERSION = 1
_DIRECTORY_NAME_LENGTH = 12
_DOCUMENTS_MAX = 16

TASK, BUILD, STORE = "task", "build", "store"
"""An image was pulled for a task, built under a name, or is in the cluster's store."""


class Blob(msgspec.Struct, frozen=True):
    """A blob that a manifest refers to."""

    digest: str
    size: int
    media_type: str = ""


class LayerRecord(msgspec.Struct, frozen=True, kw_only=True):
    """An unpacked layer.

    Attributes:
        directory: the name of its directory below `l/`.
        blob: the digest of the blob with its data.
        blob_bytes: the length of that blob.
        is_gzip: whether the blob is compressed with gzip, so that every registry accepts it.
        tar_bytes: the length of the uncompressed tar archive.
        size_bytes: the size of the layer's regular files.
    """

    directory: str
    blob: str
    blob_bytes: int
    is_gzip: bool
    tar_bytes: int
    size_bytes: int


class Provenance(msgspec.Struct, frozen=True, kw_only=True):
    """Marks an image that the node may remove by itself; see `node/space/images.py`.

    An image loses it for good when a user pulls, loads, imports or tags it.

    Attributes:
        origin: `TASK`, `BUILD` or `STORE`.
        repository: that of the name under which it came.
        sequence: is higher for an image that came later.
        tags: those that only pulls for tasks have ever set, as full references.
    """

    origin: str
    repository: str
    sequence: int
    tags: tuple[str, ...] = ()


class ImageRecord(msgspec.Struct, frozen=True, kw_only=True):
    """An image.

    Attributes:
        diff_ids: the diff IDs of its layers, lowest first.
        config_bytes: the length of its configuration.
        manifest: the digest of the manifest with which it was pulled or pushed; "" if there is
            none.
        blobs: the blobs of the layers to which this manifest refers.
        is_hidden: whether it was removed by force while a container used it. Then only its layers
            are kept, until no container uses them.
        parent: the image of the container from which it was made (`commit`); "" for others.
        documents: the digests of the last indexes and manifests by which it was pulled. They are
            kept, since registries meter requests for them.
        is_built: whether its manifest is the builder's, whose layers a push has to compress.
        provenance: None for an image that is a user's, or whose origin is not known.
    """

    diff_ids: tuple[str, ...]
    config_bytes: int
    manifest: str = ""
    blobs: tuple[Blob, ...] = ()
    is_hidden: bool = False
    parent: ImageID = ImageID("")
    documents: tuple[str, ...] = ()
    is_built: bool = False
    provenance: Provenance | None = None


class StoreState(msgspec.Struct, frozen=True, kw_only=True):
    """All metadata.

    Attributes:
        tags: the ID of the image for each full reference with a tag.
        digests: the ID of the image for each full reference with a digest (`repository@digest`).
        images: all images by ID.
        layers: all layers by diff ID.
        pulled_tags: the keys of `tags` that a pull has set; the others originate on this node.
        published_tags: the keys of `tags` that have entered the cluster's store as they are.
        collections: the images and names of each collection but `/`, whose own are the fields
            above; see `holdings`. They have no layers and no collections themselves.
        admin_names: in these, the names that an administrator has set.
    """

    version: int = VERSION
    tags: dict[str, ImageID] = {}
    digests: dict[str, ImageID] = {}
    images: dict[ImageID, ImageRecord] = {}
    layers: dict[str, LayerRecord] = {}
    pulled_tags: frozenset[str] = frozenset()
    published_tags: frozenset[str] = frozenset()
    collections: dict[str, StoreState] = {}
    admin_names: frozenset[str] = frozenset()

    def records(self) -> Iterator[tuple[ImageID, ImageRecord]]:
        """Yield the images of all collections; one that several have occurs several times."""
        for held in (self, *self.collections.values()):
            yield from held.images.items()

    def check(self) -> None:
        """Assert that every name leads to a visible image and every image has its layers."""
        for held in (self, *self.collections.values()):
            for image_id in (*held.tags.values(), *held.digests.values()):
                assert image_id in held.images, f"a name leads to {image_id}, which is not there"
                assert not held.images[image_id].is_hidden, f"a name leads to the hidden {image_id}"
            assert held.pulled_tags <= held.tags.keys(), "a tag that is not there has an origin"
        for _, record in self.records():
            for diff_id in record.diff_ids:
                assert diff_id in self.layers, f"an image needs {diff_id}, which is not there"
        directories = [layer.directory for layer in self.layers.values()]
        assert len(set(directories)) == len(directories), "two layers share a directory"


def is_reduction(before: StoreState, after: StoreState) -> bool:
    """Tell whether a change only removes things, so that it needs no disk space but frees some."""
    return (
        after.tags.items() <= before.tags.items()
        and after.digests.items() <= before.digests.items()
        and after.images.keys() <= before.images.keys()
        and after.layers.keys() <= before.layers.keys()
        and all(
            is_reduction(before.collections.get(path, StoreState()), held)
            for path, held in after.collections.items()
        )
    )


class Garbage(msgspec.Struct, frozen=True, kw_only=True):
    """Files that are no longer in the state, and still have to be deleted from the disk."""

    layers: tuple[LayerRecord, ...] = ()
    diff_ids: tuple[str, ...] = ()


def with_image(
    state: StoreState,
    image_id: ImageID,
    record: ImageRecord,
    names: Iterable[references.Reference] = (),
    *,
    is_pulled: bool = False,
    origin: str = "",
) -> StoreState:
    """Add an image with names; if it exists, its manifest is kept. No `origin` means a user."""
    present, names = state.images.get(image_id), list(names)
    provenance = _derive_provenance(state, present, names, origin)
    record = msgspec.structs.replace(record, provenance=provenance)
    if present is not None and not record.manifest:
        record = msgspec.structs.replace(
            record, manifest=present.manifest, blobs=present.blobs, is_built=present.is_built
        )
    if present is not None:
        documents = tuple(dict.fromkeys(record.documents + present.documents))[:_DOCUMENTS_MAX]
        record = msgspec.structs.replace(record, documents=documents)
    result = msgspec.structs.replace(state, images={**state.images, image_id: record})
    for name in names:
        result = with_name(result, name, image_id, is_pulled=is_pulled)
    return result


def _derive_provenance(
    state: StoreState, present: ImageRecord | None, names: list[references.Reference], origin: str
) -> Provenance | None:
    former = None if present is None else present.provenance
    if not origin or not names or (former is None and present and not present.is_hidden):
        return None
    if former is not None and origin == STORE:
        return former

    def is_own(tag: str) -> bool:
        holder = state.images[state.tags[tag]].provenance if tag in state.tags else None
        return tag not in state.tags or (holder is not None and tag in holder.tags)

    pulled = [name.full() for name in names if origin == TASK and not name.digest]
    known = (record.provenance for record in state.images.values())
    return Provenance(
        origin=origin,
        repository=names[0].name,
        sequence=1 + max((other.sequence for other in known if other), default=0),
        tags=tuple(sorted({*(former.tags if former else ()), *filter(is_own, pulled)})),
    )


def with_provenance(
    state: StoreState, image_id: ImageID, provenance: Provenance | None
) -> StoreState:
    """Set the provenance of an image, if it exists; None makes it a user's."""
    record = state.images.get(image_id)
    if record is None or record.provenance == provenance:
        return state
    record = msgspec.structs.replace(record, provenance=provenance)
    return msgspec.structs.replace(state, images={**state.images, image_id: record})


def with_name(
    state: StoreState, name: references.Reference, image_id: ImageID, *, is_pulled: bool = False
) -> StoreState:
    """Give a name to an image; if another image has the name, it loses it."""
    assert not name.is_name_only, "a name needs a tag or a digest"
    if name.digest:
        key = name.with_digest(name.digest).full()
        return msgspec.structs.replace(state, digests={**state.digests, key: image_id})
    tag = name.full()
    pulled = state.pulled_tags | {tag} if is_pulled else state.pulled_tags - {tag}
    return msgspec.structs.replace(
        state,
        tags={**state.tags, tag: image_id},
        pulled_tags=pulled,
        published_tags=state.published_tags - {tag},
    )


def with_published(state: StoreState, tags: Iterable[str], image_id: str) -> StoreState:
    """Note that the cluster's store has got an image under some tags, if they still name it."""
    new = {tag for tag in tags if state.tags.get(tag) == image_id} - state.published_tags
    if not new:
        return state
    if (provenance := state.images[ImageID(image_id)].provenance) is not None:
        provenance = msgspec.structs.replace(provenance, origin=STORE)
        state = with_provenance(state, ImageID(image_id), provenance)
    return msgspec.structs.replace(state, published_tags=state.published_tags | new)


def without_names(state: StoreState, names: Collection[str]) -> StoreState:
    """Remove names, given as full references."""
    return msgspec.structs.replace(
        state,
        tags={name: image for name, image in state.tags.items() if name not in names},
        digests={name: image for name, image in state.digests.items() if name not in names},
        pulled_tags=state.pulled_tags.difference(names),
        published_tags=state.published_tags.difference(names),
    )


def without_image(state: StoreState, image_id: ImageID, *, keep_layers: bool) -> StoreState:
    """Remove an image with all its names; with `keep_layers` it is only hidden."""
    names = names_of(state, image_id)
    images = dict(state.images)
    record = images.pop(image_id)
    if keep_layers:
        images[image_id] = msgspec.structs.replace(record, is_hidden=True)
    return msgspec.structs.replace(without_names(state, names), images=images)


def without_hidden(state: StoreState, in_use: Collection[ImageID]) -> StoreState:
    """Remove the hidden images that no container uses any more, if there are any."""
    if all(not record.is_hidden or image_id in in_use for image_id, record in state.images.items()):
        return state
    return msgspec.structs.replace(
        state,
        images={
            image_id: record
            for image_id, record in state.images.items()
            if not record.is_hidden or image_id in in_use
        },
    )


def names_of(state: StoreState, image_id: ImageID) -> list[str]:
    """Return the full references to an image, tags first, each kind sorted."""
    return [
        *sorted(name for name, image in state.tags.items() if image == image_id),
        *sorted(name for name, image in state.digests.items() if image == image_id),
    ]


def unused_layers(state: StoreState) -> list[str]:
    """Return the diff IDs of the layers that no image has."""
    needed = {diff_id for _, record in state.records() for diff_id in record.diff_ids}
    return [diff_id for diff_id in state.layers if diff_id not in needed]


def collected(state: StoreState, pinned: Collection[str]) -> tuple[StoreState, Garbage]:
    """Remove the layers that no image has, except those that are pinned."""
    dead = [diff_id for diff_id in unused_layers(state) if diff_id not in pinned]
    if not dead:
        return state, Garbage()
    layers = {diff: layer for diff, layer in state.layers.items() if diff not in dead}
    garbage = Garbage(layers=tuple(state.layers[diff_id] for diff_id in dead), diff_ids=tuple(dead))
    return msgspec.structs.replace(state, layers=layers), garbage


def needed_blobs(state: StoreState) -> set[str]:
    """Return the digests of all blobs that belong to the state."""
    blobs = {layer.blob for layer in state.layers.values()}
    for image_id, record in state.records():
        blobs.add(image_id)
        blobs.update(record.documents)
        if record.manifest:
            blobs.add(record.manifest)
            blobs.update(blob.digest for blob in record.blobs)
    return blobs


def is_pushed_as_is(state: StoreState, digest: str) -> bool:
    """Tell whether a push needs a blob's file, to send the manifest with which an image came."""
    records = (record for _, record in state.records() if not record.is_built)
    return any(blob.digest == digest for record in records for blob in record.blobs)


def directory_name(diff_id: str, taken: Collection[str]) -> str:
    """Return a name for a layer's directory.

    It is short, since all paths of an overlay mount together must fit into one page of 4096 bytes.

    Returns:
        The first 12 hex digits of the diff ID, or more if another layer has the same.
    """
    digits = references.hex_of(diff_id)
    for length in range(_DIRECTORY_NAME_LENGTH, len(digits) + 1):
        if digits[:length] not in taken:
            return digits[:length]
    raise AssertionError(f"the layer {diff_id} has a directory already")


def overlay_order(diff_ids: tuple[str, ...]) -> list[str]:
    """Return an image's layers without duplicates, as overlayfs needs them.

    If a layer occurs twice, only its upper place counts: everything in the layer hides what is
    below, so the lower place has no effect.
    """
    return list(reversed(dict.fromkeys(reversed(diff_ids))))


def decode(data: bytes) -> StoreState:
    """Decode the content of the metadata's file.

    Raises:
        InvalidError: the data is damaged, or was written by a newer version. The message does not
            name the file, which the caller adds.
    """
    try:
        state = msgspec.json.decode(data, type=StoreState)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise InvalidError(str(error)) from error
    if state.version != VERSION:
        raise InvalidError(
            f"its format has version {state.version}, but this program reads version {VERSION}: "
            "install a newer Swarm"
        )
    return state


def encode(state: StoreState) -> bytes:
    """Encode the state for the metadata's file."""
    return msgspec.json.encode(state)


def find_image(state: StoreState, text: str) -> tuple[ImageID, references.Reference | None] | None:
    """Find an image by an ID, a reference or a unique beginning of an ID.

    Returns:
        The image's ID, and the name by which it was found (None if that was an ID); None if there
        is no such image.

    Raises:
        InvalidError: `text` has none of these forms.
    """
    visible = {key for key, record in state.images.items() if not record.is_hidden}
    if references.is_digest(text) or references.is_hex_id(text):
        image_id = ImageID(text if ":" in text else f"sha256:{text}")
        return (image_id, None) if image_id in visible else None
    try:
        reference = references.parse_tagged(text)
    except InvalidError:
        found = _by_prefix(visible, text)
        if found is None:
            raise
        return found, None
    reference = name_key(reference)
    named = (state.digests if reference.digest else state.tags).get(reference.full())
    if named is not None:
        return named, reference
    found = _by_prefix(visible, text)
    return (found, None) if found is not None else None


def name_key(reference: references.Reference) -> references.Reference:
    """Return the name under which an image is stored: with a digest, the tag does not matter."""
    return reference.with_digest(reference.digest) if reference.digest else reference


def _by_prefix(images: Collection[ImageID], text: str) -> ImageID | None:
    prefix = text if text.startswith("sha256:") else f"sha256:{text}"
    if prefix == "sha256:":
        return None
    matches = [image_id for image_id in images if image_id.startswith(prefix)]
    return matches[0] if len(matches) == 1 else None
