"""Replacing the whole content of a file in one step; the call blocks for the disk."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from pathlib import Path

from disk.files import Files, RealFiles, write_all

TEMPORARY = ".tmp"


def replace_file(
    path: Path,
    data: bytes | Iterable[bytes],
    *,
    files: Files | None = None,
    mode: int = 0o600,
    temporary: Path | None = None,
) -> None:
    """Replace a file's content so that a crash leaves either the old or the new content.

    The new content is durable when the function returns.

    Args:
        path: the file, which need not exist.
        data: the new content, whole or in parts.
        files: the file system; the machine's own if not given.
        mode: the file's permissions.
        temporary: the path to which the content is written first, on the same file system; by
            default `path` with `.tmp` added. An existing file there is removed.

    Raises:
        OSError: the disk failed. The file has its old content, or, if only the last step (the
            sync of the directory) failed, perhaps the new one.
    """
    files = files or RealFiles()
    partial = temporary or path.with_name(path.name + TEMPORARY)
    if files.exists(partial):
        files.remove(partial)
    file = files.create(partial, mode)
    try:
        write_all(file, [data] if isinstance(data, bytes) else data)
        file.sync()
        file.close()
        files.rename(partial, path)
    except OSError:
        with contextlib.suppress(OSError):  # the first error is the one that the caller needs
            file.close()
        with contextlib.suppress(OSError):
            files.remove(partial)
        raise
    files.sync_directory(path.parent)
