"""The interface between the worker and a container runtime.

`ContainerConfig` contains everything that a runtime needs to know about a container. All its values
are resolved: there are no services, image references or templates in it. A runtime makes no
decisions. The task machine decides about stop signals, grace periods and restarts. Containers go on
running when the daemon ends, and after a restart `list_containers` finds them again.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Literal, Protocol, override

import msgspec

from proto.containers.logtargets import LogTarget
from proto.ids import ContainerID
from proto.objects import Mount
from proto.sessions.logs import LogOptions, LogRecord

UMASK_DEFAULT = 0o022
RESTORE_PREFIX = "swarm-restore-"
"""Begins the name of a volume that a restore or a drill fills, and that gets no seed."""


class Value(msgspec.Struct, frozen=True, kw_only=True):
    """Base of the values of this interface."""


class ContainerMount(Value, frozen=True):
    """A mount, whose source is a path on the node (bind) or "" (tmpfs)."""

    type: Literal["bind", "tmpfs"]
    target: str
    source: str = ""
    # If `source` is a volume: the path of the part to mount. It is resolved when it is mounted, and
    # must not lead out of the volume.
    subpath: str = ""
    read_only: bool = False
    # The mount in the service's spec, for its options only: the fields above are filled in already.
    options: Mount = Mount()
    # Only directories can have mounts below them.
    is_file: bool = False
    # If `source` is a volume that gets the image's content of `target` while it is empty: the
    # directory for the marker of an incomplete copy. "" means that nothing is copied.
    fill_record: str = ""
    # Options of the source's own mount, which a container with IDs of its own cannot take away.
    kept_options: tuple[str, ...] = ()
    # Like `fill_record`, for a volume whose first content is a `ContainerArchive`.
    seed_record: str = ""
    # Like `fill_record`, for a project's volume, which the container's user may get
    # (`worker.runtime.project.claims`).
    claim_record: str = ""


class ContainerHook(Value, frozen=True):
    """A program of the node that the runtime calls at a step of a container's start.

    `name` is that of the step, as OCI's runtime specification has it.
    """

    name: str
    path: str
    args: tuple[str, ...] = ()
    env: tuple[str, ...] = ()
    timeout: int | None = None


NO_LOG = "configured logging driver does not support reading"
"""Docker's answer to a request for the log of a container with the driver `none`."""

"""The directory of secrets in a container, unless they have an absolute path."""


class ContainerFile(Value, frozen=True):
    """A read-only file in memory for a container: a secret or a config.

    It is not part of `ContainerConfig`, as that is stored on the disk. With `variable`, the data
    is the value of that environment variable instead of a file.
    """

    target: str
    data: bytes
    uid: int = 0
    gid: int = 0
    mode: int = 0o444
    variable: str = ""

    @override
    def __repr__(self) -> str:
        """Hide the content."""
        return f"ContainerFile({self.target!r}, content hidden)"


class ArchiveEntry(Value, frozen=True):
    """An entry of an archive. `path` is below the top entry, and has no `.` or `..` in it.

    An ID of -1 stands for that of the container's user.
    """

    path: str
    kind: Literal["file", "folder", "link"]
    mode: int
    chunks: Iterable[memoryview] = ()
    link: str = ""
    uid: int = -1
    gid: int = -1
    role: str = ""


class ContainerArchive(ContainerFile, frozen=True):
    """A file or folder that belongs to the container's user. It has no `data`.

    Attributes:
        extract: calls a function with each entry, and blocks; None for an empty folder.
        is_seed: whether it fills the volume at `target`, instead of being mounted there.
        is_copy, replaced: as in `proto.containers.archives.Archive`.
        is_writable: whether the container may change it in memory.
    """

    extract: Callable[[Callable[[ArchiveEntry], None]], None] | None = None
    is_seed: bool = False
    is_copy: bool = False
    replaced: tuple[str, ...] = ()
    is_writable: bool = False


