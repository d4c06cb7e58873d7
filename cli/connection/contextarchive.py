"""Contexts as archives, in which they travel from one machine to another. Pure.

An archive has `meta.json` and `tls/ENDPOINT/FILE`. It is a tar archive, or a zip archive that
somebody made by hand. Source of the format: docker/cli cli/context/store/store.go.
"""

from __future__ import annotations

import io
import json
import tarfile
import zipfile
from collections.abc import Iterator

from cli.connection.contexts import StoredContext
from cli.errors import CommandError

ARCHIVE_BYTES_MAX = 10 * 1024 * 1024
_META = "meta.json"
_META_MODE = 0o644
_FILE_MODE = 0o600
_DIRECTORY_MODE = 0o700
_TLS_PARTS = 3


def packed(context: StoredContext) -> bytes:
    """Return a context as a tar archive; it has the private keys."""
    packing = io.BytesIO()
    with tarfile.open(fileobj=packing, mode="w", format=tarfile.PAX_FORMAT) as archive:

        def add(name: str, file_data: bytes | None, mode: int) -> None:
            entry = tarfile.TarInfo(name)
            entry.mode = mode
            if file_data is None:
                entry.type = tarfile.DIRTYPE
                archive.addfile(entry)
            else:
                entry.size = len(file_data)
                archive.addfile(entry, io.BytesIO(file_data))

        add(_META, json.dumps(context.meta, separators=(",", ":")).encode(), _META_MODE)
        add("tls", None, _DIRECTORY_MODE)
        for endpoint, files in context.tls.items():
            add(f"tls/{endpoint}", None, _DIRECTORY_MODE)
            for file, file_data in files.items():
                add(f"tls/{endpoint}/{file}", file_data, _FILE_MODE)
    return packing.getvalue()


def unpacked(name: str, data: bytes) -> StoredContext:
    """Read a context from an archive, and give it a name.

    Raises:
        CommandError: the data is no archive, is too large, or has other files than a context.
    """
    meta: object = None
    tls: dict[str, dict[str, bytes]] = {}
    try:
        for path, file_data in _files(data):
            parts = path.removeprefix("./").split("/")
            if parts == [_META]:
                meta = json.loads(file_data)
            elif len(parts) == _TLS_PARTS and parts[0] == "tls" and not {"", ".", ".."} & {*parts}:
                tls.setdefault(parts[1], {})[parts[2]] = file_data
            else:
                raise CommandError(f"unexpected file in context archive: {path[:100]!r}")
    except (tarfile.TarError, zipfile.BadZipFile, ValueError, EOFError, RuntimeError) as error:
        raise CommandError(f"not a valid context archive: {error}") from error
    if not isinstance(meta, dict):
        raise CommandError(f"not a valid context archive: {_META} is missing")
    return StoredContext(name, {**meta, "Name": name}, tls)


def _files(data: bytes) -> Iterator[tuple[str, bytes]]:
    """Yield the path and the content of each file, leaving out links and devices."""
    left = ARCHIVE_BYTES_MAX
    if data.startswith(b"PK"):
        with zipfile.ZipFile(io.BytesIO(data)) as archive:
            for entry in archive.infolist():
                left -= entry.file_size
                _check_size(left)
                if not entry.is_dir():
                    yield entry.filename, archive.read(entry)
        return
    # Docker's client leaves out the filling after the last file, and the end of the archive.
    complete = data + bytes(-len(data) % tarfile.BLOCKSIZE + 2 * tarfile.BLOCKSIZE)
    with tarfile.open(fileobj=io.BytesIO(complete if data else b""), mode="r:") as tar:
        for member in tar:
            left -= member.size
            _check_size(left)
            if member.isreg() and member.offset_data + member.size > len(data):
                raise CommandError("the archive is incomplete: copy it again")
            file = tar.extractfile(member) if member.isreg() else None
            if file is not None:
                yield member.name, file.read()


def _check_size(left: int) -> None:
    if left < 0:
        raise CommandError(f"the archive is larger than {ARCHIVE_BYTES_MAX >> 20} MiB")
