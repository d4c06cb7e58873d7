"""The directory of a container, from which its state can be read after a restart of the daemon.

The daemon stores nothing else about a container. The files are written in this order:

    container.json   the config; written first, so that all later steps can be undone after a crash
    upper work rootfs      the overlay
    hosts hostname resolv.conf config.json   the bundle
    attach ctl winsz conmon.pid init.pid log       files of conmon
    logspool/log ID-json.log log.position    in place of `log`, with `format=json` (see `jsonlog`)
    process.json     PIDs with start times and the boot ID; with it the container is complete
    oom exit         how the container has ended

conmon writes the last two to another directory, in memory, since the disk may be full then, and the
exit code would be lost. This program moves them. That directory also has the empty file `started`,
which distinguishes a running container from a created one (see `starting`).

A container without `process.json` is incomplete ("broken"). So is one whose process is running, but
whose monitor has ended without an `exit` file. If the process has ended, too, for example by a
restart of the machine, the container has ended with an unknown exit code. This program writes each
file under a temporary name and renames it. The directory itself is renamed to its final name when
it has `container.json`, and renamed again before it is deleted. So directories whose names begin
with a dot are left over from a daemon that was killed, and all others are valid.
"""

from __future__ import annotations

import os
from pathlib import Path

import msgspec

from proto.ids import ContainerID
from worker.runtime.api import ContainerConfig, ContainerState, ExitStatus
from worker.runtime.linux import procfs
from worker.runtime.mounts import memoryfiles

NODE_OOM = b"node"
"""The content of the file `oom` if it was not the container's own limit that was reached."""
MAKING, DELETING = ".new-", ".gone-"
JSON_LOG_SUFFIX = "-json.log"
UNKNOWN_EXIT_CODE = 255
LOST_EXIT_CODE = 137
_EXIT_CODE_MAX = 255


class ProcessRecord(msgspec.Struct, frozen=True):
    """The PIDs and start times of the container's first process and its monitor, in one boot."""

    boot_id: str
    pid: int
    pid_started: int
    monitor_pid: int
    monitor_started: int