class ContainerVariables(ContainerFile, frozen=True):
    """The container's `SecretValues` as JSON. It has no `target`."""


DeviceLimits = tuple[tuple[str, int], ...]
"""Numbers for disks of the node, by the paths of their device files."""


class DiskLimits(Value, frozen=True):
    """What a container gets of the node's disks; 0 and nothing mean no limit.

    Attributes:
        weight: 10 to 1000, its share if others want the same disk.
        weights: the same for single disks.
        read_bps: bytes a second that it may read from disks.
        write_bps: bytes a second that it may write.
        read_iops: how often it may read in a second.
        write_iops: how often it may write in a second.
    """

    weight: int = 0
    weights: DeviceLimits = ()
    read_bps: DeviceLimits = ()
    write_bps: DeviceLimits = ()
    read_iops: DeviceLimits = ()
    write_iops: DeviceLimits = ()


class ContainerLimits(Value, frozen=True):
    """The limits of the container's cgroup; 0 means no limit.

    For `pids`, 0 means the node's default, and -1 no limit. `swap_bytes` is the limit of memory and
    swap together; None means the kernel's default. `cpu_period` and `cpu_quota` are microseconds,
    and take the place of `nano_cpus`. `cpus` and `memory_nodes` are lists such as `0-2,7`.
    """

    nano_cpus: int = 0
    memory_bytes: int = 0
    memory_reservation_bytes: int = 0
    swap_bytes: int | None = None
    memory_swappiness: int | None = None
    # Whether its processes wait when its memory is full, and are not killed.
    survives_full_memory: bool = False
    pids: int = 0
    cpu_shares: int = 0
    cpu_period: int = 0
    cpu_quota: int = 0
    cpus: str = ""
    memory_nodes: str = ""
    disks: DiskLimits = DiskLimits()


class LogOrigin(Value, frozen=True):
    """What a receiver of a container's output learns of the container; `tag` names it there."""

    tag: str
    container_name: str
    image_name: str
    image_id: str


class JsonLogLimits(Value, frozen=True):
    """The size at which a JSON log is rotated (0: never), and how many of its files are kept."""

    max_bytes: int = 0
    files_max: int = 1


class LogConfig(Value, frozen=True):
    """How the output of a container is kept.

    Attributes:
        driver: the name of the log driver; with "none" no output is kept.
        target: where the output is sent as well, and `origin` with it; None for nowhere.
        max_bytes: at this size a log file is closed and a new one begun; 0 means no limit.
        files_max: how many log files are kept, the current one included; at least 2 with a limit.
        details: names and values that are shown with each line.
        options: the driver's, as they were given.
        json: the limits of a copy in Docker's JSON format; None without one.
    """

    driver: str = "json-file"
    target: LogTarget | None = None
    origin: LogOrigin | None = None
    max_bytes: int = 0
    files_max: int = 1
    details: tuple[tuple[str, str], ...] = ()
    options: Mapping[str, str] = {}
    json: JsonLogLimits | None = None


class DeviceMapping(Value, frozen=True):
    """A device of the node, or a directory of them, for a container; `access` has letters of `rwm`.

    An empty `target` means the same path.
    """

    source: str
    target: str = ""
    access: str = "rwm"


class DeviceRule(Value, frozen=True):
    """A kind of device files: `c`, `b` or `a` for both; None stands for all numbers."""

    kind: str
    major: int | None
    minor: int | None
    access: str


NEW_NAMESPACE = "new"
"""Used in place of a path: a new network namespace, which only has a loopback device."""


class UserNamespace(Value, frozen=True):
    """The user namespace of a container whose root is not the node's.

    Attributes:
        path: its file.
        first_id: the ID on the node, of users and groups alike, that is 0 in the container. Those
            that follow belong to the container as well.
        network_path: the file of a network namespace in which the container's root may change
            things; "" if there is none for it.
    """

    path: str
    first_id: int
    network_path: str = ""


