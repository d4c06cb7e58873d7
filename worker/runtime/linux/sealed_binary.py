"""Gives containers' processes a copy of the runtime that nobody can write to.

A process in a container may reach the program that started it by /proc/PID/exe, and could replace
the file on the node. So crun begins each time by mounting itself read-only and executing itself
again, which takes longer than many a step of a start. It does not if its file cannot be changed: a
sealed file in memory. The daemon makes that once.

Source: CVE-2019-5736; crun `src/libcrun/cloned_binary.c`; memfd_create(2), fcntl(2).
"""

from __future__ import annotations

import os
from pathlib import Path

import structlog

from proto.errors import reason_of
from proto.system import linux

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# crun has half a megabyte. A program of many would take more memory than it saves time.
_BYTES_MAX = 4 << 20
_COPY_BYTES = 1 << 20


class SealedProgram:
    """A sealed copy of a program.

    Attributes:
        path: leads to the copy until `close`, and has the program's name. If the program is large,
            or the kernel refuses, it is the program itself.
    """

    def __init__(self, program: str, directory: Path) -> None:
        """Make the copy; `directory` gets the path to it."""
        self.path = program
        self._copy = -1
        path = directory / "bin" / Path(program).name
        try:
            if Path(program).stat().st_size > _BYTES_MAX:
                return
            self._copy = _copied(program)
            path.parent.mkdir(mode=0o700, exist_ok=True)
            new = path.with_name(path.name + ".new")
            new.unlink(missing_ok=True)
            new.symlink_to(f"/proc/{os.getpid()}/fd/{self._copy}")
            new.replace(path)
        except OSError as error:
            log.info("runtime_not_sealed", program=program, reason=reason_of(error))
            self.close()
        else:
            self.path = str(path)

    def close(self) -> None:
        """Give up the copy."""
        if self._copy >= 0:
            os.close(self._copy)
            self._copy = -1


def _copied(program: str) -> int:
    """Return the descriptor of a sealed copy."""
    copy = linux.memfd_create(Path(program).name, is_sealable=True)
    try:
        with Path(program).open("rb") as file:
            while data := file.read(_COPY_BYTES):
                while data:
                    data = data[os.write(copy, data) :]
        os.fchmod(copy, 0o500)
        linux.seal(copy)
    except OSError:
        os.close(copy)
        raise
    return copy
