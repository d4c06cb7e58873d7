"""Starts containers under the monitor conmon, and converts errors of conmon and the runtime.

conmon forks twice and has its own session, so that it does not end with the daemon or its terminal.
It inherits only one descriptor: the pipe by which it reports the PID of the container's process.

Source: conmon `src/conmon.c`, `src/parent_pipe_fd.c`.
"""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Callable
from pathlib import Path

import msgspec

from proto.errors import RuntimeFailedError, SettingsRefusedError
from proto.system.nesting import IS_UNPRIVILEGED
from worker.runtime.api import ContainerConfig
from worker.runtime.directory import ContainerDirectory
from worker.runtime.linux import spawn

_REPORT_BYTES_MAX = 1 << 16
# The texts that runc writes before the cause of an error, in this order.
_PREFIXES = (
    "runc create failed: ",
    "exec failed: ",
    "unable to start container process: ",
    "error during container init: ",
)
# Newer versions of crun mention $PATH only if they have searched it.
# Source: `find_executable` in crun's src/libcrun/utils.c.
_NOT_FOUND = re.compile(
    r"executable file `.*` not found|cannot find ``|exec: .*not found in \$path"
)
EXITED = "conmon exited before the container was created"
CONTROL_REOPEN_LOG = b"2 0 0\n"
CONTROL_RESIZE = b"1 %d %d\n"


class Binaries(msgspec.Struct, frozen=True):
    """The paths of the programs, and the runtime's name (`crun` or `runc`)."""

    name: str
    runtime: str
    conmon: str
    version: str = ""

    @property
    def reads_id_mappings(self) -> bool:
        """Whether this is a runc that reads the mappings of a user namespace which it joins.

        It warns in the container's output if the spec has them too. Earlier versions need them.
        Source: `setupUserNamespace` in libcontainer/specconv/spec_linux.go of 1.1.5 and 1.1.11.
        """
        numbers = tuple(map(int, re.findall(r"\d+", self.version)))
        return self.name == "runc" and numbers >= (1, 1, 11)


class _Report(msgspec.Struct, frozen=True):
    data: int
    message: str = ""


def command(
    binaries: Binaries, config: ContainerConfig, directory: ContainerDirectory
) -> list[str]:
    """Return conmon's command line; it does not sync the log at the end, which takes time."""
    path, outcome = str(directory.path), str(directory.outcome)
    log = "none" if config.log.driver == "none" else f"k8s-file:{directory.log}"
    argv = [
        binaries.conmon, "--api-version", "1", "-c", config.id, "-u", config.id,
        "-r", binaries.runtime, f"--runtime-arg=--root={directory.state_directory.parent}",
        "-b", path, "-p", f"{path}/init.pid", "-P", f"{path}/conmon.pid",
        "-l", log, "--full-attach", "--persist-dir", outcome, "--no-sync-log",
    ]  # fmt: skip
    if config.tty:
        argv.append("-t")
    if config.open_stdin:
        argv += ["-i"] if config.is_input_once else ["-i", "--leave-stdin-open"]
    return argv


def environment() -> dict[str, str]:
    """Return the environment of conmon and the runtime, without the daemon's own variables."""
    return {"PATH": os.environ.get("PATH", os.defpath), "TZ": "UTC"}


async def create(binaries: Binaries, config: ContainerConfig, directory: ContainerDirectory) -> int:
    """Run conmon, which creates the container by the runtime; return the PID of its process.

    Raises:
        RuntimeFailedError: the runtime has failed; the message has the cause.
    """
    directory.outcome.mkdir(mode=0o700, parents=True, exist_ok=True)
    read_end, write_end = os.pipe()
    try:
        process = _start(command(binaries, config, directory), write_end, directory.path)
    except OSError as error:
        os.close(read_end)
        raise RuntimeFailedError(f"cannot run {binaries.conmon}: {error.strerror}") from error
    finally:
        os.close(write_end)
    try:
        line = await _read_report(read_end)
        # This only ends the first of conmon's two forks, which ends by itself anyway.
        await spawn.reap(process)
    finally:
        os.close(read_end)
        # If conmon was killed, its processes are found later by the container's ID.
        await spawn.end(process)
    return _pid_of(line, config, directory.redact_text)