class ContainerConfig(Value, frozen=True):
    """A container to create.

    Attributes:
        id: 64 hex digits.
        name: the name for people; the runtime does not need it to be unique.
        layers: the directories of the image's unpacked layers, lowest first.
        argv: the complete command line (entrypoint and arguments); never empty.
        env: all environment variables as `NAME=value`; later ones override earlier ones.
        user: `uid`, `user`, `uid:gid`, `user:group` or "". Names are looked up in the container's
            own files.
        netns_path: the path of an existing network namespace, "" for the host's, or
            `NEW_NAMESPACE`.
        hosts: additional lines for /etc/hosts, each as `address name [name …]`.
        apparmor: `default`, `unconfined`, or the name of a profile that the kernel has.
        labels: labels that are stored with the container, and returned by `list_containers`.
        is_lasting: whether the container may be started again after its end: then `create` keeps
            what it has written, its log included.
        is_input_once: whether the input ends when the first user of it has gone.
        is_privileged: whether it has all capabilities and devices of the daemon, and may change
            the kernel's settings.
        shared_with_host: the namespaces that it shares with the host: `ipc`, `pid` and `uts`.
        cgroup_namespace: whether it has a cgroup namespace of its own, in which its cgroup is the
            root; "" for Docker's default, which is `private` with cgroups v2.
        joined: the containers whose namespaces it joins, by `ipc` and `pid`. They run.
        is_joinable: whether others may join its IPC namespace.
        masked_paths: what is hidden from it in /proc and /sys; None means the default.
        readonly_paths: what it may only read there; None means the default.
        shm_bytes: the size of /dev/shm; 0 means the default.
        has_shm: whether it has /dev/shm at all.
        devices: devices of the node that it may use.
        device_rules: device files that it may open if it makes them itself.
        gpus: variables that name the GPUs for which the node's hook makes files; none without.
        has_gpu_devices: whether these GPUs are among `devices`, so that a node without the hook
            will do as well.
        hooks: what else is called at its start.
        cgroup_parent: the control group in which it gets its own; "" for that of the daemon.
        umask: the rights that its processes take from the files that they create.
        annotations: what the runtime is told besides, as its own documentation says.
        user_namespace: the one that `Runtime.make_namespaces` has made for it, or that of another
            container; None if its IDs are the node's.
        step_directory: for a step of a build, the directory whose `upper` gets what it writes, and
            stays after its removal. A step has no /.dockerenv, /etc/mtab or /etc/hostname but its
            image's.
    """

    id: ContainerID
    name: str = ""
    layers: tuple[str, ...] = ()
    argv: tuple[str, ...] = ()
    env: tuple[str, ...] = ()
    working_dir: str = ""
    user: str = ""
    groups: tuple[str, ...] = ()
    hostname: str = ""
    address: str = ""
    hosts: tuple[str, ...] = ()
    nameservers: tuple[str, ...] = ()
    search_domains: tuple[str, ...] = ()
    dns_options: tuple[str, ...] = ()
    netns_path: str = ""
    mounts: tuple[ContainerMount, ...] = ()
    limits: ContainerLimits = ContainerLimits()
    log: LogConfig = LogConfig()
    tty: bool = False
    open_stdin: bool = False
    read_only: bool = False
    init: bool = False
    capability_add: tuple[str, ...] = ()
    capability_drop: tuple[str, ...] = ()
    no_new_privileges: bool = False
    seccomp: Literal["default", "unconfined", "custom"] = "default"
    seccomp_profile: bytes = b""
    apparmor: str = "default"
    sysctls: Mapping[str, str] = {}
    ulimits: tuple[tuple[str, int, int], ...] = ()
    oom_score_adj: int = 0
    labels: Mapping[str, str] = {}
    is_lasting: bool = False
    is_input_once: bool = False
    is_privileged: bool = False
    shared_with_host: tuple[str, ...] = ()
    cgroup_namespace: str = ""
    joined: Mapping[str, ContainerID] = {}
    is_joinable: bool = False
    masked_paths: tuple[str, ...] | None = None
    readonly_paths: tuple[str, ...] | None = None
    shm_bytes: int = 0
    has_shm: bool = True
    devices: tuple[DeviceMapping, ...] = ()
    device_rules: tuple[DeviceRule, ...] = ()
    gpus: tuple[str, ...] = ()
    has_gpu_devices: bool = False
    hooks: tuple[ContainerHook, ...] = ()
    cgroup_parent: str = ""
    umask: int = UMASK_DEFAULT
    annotations: Mapping[str, str] = {}
    user_namespace: UserNamespace | None = None
    step_directory: str = ""


