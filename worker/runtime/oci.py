"""The runtime `oci`, which runs containers by crun or runc under the monitor conmon.

The state of a container is in its directory (`directory.py`). So this class has no state that a
crash could lose, and a new daemon continues where the old one stopped.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import resource
import shutil
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from weakref import WeakValueDictionary

import msgspec
import structlog

from disk import jobthread
from proto.clock import Clock, SystemClock
from proto.containers import capabilities
from proto.containers.signals import parse_signal
from proto.errors import (
    InvalidError,
    RuntimeFailedError,
    SettingsRefusedError,
    SwarmError,
    reason_of,
)
from proto.ids import ContainerID
from proto.images.platform import architecture_of
from proto.sessions.logs import LogOptions, LogRecord
from proto.system.nesting import IS_UNPRIVILEGED
from proto.system.pacing import Pace
from worker.defaults import ContainerDefaults
from worker.diskspace import FULL_ERRNOS, full_disk
from worker.files import filling
from worker.runtime import conmon, dockersocket, prepare, removal, starting, usage
from worker.runtime.api import (
    NO_LOG,
    ContainerArchive,
    ContainerConfig,
    ContainerConsole,
    ContainerFile,
    ContainerLimits,
    ContainerState,
    ExecCommand,
    Execution,
    ExitStatus,
    OpenedRoot,
    Processors,
    ResourceUsage,
    UserNamespace,
)
from worker.runtime.conmon import Binaries
from worker.runtime.directory import (
    LOST_EXIT_CODE,
    NODE_OOM,
    ContainerDirectory,
    ProcessRecord,
    stored_configs,
)
from worker.runtime.exec import commands
from worker.runtime.exec.pauses import Pauses
from worker.runtime.linux import cgroups, daemon_cgroup, procfs, reservations, spawn, syscalls
from worker.runtime.linux.inotify import Watches
from worker.runtime.linux.sealed_binary import SealedProgram
from worker.runtime.logs.disk_guard import LogGuard
from worker.runtime.logs.jsonlog.following import JsonLogs
from worker.runtime.logs.reader import LogReader
from worker.runtime.logs.rotation import Rotator
from worker.runtime.logs.servers.connections import refuse_missing
from worker.runtime.logs.servers.sending import LogServers, has_rest
from worker.runtime.logs.size_limits import add_default_limit
from worker.runtime.monitor import Monitor
from worker.runtime.mounts import binds, memoryfiles, rootfs
from worker.runtime.namespaces import shared, userns
from worker.runtime.namespaces.idranges import choose_range
from worker.runtime.prepare import Preparation, rewrite_network_files
from worker.runtime.spec import apparmor, devices
from worker.runtime.spec.hostfacts import PIDS_DEFAULT, HostFacts
from worker.runtime.spec.limits import missing_limits, resources_of
from worker.runtime.spec.seccomp_cache import FilterCache
from worker.runtime.threads import Threads

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

CREATE_SECONDS_MAX = 60.0
START_SECONDS_MAX = 60.0
UPDATE_SECONDS_MAX = 30.0
# More threads than processors only take the interpreter's lock from each other.
_THREADS_MAX = max(2, os.cpu_count() or 1)
_FULL = "the disk is full"
_MONITOR_ENDED = "its monitor process exited before it"
_MESSAGE_BYTES_MAX = 4096
_INIT_PROGRAMS = ("docker-init", "tini-static", "catatonit")
_NULL = Path("/dev/null")
_GPU_HOOK = "nvidia-container-runtime-hook"
_PROCESSORS = Path("/sys/devices/system/cpu")


def host_facts(
    layout: cgroups.Layout, *, pids_default: int = PIDS_DEFAULT, apparmor_profile: str = ""
) -> HostFacts:
    """Collect the facts about this machine on which the configuration of containers depends."""
    status = Path("/proc/self/status").read_text()
    mask = next(line.split()[1] for line in status.splitlines() if line.startswith("CapBnd:"))
    machine = os.uname()
    major, minor = machine.release.split("-")[0].split("+")[0].split(".")[:2]
    found = (shutil.which(name) for name in _INIT_PROGRAMS)
    owned = capabilities.from_mask(int(mask, 16))
    has_pids_limit = cgroups.has_pids_limit(layout)
    own_hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    return HostFacts(
        cgroup_version=layout.version,
        has_swap_limit=layout.has_swap_limit,
        capabilities=owned,
        architecture=architecture_of(machine.machine).name,
        kernel=(int(major), int(minor)),
        hostname=machine.nodename,
        init_path=next((path for path in found if path), ""),
        throttle_paths=tuple(sorted(map(str, _PROCESSORS.glob("cpu[0-9]*/thermal_throttle")))),
        # If the machine cannot limit processes, there is no default limit.
        pids_default=pids_default if has_pids_limit else 0,
        has_pids_limit=has_pids_limit,
        # Only with this capability may a process raise a limit above its own.
        files_max=None
        if ("CAP_SYS_RESOURCE" in owned and not IS_UNPRIVILEGED)
        or own_hard == resource.RLIM_INFINITY
        else own_hard,
        apparmor_profile=apparmor_profile,
        gpu_hook=shutil.which(_GPU_HOOK) or "",
        has_disk_weight=cgroups.has_disk_weight(layout),
        is_unprivileged=IS_UNPRIVILEGED,
    )


def _processors() -> Processors:
    """Return what this process may use, and so its containers."""
    lines = Path("/proc/self/status").read_text().splitlines()
    status = dict(line.split(":\t", 1) for line in lines if ":\t" in line)
    return Processors(status["Cpus_allowed_list"], status["Mems_allowed_list"])


class OciRuntime:
    """Runs containers by an OCI runtime; implements `worker.runtime.api.Runtime`."""

    name = "oci"

    def __init__(
        self,
        root: Path,
        run: Path,
        binaries: Binaries,
        *,
        cgroup_parent: str = "/swarm",
        pids_default: int = PIDS_DEFAULT,
        has_user_ranges: bool = False,
        defaults: ContainerDefaults = ContainerDefaults(),  # noqa: B008 -- frozen
        clock: Clock | None = None,
        api_socket: Path | None = None,
        rotates_logs: Callable[[], bool] = bool,
        keep_log: Callable[[ContainerDirectory], None] | None = None,
    ) -> None:
        """Take over the containers below `root`.

        Args:
            root: the directory with a directory for each container; it survives a reboot.
            run: the directory for the runtime's own state, which is lost in a reboot.
            binaries: the programs that `probe.probe` has found.
            cgroup_parent: the parent of the containers' cgroups.
            pids_default: the limit of processes for containers without their own; 0 means none.
            has_user_ranges: whether each container gets a range of user IDs for its own.
            defaults: the limits and name servers of containers without their own.
            clock: the clock; by default that of the machine.
            api_socket: what a mount of Docker's socket gets on a host without dockerd.
            rotates_logs: tells whether a new container's log gets the default limit.
            keep_log: is called in a thread before the directory of a container is deleted.
        """
        self._rotates_logs = rotates_logs
        self._destroy = partial(removal.destroy, keep_log=keep_log)
        for directory in (root, run / binaries.name, run / "exec"):
            directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._root = root
        self._state = run / binaries.name
        self._scratch = run / "exec"
        self._pauses = Pauses()
        self._program = SealedProgram(binaries.runtime, run)
        self._binaries = msgspec.structs.replace(binaries, runtime=self._program.path)
        self._cgroup_parent = cgroup_parent.rstrip("/")
        self._clock = clock or SystemClock()
        self._layout = cgroups.detect()
        self._protection = reservations.ParentProtection(self._layout, self._cgroup_parent)
        self._facts = host_facts(
            self._layout, pids_default=pids_default, apparmor_profile=apparmor.load_default()
        )
        self._facts = msgspec.structs.replace(
            self._facts, defaults=defaults, reads_id_mappings=binaries.reads_id_mappings
        )
        self.apparmor_profile = self._facts.apparmor_profile
        self._api_socket = api_socket
        self._moving: asyncio.Future[None] | None = None
        self.missing_limits = missing_limits(self._facts)
        self.processors = _processors()
        self._boot_id = procfs.boot_id()
        self._monitor = Monitor()
        self._usage = usage.UsageReader(self._layout, self._measured)
        self._log_servers = LogServers()
        self._watches = Watches()
        self._json_logs = JsonLogs(self._watches)
        self._rotator = Rotator(self._watches, self._clock, self._json_logs.may_rotate)
        self._guard = LogGuard(root, self._clock)
        # A block of a log has hundreds of lines, each of which is taken apart.
        self._pace = Pace(1)
        self._removing: set[ContainerID] = set()
        # The containers that this daemon has created and not yet started.
        self._unstarted: set[ContainerID] = set()
        self._filters = FilterCache(binaries.name)
        self._expected: asyncio.Future[None] | None = None
        self._volume_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._threads = Threads(_THREADS_MAX)
        self.has_user_ranges = has_user_ranges
        self._users = run / "users"
        # The first ID of each container that has a range (see `idranges`), and the control groups
        # of those that are not in the usual one.
        configs = stored_configs(root)
        self._ranges = {
            config.id: config.user_namespace.first_id
            for config in configs
            if config.user_namespace is not None
        }
        self._parents = {one.id: one.cgroup_parent for one in configs if one.cgroup_parent}
        # Called with the name of each step after it; tests simulate crashes there.
        self.after_step: Callable[[str], None] = _nothing
        # Commands that a killed daemon had begun; their files have the environment of containers.
        for file in self._scratch.iterdir():
            removal.delete(file) if file.is_dir() else file.unlink()
        for place in self._users.glob("*"):
            try:
                (userns.unstage if (root / place.name).exists() else userns.remove)(place)
            except (RuntimeFailedError, OSError) as error:
                log.warning("user_namespace_not_removed", error=reason_of(error))
        # Incomplete containers that a killed daemon has left.
        self._leftovers = [name for name in os.listdir(root) if name.startswith(".")]  # noqa: PTH208 -- names

    def expect_process(self) -> None:
        """Let the kernel get ready for the runtime's move to a cgroup while we prepare it."""
        if self._expected is None or self._expected.done():
            self._expected = jobthread.begin(partial(cgroups.expect_moves, self._layout))

    def _with_api_socket(self, config: ContainerConfig) -> ContainerConfig:
        if self._api_socket is None:
            return config
        try:
            mounts = dockersocket.redirected(config.mounts, self._api_socket)
        except OSError as error:
            raise _sentence(error, config.id) from error
        return msgspec.structs.replace(config, mounts=mounts)

    def _move_helpers_soon(self) -> None:
        """Move the new monitor out of the daemon's systemd unit, without delaying the start."""
        if daemon_cgroup.has_own_cgroup():
            self._moving = jobthread.begin(_move_helpers)

    def _directory(self, container_id: ContainerID) -> ContainerDirectory:
        return ContainerDirectory(self._root / container_id, self._state / container_id)

    def cgroup_of(self, container_id: ContainerID) -> str:
        """Return the path of a container's cgroup within each hierarchy."""
        return self._cgroup(container_id)

    def _cgroup(self, container_id: ContainerID) -> str:
        parent = self._parents.get(container_id, self._cgroup_parent)
        return f"{parent}/{container_id}"

    async def make_namespaces(
        self, container_id: ContainerID, joined: ContainerID | None = None
    ) -> UserNamespace | None:
        """Give a container a range of the node's IDs, and the namespaces for them; idempotent.

        With `joined` it has the user namespace of that one, which runs.

        Returns:
            None if its IDs are the node's own.

        Raises:
            ConflictError: the other container does not run.
            ResourceExhaustedError: all ranges are taken.
            RuntimeFailedError: the kernel refuses.
        """
        place = self._users / container_id
        if joined is not None:
            # Without this check, it could get the users of the node, or those of a stranger.
            pid = shared.running_pid("user", joined, self._root)
            config = self._directory(joined).config()
            if config is None or config.user_namespace is None:
                return None
            # The other one may end before it.
            first_id = self._ranges[container_id] = config.user_namespace.first_id
            make = partial(userns.join_namespace, place, first_id, pid)
        elif self.has_user_ranges:
            former = self._ranges.get(container_id)
            if former is None:
                former = choose_range(container_id, frozenset(self._ranges.values()))
                self._ranges[container_id] = former
            make = partial(userns.make_namespaces, place, former)
        else:
            return None
        return await self._threads.run(container_id, make)

    async def create(self, config: ContainerConfig, files: Sequence[ContainerFile] = ()) -> None:
        """Create a container; its process exists then, and waits for `start`.

        If the container exists, nothing is done; an incomplete one is created again, and so is a
        lasting one that has ended.

        Raises:
            RuntimeFailedError: the container cannot be created; nothing is left of the attempt.
        """
        if not config.argv:
            raise RuntimeFailedError("no command specified")
        refuse_missing(config.log.target)
        config = self._add_log_limit(self._with_api_socket(config))
        directory = self._directory(config.id)
        if directory.path.exists() or directory.state_directory.exists():
            state = directory.state(config.id, directory.config(), self._boot_id).state
            if state != "broken" and not (config.is_lasting and state == "exited"):
                return
            await self._clear(config)
        if config.cgroup_parent:
            self._parents[config.id] = config.cgroup_parent
        preparation = Preparation(
            config,
            self._facts,
            directory,
            cgroup=self._cgroup(config.id),
            users=self._users / config.id,
            filters=self._filters,
            after_step=self.after_step,
            files=files,
        )
        self.expect_process()
        try:
            async with self._filling(config):
                await self._threads.run(config.id, preparation.run)
            async with asyncio.timeout(CREATE_SECONDS_MAX):
                pid = await conmon.create(self._binaries, config, directory)
            # If the others still run, their PIDs were theirs all the time.
            shared.joined_namespaces(config, self._root)
            self.after_step("created")
            preparation.hand_over_streams(pid)
            _take_back_null()
            await self._unmount_sources(config, files)
            self.after_step("unpinned")
            if self._protection.covers(self._cgroup(config.id)):
                await self._threads.run(config.id, self._protection.update)
            self._unstarted.add(config.id)
            self._write_record(directory, pid)
            self.after_step("recorded")
        except Exception as error:
            await self._undo(config)
            raise self._with_disk(_sentence(error, config.id)) from error
        except asyncio.CancelledError:
            await self._undo(config)
            raise
        preparation.learn()
        self._move_helpers_soon()
        # What is left of the last run's output is copied together with that of the new one.
        await self._json_logs.stop(config.id)
        self._json_logs.add(config, directory, self._end_of(directory, config.id))
        self._keep_log(config, directory)
        self._send_log(config, directory)
        log.debug("container_created", container_id=config.id, pid=pid)

    async def _unmount_sources(
        self, config: ContainerConfig, files: Sequence[ContainerFile]
    ) -> None:
        """Remove the node's mounts that only the creation of a container needs."""
        path = self._root / config.id
        if any(mount.subpath for mount in config.mounts):
            await self._threads.run(config.id, partial(binds.unpin, path))
        if config.user_namespace is not None:
            await self._threads.run(config.id, partial(userns.unstage, self._users / config.id))
        if any(isinstance(file, ContainerArchive) for file in files):
            await self._threads.run(config.id, partial(memoryfiles.release_archives, path))

    @contextlib.asynccontextmanager
    async def _filling(self, config: ContainerConfig) -> AsyncIterator[None]:
        """Lock the volumes that may get their first content from this container.

        If two containers want to fill the same volume, the second one waits here, without using a
        thread, and then finds the content. The locks are taken in sorted order, which prevents
        deadlocks.
        """
        async with contextlib.AsyncExitStack() as stack:
            filled = {
                m.source for m in config.mounts if m.fill_record or m.seed_record or m.claim_record
            }
            # Two volumes may have the same directory.
            for directory in sorted({os.path.realpath(source) for source in filled}):
                lock = self._volume_locks.get(directory)
                if lock is None:
                    lock = self._volume_locks[directory] = asyncio.Lock()
                await stack.enter_async_context(lock)
            yield

    def _add_log_limit(self, config: ContainerConfig) -> ContainerConfig:
        if not self._rotates_logs():
            return config
        return msgspec.structs.replace(config, log=add_default_limit(config.log))

    def _with_disk(self, error: RuntimeFailedError) -> RuntimeFailedError:
        """Add to an error that the disk is full, if it is: programs often do not say that."""
        full = "" if error.message.startswith(_FULL) else full_disk(self._root)
        return RuntimeFailedError(f"{_FULL}: {error.message} ({full})") if full else error

    async def _undo(self, config: ContainerConfig) -> None:
        """Remove what a failed attempt has left; errors are only logged."""
        try:
            await self._clear(config)
        except RuntimeFailedError as error:
            log.warning("container_cleanup_failed", container_id=config.id, error=error.message)

    async def _clear(self, config: ContainerConfig) -> None:
        """Remove an incomplete or ended container; of a lasting one, keep what it has written."""
        await self._leave_log(config.id)
        await self._log_servers.finish(config.id)
        has_content = config.is_lasting and self._directory(config.id).path.exists()
        if not has_content:
            await self._json_logs.stop(config.id)
        await self._remove_by(removal.clear if has_content else removal.destroy, config.id)
        await self._json_logs.wait(config.id)

    def _write_record(self, directory: ContainerDirectory, pid: int) -> None:
        monitor_pid = directory.read_pid("conmon.pid") or 0
        monitor_started = procfs.start_time(monitor_pid)
        if monitor_started is None:
            raise RuntimeFailedError("conmon exited while the container was being created")
        record = ProcessRecord(
            boot_id=self._boot_id,
            pid=pid,
            pid_started=procfs.start_time(pid) or 0,
            monitor_pid=monitor_pid,
            monitor_started=monitor_started,
        )
        directory.write("process.json", msgspec.json.encode(record))

    async def start(self, container_id: ContainerID) -> int:
        """Start the created process, if it was not started before; return its PID."""
        directory = self._directory(container_id)
        config = directory.config()
        state = directory.state(container_id, config, self._boot_id)
        record = directory.record()
        if state.state == "broken" or record is None or config is None:
            raise RuntimeFailedError(f"container {container_id[:12]} is not created")
        if state.state != "created":
            return record.pid
        try:
            async with asyncio.timeout(START_SECONDS_MAX):
                await starting.start(self._binaries, directory, config, record)
            self._mark_started(container_id)
        except TimeoutError as error:
            raise RuntimeFailedError(
                f"the container runtime did not start container {container_id[:12]} within "
                f"{START_SECONDS_MAX:g} s"
            ) from error
        except RuntimeFailedError as error:
            raise self._with_disk(error) from error.__cause__
        except OSError as error:
            raise RuntimeFailedError(
                f"cannot record the start of container {container_id[:12]}: {reason_of(error)}"
            ) from error
        except asyncio.CancelledError:
            # The command may have succeeded; the next listing asks the runtime.
            self._unstarted.discard(container_id)
            raise
        return record.pid

    def _mark_started(self, container_id: ContainerID) -> None:
        self._unstarted.discard(container_id)
        directory = self._directory(container_id)
        # A removal may have begun while the runtime's command ran.
        if container_id not in self._removing and directory.record() is not None:
            directory.mark_started()

    async def _adopted(self, state: ContainerState) -> ContainerState:
        """Correct the state of a container whose start was not recorded."""
        if state.state != "created" or state.id in self._unstarted:
            return state
        # If the runtime cannot tell, it cannot start the container either. It counts as running
        # then, so that a workload is not replaced because of a failed query.
        directory = self._directory(state.id)
        reported = await starting.status(self._binaries, directory)
        is_waiting = reported == "created" and not starting.has_started(directory.record())
        if is_waiting or state.id in self._unstarted:
            return state
        try:
            self._mark_started(state.id)
        except OSError as error:
            log.warning("start_not_recorded", container_id=state.id, error=reason_of(error))
        return msgspec.structs.replace(state, state="running")

    async def wait(self, container_id: ContainerID) -> ExitStatus:
        """Return when the container has ended; at once if it has ended already.

        If the monitor was killed, the container's exit code and output would be lost. Then the
        container is killed, too, and counts as ended by SIGKILL.
        """
        directory = self._directory(container_id)
        ended = directory.exit_status()
        if ended is None:
            record = directory.record()
            if record is None:
                raise RuntimeFailedError(f"container {container_id[:12]} does not exist")
            if record.boot_id == self._boot_id:
                await self._monitor.ended(container_id, record.monitor_pid, record.monitor_started)
            ended = directory.exit_status() or await self._end_unmonitored(
                directory, container_id, record
            )
        if container_id not in self._removing:
            self._keep_exit(directory)
        return self._with_memory(directory, container_id, ended)

    @staticmethod
    def _keep_exit(directory: ContainerDirectory) -> None:
        try:
            directory.keep_exit()
        except OSError as error:
            # It stays where it is until the machine restarts.
            log.warning("exit_not_kept", container_id=directory.path.name, error=reason_of(error))

    async def _end_unmonitored(
        self, directory: ContainerDirectory, container_id: ContainerID, record: ProcessRecord
    ) -> ExitStatus:
        if container_id in self._removing or directory.record() is None:
            # The container is being removed, so nothing may be written into its directory.
            return ExitStatus(LOST_EXIT_CODE, self._clock.wall())
        log.warning("container_monitor_lost", container_id=container_id, pid=record.pid)
        if record.boot_id == self._boot_id:
            await self._threads.run(container_id, partial(removal.kill_recorded, record))
        # With a full disk, a monitor ends without writing the exit code.
        full = full_disk(self._root)
        try:
            directory.write("exit", str(LOST_EXIT_CODE).encode())
        except OSError as error:
            # If this file cannot be written, the end is determined again each time.
            log.warning("exit_not_written", container_id=container_id, error=reason_of(error))
            full = full or (reason_of(error) if error.errno in FULL_ERRNOS else "")
        cause = (
            f"{_FULL}, so its monitor process exited before it ({full})" if full else _MONITOR_ENDED
        )
        ended = directory.exit_status() or ExitStatus(LOST_EXIT_CODE, self._clock.wall())
        return msgspec.structs.replace(ended, cause=cause)

    def _with_memory(
        self, directory: ContainerDirectory, container_id: ContainerID, ended: ExitStatus
    ) -> ExitStatus:
        """Add to an exit status which memory ran out; conmon may even have missed the kill."""
        cgroup = self._cgroup(container_id)
        if ended.is_node_oom or not cgroups.oom_kills(self._layout, cgroup):
            return ended
        is_node_oom = directory.lacks_memory_limit() or cgroups.stayed_below_limit(cgroup)
        if container_id not in self._removing and directory.path.exists():
            # The disk may be full; the cgroup has the same fact.
            with contextlib.suppress(OSError):
                directory.write("oom", NODE_OOM if is_node_oom else b"")
        return msgspec.structs.replace(ended, oom_killed=True, is_node_oom=is_node_oom)

    async def kill(self, container_id: ContainerID, signal_name: str) -> None:
        """Send a signal, such as "SIGTERM", "TERM" or "15", to the main process, if it runs."""
        try:
            number = parse_signal(signal_name)
        except ValueError as error:
            raise RuntimeFailedError(str(error)) from error
        directory = self._directory(container_id)
        record = directory.record()
        if record is None or record.boot_id != self._boot_id:
            return
        procfs.send_signal(record.pid, record.pid_started, number)

    async def swap_files(self, container_id: ContainerID, files: Sequence[ContainerFile]) -> None:
        """Give a running container new contents of the files that it was created with.

        A process that opens such a file finds the whole former content or the whole new one.

        Raises:
            RuntimeFailedError: the container has changed its mounts, or the kernel cannot do it.
        """
        from worker.runtime import secret_updates  # noqa: PLC0415 -- late

        directory = self._directory(container_id)
        record = directory.record()
        if record is None or record.boot_id != self._boot_id:
            raise RuntimeFailedError(f"container {container_id[:12]} is not running")
        config = directory.config()
        if config is not None and config.user_namespace is not None:
            files = memoryfiles.owned(files, config.user_namespace.first_id)
        swap = partial(secret_updates.swap, files, directory.path, record, self.after_step)
        await self._threads.run(container_id, swap)

    async def remove(self, container_id: ContainerID) -> None:
        """Kill and remove a container with its mounts, cgroup, log and directory. Idempotent."""
        await self._leave_log(container_id)
        if container_id in self._log_servers or container_id in self._json_logs:
            # It may still run, and must not until its last lines are sent.
            thaw = partial(cgroups.thaw, self._layout, self._cgroup(container_id))
            await self._threads.run(container_id, thaw)
            await self.kill(container_id, "KILL")
            await self._log_servers.finish(container_id)
            await self._json_logs.wait(container_id)
            await self._json_logs.stop(container_id)
        await self._remove_by(self._destroy, container_id)
        await self._remove_namespaces(container_id)
        self._ranges.pop(container_id, None)
        self._parents.pop(container_id, None)

    async def _remove_namespaces(self, container_id: ContainerID) -> None:
        """Remove the files of a container's namespaces, if it has any."""
        place = self._users / container_id
        if place.exists():
            await self._threads.run(container_id, partial(userns.remove, place))

    async def _remove_by(self, function: Callable[..., None], container_id: ContainerID) -> None:
        """Call `removal.destroy` or `removal.clear` in a thread."""
        self._removing.add(container_id)
        self._unstarted.discard(container_id)
        was_covered = self._protection.covers(self._cgroup(container_id))
        try:
            await self._threads.run(
                container_id,
                partial(
                    function,
                    self._directory(container_id),
                    container_id,
                    layout=self._layout,
                    cgroup=self._cgroup(container_id),
                    boot_id=self._boot_id,
                    users=self._users / container_id,
                    after_step=self.after_step,
                ),
            )
            if was_covered:
                await self._threads.run(container_id, self._protection.update)
        finally:
            self._removing.discard(container_id)

    async def list_containers(self) -> list[ContainerState]:
        """Return all containers of this runtime, including those of an earlier daemon."""
        states = await self._threads.run(ContainerID(""), self._list)
        for state, config in states:
            directory = self._directory(state.id)
            if config is not None and state.id not in self._removing:
                self._json_logs.add(config, directory, self._end_of(directory, state.id))
            if config is None or state.state == "broken":
                continue
            if state.exit is None:
                self._keep_log(config, directory)
            if state.exit is None or has_rest(config, directory):
                self._send_log(config, directory)
        slots = asyncio.Semaphore(_THREADS_MAX)

        async def adopted(state: ContainerState) -> ContainerState:
            async with slots:
                return await self._adopted(state)

        unsure = (state for state, _ in states if state.state == "created")
        corrected = {state.id: state for state in await asyncio.gather(*map(adopted, unsure))}
        return [corrected.get(state.id, state) for state, _ in states]

    def _keep_log(self, config: ContainerConfig, directory: ContainerDirectory) -> None:
        """Keep a container's log within its limit, and from filling the disk."""
        self._rotator.add(config.id, directory, config.log)
        if config.log.driver != "none":
            self._guard.add(config.id, directory.path)

    async def _leave_log(self, container_id: ContainerID) -> None:
        self._guard.remove(container_id)
        await self._rotator.remove(container_id)

    def _send_log(self, config: ContainerConfig, directory: ContainerDirectory) -> None:
        self._log_servers.add(config, directory, partial(self.logs, config.id))

    def _list(self) -> list[tuple[ContainerState, ContainerConfig | None]]:
        result = []
        while self._leftovers:
            try:
                removal.delete(self._root / self._leftovers.pop())
            except RuntimeFailedError as error:
                # These directories belong to no container, so the daemon starts all the same. The
                # next daemon tries to remove them again.
                log.warning("container_rest_not_removed", error=error.message)
        for name in sorted(os.listdir(self._root)):  # noqa: PTH208 -- names, not paths
            if name.startswith("."):
                continue
            container_id = ContainerID(name)
            directory = self._directory(container_id)
            config = directory.config()
            state = directory.state(container_id, config, self._boot_id)
            if state.exit is not None:
                self._keep_exit(directory)
                ended = self._with_memory(directory, container_id, state.exit)
                state = msgspec.structs.replace(state, exit=ended)
            result.append((state, config))
        return result

    async def logs(
        self, container_id: ContainerID, options: LogOptions
    ) -> AsyncGenerator[LogRecord]:
        """Yield the container's output in order; with `follow`, until the container has ended."""
        directory = self._directory(container_id)
        config = directory.config()
        if config is None:
            raise RuntimeFailedError(f"container {container_id[:12]} does not exist")
        if config.log.driver == "none":
            raise RuntimeFailedError(NO_LOG)
        reader = LogReader(
            *(directory.log_directory, options, self._clock, self._watches, config.log.details),
            pace=self._pace,
        )
        records = reader.records(self._end_of(directory, container_id) if options.follow else None)
        try:
            async for record in records:
                yield record
        except OSError as error:
            raise RuntimeFailedError(
                f"cannot read the logs of container {container_id[:12]}: {error.strerror}"
            ) from error
        finally:
            await records.aclose()

    def _end_of(
        self, directory: ContainerDirectory, container_id: ContainerID
    ) -> Callable[[], Awaitable[None]]:
        async def ended() -> None:
            record = directory.record()
            if record is not None and record.boot_id == self._boot_id:
                await self._monitor.ended(container_id, record.monitor_pid, record.monitor_started)

        return ended

    async def exec(
        self,
        container_id: ContainerID,
        argv: Sequence[str],
        *,
        env: Sequence[str] = (),
        user: str = "",
        working_dir: str = "",
        timeout: float,
    ) -> tuple[int, bytes]:
        """Run a command in a running container; return its exit code and first 4 KiB of output.

        `env` is added to the container's own environment. An empty `user` or `working_dir` means
        that of the container. After `timeout` seconds the command is killed.

        Raises:
            TimeoutError: the command took too long.
            RuntimeFailedError: the container is not running.
        """
        values = memoryfiles.read_secret_values(self._root / container_id)
        argv = argv if values is None else values.fill_texts(argv)
        command = ExecCommand(tuple(argv), tuple(env), user, working_dir)
        directory, config, document = await self._for_command(container_id, command)
        async with self._pauses.admit_command(container_id):
            code, output = await commands.run(
                self._binaries,
                directory,
                config,
                document,
                scratch=directory.private or self._scratch,
                timeout=timeout,
                members=partial(self._members, container_id),
            )
        if values is not None:
            output = values.redact_output(output, is_cut=len(output) >= commands.OUTPUT_BYTES_MAX)
        return code, output

    async def begin(self, container_id: ContainerID, command: ExecCommand) -> Execution:
        """Begin a user's command in a running container.

        Raises:
            RuntimeFailedError: the container is not running, or the command cannot be run.
        """
        from worker.runtime.exec import interactive  # noqa: PLC0415 -- late

        self.expect_process()
        directory, config, document = await self._for_command(container_id, command)
        async with self._pauses.admit_command(container_id):
            scratch = directory.private or self._scratch
            return await interactive.begin(
                self._binaries, directory, config, document, command, scratch=scratch
            )

    async def attach(self, container_id: ContainerID) -> ContainerConsole:
        """Connect with a container that was created; nothing is lost of what it writes later."""
        from worker.runtime.exec import attach  # noqa: PLC0415 -- late

        return await attach.attach(self._directory(container_id))

    async def clear(self, container_id: ContainerID) -> None:
        """End a lasting container, and remove all but what it has written. Idempotent."""
        config = self.config(container_id)
        if config is not None:
            await self._clear(config)
        await self._remove_namespaces(container_id)

    def config(self, container_id: ContainerID) -> ContainerConfig | None:
        """Return how a container was made the last time; None if it never was."""
        return self._directory(container_id).config()

    @contextlib.contextmanager
    def root_of(
        self, container_id: ContainerID, *, is_mounted: bool = False
    ) -> Iterator[OpenedRoot]:
        """Open the root of a container, as its processes see it; to be used in a thread.

        What the thread makes meanwhile belongs to the container's root.
        With `is_mounted`, the container has no process, and its files are mounted for this. Then
        the caller keeps it from starting.
        """
        directory = self._directory(container_id)
        config, record = directory.config(), directory.record()
        if config is None:
            raise RuntimeFailedError(f"container {container_id[:12]} has no files yet")
        if is_mounted:
            with rootfs.mounted_with_volumes(config, directory.path) as root:
                targets = (Path(one.target).name for one in config.mounts)
                yield OpenedRoot(root, mount_names=frozenset(map(os.fsencode, targets)))
            return
        names: frozenset[bytes] = frozenset()
        if record is not None and procfs.start_time(record.pid) == record.pid_started:
            names = procfs.mount_names(record.pid)
            opened = rootfs.opened(Path(f"/proc/{record.pid}"), "root")
        elif os.path.ismount(directory.path / "rootfs"):
            opened = rootfs.opened(directory.path)
        else:
            raise RuntimeFailedError(f"container {container_id[:12]} has exited")
        with opened as root:
            if config.user_namespace is None:
                yield OpenedRoot(root, mount_names=names)
            else:
                first_id = config.user_namespace.first_id
                with syscalls.files_made_as(first_id):
                    yield OpenedRoot(root, first_id, names)

    def prepare_root(self, config: ContainerConfig) -> None:
        """Give a lasting container without a process its directory and these mounts; this blocks.

        Raises:
            RuntimeFailedError: the disk has reported an error.
        """
        config = self._with_api_socket(config)
        directory = self._directory(config.id)
        former = directory.config()
        wanted = config if former is None else msgspec.structs.replace(former, mounts=config.mounts)
        try:
            if wanted != former:
                prepare.write_config(wanted, directory, _nothing)
        except OSError as error:
            raise _sentence(error, config.id) from error

    async def prepare_mounts(self, config: ContainerConfig) -> None:
        """Check the sources of a new lasting container's mounts, and fill its empty volumes.

        Raises:
            InvalidError: a source is missing.
            RuntimeFailedError: a volume cannot be filled.
        """
        config = self._with_api_socket(config)

        def work() -> None:
            try:
                binds.check_sources(config.mounts)
            except RuntimeFailedError as error:
                raise InvalidError(error.message) from error
            volumes = [one for one in config.mounts if one.fill_record]
            if any(filling.is_due(one.source, Path(one.fill_record)) for one in volumes):
                self.prepare_root(config)
                rootfs.fill_new_volumes(config, self._directory(config.id).path)

        try:
            async with self._filling(config):
                await self._threads.run(config.id, work)
        except OSError as error:
            raise _sentence(error, config.id) from error

    def running_pid(self, kind: str, container_id: ContainerID) -> int:
        """Return the PID of a container whose namespace of some kind another one joins.

        Raises:
            ConflictError: it does not run.
        """
        return shared.running_pid(kind, container_id, self._root)

    def directory_of(self, container_id: ContainerID) -> str:
        """Return the directory of a container, by which another process can attach to it."""
        return str(self._root / container_id)

    def containers_below(self, cgroup_parent: str) -> list[ContainerID]:
        """Return the containers with this `cgroup_parent`, also those of an earlier daemon."""
        return [key for key, parent in self._parents.items() if parent == cgroup_parent]

    def upper_of(self, container_id: ContainerID) -> str:
        """Return the directory with what a lasting container has written; it may be missing."""
        return str(self._root / container_id / "upper")

    def rewrite_names(
        self,
        container_id: ContainerID,
        *,
        address: str,
        nameservers: tuple[str, ...],
        hosts: tuple[str, ...],
    ) -> None:
        """Write a running container's /etc/hosts and /etc/resolv.conf anew.

        A file stays as it is if the container has changed it.

        Raises:
            RuntimeFailedError: the disk has reported an error.
        """
        directory = self._directory(container_id)
        former = directory.config()
        if former is None:
            return
        config = msgspec.structs.replace(
            former, address=address, nameservers=nameservers, hosts=hosts
        )
        try:
            rewrite_network_files(directory.path, config, self._facts)
            directory.write("container.json", msgspec.json.encode(config))
        except OSError as error:
            raise RuntimeFailedError(
                f"cannot change the files of container {container_id[:12]}: {reason_of(error)}"
            ) from error

    async def update(self, container_id: ContainerID, limits: ContainerLimits) -> None:
        """Change the limits of a running container.

        Raises:
            RuntimeFailedError: the kernel refuses them.
        """
        disks = devices.disk_numbers(limits)
        document = resources_of(limits, msgspec.structs.replace(self._facts, disks=disks))
        document.pop("devices", None)
        file = self._scratch / f"limits-{container_id}"
        file.write_bytes(msgspec.json.encode(document))
        state = self._directory(container_id).state_directory
        argv = [
            *(self._binaries.runtime, f"--root={state.parent}"),
            *("update", "--resources", str(file), container_id),
        ]
        try:
            async with asyncio.timeout(UPDATE_SECONDS_MAX):
                finished = await spawn.run(
                    argv, environment=conmon.environment(), output_bytes_max=_MESSAGE_BYTES_MAX
                )
        except TimeoutError as error:
            raise RuntimeFailedError(
                f"the container runtime did not change the limits of container {container_id[:12]} "
                f"within {UPDATE_SECONDS_MAX:g} s"
            ) from error
        finally:
            file.unlink(missing_ok=True)
        if finished.code:
            raise SettingsRefusedError(
                f"cannot change the limits of container {container_id[:12]}: "
                + finished.output.decode(errors="replace").strip()
            )
        if self._protection.covers(self._cgroup(container_id)):
            await self._threads.run(container_id, self._protection.update)
        if limits.pids < 0:
            cgroups.lift(self._layout, self._cgroup(container_id), "pids")
        if limits.cpu_quota < 0 and not limits.nano_cpus:
            cgroups.lift(self._layout, self._cgroup(container_id), "cpu")

    async def usage(self, container_id: ContainerID) -> ResourceUsage | None:
        """Return what a container uses; None if it does not run."""
        return await self._usage.read(container_id)

    def _measured(self, container_id: ContainerID) -> tuple[str, int] | None:
        """Return the cgroup and the PID of a container that runs."""
        record = self._directory(container_id).record()
        if record is None or procfs.start_time(record.pid) != record.pid_started:
            return None
        return self._cgroup(container_id), record.pid

    async def processes(self, container_id: ContainerID) -> list[int]:
        """Return the PIDs of a container's processes."""
        return self._members(container_id)

    def _members(self, container_id: ContainerID) -> list[int]:
        found = cgroups.directories(self._layout, self._cgroup(container_id))
        return cgroups.processes(found[0]) if found else []

    async def resize(self, container_id: ContainerID, rows: int, columns: int) -> None:
        """Change the size of a container's terminal."""
        from worker.runtime.exec import attach  # noqa: PLC0415 -- late

        attach.resize(self._directory(container_id), rows, columns)

    async def freeze(self, container_id: ContainerID, *, is_frozen: bool) -> None:
        """Stop all processes of a container, or let them go on."""
        change = partial(
            cgroups.freeze, self._layout, self._cgroup(container_id), is_frozen=is_frozen
        )
        await self._threads.run(container_id, change)

    def reserve_for_pause(
        self, containers: Sequence[ContainerID]
    ) -> contextlib.AbstractAsyncContextManager[None]:
        """Let new commands and other pauses of some containers wait during a block."""
        return self._pauses.reserve(containers)

    def find_thaw_setting(self, container_id: ContainerID) -> tuple[str, str]:
        """Return a file, and the text by which any process can thaw a container there."""
        return cgroups.find_thaw_setting(self._layout, self._cgroup(container_id))

    async def _for_command(
        self, container_id: ContainerID, command: ExecCommand
    ) -> tuple[ContainerDirectory, ContainerConfig, dict[str, object]]:
        directory = self._directory(container_id)
        config = directory.config()
        state = directory.state(container_id, config, self._boot_id)
        if config is None or state.state != "running":
            raise RuntimeFailedError(f"container {container_id[:12]} is not running")

        def describe() -> dict[str, object]:
            values = memoryfiles.read_secret_values(directory.path)
            filled = config if values is None else values.fill_config(config)
            with rootfs.opened(directory.path) as root_fd:
                return commands.process_document(command, filled, self._facts, root_fd)

        try:
            # The container decides how long it takes to read its users and groups.
            document = await jobthread.begin(describe)
        except (SwarmError, OSError) as error:
            raise _sentence(error, container_id) from error
        return directory, config, document

    async def close(self) -> None:
        """Stop watching containers. They go on running."""
        await self._rotator.close()
        await self._guard.close()
        await self._json_logs.close()
        await self._log_servers.close()
        if self._expected is not None:
            await self._expected
        if self._moving is not None:
            await self._moving
        self._monitor.close()
        await self._threads.close()
        self._program.close()


