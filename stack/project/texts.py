"""A project of which only some text files are known, as when they are pasted. Pure."""

from __future__ import annotations

import posixpath
import stat
from collections.abc import Mapping

from stack.project.archive import Entry

_FOLDER = stat.S_IFDIR | 0o755


class TextFolder:
    """A `stack.project.archive.Folder` in memory. A text that begins with `#!` is executable."""

    def __init__(self, texts: Mapping[str, str]) -> None:
        """Take the texts by their absolute, normalized paths."""
        self._contents = {path: text.encode() for path, text in texts.items()}

    def find(self, path: str) -> Entry | None:
        """Describe a file, or a folder that has one."""
        if (data := self._contents.get(path)) is not None:
            return Entry("", stat.S_IFREG | (0o755 if data[:2] == b"#!" else 0o644), len(data))
        return Entry("", _FOLDER) if self._list_names(path) else None

    def _list_names(self, path: str) -> set[str]:
        inside = (file for file in self._contents if file.startswith(f"{path}/"))
        return {file[len(path) + 1 :].partition("/")[0] for file in inside}

    def list_children(self, path: str) -> list[Entry]:
        """Describe what is in a folder."""
        found = ((name, self.find(posixpath.join(path, name))) for name in self._list_names(path))
        return [entry._replace(name=name) for name, entry in found if entry]

    def read(self, path: str, size: int) -> bytes:
        """Return the content of a file."""
        return self._contents[path][:size]
