"""References to images: `web`, `registry.example:5000/team/web:1.2`, `web@sha256:…`.

A reference is stored in full (`docker.io/library/web:latest`) and shown in its short, familiar form
(`web:latest`). The grammar and the messages are Docker's. Pure. The command line imports this
module, so it must not import anything that is slow to load.

Source: the grammar in the "distribution" project's package reference.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import NamedTuple

from proto.errors import InvalidError

DEFAULT_DOMAIN = "docker.io"
DEFAULT_TAG = "latest"
_LEGACY_DEFAULT_DOMAIN = "index.docker.io"
_OFFICIAL_PREFIX = "library/"
_NAME_LENGTH_MAX = 255
# The longest text that is parsed: longer than any registry's name with a path, a tag and a digest.
_LENGTH_MAX = 1024

_DOMAIN_COMPONENT = r"(?:[a-zA-Z0-9]|[a-zA-Z0-9][a-zA-Z0-9-]*[a-zA-Z0-9])"
_DOMAIN = re.compile(
    rf"(?:{_DOMAIN_COMPONENT}(?:\.{_DOMAIN_COMPONENT})*|\[[a-fA-F0-9:]+\])(?::[0-9]+)?"
)
_PATH_COMPONENT = r"[a-z0-9]+(?:(?:\.|_|__|-+)[a-z0-9]+)*"
_PATH = re.compile(rf"{_PATH_COMPONENT}(?:/{_PATH_COMPONENT})*")
_TAG = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}")
_DIGEST = re.compile(r"[A-Za-z][A-Za-z0-9]*(?:[-_+.][A-Za-z][A-Za-z0-9]*)*:[0-9a-fA-F]{32,}")
_SHA256 = "sha256:"
_HEX_ID = re.compile(r"[a-f0-9]{64}")
_HEX_LENGTHS = {"sha256": 64, "sha384": 96, "sha512": 128}


class Reference(NamedTuple):
    """A repository with at most one tag and one digest.

    Attributes:
        domain: the registry, `docker.io` if none was given.
        path: the repository there, with `library/` for an official one.
    """

    domain: str
    path: str
    tag: str = ""
    digest: str = ""

    @property
    def name(self) -> str:
        """The repository in full: `docker.io/library/web`."""
        return f"{self.domain}/{self.path}"

    @property
    def familiar_name(self) -> str:
        """The repository as people write it: `web`."""
        if self.domain != DEFAULT_DOMAIN:
            return self.name
        # Only one level below library/ is official: library/a/b must keep its prefix.
        short = self.path.removeprefix(_OFFICIAL_PREFIX)
        return self.path if "/" in short else short

    @property
    def familiar(self) -> str:
        """The reference as people write it: `web:latest`."""
        return self.familiar_name + self._suffix()

    @property
    def is_name_only(self) -> bool:
        """Whether neither tag nor digest was given."""
        return not self.tag and not self.digest

    def full(self) -> str:
        """Return the reference in full: `docker.io/library/web:latest`."""
        return self.name + self._suffix()

    def tagged(self) -> Reference:
        """Return this reference with the default tag if it has neither tag nor digest."""
        return self._replace(tag=DEFAULT_TAG) if self.is_name_only else self

    def with_digest(self, digest: str) -> Reference:
        """Return the same repository at a digest, without tag."""
        return Reference(self.domain, self.path, digest=digest)

    def _suffix(self) -> str:
        tag = f":{self.tag}" if self.tag else ""
        return tag + (f"@{self.digest}" if self.digest else "")


@lru_cache(maxsize=1024)  # The same few images are named again and again.
def parse_reference(text: str) -> Reference:
    """Parse a reference as people write it; no tag is added.

    Raises:
        InvalidError: the text is not a reference; the message is Docker's.
    """
    if len(text) > _LENGTH_MAX:
        raise InvalidError(
            f"invalid reference format: it has more than {_LENGTH_MAX} characters: {text[:40]}…"
        )
    if _HEX_ID.fullmatch(text):
        raise InvalidError(
            f"invalid repository name ({text}), cannot specify 64-byte hexadecimal strings"
        )
    rest, digest = _split_digest(text)
    domain, remainder = _split_domain(rest)
    path, colon, tag = remainder.partition(":")
    if path.lower() != path:
        raise InvalidError(f"invalid reference format: repository name ({path}) must be lowercase")
    if colon and not _TAG.fullmatch(tag):
        raise InvalidError("invalid reference format")
    if not _PATH.fullmatch(path) or not _DOMAIN.fullmatch(domain):
        raise InvalidError("invalid reference format")
    if len(path) > _NAME_LENGTH_MAX:
        raise InvalidError(
            f"repository name must not be more than {_NAME_LENGTH_MAX} characters: {path[:40]}…"
        )
    return Reference(domain, path, tag, digest)


def registry_of(text: str) -> str:
    """Return the registry that a reference names; "" if the text is not a reference."""
    try:
        return parse_reference(text).domain
    except InvalidError:
        return ""


def host_of(address: str) -> str:
    """Return `host[:port]` of a registry's address, such as `https://index.docker.io/v1/`."""
    return address.removeprefix("https://").removeprefix("http://").partition("/")[0]