def _move_helpers() -> None:
    try:
        daemon_cgroup.move_out()
    except OSError as error:
        log.warning("helpers_not_moved", cgroup=daemon_cgroup.CGROUP, error=reason_of(error))


def _take_back_null() -> None:
    """Let the node's root own /dev/null.

    crun 1.8 gives the standard input of a container to its user, and that is this file if nobody
    attaches to it. Its owner could change its mode, and so stop other programs of the node.
    On an unprivileged node the file is the machine's, and nobody here can change its owner.
    """
    if _NULL.stat().st_uid and not IS_UNPRIVILEGED:
        os.chown(_NULL, 0, 0)


def _nothing(_step: str) -> None:
    pass


def _sentence(error: Exception, container_id: ContainerID) -> RuntimeFailedError:
    """Convert any error of a creation to a `RuntimeFailedError`."""
    match error:
        case RuntimeFailedError():
            return error
        case InvalidError():
            return SettingsRefusedError(error.message)
        case SwarmError():
            return RuntimeFailedError(error.message)
        case TimeoutError():
            return RuntimeFailedError(
                f"the container runtime did not respond within {CREATE_SECONDS_MAX:.0f} s"
            )
        case OSError() if error.errno in FULL_ERRNOS:
            return RuntimeFailedError(f"{_FULL}: cannot create container {container_id[:12]}")
        case OSError():
            return RuntimeFailedError(
                f"cannot create container {container_id[:12]}: {error.strerror}"
                + (f": {error.filename}" if error.filename else "")
            )
        case _:
            raise error
