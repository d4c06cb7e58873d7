"""Tells whoever started `swarmd` why it exits. It needs only the standard library."""

from __future__ import annotations

import errno
import os
import sys
import traceback
from types import ModuleType
from typing import NoReturn

from node.install.requirements import REINSTALL, module_problem
from proto.errors import SwarmError

_STDERR = 2
_ELSEWHERE = "or choose another location with --state-dir, --run-dir or --host"
_REMEDIES = {
    errno.EROFS: f"mount it read-write, {_ELSEWHERE}",
    errno.EACCES: f"check its permissions and that swarmd runs as root, {_ELSEWHERE}",
    errno.EPERM: "swarmd needs root with all capabilities; in a container, use --privileged",
    errno.ENOSPC: f"free some space, {_ELSEWHERE}",
    errno.EDQUOT: f"free some space, {_ELSEWHERE}",
    errno.EEXIST: f"move that file away, {_ELSEWHERE}",
    errno.ENOTDIR: f"a component of that path is a file: move it away, {_ELSEWHERE}",
    errno.EISDIR: f"move that directory away, {_ELSEWHERE}",
    errno.ENAMETOOLONG: "choose a shorter path",
    errno.EMFILE: "raise the limit of open files (ulimit -n)",
}
_TRACEBACK = "SWARM_DEBUG=1 shows the traceback"


def is_journal() -> bool:
    """Tell whether standard error leads to systemd's journal. Source: systemd.exec(5)."""
    try:
        found = os.fstat(_STDERR)
    except OSError:
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{found.st_dev}:{found.st_ino}"


def fail(message: str, code: int = 1) -> NoReturn:
    """Print an error, with that priority in the journal, and exit."""
    priority = "<3>" if is_journal() else ""
    sys.stderr.writelines(f"{priority}swarmd: {line}\n" for line in message.splitlines())
    sys.exit(code)


def explain(error: BaseException) -> str:
    """Say what an exception that ends the daemon means, and what to do."""
    match error:
        case BaseExceptionGroup(exceptions=[first, *_]):
            return explain(first)
        case SwarmError():
            return error.message
        case ImportError():
            return module_problem(error.name or "of a dependency", error.msg).text
        case AttributeError(obj=ModuleType(__name__=module), name=name):
            is_python = module.partition(".")[0] in sys.stdlib_module_names
            remedy = "install Swarm with your distribution's python3" if is_python else REINSTALL
            return f"{module}.{name} is missing in the Python at {sys.executable}; {remedy}"
        case OSError():
            place = f"cannot use {error.filename}: " if error.filename else ""
            remedy = _REMEDIES.get(error.errno or 0, _TRACEBACK)
            return f"{place}{error.strerror or error}; {remedy}"
        case _:
            frames = traceback.extract_tb(error.__traceback__)
            place = f" in {frames[-1].filename}:{frames[-1].lineno}" if frames else ""
            return (
                f"internal error{place}: {type(error).__name__}: {error}\n"
                f"If a dependency was changed, {REINSTALL}. Otherwise report it; {_TRACEBACK}"
            )