class ContainerDirectory:
    """The files of one container; `state_directory` belongs to the runtime (crun or runc)."""

    __slots__ = ("_usual_state", "path")

    def __init__(self, path: Path, state_directory: Path) -> None:
        self.path = path
        self._usual_state = state_directory

    @property
    def private(self) -> Path | None:
        """The directory in memory of a container with secret variables; None for others."""
        path = f"{self.path}/{memoryfiles.PRIVATE}"
        return Path(path) if os.access(path, os.F_OK) else None

    @property
    def state_directory(self) -> Path:
        """The runtime's state. crun copies `config.json` there, and --run-dir may be on a disk."""
        private = self.private
        return self._usual_state if private is None else private / self.path.name

    @property
    def log(self) -> Path:
        """The file to which conmon writes the container's output."""
        return self.log_directory / "log"

    @property
    def spool(self) -> Path:
        """The directory with conmon's log files, for a container that has a JSON log."""
        return self.path / "logspool"

    @property
    def has_spool(self) -> bool:
        """Whether the container has a JSON log, and was created at least once."""
        return self.spool.exists()

    @property
    def log_directory(self) -> Path:
        """The directory with conmon's log files."""
        return self.spool if self.has_spool else self.path

    @property
    def json_log(self) -> Path:
        """The newest file with the container's output in Docker's format."""
        return self.path / (self.path.name + JSON_LOG_SUFFIX)

    @property
    def may_have_monitor(self) -> bool:
        """Whether a monitor may have been started for this container and its removal not finished.

        The bundle is there before the monitor, and is removed after it has ended.
        """
        return (self.path / "config.json").exists() or not self.path.exists()

    @property
    def control(self) -> Path:
        """The FIFO from which conmon reads control messages."""
        return self.path / "ctl"

    @property
    def outcome(self) -> Path:
        """The directory in which conmon writes how the container has ended."""
        return self._usual_state.parent.parent / "ends" / self.path.name

    @property
    def making(self) -> Path:
        """The directory's temporary path until it contains the config."""
        return self.path.with_name(MAKING + self.path.name)

    @property
    def deleting(self) -> Path:
        """The directory's temporary path while it is being deleted."""
        return self.path.with_name(DELETING + self.path.name)

    def redact_text(self, text: str) -> str:
        """Hide the values of the container's secret variables in a message of the runtime."""
        values = memoryfiles.read_secret_values(self.path)
        return text if values is None else values.redact_text(text)

    def write(self, name: str, data: bytes) -> None:
        """Write a file of the directory, so that it is never incomplete."""
        temporary = self.path / f".{name}.new"
        write_private(temporary, data)
        os.rename(temporary, self.path / name)  # noqa: PTH104 -- half the cost on a hot path

    def config(self) -> ContainerConfig | None:
        """Read the config; None if it does not exist or cannot be read."""
        try:
            return msgspec.json.decode(
                (self.path / "container.json").read_bytes(), type=ContainerConfig
            )
        except FileNotFoundError, msgspec.DecodeError:
            return None

    def record(self) -> ProcessRecord | None:
        """Read the process record; None if the container is incomplete."""
        try:
            return msgspec.json.decode(
                (self.path / "process.json").read_bytes(), type=ProcessRecord
            )
        except FileNotFoundError, msgspec.DecodeError:
            return None

    def read_pid(self, name: str) -> int | None:
        """Read a PID file; None if it is missing or empty."""
        return read_pid(self.path / name)

    def mark_started(self) -> None:
        """Record that the container's process was started."""
        self.outcome.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_private(self.outcome / "started", b"")

    def keep_exit(self) -> None:
        """Move the exit code to the disk, where it survives a restart of the machine.

        Raises:
            OSError: the disk is full; the code can still be read, and this may be called again.
        """
        source = self.outcome / "exit"
        try:
            text, finished_at = source.read_bytes(), source.stat().st_mtime
        except FileNotFoundError:
            return
        self.write("exit", text)
        os.utime(self.path / "exit", (finished_at, finished_at))
        source.unlink()

    def exit_status(self) -> ExitStatus | None:
        """Read how the container ended; None if conmon has not written it."""
        return self._exit_in(self.outcome) or self._exit_in(self.path)

    def _exit_in(self, directory: Path) -> ExitStatus | None:
        file = directory / "exit"
        try:
            text = file.read_text().strip()
            finished_at = file.stat().st_mtime
        except FileNotFoundError:
            return None
        code = int(text) if text.lstrip("-").isdecimal() else UNKNOWN_EXIT_CODE
        if not 0 <= code <= _EXIT_CODE_MAX:
            code = UNKNOWN_EXIT_CODE  # conmon writes -1 if it does not know the code.
        try:
            is_node_oom = (self.path / "oom").read_bytes() == NODE_OOM or self.lacks_memory_limit()
        except FileNotFoundError:
            return ExitStatus(code, finished_at)
        return ExitStatus(code, finished_at, oom_killed=True, is_node_oom=is_node_oom)

    def lacks_memory_limit(self) -> bool:
        """Tell whether the container was created without a memory limit."""
        config = self.config()
        return config is not None and not config.limits.memory_bytes

    def _unseen_end(self) -> ExitStatus:
        """Return an assumed end for a container without a monitor: the time of its last output."""
        names = (self.log, self.path / "process.json")
        times = [path.stat().st_mtime for path in names if path.exists()]
        return ExitStatus(LOST_EXIT_CODE, max(times, default=0.0), is_lost=True)

    def state(
        self, container_id: ContainerID, config: ContainerConfig | None, boot_id: str
    ) -> ContainerState:
        """Return the container's state by its files and /proc; `config` comes from `config()`."""
        name = config.name if config else ""
        labels = config.labels if config else {}
        record = self.record()
        if config is None or record is None:
            return ContainerState(container_id, name, "broken", labels=labels)
        ended = self.exit_status()
        if ended is None and not _is_monitored(record, boot_id):
            # The container may have ended between the two checks: conmon writes the file, and then
            # ends.
            ended = self.exit_status()
            if ended is None and _has_process(record, boot_id):
                return ContainerState(container_id, name, "broken", labels=labels)
            ended = ended or self._unseen_end()
        if ended is not None:
            return ContainerState(container_id, name, "exited", exit=ended, labels=labels)
        waits = not (self.outcome / "started").exists()
        return ContainerState(
            container_id, name, "created" if waits else "running", record.pid, labels=labels
        )


def stored_configs(root: Path) -> list[ContainerConfig]:
    """Return the configs of all containers below a directory, without asking the runtime."""
    directories = (ContainerDirectory(path, path) for path in root.glob("[!.]*"))
    return [config for one in directories if (config := one.config()) is not None]


def write_private(path: Path, data: bytes) -> None:
    """Write a file that only root can read."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    with open(descriptor, "wb") as file:  # noqa: PTH123 -- a descriptor, not a path
        file.write(data)


def read_pid(path: Path) -> int | None:
    """Read a PID file; None if it is missing or empty."""
    try:
        text = path.read_text().strip()
    except FileNotFoundError:
        return None
    return int(text) if text.isdecimal() else None


def _has_process(record: ProcessRecord, boot_id: str) -> bool:
    return record.boot_id == boot_id and procfs.start_time(record.pid) == record.pid_started


def _is_monitored(record: ProcessRecord, boot_id: str) -> bool:
    return (
        record.boot_id == boot_id
        and procfs.start_time(record.monitor_pid) == record.monitor_started
    )
