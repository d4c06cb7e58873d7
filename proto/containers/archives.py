"""The archives of a task: files and folders that travel in secrets. Pure.

An archive is a tar.gz of files, folders and symbolic links, whose top entry is `ROOT_NAME`. It is
split into secrets, which the service references under their own names. A container label lists the
archives, so that they survive any client's update of the service.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from proto.errors import InvalidError

ARCHIVES_LABEL = "swarm.archives"
WRITABLE_LABEL = "swarm.archives.writable"
"""Lists the targets of the key files that a task may change in its memory, one in each line.

It is apart from `ARCHIVES_LABEL`, so that a task from release 0.4 need not be replaced to get it.
"""
ROOT_NAME = "content"
# Both limits count all archives of a task together.
UNPACKED_BYTES_MAX = 64 * 1024 * 1024
ENTRIES_MAX = 20_000
KEPT_ID = "kept"
"""The user or group name of an entry whose ID counts. Others get those of the container's user."""
ROLE_HEADER = "SWARM.role"
IGNORED, ONCE, KEPT = "ignored", "once", "kept"
"""The roles of files. A working copy never deletes the first, and gets the second only while it has
no data. A task's version of the third stays, and is no conflict."""


class Archive(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A file or folder for a task.

    Attributes:
        target: its path in the container.
        parts: the names of the secrets that hold it, in order; none for an empty folder.
        is_seed: whether it is the first content of the named volume at `target`, instead of a
            read-only mount.
        is_copy: whether that volume is a working copy, into which each task merges it.
        replaced: the paths in a copy at which an edit replaces what a task has written.
    """

    target: str
    parts: tuple[str, ...]
    is_seed: bool = False
    is_copy: bool = False
    replaced: tuple[str, ...] = ()


def format_archives(archives: Iterable[Archive]) -> str:
    """Return the value of `ARCHIVES_LABEL`."""
    return msgspec.json.encode(tuple(archives)).decode()


def parse_archives(labels: Mapping[str, str]) -> tuple[Archive, ...]:
    """Return the archives that a container's labels list.

    Raises:
        InvalidError: the label is malformed.
    """
    if ARCHIVES_LABEL not in labels:
        return ()
    try:
        return msgspec.json.decode(labels[ARCHIVES_LABEL], type=tuple[Archive, ...])
    except msgspec.MsgspecError as error:
        raise InvalidError(
            f"invalid container label {ARCHIVES_LABEL}: {error}; deploy the stack again"
        ) from error
