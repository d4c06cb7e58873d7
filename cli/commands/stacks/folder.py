"""Reads a project's folder on this machine."""

from __future__ import annotations

import errno
import os
import shutil
import stat
import subprocess
import sys
from pathlib import Path

from stack.project.archive import Entry

OUTSIDE = "it is outside the repository"


def is_inside(root: Path, path: str) -> bool:
    """Tell whether an absolute path stays in a resolved folder, with all links followed."""
    if "\0" in path or not Path(path).is_absolute():
        return False
    # The kernel resolves it: `realpath` takes a link for a file once the path is very long.
    try:
        descriptor = os.open(path, os.O_PATH | os.O_CLOEXEC)
    except OSError:  # It cannot be read either. Whether a file outside exists must not show.
        return Path(os.path.realpath(path)).is_relative_to(root)
    try:
        return Path(f"/proc/self/fd/{descriptor}").readlink().is_relative_to(root)
    except OSError:
        return False
    finally:
        os.close(descriptor)


class Person:
    """Who runs this command. Under sudo, that is both root and the user who has called it."""

    def __init__(self) -> None:
        """Read the IDs of the process."""
        self._groups = {0: 0} if sys.platform == "win32" else {os.geteuid(): os.getegid()}
        uid, gid = (os.environ.get(name, "") for name in ("SUDO_UID", "SUDO_GID"))
        if 0 in self._groups and uid.isdecimal() and gid.isdecimal():
            self._groups[int(uid)] = int(gid)

    def find_owner(self, status: os.stat_result) -> tuple[int, int]:
        """Return the user and the group of a file, with -1 for this person's own."""
        group = self._groups.get(status.st_uid)
        return (
            status.st_uid if group is None else -1,
            -1 if status.st_gid == group else status.st_gid,
        )


class LocalFolder:
    """A `stack.project.archive.Folder` on the disk."""

    def __init__(self, root: str = "") -> None:
        """With `root`, which nothing changes meanwhile, no path outside it is read."""
        self._root = Path(os.path.realpath(root)) if root else None
        self._person = Person()

    def _check(self, path: str) -> Path:
        if "\0" in path:
            raise OSError(errno.EINVAL, "its name has a null byte")
        if self._root is not None and not is_inside(self._root, path):
            raise OSError(errno.EXDEV, OUTSIDE)
        return Path(path)

    def find(self, path: str) -> Entry | None:
        """Describe what a path leads to; None if it does not exist."""
        try:
            return self._describe("", self._check(path).stat())
        except FileNotFoundError:
            if os.path.lexists(path):
                raise OSError(errno.ENOLINK, "it is a link that leads nowhere") from None
            return None

    def list_children(self, path: str) -> list[Entry]:
        """Describe what is in a folder, without following links."""
        found = []
        with os.scandir(self._check(path)) as children:
            for child in children:
                link = os.readlink(child) if child.is_symlink() else ""  # noqa: PTH115 -- as it is
                found.append(self._describe(child.name, child.stat(follow_symlinks=False), link))
        return found

    def read(self, path: str, size: int) -> bytes:
        """Return the content of a file, unless it is being written."""
        with self._check(path).open("rb") as file:
            data = file.read(size + 1)
        if len(data) != size:
            raise OSError(errno.EAGAIN, "it changed while it was read", path)
        return data

    def _describe(self, name: str, status: os.stat_result, link: str = "") -> Entry:
        entry = Entry(name, status.st_mode, status.st_size * stat.S_ISREG(status.st_mode), link)
        if self._root is not None:
            return entry  # Git has no owners.
        uid, gid = self._person.find_owner(status)
        return entry._replace(uid=uid, gid=gid)

    def list_ignored(self, path: str) -> set[str] | None:
        """Return the files below a path that git ignores, relative to it; None outside git."""
        if self._root is not None:
            return set()
        if not (program := shutil.which("git")):
            return None
        folder, name = (path, ".") if Path(path).is_dir() else os.path.split(path)
        options = ("-c", "core.fsmonitor=false", "--literal-pathspecs", "-C", folder, "ls-files")
        ran = subprocess.run(
            [program, *options, "-z", "--others", "--ignored", "--exclude-standard", "--", name],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=False,
        )
        found = {os.fsdecode(item) for item in ran.stdout.split(b"\0") if item}
        return None if ran.returncode else found if name == "." else {"" for _ in found}
