"""The files with a node's certificate, private key and root certificates, replaced together.

The three files have to fit each other, but three files cannot be renamed in one step. Therefore a
change is first written completely to a fourth file with a checksum, `swarm-node.next`, and made
durable. Then the three files are replaced, each by a rename, and the fourth is removed. Whoever
opens the directory and finds the fourth file repeats the last two steps.

| the process stopped | what is opened next |
|---|---|
| before the fourth file had its name | the old three contents |
| later | the new three contents |

Files have mode 0600, the directory 0700.
"""

from __future__ import annotations

import struct
import zlib
from pathlib import Path
from typing import override

import msgspec
import structlog

from disk.files import Files, disk_error
from disk.replace import replace_file
from proto.errors import CorruptError, NotFoundError, SwarmError

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

CERTIFICATE_NAME = "swarm-node.crt"
KEY_NAME = "swarm-node.key"
ROOTS_NAME = "swarm-root-ca.crt"
NEXT_NAME = "swarm-node.next"
_TEMPORARY = ".tmp"

_MAGIC = b"SWMN\x01"
_CRC = struct.Struct(">I")
_FILE_BYTES_MAX = 256 * 1024


class PairFiles(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of the three files; the private key is sealed or in the clear, as on disk."""

    certificate: bytes
    key: bytes
    roots: bytes

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return "PairFiles(hidden)"


def write_next(files: Files, directory: Path, content: PairFiles) -> None:
    """Write a change to the fourth file; from then on `read_files` returns the new contents.

    Raises:
        ResourceExhaustedError, UnavailableError: the disk failed; `read_files` returns the old
            contents, or, if only the last step failed, perhaps the new ones.
    """
    data = _MAGIC + msgspec.msgpack.encode(content)
    try:
        files.make_directory(directory)
        replace_file(directory / NEXT_NAME, data + _CRC.pack(zlib.crc32(data)), files=files)
    except OSError as error:
        raise disk_error(directory, error) from error


def settle(files: Files, directory: Path, content: PairFiles) -> SwarmError | None:
    """Replace the three files by the contents of a change, then remove the fourth file.

    Returns:
        The error that prevented it, for example a full disk, if there was one. The change is
        durable nevertheless: the fourth file takes precedence, and the next call tries again.
    """
    try:
        for name, data in (
            (KEY_NAME, content.key),
            (CERTIFICATE_NAME, content.certificate),
            (ROOTS_NAME, content.roots),
        ):
            replace_file(directory / name, data, files=files)
        files.remove(directory / NEXT_NAME)
        files.sync_directory(directory)
    except OSError as error:
        found = disk_error(directory, error)
        log.warning("certificate_files_not_settled", error=found.message)
        return found
    return None


def read_files(files: Files, directory: Path) -> PairFiles:
    """Read the three contents, and finish a change that a crash interrupted.

    Raises:
        NotFoundError: no certificate is stored.
        CorruptError: a file is missing or damaged.
        ResourceExhaustedError, UnavailableError: the disk failed.
    """
    try:
        return _read_files(files, directory)
    except OSError as error:
        raise disk_error(directory, error) from error


def _read_files(files: Files, directory: Path) -> PairFiles:
    names = files.names(directory)
    for name in names:
        if name.endswith(_TEMPORARY):  # it may hold a key, even one that was not sealed yet
            files.remove(directory / name)
    content = _next(files, directory) if NEXT_NAME in names else None
    if content is not None:
        # The former process may have ended between the file's rename and the directory's sync.
        files.sync_directory(directory)
        settle(files, directory, content)
        return content
    present = [name for name in (CERTIFICATE_NAME, KEY_NAME, ROOTS_NAME) if name in names]
    if not present:
        raise NotFoundError("node certificate", str(directory))
    for name in (CERTIFICATE_NAME, KEY_NAME, ROOTS_NAME):
        if name not in present:
            raise CorruptError(str(directory / name), 0, "the file is missing")
    return PairFiles(
        certificate=_content(files, directory / CERTIFICATE_NAME),
        key=_content(files, directory / KEY_NAME),
        roots=_content(files, directory / ROOTS_NAME),
    )


def remove_files(files: Files, directory: Path) -> None:
    """Remove all these files durably, as far as they exist.

    Raises:
        ResourceExhaustedError, UnavailableError: the disk failed; some files may be left.
    """
    names = files.names(directory)
    # In this order no interrupted removal leaves files that look like complete credentials.
    order = (NEXT_NAME, CERTIFICATE_NAME, KEY_NAME, ROOTS_NAME)
    ours = [name for name in names if name.removesuffix(_TEMPORARY) in order]
    ours.sort(key=lambda name: order.index(name.removesuffix(_TEMPORARY)))
    try:
        for name in ours:
            files.remove(directory / name)
        if ours:
            files.sync_directory(directory)
    except OSError as error:
        raise disk_error(directory, error) from error


def _content(files: Files, path: Path) -> bytes:
    with files.read(path) as stream:
        data = stream.read(_FILE_BYTES_MAX + 1)
    if len(data) > _FILE_BYTES_MAX:
        raise CorruptError(str(path), _FILE_BYTES_MAX, "the file is too large")
    return data


def _next(files: Files, directory: Path) -> PairFiles | None:
    """Read the fourth file, whose change is not complete.

    Returns:
        The new contents. None if the fourth file is damaged and the other three exist: the caller
        then uses those and finds out whether they fit each other. No crash causes such damage.
    """
    path = directory / NEXT_NAME
    try:
        return _decode(path, _content(files, path))
    except CorruptError:
        if all(files.exists(directory / name) for name in (CERTIFICATE_NAME, KEY_NAME, ROOTS_NAME)):
            return None
        raise


def _decode(path: Path, data: bytes) -> PairFiles:
    body, crc = data[: -_CRC.size], data[-_CRC.size :]
    if not body.startswith(_MAGIC) or crc != _CRC.pack(zlib.crc32(body)):
        raise CorruptError(str(path), 0, "the file's checksum does not match")
    try:
        return msgspec.msgpack.decode(body[len(_MAGIC) :], type=PairFiles)
    except msgspec.MsgspecError:
        raise CorruptError(str(path), len(_MAGIC), "the file cannot be decoded") from None
