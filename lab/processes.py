"""Starts the processes of a lab, finds them again, and ends them.

A lab outlives the command that made it, so its processes are identified by process ID and start
time. The start time tells a process from a later one to which the kernel gave the same ID.

A process can also be found by its mark, a variable in its environment which its children inherit.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO, override

import msgspec

from proto.errors import RuntimeFailedError

MARK = "SWARM_LAB_HOLDER"
WAIT_SECONDS_MAX = 20.0
_PR_SET_PDEATHSIG = 1
# The positions of fields in /proc/PID/stat after the command's name. Source: proc(5).
_STATE, _START_TIME = 0, 19


class ProcessRef(msgspec.Struct, frozen=True):
    """Identifies one process. `started` is its start time in clock ticks since the boot."""

    pid: int
    started: int

    @classmethod
    def of(cls, pid: int) -> ProcessRef:
        """Return the reference to a running process.

        Raises:
            RuntimeFailedError: the process has ended already.
        """
        fields = _stat(pid)
        if fields is None:
            raise RuntimeFailedError(f"process {pid} of the lab has exited")
        return cls(pid, int(fields[_START_TIME]))

    @property
    def is_alive(self) -> bool:
        """Return whether the process runs. A zombie does not."""
        fields = _stat(self.pid)
        return (
            fields is not None
            and int(fields[_START_TIME]) == self.started
            and fields[_STATE] not in "ZX"
        )

    def kill(self, number: int = signal.SIGKILL) -> None:
        """Send a signal to the process, unless it has ended."""
        if self.is_alive:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)


def _stat(pid: int) -> list[str] | None:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except FileNotFoundError, ProcessLookupError:
        return None


def spawn(
    command: Sequence[str],
    *,
    mark: str = "",
    dies_with_us: bool,
    environment: Mapping[str, str] | None = None,
    output: IO[bytes] | int = subprocess.DEVNULL,
) -> subprocess.Popen[bytes]:
    """Start a process that does not get the signal of a Ctrl-C in this terminal.

    Args:
        command: the command line.
        mark: a text in the process's environment, by which `marked` finds the process later.
        dies_with_us: whether the kernel ends the process when the calling thread ends.
        environment: the environment of the process; if None, that of this program.
        output: the file for the output and the errors of the process.
    """
    chosen = dict(os.environ if environment is None else environment)
    if mark:
        chosen[MARK] = mark
    return _Lasting(
        command,
        env=chosen,
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=output,
        start_new_session=True,
        preexec_fn=_die_with_parent if dies_with_us else None,
    )


class _Lasting(subprocess.Popen[bytes]):
    """A process that may outlive this program on purpose."""

    @override
    def __del__(self) -> None:
        if self.returncode is None and self.poll() is None:
            # The base class would warn that the process still runs, which is intended.
            self.returncode = 0
        super().__del__()


def _die_with_parent() -> None:
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def marked(prefix: str) -> Iterator[ProcessRef]:
    """Return the processes whose mark begins with a prefix."""
    wanted = f"{MARK}={prefix}".encode()
    for pid in _pids():
        try:
            environment = Path(f"/proc/{pid}/environ").read_bytes()
            if any(entry.startswith(wanted) for entry in environment.split(b"\0")):
                yield ProcessRef.of(pid)
        except OSError, RuntimeFailedError:
            continue  # the process has ended meanwhile


def bearing(mark: str) -> list[ProcessRef]:
    """Return the processes that have exactly this mark."""
    entry = f"{MARK}={mark}".encode()
    found = []
    for pid in _pids():
        with contextlib.suppress(OSError, RuntimeFailedError):  # the process has ended meanwhile
            if entry in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0"):
                found.append(ProcessRef.of(pid))
    return found


def marks(prefix: str) -> set[str]:
    """Return the marks of running processes that begin with a prefix."""
    found = set()
    wanted = f"{MARK}={prefix}".encode()
    for pid in _pids():
        try:
            entries = Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
        except OSError:
            continue  # the process has ended meanwhile
        found |= {
            entry.partition(b"=")[2].decode() for entry in entries if entry.startswith(wanted)
        }
    return found


def first_child(pid: int) -> int | None:
    """Return the first child of a process; None if it has none yet."""
    try:
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    except FileNotFoundError, ProcessLookupError:
        return None
    return int(children[0]) if children else None


def command_name(pid: int) -> str:
    """Return the name of the program that a process runs, "" if there is no process."""
    try:
        return Path(f"/proc/{pid}/comm").read_text().strip()
    except FileNotFoundError, ProcessLookupError:
        return ""


def outer(init_pid: int, inner_pid: int, program: str) -> ProcessRef | None:
    """Find the process that has a certain process ID inside a host.

    Args:
        init_pid: the process ID that the host's init process has on the machine.
        inner_pid: the process ID in the host's PID namespace.
        program: a part of the command line, since another process may have the same ID by now.
    """
    try:
        space = Path(f"/proc/{init_pid}/ns/pid").readlink()
    except OSError:
        return None
    for pid in _pids():
        try:
            if Path(f"/proc/{pid}/ns/pid").readlink() != space:
                continue
            status = Path(f"/proc/{pid}/status").read_text()
            command = Path(f"/proc/{pid}/cmdline").read_bytes()
        except OSError:
            continue  # the process has ended meanwhile
        numbers = next(line for line in status.splitlines() if line.startswith("NSpid:"))
        if int(numbers.split()[-1]) == inner_pid and program.encode() in command:
            return ProcessRef.of(pid)
    return None


def _pids() -> list[int]:
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]  # noqa: PTH208 -- 500 Paths


def run(command: Sequence[str], text: str | None = None, *, seconds: float = 30.0) -> str:
    """Run a command and return its output.

    Raises:
        RuntimeFailedError: the command failed, is missing, or took longer than `seconds`.
    """
    try:
        done = subprocess.run(
            command, input=text, capture_output=True, text=True, check=False, timeout=seconds
        )
    except FileNotFoundError as error:
        raise RuntimeFailedError(f"{command[0]} is not installed on this machine") from error
    except subprocess.TimeoutExpired as error:
        raise RuntimeFailedError(f"{' '.join(command)} timed out after {seconds:.0f} s") from error
    if done.returncode:
        raise RuntimeFailedError(f"{' '.join(command)} failed: {done.stderr.strip()}")
    return done.stdout


def wait_for(
    condition: Callable[[], object],
    message: str,
    *,
    seconds: float = WAIT_SECONDS_MAX,
    poll_seconds: float = 0.01,
) -> None:
    """Wait until a condition is true.

    Raises:
        RuntimeFailedError: the condition was not true within `seconds`. It has the given message.
    """
    deadline = time.monotonic() + seconds  # noqa: TID251 -- a shell
    while not condition():
        if time.monotonic() > deadline:  # noqa: TID251 -- a shell
            raise RuntimeFailedError(message)
        time.sleep(poll_seconds)
