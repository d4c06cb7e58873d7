"""Writes what a node's options say about registries as a registries.conf, which skopeo reads. Pure.

It also finds mirrors in such a file, for what skopeo does not ask them.

Source: containers-registries.conf(5).
"""

from __future__ import annotations

import re
from collections.abc import Sequence

import msgspec

from proto.errors import InvalidError
from proto.text import quoted

_HOST = re.compile(r"(?:\[[0-9a-fA-F:]+\]|[A-Za-z0-9.-]+)(?::[0-9]{1,5})?")
_HUB = "docker.io"


class _Mirror(msgspec.Struct, frozen=True):
    location: str
    insecure: bool = False


class _RegistryEntry(msgspec.Struct, frozen=True):
    prefix: str = ""
    location: str = ""
    mirror: tuple[_Mirror, ...] = ()

    @property
    def name(self) -> str:
        """The beginning of the names that it is about."""
        return self.prefix or self.location


class _RegistriesFile(msgspec.Struct, frozen=True):
    registry: tuple[_RegistryEntry, ...] = ()


def registries_text(system: str, mirrors: Sequence[str], insecure: Sequence[str]) -> str:
    """Return the file.

    Args:
        system: the machine's own file, which still holds.
        mirrors: URLs of registries that are asked before Docker Hub.
        insecure: registries as `HOST[:PORT]` that need no valid certificate, or no TLS.

    Raises:
        InvalidError: a value is malformed.
    """
    lines = [system]
    names = [_host(one, "--insecure-registry") for one in insecure]
    for name in names:
        lines += ["[[registry]]", f'location = "{name}"', "insecure = true"]
    if mirrors:
        lines += ["[[registry]]", f'location = "{_HUB}"']
    for mirror in mirrors:
        scheme, separator, rest = mirror.partition("://")
        if separator and scheme not in {"http", "https"}:
            raise InvalidError(f"--registry-mirror {quoted(mirror)}: expected https://HOST[:PORT]")
        host = _host(rest if separator else scheme, "--registry-mirror")
        is_insecure = "true" if scheme == "http" or host in names else "false"
        lines += ["[[registry.mirror]]", f'location = "{host}"', f"insecure = {is_insecure}"]
    return "\n".join(lines) + "\n"


def mirrors_of(text: str, repository: str) -> tuple[tuple[str, bool], ...]:
    """Return what a repository is called at its mirrors, and whether they need no TLS.

    Args:
        text: the file.
        repository: its name with that of its registry.

    Raises:
        InvalidError: the file is malformed.
    """
    try:
        known = msgspec.toml.decode(text, type=_RegistriesFile).registry
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise InvalidError(f"cannot read the node's registries.conf: {error}") from None
    found = [one for one in known if f"{repository}/".startswith(f"{one.name.rstrip('/')}/")]
    nearest = max(found, key=lambda one: len(one.name), default=_RegistryEntry())
    rest = repository[len(nearest.name.rstrip("/")) :]
    return tuple((f"{one.location.rstrip('/')}{rest}", one.insecure) for one in nearest.mirror)


def _host(text: str, option: str) -> str:
    host = text.rstrip("/")
    if not _HOST.fullmatch(host):
        raise InvalidError(f"{option} {quoted(text)}: expected HOST or HOST:PORT")
    return host
