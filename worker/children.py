"""Starts and ends the daemon's child processes, such as the builder, the scanner and restic.

A child runs in `/` and in a session of its own, writes no core dump, and is ended before the daemon
and the containers when memory is short. A Python child's arguments begin at `sys.argv[2]`.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import resource
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextvars import ContextVar
from pathlib import Path
from typing import NamedTuple

from proto.late import split_name
from proto.system.linux import memfd_create
from proto.world import external
from worker.runtime.linux import daemon_cgroup, spawn

OOM_SCORE = 500
"""Above that of containers, and below that of a build's steps."""

TOOL_OBSERVER: ContextVar[Callable[[asyncio.subprocess.Process], None] | None] = ContextVar(
    "tool_observer", default=None
)
"""Is told of each program that `start_tool` starts in its context."""

_PACKAGES = Path(__file__).parents[1]
_TOOL_LINE_BYTES_MAX = 1 << 20
_BASIC_VARIABLES = ("PYTHON", "SSL_CERT_", "LD_LIBRARY_PATH")
_SYSTEMD_VARIABLES = ("NOTIFY_SOCKET", "LISTEN_", "SYSTEMD_EXEC_PID")
# As in the daemon, structlog must not load rich, which would be a fifth of the start's time.
# The limits follow the import, so that `main` can explain an error that they cause.
_BOOTSTRAP = (
    "import resource, sys; sys.path.append(sys.argv[1]); sys.modules['rich'] = None; "
    "from {module} import main; [resource.setrlimit(k, (v, v)) for k, v in {limits}]; main()"
)


class Program(NamedTuple):
    """A kind of child process.

    Attributes:
        module: the one with its function `main`; see `find_module`.
        inherits_environment: whether it gets the daemon's variables, for proxies and users' hooks.
            Otherwise it gets only those that Python and TLS need.
        variables: further ones.
        memory_bytes: the limit of its address space; 0 for none.
        file_bytes: the limit of each file that it writes; 0 for none.
    """

    module: str
    inherits_environment: bool = False
    variables: Mapping[str, str] = {}
    oom_score: int = OOM_SCORE
    niceness: int = 0
    memory_bytes: int = 0
    file_bytes: int = 0


def find_module(main: Callable[[], None]) -> str:
    """Return the module of a `proto.late.LateName`."""
    return split_name(main)[0]


def build_command(program: Program, arguments: Sequence[str] = ()) -> list[str]:
    """Return the command that runs a program within its limits."""
    limits = [(resource.RLIMIT_CORE, 0)]
    wanted = {resource.RLIMIT_AS: program.memory_bytes, resource.RLIMIT_FSIZE: program.file_bytes}
    for kind, value in wanted.items():
        if value:
            hard = resource.getrlimit(kind)[1]
            limits.append((kind, value if hard == resource.RLIM_INFINITY else min(value, hard)))
    code = _BOOTSTRAP.format(module=program.module, limits=limits)
    # The package's Python is no virtual environment, so it would load the user's site-packages.
    isolation = "-sP" if sys.flags.no_user_site else "-P"
    return [sys.executable, isolation, "-c", code, str(_PACKAGES), *arguments]


def _build_environment(program: Program) -> dict[str, str]:
    if program.inherits_environment:
        kept = {k: v for k, v in os.environ.items() if not k.startswith(_SYSTEMD_VARIABLES)}
    else:
        kept = {k: v for k, v in os.environ.items() if k.startswith(_BASIC_VARIABLES)}
    return {**kept, **program.variables}


def _lower_priority(
    program: Program, process: subprocess.Popen[bytes] | asyncio.subprocess.Process
) -> None:
    spawn.give_oom_score(process, program.oom_score)
    # Disk schedulers derive a process's priority from its niceness too.
    if program.niceness > os.getpriority(os.PRIO_PROCESS, 0):
        with contextlib.suppress(ProcessLookupError):
            os.setpriority(os.PRIO_PROCESS, process.pid, program.niceness)


@external
def spawn_child(
    program: Program, arguments: Sequence[str], descriptors: Sequence[int]
) -> subprocess.Popen[bytes]:
    """Start a child that talks through the given descriptors; a thread may call this.

    Raises:
        OSError: it cannot be started.
    """
    process = subprocess.Popen(
        build_command(program, arguments),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        pass_fds=descriptors,
        cwd="/",
        env=_build_environment(program),
        start_new_session=True,
    )
    _lower_priority(program, process)
    return process


