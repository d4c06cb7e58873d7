"""Makes the memory reservations of containers effective on cgroup v2.

The kernel caps a cgroup's `memory.low` by that of its parent, so the parent of the containers gets
the sum of theirs. It must not get more: with systemd's mount option `memory_recursiveprot`, the
rest would protect containers without a reservation at the expense of the host's own programs.

Source: the kernel's Documentation/admin-guide/cgroup-v2.rst, "memory.low".
"""

from __future__ import annotations

import threading
from pathlib import Path

import structlog

from proto.errors import reason_of
from worker.runtime.linux.cgroups import Layout

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_FILE = "memory.low"


class ParentProtection:
    """The `memory.low` of the containers' parent cgroup. Methods block, and are thread-safe."""

    def __init__(self, layout: Layout, parent: str) -> None:
        """Cover the containers of an earlier daemon; `parent` is a path such as `/swarm`."""
        self._root = layout.roots[0]
        self._parent = self._root / parent.lstrip("/")
        # Version 1 has no such file, and neither has the root, which caps nothing.
        self._is_needed = layout.version != 1 and self._parent != self._root
        self._lock = threading.Lock()
        if self._is_needed and self._total():
            self.update()

    def covers(self, cgroup: str) -> bool:
        """Tell whether a cgroup is a child of the parent, and has a reservation."""
        directory = self._root / cgroup.lstrip("/")
        return self._is_needed and directory.parent == self._parent and bool(_reserved(directory))

    def update(self) -> None:
        """Write the sum of the reservations. A failure is logged, and stops no container."""
        with self._lock:
            try:
                (self._parent / _FILE).write_text(str(self._total()))
            except OSError as error:
                log.warning(
                    "memory_not_protected", cgroup=str(self._parent), error=reason_of(error)
                )

    def _total(self) -> int:
        return sum(map(_reserved, self._parent.glob("*/")))


def _reserved(cgroup: Path) -> int:
    try:
        text = (cgroup / _FILE).read_text().strip()
    except OSError:  # It was removed meanwhile, or has no memory controller.
        return 0
    return int(text) if text.isdecimal() else 0
