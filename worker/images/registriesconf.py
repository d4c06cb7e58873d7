"""Reads registries.conf files, and writes a node's options about registries as one. Pure.

Pulls and skopeo read the same file. What its format cannot express is in the table `[swarm]`, which
skopeo ignores.

Source: containers-registries.conf(5).
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Sequence

import msgspec

from proto.errors import InvalidError, reason_of
from proto.images.references import DEFAULT_DOMAIN, host_of
from proto.text import decode_text, quoted

REGISTRIES_VARIABLE = "CONTAINERS_REGISTRIES_CONF"
"""The environment variable with the path of a registries.conf in place of the machine's."""

LOOKUP_ENVIRONMENT = {"RES_OPTIONS": "timeout:1 attempts:2"}
"""With these options a silent name server is given up after 4 s and not after 20. The daemon's own
environment can override them. Source: resolv.conf(5)."""

_HOST = re.compile(r"(?:\[[0-9a-fA-F:]+\]|[A-Za-z0-9._-]+)(?::[0-9]{1,5})?")
_PATH = re.compile(r"[A-Za-z0-9._~%+=:,/-]*")


class Mirror(msgspec.Struct, frozen=True, rename="kebab"):
    """A table `[[registry.mirror]]`."""

    location: str
    insecure: bool = False
    pull_from_mirror: str = "all"


class RegistryEntry(msgspec.Struct, frozen=True, rename="kebab"):
    """A table `[[registry]]`."""

    prefix: str = ""
    location: str = ""
    insecure: bool = False
    blocked: bool = False
    mirror_by_digest_only: bool = False
    mirror: tuple[Mirror, ...] = ()

    @property
    def name(self) -> str:
        """The beginning of the names that it is about."""
        return (self.prefix or self.location).rstrip("/")


class _Version1List(msgspec.Struct, frozen=True):
    registries: tuple[str, ...] = ()


class _Version1(msgspec.Struct, frozen=True):
    insecure: _Version1List = _Version1List()
    block: _Version1List = _Version1List()


class _Extension(msgspec.Struct, frozen=True, rename="kebab"):
    insecure_networks: tuple[str, ...] = ()
    hub_mirrors: tuple[str, ...] = ()


class RegistriesFile(msgspec.Struct, frozen=True, rename="kebab"):
    """The parts of a registries.conf that concern pulls."""

    registry: tuple[RegistryEntry, ...] = ()
    registries: _Version1 = _Version1()
    credential_helpers: tuple[str, ...] | None = None
    swarm: _Extension = _Extension()

    def entries(self) -> dict[str, RegistryEntry]:
        """Return the entries by prefix; those of the machine and of the options are merged."""
        old = self.registries
        merged: dict[str, RegistryEntry] = {}
        for entry in (
            *(RegistryEntry(location=name, insecure=True) for name in old.insecure.registries),
            *(RegistryEntry(location=name, blocked=True) for name in old.block.registries),
            *self.registry,
        ):
            first = merged.get(entry.name, entry)
            merged[entry.name] = msgspec.structs.replace(
                first,
                insecure=first.insecure or entry.insecure,
                blocked=first.blocked or entry.blocked,
                mirror=tuple(dict.fromkeys(first.mirror + entry.mirror)),
            )
        return merged


def parse_registries(data: bytes, what: str) -> RegistriesFile:
    """Read a registries.conf.

    Raises:
        InvalidError: the file is malformed; the message names `what`.
    """
    try:
        return msgspec.toml.decode(decode_text(data), type=RegistriesFile)
    except (msgspec.MsgspecError, ValueError) as error:
        raise InvalidError(f"cannot read {what}: {reason_of(error)}") from None


def registries_text(system: str, mirrors: Sequence[str], insecure: Sequence[str]) -> str:
    """Return the file.

    Args:
        system: the machine's own file, which still holds.
        mirrors: URLs of registries that are asked before Docker Hub.
        insecure: registries as `HOST[:PORT]`, or CIDR ranges, that need no valid certificate, or
            no TLS.

    Raises:
        InvalidError: a value is malformed.
    """
    lines = [system]
    networks = [value for value in insecure if is_network(value)]
    names = [_insecure_host(value) for value in insecure if value not in networks]
    for name in names:
        lines += ["[[registry]]", f'location = "{name}"', "insecure = true"]
    urls = [_mirror_url(mirror) for mirror in mirrors]
    # A path comes before /v2/ in the URLs, which a mirror's location cannot express.
    has_path = any(path for _, _, path in urls)
    if urls and not has_path:
        lines += ["[[registry]]", f'location = "{DEFAULT_DOMAIN}"']
        for scheme, host, _ in urls:
            is_insecure = "true" if scheme == "http" or host in names else "false"
            lines += ["[[registry.mirror]]", f'location = "{host}"', f"insecure = {is_insecure}"]
    if networks or has_path:
        whole = [f"{scheme}://{host}{path}" for scheme, host, path in urls if has_path]
        lines.append("[swarm]")
        lines.append(f"insecure-networks = {msgspec.json.encode(networks).decode()}")
        lines.append(f"hub-mirrors = {msgspec.json.encode(whole).decode()}")
    return "\n".join(lines) + "\n"


def is_network(text: str) -> bool:
    """Tell whether a value of `insecure-registries` is a CIDR range."""
    try:
        ipaddress.ip_network(text, strict=False)
    except ValueError:
        return False
    return "/" in text


def mirrors_of(text: str, repository: str) -> tuple[tuple[str, bool], ...]:
    """Return what a repository is called at its mirrors, and whether they need no TLS.

    Args:
        text: the file.
        repository: its name with that of its registry.

    Raises:
        InvalidError: the file is malformed.
    """
    known = parse_registries(text.encode(), "the node's registries.conf").entries().values()
    found = [entry for entry in known if f"{repository}/".startswith(f"{entry.name}/")]
    nearest = max(found, key=lambda entry: len(entry.name), default=RegistryEntry())
    rest = repository[len(nearest.name) :]
    return tuple((f"{one.location.rstrip('/')}{rest}", one.insecure) for one in nearest.mirror)


def _insecure_host(text: str) -> str:
    """Return the host of a value; like dockerd, this ignores a scheme."""
    host = host_of(text)
    if not _HOST.fullmatch(host) or not text.rstrip("/").endswith(host):
        raise InvalidError(
            f"--insecure-registry {quoted(text.rpartition('@')[2])}: expected HOST, HOST:PORT or a "
            "CIDR range"
        )
    return host


def _mirror_url(text: str) -> tuple[str, str, str]:
    """Return the scheme, host and path of a mirror."""
    if "@" in text:
        raise InvalidError("--registry-mirror: the URL must not contain a user name or password")
    scheme, _, rest = (text if "://" in text else f"https://{text}").partition("://")
    host, slash, path = rest.rstrip("/").partition("/")
    if scheme not in {"http", "https"} or not _HOST.fullmatch(host) or not _PATH.fullmatch(path):
        raise InvalidError(f"--registry-mirror {quoted(text)}: expected https://HOST[:PORT][/PATH]")
    return scheme, host, slash + path