@external
async def start_child(
    program: Program,
    arguments: Sequence[str] = (),
    *,
    stderr: int | None = None,
    line_bytes_max: int = 1 << 16,
) -> asyncio.subprocess.Process:
    """Start a child that talks through its standard input and output; `end_child` must follow.

    Raises:
        OSError: it cannot be started.
    """
    process = await asyncio.create_subprocess_exec(
        *daemon_cgroup.build_tool_prefix(),
        *build_command(program, arguments),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=stderr,
        limit=line_bytes_max,
        cwd="/",
        env=_build_environment(program),
        start_new_session=True,
    )
    _lower_priority(program, process)
    return process


@external
async def start_tool(
    command: Sequence[str],
    variables: Mapping[str, str],
    *,
    descriptors: Sequence[int] = (),
    stdin: int = subprocess.PIPE,
    stdout: int = subprocess.PIPE,
    cwd: Path = Path("/"),
    outlives_daemon: bool = False,
) -> asyncio.subprocess.Process:
    """Start a program of the machine, which is killed with the daemon; `end_tool` must follow.

    Raises:
        OSError: it cannot be started.
    """
    program = Program("", variables={"PATH": os.environ.get("PATH", ""), **variables})
    process = await asyncio.create_subprocess_exec(
        *(
            ()
            if outlives_daemon
            else ("setpriv", "--pdeathsig", "KILL", *daemon_cgroup.build_tool_prefix())
        ),
        *("prlimit", "--core=0", *command),
        stdin=stdin,
        stdout=stdout,
        stderr=subprocess.PIPE,
        limit=_TOOL_LINE_BYTES_MAX,
        pass_fds=descriptors,
        cwd=cwd,
        env=_build_environment(program),
        start_new_session=True,
    )
    if not outlives_daemon:
        _lower_priority(program, process)
    if (observe := TOOL_OBSERVER.get()) is not None:
        observe(process)
    return process


async def end_tool(process: asyncio.subprocess.Process) -> None:
    """Kill a program of `start_tool` before its input ends. Other readers must be cancelled."""
    kill_child(process)
    if process.stdin is not None and not process.stdin.is_closing():
        process.stdin.transport.abort()
    await _reap(process, (process.stdout, process.stderr))


@external
def kill_child(process: subprocess.Popen[bytes] | asyncio.subprocess.Process) -> None:
    """Kill a child that still runs, with the programs that it has started."""
    if process.returncode is None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)


async def end_child(process: asyncio.subprocess.Process, grace_seconds: float = 0.0) -> None:
    """Close a child's input, kill it after a grace period, and discard its remaining output."""
    assert process.stdin is not None
    process.stdin.close()
    try:
        if grace_seconds:
            await _wait_for_exit(process, grace_seconds)
    finally:
        kill_child(process)
        await _reap(process, (process.stdout,))


async def _reap(
    process: asyncio.subprocess.Process, streams: Sequence[asyncio.StreamReader | None]
) -> None:
    """Wait for a killed child, and only then raise a cancellation, so that none is left behind.

    Give up after a while: it may wait for a disk, and asyncio reaps it later.
    """
    deadline = asyncio.get_running_loop().time() + spawn.KILLED_SECONDS_MAX
    cancellation = None
    while True:
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(deadline):
                    await asyncio.sleep(0)  # Cancelled readers let go of the streams.
                    # asyncio reports the end only when the pipes were read to theirs.
                    for stream in filter(None, streams):
                        await stream.read()
                    await process.wait()
            break
        except asyncio.CancelledError as error:
            cancellation = error
    if cancellation is not None:
        raise cancellation


async def _wait_for_exit(process: asyncio.subprocess.Process, seconds: float) -> None:
    assert process.stdout is not None
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await process.stdout.read()
            await process.wait()


@contextlib.contextmanager
def hold_in_memory(text: str) -> Iterator[Path]:
    """Provide a path to a text. It leads through this process, as ssh closes what it inherits."""
    with os.fdopen(memfd_create("credential"), "w") as file:
        os.fchmod(file.fileno(), 0o600)
        file.write(text)
        file.flush()
        yield Path(f"/proc/{os.getpid()}/fd/{file.fileno()}")