class ExitStatus(Value, frozen=True):
    """How a container ended.

    The exit code is 0 to 255; after signal n it is 128 + n. `oom_killed` says that memory ran out,
    and `is_node_oom` that this was not due to the container's own limit.
    `is_lost` says that nobody saw the end, for example as the machine was restarted:
    then code and time are assumed. `cause` says why the code is not the program's own; otherwise it
    is "".
    """

    exit_code: int
    finished_at: float
    oom_killed: bool = False
    is_lost: bool = False
    cause: str = ""
    is_node_oom: bool = False


class ContainerState(Value, frozen=True):
    """The state of a container. In `created`, its process exists and waits for `start`."""

    id: ContainerID
    name: str
    state: Literal["created", "running", "exited", "broken"]
    pid: int = 0
    exit: ExitStatus | None = None
    labels: Mapping[str, str] = {}


class Probe(Value, frozen=True):
    """Whether a runtime works on this machine, with a message that says why or why not."""

    works: bool
    reason: str


class ExecCommand(Value, frozen=True):
    """A command to run in a container. Empty fields mean the container's own values.

    Attributes:
        argv: the command and its arguments.
        env: additional variables, as `NAME=value`.
        tty: whether it gets a terminal; standard output and standard error are one stream then.
        has_input: whether it can read what a user sends.
        is_privileged: whether it has all capabilities that the daemon has.
        rows: the height of its terminal.
        columns: the width of its terminal.
    """

    argv: tuple[str, ...]
    env: tuple[str, ...] = ()
    user: str = ""
    working_dir: str = ""
    tty: bool = False
    has_input: bool = False
    is_privileged: bool = False
    rows: int = 24
    columns: int = 80


class Execution(Protocol):
    """A running command of a user.

    Attributes:
        pid: its PID in the daemon's PID namespace.
        input: writes to the command; None if it reads nothing.
        outputs: "stdout" and "stderr", or only "stdout" with a terminal.
    """

    pid: int
    input: asyncio.StreamWriter | None
    outputs: Mapping[str, asyncio.StreamReader]

    def resize(self, rows: int, columns: int) -> None:
        """Tell the command the size of its terminal; without one nothing happens."""

    async def wait(self) -> int:
        """Return the exit code when the command has ended; 128 + n after signal n."""

    async def kill(self) -> None:
        """Kill the command, if it still runs."""

    def close(self) -> None:
        """Close the streams; programs that the command has left behind cannot write any more."""


class InterfaceUsage(Value, frozen=True):
    """The counters of a container's network interface since it was made."""

    name: str
    received_bytes: int = 0
    received_packets: int = 0
    receive_errors: int = 0
    receive_drops: int = 0
    sent_bytes: int = 0
    sent_packets: int = 0
    send_errors: int = 0
    send_drops: int = 0


