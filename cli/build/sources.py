"""Finds the Dockerfile, the contexts and the secrets of a build on this machine."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path

from cli.build.directory import Directory, key_of
from cli.build.options import STDIN, BuildOptions, Secret, is_remote
from cli.errors import CommandError
from proto.deployments.buildwire import (
    DOCKERFILE_BYTES_MAX,
    PIECE_BYTES,
    SECRET_BYTES_MAX,
    is_archive,
)
from proto.deployments.dockerignore import DockerIgnore
from proto.text import system_reason

_IGNORE_FILE = ".dockerignore"
_TAR_HEADER_BYTES = 512


class Sources:
    """The inputs of one build. All that can be checked before it starts has been checked.

    Attributes:
        dockerfile: its content; None if the builder finds it in an archive or a remote context.
        remote: the context's URL, `-` for an archive on standard input, or "".
        directories: the contexts on this machine by name, "" being the build context. One that is
            not here is empty.
        contexts: the named contexts, as the builder gets them.
    """

    def __init__(self, options: BuildOptions) -> None:
        """Read the Dockerfile, the ignore files and the secrets.

        Raises:
            CommandError: one of them, or a context, is missing or cannot be read.
        """
        self.dockerfile: bytes | None = options.dockerfile_inline.encode() or None
        self.dockerfile_name = Path(options.dockerfile).name or "Dockerfile"
        self.remote = ""
        self.directories: dict[str, Directory] = {}
        self.keys: dict[str, str] = {}
        self.contexts: dict[str, str] = {}
        self.secrets = {name: _secret(name, where) for name, where in options.secrets.items()}
        self._archive_start = b""
        if options.dockerfile == STDIN:
            if options.context == STDIN:
                raise CommandError("standard input cannot be both the context and the Dockerfile")
            self.dockerfile, self.dockerfile_name = _from_stdin(b""), "Dockerfile"
        if options.context == STDIN:
            self._take_stdin(options)
        elif is_remote(options.context) and not Path(options.context).is_dir():
            self._take_remote(options.context, options.dockerfile)
        else:
            self._take_directory(options)
        for name, source in options.contexts.items():
            is_local = not is_remote(source) and "://" not in source
            self.contexts[name] = f"local:{name}" if is_local else source
            if is_local:
                self._add(name, _checked_directory(source), ())

    def _take_stdin(self, options: BuildOptions) -> None:
        start = sys.stdin.buffer.read(_TAR_HEADER_BYTES)
        if is_archive(start):
            self._archive_start = start
            self._take_remote(STDIN, options.dockerfile)
        elif options.dockerfile or self.dockerfile is not None:
            raise CommandError("both standard input and --file name a Dockerfile: use one of them")
        else:
            self.dockerfile = _from_stdin(start)

    def _take_remote(self, remote: str, dockerfile: str) -> None:
        self.remote = remote
        if self.dockerfile is None and Path(dockerfile).is_absolute():
            self.dockerfile = _read(Path(dockerfile), "the Dockerfile", DOCKERFILE_BYTES_MAX)
        elif self.dockerfile is None:
            self.dockerfile_name = dockerfile or "Dockerfile"

    def _take_directory(self, options: BuildOptions) -> None:
        root = _checked_directory(options.context)
        if self.dockerfile is not None:
            self._add("", root, ())
            return
        path = Path(options.dockerfile) if options.dockerfile else root / "Dockerfile"
        if not options.dockerfile and not path.exists() and (root / "dockerfile").exists():
            path = root / "dockerfile"
        self.dockerfile = _read(path, "the Dockerfile", DOCKERFILE_BYTES_MAX)
        self.dockerfile_name = path.name
        self._add("", root, (Path(f"{path}{_IGNORE_FILE}"),))

    def _add(self, name: str, root: Path, preferred: tuple[Path, ...]) -> None:
        ignored = DockerIgnore.parse(b"")
        for path in (*preferred, root / _IGNORE_FILE):
            if path.is_file():
                content = _read(path, "the ignore file", DOCKERFILE_BYTES_MAX)
                ignored = DockerIgnore.parse(content, str(path))
                break
        self.directories[name] = Directory(str(root), ignored)
        self.keys[name] = key_of(str(root))

    def archive(self) -> Iterator[bytes]:
        """Yield the archive on standard input, once."""
        if self.remote == STDIN:
            yield self._archive_start
            while data := sys.stdin.buffer.read(PIECE_BYTES):
                yield data


def _checked_directory(path: str) -> Path:
    if not path or not Path(path).is_dir():
        reason = "is not a directory" if path and Path(path).exists() else "not found"
        raise CommandError(f'unable to prepare context: path "{path}" {reason}')
    return Path(path)


def _from_stdin(start: bytes) -> bytes:
    data = start + sys.stdin.buffer.read(DOCKERFILE_BYTES_MAX + 1)
    return _limited(data, "the Dockerfile", DOCKERFILE_BYTES_MAX)


def _read(path: Path, what: str, bytes_max: int) -> bytes:
    try:
        with path.open("rb") as file:
            return _limited(file.read(bytes_max + 1), f"{what} {path}", bytes_max)
    except OSError as error:
        raise CommandError(f"cannot read {what} {path}: {system_reason(error)}") from error


def _limited(data: bytes, what: str, bytes_max: int) -> bytes:
    if len(data) > bytes_max:
        raise CommandError(f"{what} is larger than {bytes_max} bytes")
    return data


def _secret(name: str, secret: Secret) -> bytes:
    if secret.value is not None:
        return _limited(os.fsencode(secret.value), f"the secret {name}", SECRET_BYTES_MAX)
    if secret.file:
        return _read(Path(secret.file), f"the secret {name} in", SECRET_BYTES_MAX)
    value = os.environb.get(os.fsencode(secret.variable))
    if value is None:
        raise CommandError(f"cannot read the secret {name}: {secret.variable} is not set")
    return _limited(value, f"the secret {name}", SECRET_BYTES_MAX)
