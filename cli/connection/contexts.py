"""The contexts of Docker's client: named clusters, each with an address and certificates.

They are in `~/.docker/contexts`. A context's directories are named by the digest of its name:
`meta/DIGEST/meta.json` describes it, and `tls/DIGEST/docker` has its certificates. What `swarm`
does not know of a description is kept.

Source of the format: docker/cli cli/context/store/doc.go.
"""

from __future__ import annotations

import hashlib
import json
import re
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from cli.connection.dockerconfig import folder
from cli.connection.endpoint import DEFAULT_CONTEXT, DaemonAddress
from cli.errors import CommandError
from cli.files.privatefile import write_private

DOCKER = "docker"
"""The name of the endpoint of the Engine API."""
TLS_FILES = ("ca.pem", "cert.pem", "key.pem")
_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.+-]+")
_META_MODE = 0o644


class StoredContext(NamedTuple):
    """A stored context.

    Attributes:
        name: its name.
        meta: the description, as Docker's client writes it.
        tls: the certificates and keys by endpoint and file name.
    """

    name: str
    meta: dict[str, Any]
    tls: dict[str, dict[str, bytes]]

    @property
    def host(self) -> str:
        """The address of the daemon; "" if the context has none."""
        return str(self.docker.get("Host") or "")

    @property
    def docker(self) -> dict[str, Any]:
        """The description of the endpoint for the Engine API."""
        found = (self.meta.get("Endpoints") or {}).get(DOCKER)
        return found if isinstance(found, dict) else {}

    @property
    def description(self) -> str:
        """What the user has written about the context."""
        return str((self.meta.get("Metadata") or {}).get("Description") or "")


def check_name(name: str) -> None:
    """Refuse a name that a context cannot have.

    Raises:
        CommandError: the message has the rule, as that of Docker's client.
    """
    if name == DEFAULT_CONTEXT:
        raise CommandError(f'"{name}" is a reserved context name')
    if not _NAME.fullmatch(name):
        raise CommandError(
            f'context name "{name}" is invalid, names are validated against regexp '
            f'"^{_NAME.pattern}$"'
        )


def meta_folder(name: str) -> Path:
    """Return the directory with a context's description."""
    return folder() / "contexts" / "meta" / _digest(name)


def tls_folder(name: str) -> Path:
    """Return the directory with a context's certificates."""
    return folder() / "contexts" / "tls" / _digest(name)


def _digest(name: str) -> str:
    return hashlib.sha256(name.encode()).hexdigest()


def names() -> list[str]:
    """Return the names of all stored contexts, sorted."""
    found = []
    for path in (folder() / "contexts" / "meta").glob("*/meta.json"):
        try:
            found.append(str(json.loads(path.read_text())["Name"]))
        except OSError, ValueError, KeyError, TypeError:
            continue  # Docker's client does not list it either.
    return sorted(found)


def exists(name: str) -> bool:
    """Tell whether there is a context with this name."""
    return (meta_folder(name) / "meta.json").exists()


def read(name: str) -> StoredContext:
    """Return a context with its certificates.

    Raises:
        CommandError: there is no such context, or it cannot be read.
    """
    path = meta_folder(name) / "meta.json"
    try:
        meta = json.loads(path.read_text())
        tls = {
            endpoint.name: {file.name: file.read_bytes() for file in sorted(endpoint.iterdir())}
            for endpoint in sorted(tls_folder(name).glob("*"))
            if endpoint.is_dir()
        }
    except FileNotFoundError:
        raise CommandError(
            f'context "{name}": context not found; list contexts with: swarm context ls'
        ) from None
    except (OSError, ValueError) as error:
        raise CommandError(f'context "{name}" cannot be read: {error}') from error
    if not isinstance(meta, dict):
        raise CommandError(f'context "{name}" cannot be read: {path} is not a JSON object')
    return StoredContext(name, meta, tls)


def endpoint_in(name: str) -> DaemonAddress:
    """Return the endpoint of the daemon in a context.

    Raises:
        CommandError: as `read`; or the context has no address.
    """
    found = read(name)
    if not found.host:
        raise CommandError(
            f'context "{name}" has no address: set one with: swarm context update {name} --host '
            "tcp://HOST:2377"
        )
    is_verified = not found.docker.get("SkipTLSVerify")
    has_tls = bool(found.tls.get(DOCKER)) or not is_verified or found.host.startswith("https:")
    is_remote = found.host.startswith("ssh://") or (has_tls and is_verified)
    address = DaemonAddress(found.host, str(tls_folder(name) / DOCKER), has_tls, is_verified)
    return address._replace(context=name * is_remote)


def write(context: StoredContext) -> None:
    """Store a context in the place of one with the same name.

    The description is written last, so that no command finds a context without its certificates.

    Raises:
        CommandError: the files cannot be written.
    """
    tls, meta = tls_folder(context.name), meta_folder(context.name)
    try:
        for endpoint, files in context.tls.items():
            for file, data in files.items():
                write_private(tls / endpoint / file, data)
        for path in tls.glob("*/*"):
            if path.name not in context.tls.get(path.parent.name, {}):
                path.unlink()
        for endpoint_folder in tls.glob("*"):
            if endpoint_folder.name not in context.tls:
                endpoint_folder.rmdir()
        meta.mkdir(parents=True, exist_ok=True)
        text = json.dumps(context.meta, separators=(",", ":"), ensure_ascii=False)
        write_private(meta / "meta.json", text.encode(), mode=_META_MODE)
    except OSError as error:
        raise CommandError(f'saving context "{context.name}": {error}') from error


def remove(name: str) -> None:
    """Remove a context with its certificates; the description goes first.

    Raises:
        CommandError: the files cannot be removed.
    """
    try:
        for path in (meta_folder(name), tls_folder(name)):
            if path.exists():
                shutil.rmtree(path)
    except OSError as error:
        raise CommandError(f'removing context "{name}": {error}') from error


def made(
    name: str,
    host: str,
    certificates: Mapping[str, bytes],
    *,
    description: str = "",
    is_verified: bool = True,
) -> StoredContext:
    """Return a new context, which is not stored yet."""
    meta = {
        "Name": name,
        "Metadata": {"Description": description} if description else {},
        "Endpoints": {DOCKER: {"Host": host, "SkipTLSVerify": not is_verified}},
    }
    return StoredContext(name, meta, {DOCKER: dict(certificates)} if certificates else {})