class ResourceUsage(Value, frozen=True, kw_only=True):
    """What a running container uses, and has used since its start; 0 where nobody counts it.

    Attributes:
        node_cpu_ns: the processor time of the whole node, idle time included, for comparison.
        cpus: how many processors the node has.
        memory_details: the kernel's own numbers, by its names.
    """

    cpu_ns: int = 0
    cpu_user_ns: int = 0
    cpu_system_ns: int = 0
    periods: int = 0
    throttled_periods: int = 0
    throttled_ns: int = 0
    node_cpu_ns: int = 0
    cpus: int = 1
    memory_bytes: int = 0
    memory_peak_bytes: int = 0
    memory_limit_bytes: int = 0
    memory_details: Mapping[str, int] = {}
    processes: int = 0
    processes_max: int = 0
    read_bytes: int = 0
    written_bytes: int = 0
    interfaces: tuple[InterfaceUsage, ...] = ()


class ContainerConsole(Protocol):
    """A user's connection with the streams of a container's main process."""

    async def read(self) -> tuple[str, bytes]:
        """Return a piece of output after the name of its stream; it is empty at the end."""

    async def write(self, data: bytes) -> None:
        """Send input to the process. If it reads none, the data is lost."""

    def end_input(self) -> None:
        """Tell the process that this user sends no more input."""

    def close(self) -> None:
        """Disconnect; the process goes on."""


class OpenedRoot(Value, frozen=True):
    """The open root of a container, for the thread that has opened it.

    `first_id` is the owner there of what belongs to the container's root; see `UserNamespace`.
    `mount_names` are the last parts of the paths of its processes' mounts. The kernel protects no
    mount of another namespace: who deletes its name takes it away.
    """

    descriptor: int
    first_id: int = 0
    mount_names: frozenset[bytes] = frozenset()


class Runtime(Protocol):
    """Runs containers. All methods raise `RuntimeFailedError` if they fail.

    After a crash at any point, a method may be called again and completes the earlier call.
    """

    name: str

    def expect_process(self) -> None:
        """Get ready for a container or a command that is likely to be started in a moment."""

    async def make_namespaces(
        self, container_id: ContainerID, joined: ContainerID | None = None
    ) -> UserNamespace | None:
        """Give a container a range of the node's IDs, and the namespaces for them; idempotent.

        With `joined` it has the user namespace of that one, which runs. They last until it is
        removed or cleared. None means that its IDs are the node's own.
        """

    async def create(self, config: ContainerConfig, files: Sequence[ContainerFile] = ()) -> None:
        """Create a container; its process exists then, and waits for `start`."""

    async def start(self, container_id: ContainerID) -> int:
        """Start the created process; return its PID in the daemon's PID namespace."""

    async def wait(self, container_id: ContainerID) -> ExitStatus:
        """Return when the container has ended; at once if it has ended already."""

    def config(self, container_id: ContainerID) -> ContainerConfig | None:
        """Return how a container was made the last time; None if it never was."""

    def directory_of(self, container_id: ContainerID) -> str:
        """Return the directory of a container, by which another process can attach to it."""

    async def swap_files(self, container_id: ContainerID, files: Sequence[ContainerFile]) -> None:
        """Give a running container new contents of the files that it was created with.

        A process that opens such a file finds the whole former content or the whole new one.
        """

    async def kill(self, container_id: ContainerID, signal: str) -> None:
        """Send a signal, such as "SIGTERM", "TERM" or "15", to the main process, if it runs."""

    async def remove(self, container_id: ContainerID) -> None:
        """Kill and remove a container with its mounts, cgroup, log and directory. Idempotent."""

    async def exec(
        self,
        container_id: ContainerID,
        argv: tuple[str, ...],
        *,
        env: tuple[str, ...] = (),
        user: str = "",
        working_dir: str = "",
        timeout: float,
    ) -> tuple[int, bytes]:
        """Run a command in a running container; return its exit code and its output.

        The command has the container's environment, user and working directory. `env` adds
        variables; `user` and `working_dir` replace the others unless they are "". The output
        contains both streams, and may be cut after 4096 bytes. A command that takes longer than
        `timeout` seconds is killed, and `TimeoutError` is raised. Secret variables are filled in
        in `argv`, and hidden in the output.
        """

    async def begin(self, container_id: ContainerID, command: ExecCommand) -> Execution:
        """Begin a user's command in a running container. It ends with the daemon, or by itself."""

    async def list_containers(self) -> list[ContainerState]:
        """Return all containers of this runtime, including those of an earlier daemon."""

    def logs(self, container_id: ContainerID, options: LogOptions) -> AsyncIterator[LogRecord]:
        """Yield the container's output in order; with `follow`, until the container has ended."""

    async def close(self) -> None:
        """Stop watching containers. They go on running."""


