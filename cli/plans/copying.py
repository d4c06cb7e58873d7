"""Decides where `swarm cp` puts files, by the rules of Docker's client. Pure."""

from __future__ import annotations

import copy
import posixpath
import tarfile
from typing import Literal, NamedTuple

from cli.errors import CommandError
from proto.text import quoted

Kind = Literal["missing", "file", "directory"]


def split_target(text: str) -> tuple[str, str]:
    """Split `TARGET:PATH`; the target is "" for a path of this machine."""
    target, colon, path = text.partition(":")
    is_local = not colon or text.startswith((".", "/"))
    return ("", text) if is_local else (target, path)


class CopyPlace(NamedTuple):
    """Where a copy goes: a directory that exists, and the name there; "" for its own content."""

    directory: str
    name: str


def is_content(source: str) -> bool:
    """Tell whether the path of a directory means its content, as `/.` at the end says."""
    return not source.strip("/") or posixpath.basename(source) in {".", ".."}


def place_of(source: str, destination: str, *, is_directory: bool, kind: Kind) -> CopyPlace:
    """Return where a copy goes.

    Args:
        source: its path. If it ends in `/.`, the content of the directory is copied.
        destination: the path that the user named.
        is_directory: whether the source is a directory.
        kind: what the destination is.

    Raises:
        CommandError: the source cannot go there.
    """
    if kind == "directory":
        if is_directory and is_content(source):
            return CopyPlace(destination, "")
        return CopyPlace(destination, posixpath.basename(posixpath.normpath(source)))
    if kind == "file" and is_directory:
        raise CommandError(f"cannot copy a directory to {quoted(destination)}, which is a file")
    if not is_directory and destination.endswith("/"):
        raise CommandError(f"no such directory: {quoted(destination)}")
    whole = posixpath.normpath(destination)
    return CopyPlace(posixpath.dirname(whole) or ".", posixpath.basename(whole))


class CopiedEntries:
    """Gives the entries of a container's archive their names on this machine.

    The container may be hostile. So no entry leads out of the directory, be it by its name or by a
    link that came before it. Files belong to the user, as everything that he makes.
    """

    def __init__(self, name: str, *, is_content: bool) -> None:
        """Begin an archive.

        Args:
            name: the name that its first entry gets; "" for the directory itself.
            is_content: whether the source is the content of a directory, so that the names in the
                archive do not begin with a name of its own.
        """
        self._top = (name,) if name else ()
        self._skipped = 0 if is_content else 1
        self._links: set[tuple[str, ...]] = set()
        self._files: set[tuple[str, ...]] = set()

    def __call__(self, member: tarfile.TarInfo, _directory: str) -> tarfile.TarInfo | None:
        """Return an entry with its new name; None for one that is left out.

        These are devices, and a directory that exists.

        Raises:
            CommandError: the entry is refused.
        """
        parts = self._renamed(member.name)
        if any(parts[:end] in self._links for end in range(1, len(parts) + 1)):
            raise CommandError(
                "the archive would write through one of its own symbolic links: "
                f"{quoted(member.name)}"
            )
        target = member.linkname
        if member.islnk():
            original = self._renamed(target)
            if original not in self._files:
                raise CommandError(
                    "the archive has a hard link to a file that it does not contain: "
                    f"{quoted(target)}"
                )
            target = "/".join(original)
        elif member.issym():
            self._links.add(parts)
        elif member.isfile():
            self._files.add(parts)
        elif not member.isdir() or not parts:
            return None
        entry = copy.copy(member)
        entry.name, entry.linkname, entry.mode = "/".join(parts), target, member.mode & 0o1777
        entry.uid, entry.gid, entry.uname, entry.gname = -1, -1, "", ""  # The owner is not changed.
        return entry

    def _renamed(self, name: str) -> tuple[str, ...]:
        parts = tuple(part for part in name.split("/") if part not in {"", "."})
        if ".." in parts:
            raise CommandError(
                f"the archive has a path outside the destination directory: {quoted(name)}"
            )
        return self._top + parts[self._skipped :]
