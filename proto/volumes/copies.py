"""Working copies: the volumes in which tasks get the files of a project that they may write to.

A copy is named after its path in the project and its first content. So an edit gives new tasks a
new copy, until a task has written to one: that one stays, and edits are merged into it. Pure.
"""

from __future__ import annotations

import hashlib
import posixpath
import re
from collections.abc import Callable, Collection, Iterable

from proto.errors import InvalidError
from proto.objects import Mount
from proto.text import quoted

COPY_LABEL = "swarm.volume.copy"
"""Of the mount and the volume of a working copy."""
FILE, FOLDER = "file", "folder"
"""The subpaths of a copy's content, by its type."""
DIRECTORY = "directory"
"""The digest of a folder."""
LOG_ENDINGS = ("-wal", "-shm", "-journal", ".wal")
"""What a database adds to its name for the files beside it."""
LISTED_MAX = 20_000
"""How many paths that tasks have created a node lists."""

_NAME = re.compile(r"(.+-[0-9a-f]{8})-[0-9a-f]{8}")


def is_copy(mount: Mount) -> bool:
    """Tell whether a mount is that of a working copy."""
    return COPY_LABEL in mount.volume_labels and bool(find_family(mount.source))


def make_scratch(mount: Mount) -> Mount:
    """Return an anonymous volume for a mount's place; that of a copy gets the project's files."""
    if not is_copy(mount):
        return Mount(target=mount.target)
    return Mount(target=mount.target, volume_no_copy=True, volume_subpath=mount.volume_subpath)


def name_copy(family: str, archive: bytes) -> str:
    """Return the name of a new copy with some content."""
    return f"{family}-{hashlib.sha256(archive).hexdigest()[:8]}"


def find_family(name: str) -> str:
    """Return what the names of all copies of a path begin with; "" if it is no copy's name."""
    found = _NAME.fullmatch(name)
    return found[1] if found else ""


def name_place(name: str) -> str:
    """Return what stands for a volume in a stack's table; all copies of a path are one place."""
    return f"{family}-*" if (family := find_family(name)) else name


def lacks_kept_files(
    files: Collection[str], kept: Collection[str], is_present: Callable[[str], bool]
) -> bool:
    """Tell whether only a copy has some files that git ignores, as after a fresh clone.

    A folder that git ignores as a whole is a build's output, whose former files are no data.
    """
    lacking = sum(not is_present(path) for path in kept)
    return bool(lacking) and (len(kept) < len(files) or lacking == len(kept))


def digest_content(chunks: Iterable[bytes | memoryview], *, is_link: bool = False) -> str:
    """Return the digest of a file's content, or of a link's text."""
    digest = hashlib.sha256(b"link" if is_link else b"file")
    for chunk in chunks:
        digest.update(chunk)
    return digest.hexdigest()[:32]


def check_path(path: str) -> None:
    """Raise `InvalidError` for a name that a manifest cannot have."""
    if (shown := path.encode(errors="replace").decode()) != path:
        raise InvalidError(
            f"the name {quoted(shown)} is not UTF-8: rename the file, or mount it with :ro"
        )


def is_within(path: str, tops: Iterable[str]) -> bool:
    """Tell whether a relative path is one of some others, or below one."""
    return any(top in {"", path} or path.startswith(f"{top}/") for top in tops)


def list_ancestors(path: str) -> list[str]:
    """Return the folders that contain a relative path, the nearest first and "" last."""
    found = []
    while path:
        found.append(path := posixpath.dirname(path))
    return found