def _start(argv: list[str], report: int, home: Path) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        argv,
        # conmon writes a file named "oom" into its working directory if the container reaches its
        # memory limit.
        cwd=home,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        env=environment() | {"_OCI_SYNCPIPE": str(report)},
        pass_fds=(report,),
        start_new_session=True,
    )


async def _read_report(descriptor: int) -> bytes:
    os.set_blocking(descriptor, False)
    kept = bytearray()
    while b"\n" not in kept:
        await spawn.readable(descriptor)
        if not spawn.read_available(descriptor, kept, _REPORT_BYTES_MAX):
            break
    return bytes(kept).partition(b"\n")[0]


def _pid_of(line: bytes, config: ContainerConfig, redact: Callable[[str], str] = str) -> int:
    try:
        # conmon passes on the runtime's output unchanged, so it need not be UTF-8.
        report = msgspec.json.decode(line.decode(errors="replace"), type=_Report)
    except msgspec.DecodeError:
        raise RuntimeFailedError(
            EXITED + (f": {line.decode(errors='replace')}" if line else "")
        ) from None
    if report.data > 0:
        return report.data
    raise failure(redact(report.message), config)


def failure(message: str, config: ContainerConfig) -> RuntimeFailedError:
    """Convert an error message of crun or runc to an error with Docker's message."""
    text = _plain(message)
    lower = text.lower()
    program = config.argv[0] if config.argv else ""
    # The kernel says the same of a control group without processors.
    if "no space left on device" in lower and "/sys/fs/cgroup" not in lower:
        return RuntimeFailedError(f"the disk is full: {text}")
    if _NOT_FOUND.match(lower):
        reason = (
            f"stat {program}: no such file or directory"
            if "/" in program
            else "executable file not found in $PATH"
        )
        return SettingsRefusedError(f'exec: "{program}": {reason}')
    if lower.startswith(("open executable: ", "the path `")):
        # crun says "operation not permitted" of whatever is no regular file, runc and Docker's
        # client "permission denied".
        reason = lower.rpartition(": ")[2].replace("operation not permitted", "permission denied")
        if not program:
            reason = "executable file not found in $PATH"
        return SettingsRefusedError(f'exec: "{program}": {reason}')
    if "chdir" in lower:
        return SettingsRefusedError(
            f'cannot change to the working directory "{config.working_dir}": {text}'
        )
    if not text:
        return RuntimeFailedError("the container runtime failed without a message")
    return SettingsRefusedError(text + _explain_unprivileged(lower))


def _explain_unprivileged(message: str) -> str:
    """Name the setting of LXC that bounds what the runtime was denied, if there is one."""
    settings = {
        "rlimit": "lxc.prlimit.NAME",
        "oom_score_adj": "lxc.proc.oom_score_adj",
        **dict.fromkeys(("setresuid", "setresgid", "setgroups"), "lxc.idmap"),
    }
    for word, setting in settings.items():
        if IS_UNPRIVILEGED and word in message:
            return f"; this node is an unprivileged container: allow it with {setting} on its host"
    return ""


def _plain(message: str) -> str:
    """Return the cause in a runtime's message, without time, level and context."""
    # On a terminal, crun's errors have a colour, and the time before each part.
    plain = re.sub(r"\x1b\[[0-9;]*m|\d{4}-\d\d-\d\dT[\d:.]+Z: ", "", message)
    lines = [line.strip() for line in plain.strip().splitlines() if line.strip()]
    line = lines[-1] if lines else ""
    quoted = re.search(r'level=error msg="((?:[^"\\]|\\.)*)"', line)
    if quoted:
        line = quoted[1].replace('\\"', '"')
    for prefix in _PREFIXES:
        line = line.removeprefix(prefix)
    return line
