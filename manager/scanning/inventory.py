"""The packages of layers and images. Pure.

A layer's inventory does not depend on the layers below it, so it is taken once. `merge` applies
the layers of an image in order, as the overlay file system does.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence

import msgspec

from proto.images.scanning import Gap
from proto.text import printable

INVENTORY_FORMAT = 1
"""Raise it when the scanner finds more or stores it differently; images are then scanned again."""

DEB, APK, RPM = "deb", "apk", "rpm"
PYPI, NPM, GO, MAVEN, BINARY = "pypi", "npm", "golang", "maven", "binary"
SYSTEM_KINDS = frozenset({DEB, APK, RPM})

OS_RELEASE_PATHS = ("/etc/os-release", "/usr/lib/os-release")
TEXT_CHARACTERS_MAX = 256
_PATHS_SHOWN_MAX = 3
_HASH_BYTES = 6

replace = msgspec.structs.replace


class Package(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An installed package.

    Attributes:
        version: "" if it is not known.
        source: the source package, or for a bare binary the distribution that has built it.
        path: the file that describes it; `:` separates the parts of a path into an archive.
        is_owned: whether a package of the distribution has installed that file.
    """

    kind: str
    name: str
    version: str
    source: str = ""
    source_version: str = ""
    architecture: str = ""
    path: str = ""
    is_owned: bool = False


def package(kind: str, *texts: str) -> Package:
    """Return a package whose texts, which come from an image, are safe to store and show."""
    name, version, source, source_version, architecture = (
        printable(text.strip(), TEXT_CHARACTERS_MAX) for text in (*texts, "", "", "")[:5]
    )
    return Package(kind, name, version, source, source_version, architecture)


class Distribution(msgspec.Struct, frozen=True, array_like=True):
    """The fields `ID`, `VERSION_ID` and `PRETTY_NAME` of os-release."""

    id: str = ""
    version: str = ""
    name: str = ""


class FileRecord(msgspec.Struct, frozen=True, array_like=True):
    """What a file says.

    Attributes:
        problems: why it, or a part of it, is not covered.
        owner: the package that has it, by the package database of the same layer.
    """

    packages: tuple[Package, ...] = ()
    problems: tuple[str, ...] = ()
    distribution: Distribution | None = None
    owner: str = ""


class LayerInventory(msgspec.Struct, frozen=True, array_like=True):
    """The files of a layer that matter; `hidden` has the `path_hash` of all that it replaces."""

    files: dict[str, FileRecord]
    hidden: bytes


class Layer(msgspec.Struct, frozen=True, array_like=True):
    """A layer of an image, with the packages that it has brought and that are still there.

    They stay encoded, so that a layer that many images share is decoded and matched once.
    """

    digest: str
    created_by: str = ""
    encoded: bytes = b"\x90"

    def packages(self) -> list[Package]:
        """Decode the packages."""
        return msgspec.msgpack.decode(self.encoded, type=list[Package])


class ImageInventory(msgspec.Struct, frozen=True, array_like=True):
    """The packages of an image for one platform; `digest` is that of its manifest."""

    digest: str
    platform: str
    layers: tuple[Layer, ...]
    distribution: Distribution = Distribution()
    gaps: tuple[Gap, ...] = ()


def path_hash(path: str) -> bytes:
    """Return what stands for an absolute path in `LayerInventory.hidden`; the root is ""."""
    data = path.encode("utf-8", "surrogateescape")
    return hashlib.blake2b(data, digest_size=_HASH_BYTES).digest()


class _Placed(msgspec.Struct, frozen=True):
    """A file of an image; `origins` has the position of the layer of each of its packages."""

    record: FileRecord
    origins: tuple[int, ...]
    is_owned: bool


def _survivors(files: dict[str, _Placed], hidden: bytes) -> dict[str, _Placed]:
    """Return the files that are neither hidden themselves nor below a hidden path."""
    if not files:
        return {}
    hashes = {hidden[i : i + _HASH_BYTES] for i in range(0, len(hidden), _HASH_BYTES)}
    known = {"": path_hash("") in hashes}

    def is_hidden(path: str) -> bool:
        chain = []
        while path not in known:
            chain.append(path)
            path = path.rpartition("/")[0]
        found = known[path]
        for below in reversed(chain):
            found = known[below] = found or path_hash(below) in hashes
        return found

    return {path: placed for path, placed in files.items() if not is_hidden(path)}


def _apply(below: dict[str, _Placed], layer: LayerInventory, position: int) -> dict[str, _Placed]:
    """Put a layer on top. A package stays with its layer while others rewrite its file."""
    files = _survivors(below, layer.hidden)
    origins: dict[str, tuple[int, ...]] = {}
    installed: set[str] = set()
    for path, record in layer.files.items():
        old = below.get(path)
        before = {} if old is None else dict(zip(old.record.packages, old.origins, strict=True))
        origins[path] = tuple(before.get(found, position) for found in record.packages)
        installed.update(
            found.name
            for found in record.packages
            if found.kind in SYSTEM_KINDS and found not in before
        )
    for path, record in layer.files.items():
        old = below.get(path)
        stays_owned = old is not None and old.is_owned and old.record.packages == record.packages
        files[path] = _Placed(record, origins[path], stays_owned or record.owner in installed)
    return files


def merge(image: ImageInventory, inventories: Sequence[LayerInventory]) -> ImageInventory:
    """Fill in the inventory of an image from those of its layers, lowest first."""
    files: dict[str, _Placed] = {}
    for position, inventory in enumerate(inventories):
        files = _apply(files, inventory, position)
    brought: list[dict[Package, Package]] = [{} for _ in image.layers]
    problems: dict[str, list[str]] = {}
    for path, placed in sorted(files.items()):
        shown = printable(path)
        for found, position in zip(placed.record.packages, placed.origins, strict=True):
            entry = replace(found, path=shown + found.path, is_owned=placed.is_owned)
            # A program such as busybox has hundreds of names.
            key = replace(entry, path="") if found.kind == BINARY else entry
            if key not in brought[position] or path.endswith(f"/{found.name}"):
                brought[position][key] = entry
        for problem in () if placed.is_owned else placed.record.problems:
            problems.setdefault(problem, []).append(shown)
    gaps = [Gap(subject=some_of(paths), reason=problem) for problem, paths in problems.items()]
    if not gaps and not any(brought):
        gaps.append(Gap(subject="the whole image", reason="no package or known program was found"))
    releases = (files[path].record.distribution for path in OS_RELEASE_PATHS if path in files)
    return replace(
        image,
        layers=tuple(
            replace(layer, encoded=msgspec.msgpack.encode(list(packages.values())))
            for layer, packages in zip(image.layers, brought, strict=True)
        ),
        distribution=next(filter(None, releases), Distribution()),
        gaps=(*image.gaps, *gaps),
    )


def some_of(names: Iterable[str]) -> str:
    """Name the first few of some things, and say how many more there are."""
    unique = list(dict.fromkeys(names))
    more = len(unique) - _PATHS_SHOWN_MAX
    return ", ".join(unique[:_PATHS_SHOWN_MAX]) + (f" and {more} more" if more > 0 else "")