def parse_tagged(text: str) -> Reference:
    """Parse a reference as people write it, and add `:latest` if it has neither tag nor digest."""
    return parse_reference(text).tagged()


def parse_new_name(text: str) -> Reference:
    """Parse the name that a user gives an image, as `parse_tagged` does.

    Raises:
        InvalidError: the text is not a valid reference, or it reads like a digest (`sha256:abc`).
    """
    name = parse_tagged(text)
    if not name.digest and f"{name.familiar_name}:" == _SHA256:
        raise InvalidError(
            "refusing to create an ambiguous tag using digest algorithm as name: choose another"
        )
    return name


def is_digest(text: str) -> bool:
    """Tell whether a text is a complete `sha256:…` digest; other algorithms are not supported."""
    return text.startswith(_SHA256) and _HEX_ID.fullmatch(hex_of(text)) is not None


def hex_of(digest: str) -> str:
    """Return the hex digits of a `sha256:…` digest; they are the name of the blob's file."""
    return digest.removeprefix(_SHA256)


def is_hex_id(text: str) -> bool:
    """Tell whether a text has the form of an image's ID: 64 hex digits."""
    return _HEX_ID.fullmatch(text) is not None


def is_loopback(domain: str) -> bool:
    """Tell whether a registry is on this machine; Docker allows plain HTTP for those.

    Source: Docker's default insecure registries, 127.0.0.0/8 and ::1/128.
    """
    host = domain.rpartition(":")[0] if re.search(r":[0-9]+$", domain) else domain
    return host in {"localhost", "[::1]"} or re.fullmatch(r"127(\.[0-9]{1,3}){3}", host) is not None


def _split_digest(text: str) -> tuple[str, str]:
    rest, at, digest = text.partition("@")
    if not at:
        return text, ""
    if not _DIGEST.fullmatch(digest):
        raise InvalidError("invalid reference format")
    algorithm, _, value = digest.partition(":")
    length = _HEX_LENGTHS.get(algorithm)
    if length is None:
        raise InvalidError("unsupported digest algorithm")
    if len(value) != length:
        raise InvalidError("invalid checksum digest length")
    if value.lower() != value:
        raise InvalidError("invalid checksum digest format")
    return rest, digest


def has_host(text: str) -> bool:
    """Tell whether a reference begins with a registry, be it `docker.io`."""
    first, slash, _ = text.partition("/")
    return bool(slash) and (
        "." in first or ":" in first or first == "localhost" or first.lower() != first
    )


def _split_domain(text: str) -> tuple[str, str]:
    """Split a name into registry and path.

    The first part names a registry if it has a dot, a colon or a capital letter, or is `localhost`.
    """
    first, _, rest = text.partition("/")
    domain, remainder = (first, rest) if has_host(text) else (DEFAULT_DOMAIN, text)
    if domain == _LEGACY_DEFAULT_DOMAIN:
        domain = DEFAULT_DOMAIN
    if domain == DEFAULT_DOMAIN and "/" not in remainder:
        remainder = _OFFICIAL_PREFIX + remainder
    return domain, remainder


def with_tag(text: str) -> str:
    """Add the tag `latest` to an image's name without one, as clients do before they send it.

    A malformed reference stays as it is, since managers refuse it with the reason.
    """
    try:
        reference = parse_reference(text)
    except InvalidError:
        return text
    # The host `docker.io` stays, since without it the name may be one of the cluster's store.
    if reference.is_name_only and has_host(text):
        return f"{text}:{DEFAULT_TAG}"
    return reference.tagged().familiar if reference.is_name_only else text
