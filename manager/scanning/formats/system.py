"""Reads os-release and the package databases of dpkg and apk. Pure."""

from __future__ import annotations

import re

from manager.scanning.inventory import APK, DEB, TEXT_CHARACTERS_MAX, Distribution, Package, package
from proto.text import lines_of, printable

Listing = tuple[str, bytes]
"""A package's name, and the paths of its files in lines."""

_DPKG_FIELD = re.compile(
    r"^(package|version|source|status|architecture):(.*)", re.IGNORECASE | re.MULTILINE
)
_PARAGRAPH_END = re.compile(r"\n[ \t]*\n")
# Source: dpkg(1), "Package states". In all others, files of the package are on the disk.
_DPKG_ABSENT = ("not-installed", "config-files")


def text_of(data: bytes) -> str:
    """Decode a text file of an image, with line feeds as its line ends."""
    return data.decode("utf-8-sig", "replace").replace("\r\n", "\n")


def os_release(data: bytes) -> Distribution:
    """Read `/etc/os-release`."""
    pairs = (line.partition("=") for line in lines_of(text_of(data)))
    fields = {
        key.strip(): printable(value.strip().strip("\"'"), TEXT_CHARACTERS_MAX)
        for key, _, value in pairs
    }
    return Distribution(*(fields.get(key, "") for key in ("ID", "VERSION_ID", "PRETTY_NAME")))


def dpkg_status(data: bytes) -> list[Package]:
    """Read dpkg's `status`, or a file in `status.d` of a distroless image."""
    packages = []
    for paragraph in filter(str.strip, _PARAGRAPH_END.split(text_of(data))):
        pairs = _DPKG_FIELD.findall(paragraph)
        fields = {key.lower(): value.strip() for key, value in pairs}
        if "package" not in fields or len(fields) < len(pairs):
            raise ValueError("an entry does not describe exactly one package")
        if fields.get("status", "").endswith(_DPKG_ABSENT):
            continue
        name, version = fields["package"], fields.get("version", "")
        source, _, source_version = fields.get("source", name).removesuffix(")").partition("(")
        architecture = fields.get("architecture", "")
        packages.append(
            package(DEB, name, version, source, source_version or version, architecture)
        )
    return packages


def apk_installed(data: bytes) -> tuple[list[Package], list[Listing]]:
    """Read apk's `installed`."""
    packages, listings = [], []
    for paragraph in filter(str.strip, _PARAGRAPH_END.split(text_of(data))):
        fields: dict[str, str] = {}
        paths = []
        for line in lines_of(paragraph):
            key, _, value = line.partition(":")
            if key == "P" and key in fields:
                raise ValueError("an entry describes several packages")
            fields[key] = value
            if key == "R":
                paths.append(f"{fields.get('F', '')}/{value}")
        if "P" not in fields:
            raise ValueError("an entry has no package name")
        name, version = fields["P"], fields.get("V", "")
        found = package(APK, name, version, fields.get("o", name), version, fields.get("A", ""))
        packages.append(found)
        listings.append((found.name, "\n".join(paths).encode()))
    return packages, listings