MissingLimit = Literal["disk weight", "oom killer", "pids", "swap", "swappiness"]
"""What some machines, or one of the versions of control groups, cannot do."""


class Processors(msgspec.Struct, frozen=True):
    """What the daemon, and so its containers, may use of a machine.

    Both are lists of numbers as the kernel writes them, such as `0-3,7`.
    """

    cpus: str
    memory_nodes: str


class ConsoleRuntime(Runtime, Protocol):
    """A runtime whose containers users can connect with, and stop for a while.

    Attributes:
        has_user_ranges: whether `make_namespaces` gives containers IDs of their own.
        missing_limits: the limits that the machine does not know and containers do without.
        processors: those that containers may have.
    """

    has_user_ranges: bool
    missing_limits: frozenset[MissingLimit]
    processors: Processors

    async def attach(self, container_id: ContainerID) -> ContainerConsole:
        """Connect with a container that was created; nothing is lost of what it writes later."""

    async def resize(self, container_id: ContainerID, rows: int, columns: int) -> None:
        """Change the size of a container's terminal."""

    async def clear(self, container_id: ContainerID) -> None:
        """End a lasting container, and remove all but what it has written. Idempotent."""

    def prepare_root(self, config: ContainerConfig) -> None:
        """Give a lasting container without a process its directory and mounts; this blocks."""

    async def prepare_mounts(self, config: ContainerConfig) -> None:
        """Check the sources of a new lasting container's mounts, and fill its empty volumes."""

    def root_of(
        self, container_id: ContainerID, *, is_mounted: bool = False
    ) -> AbstractContextManager[OpenedRoot]:
        """Open the root of a container, as its processes see it; to be used in a thread.

        What the thread makes meanwhile belongs to the container's root.
        With `is_mounted`, the container has no process, and its files are mounted for this. Then
        the caller keeps it from starting.
        """

    def running_pid(self, kind: str, container_id: ContainerID) -> int:
        """Return the PID of a container whose namespace of some kind another one joins.

        Raises:
            ConflictError: it does not run.
        """

    def containers_below(self, cgroup_parent: str) -> list[ContainerID]:
        """Return the containers with this `cgroup_parent`, also those of an earlier daemon."""

    def upper_of(self, container_id: ContainerID) -> str:
        """Return the directory with what a lasting container has written; it may be missing."""

    def rewrite_names(
        self,
        container_id: ContainerID,
        *,
        address: str,
        nameservers: tuple[str, ...],
        hosts: tuple[str, ...],
    ) -> None:
        """Write a running container's /etc/hosts and /etc/resolv.conf anew. This blocks.

        A file stays as it is if the container has changed it.
        """

    async def update(self, container_id: ContainerID, limits: ContainerLimits) -> None:
        """Change the limits of a running container."""

    async def usage(self, container_id: ContainerID) -> ResourceUsage | None:
        """Return what a container uses; None if it does not run."""

    async def processes(self, container_id: ContainerID) -> list[int]:
        """Return the PIDs of a container's processes."""

    async def freeze(self, container_id: ContainerID, *, is_frozen: bool) -> None:
        """Stop all processes of a container, or let them go on."""

    def reserve_for_pause(
        self, containers: Sequence[ContainerID]
    ) -> AbstractAsyncContextManager[None]:
        """Let new commands and other pauses of some containers wait during a block."""

    def find_thaw_setting(self, container_id: ContainerID) -> tuple[str, str]:
        """Return a file, and the text by which any process can thaw a container there."""
