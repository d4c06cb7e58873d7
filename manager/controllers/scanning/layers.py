"""Takes the inventory of layers in one pass over each, without unpacking them. Runs in the child.

Source: the OCI image specification, "Image Layer Filesystem Changeset".
"""

from __future__ import annotations

import tarfile
from collections.abc import Iterator
from pathlib import Path

from manager.controllers.scanning import inventoryfile
from manager.controllers.scanning.catalog import Catalog, Content, reader_of
from manager.controllers.scanning.jobs import OUTPUT, TakeInventory
from manager.scanning.inventory import FileRecord, LayerInventory, merge, path_hash, replace
from proto.errors import InvalidError
from proto.text import well_formed
from worker.diskspace import check_reserve
from worker.images.layers.compression import decompressed
from worker.images.layers.tarstream import data_of, lexical_parts, members_of
from worker.images.work import CHUNK_BYTES

EXPANSION_MAX = 100
EXPANSION_BYTES_FREE = 1 << 30
"""A layer may expand to this size plus `EXPANSION_MAX` times its own."""

ENTRIES_MAX = 2_000_000
PACKAGES_MAX = 200_000
PATH_CHARACTERS_MAX = 4096
LINK_PASSES_MAX = 4

_WHITEOUT, _OPAQUE = ".wh.", ".wh..wh..opq"


def _absolute(name: str) -> str | None:
    parts = lexical_parts(name)
    if parts is None:
        return None
    path = b"/" + b"/".join(parts) if parts else b""
    return path.decode() if path.isascii() else well_formed(path.decode("utf-8", "surrogateescape"))


def _entries(file: Path, what: str) -> Iterator[tuple[str, tarfile.TarInfo, Iterator[bytes]]]:
    """Yield the path, the header and the data of each entry of a layer."""
    bytes_max = EXPANSION_BYTES_FREE + EXPANSION_MAX * file.stat().st_size
    with (
        file.open("rb") as source,
        decompressed(source, what) as plain,
        members_of(plain, what, is_end_optional=True) as (archive, members),
    ):
        for count, member in enumerate(members, 1):
            end = member.offset_data + (0 if member.sparse else member.size)
            if end > bytes_max:
                raise InvalidError(
                    f"{what} expands to more than {bytes_max >> 20} MiB, the limit for its size"
                )
            if count > ENTRIES_MAX:
                raise InvalidError(f"{what} has more than {ENTRIES_MAX} files")
            path = _absolute(member.name)
            if path is None or len(path) > PATH_CHARACTERS_MAX:
                raise InvalidError(f"{what} has a path that is too long or leads out of the image")
            yield path, member, _data(archive, member, what)


def _data(archive: tarfile.TarFile, member: tarfile.TarInfo, what: str) -> Iterator[bytes]:
    position = 0
    try:
        for offset, piece in data_of(archive, member):
            for start in range(position, offset, CHUNK_BYTES):  # A hole of a sparse file.
                yield bytes(min(CHUNK_BYTES, offset - start))
            position = offset + len(piece)
            yield bytes(piece)
    except tarfile.ReadError as error:
        raise InvalidError(f"{what} is not a complete tar archive: {error}") from error


def read_layer(file: Path, what: str, scratch: Path) -> LayerInventory:
    """Return the inventory of a layer.

    Raises:
        InvalidError: the layer is damaged, or beyond a limit.
    """
    catalog, hidden = Catalog(), bytearray()
    links: dict[str, str] = {}
    for path, member, data in _entries(file, what):
        if member.isdir():
            continue
        directory, _, name = path.rpartition("/")
        if name.startswith(_WHITEOUT):
            removed = (
                directory if name == _OPAQUE else f"{directory}/{name.removeprefix(_WHITEOUT)}"
            )
            hidden += path_hash(removed)
            continue
        hidden += path_hash(path)
        catalog.files.pop(path, None)
        links.pop(path, None)
        if member.isreg():
            content = Content(path, member.size, data, scratch)
            catalog.add(content, is_executable=bool(member.mode & 0o111))
        elif member.islnk():
            target, read = _absolute(member.linkname) or "", reader_of(path)
            if target in catalog.files and read is reader_of(target):
                catalog.files[path] = catalog.files[target]
            elif read is not None:
                links[path] = links.get(target, target)
    _read_links(catalog, links, file, what, scratch)
    if sum(len(record.packages) for record in catalog.files.values()) > PACKAGES_MAX:
        raise InvalidError(f"{what} has more than {PACKAGES_MAX} packages")
    return LayerInventory(_with_owners(catalog), bytes(hidden))


def _read_links(
    catalog: Catalog, links: dict[str, str], file: Path, what: str, scratch: Path
) -> None:
    """Read the files that matter only under the name of a hard link, as in a store of pnpm."""
    for _ in range(LINK_PASSES_MAX):
        wanted: dict[str, list[str]] = {}
        for path, target in links.items():
            wanted.setdefault(target, []).append(path)
        if not wanted:
            return
        for target, member, data in _entries(file, what):
            if member.isreg() and (paths := wanted.pop(target, None)):
                first = paths[0]
                catalog.add(Content(first, member.size, data, scratch), is_executable=False)
                for path in paths:
                    if reader_of(path) is reader_of(first):
                        del links[path]
                        if first in catalog.files:
                            catalog.files[path] = catalog.files[first]
        if wanted.keys() == set(links.values()):
            break
    unread = FileRecord(problems=("it is a hard link to a file that cannot be read",))
    catalog.files.update(dict.fromkeys(links, unread))


def _with_owners(catalog: Catalog) -> dict[str, FileRecord]:
    """Note which package has each file. `/bin` and `/usr/bin` may be the same directory."""
    files = catalog.files
    paths: dict[bytes, list[str]] = {}
    for path in files:
        paths.setdefault(path.encode().lstrip(b"/").removeprefix(b"usr/"), []).append(path)
    for owner, listing in catalog.listings:
        for line in listing.split(b"\n"):
            for path in paths.get(line.lstrip(b"/").removeprefix(b"usr/"), ()):
                files[path] = replace(files[path], owner=owner)
    return files


def take_inventory(job: TakeInventory, scratch: Path) -> int:
    """Write the inventory file of some images; return the number of layers that were read."""
    wanted = dict.fromkeys(layer.digest for image in job.images for layer in image.layers)
    layers: dict[str, LayerInventory] = {}
    for path in job.known:
        layers.update(pair for pair in inventoryfile.read_layers(path).items() if pair[0] in wanted)
    for digest, path in job.layers.items():
        layers[digest] = read_layer(Path(path), f"the layer {digest}", scratch)
    images = [merge(image, [layers[row.digest] for row in image.layers]) for image in job.images]
    check_reserve(scratch.parent)
    inventoryfile.write(scratch / OUTPUT, images, {digest: layers[digest] for digest in wanted})
    return len(job.layers)
