"""Specs: what users asked for. The system never modifies them.

Each struct also declares its object in the Engine API: the fields have the API's names in snake
case, and the annotations of `notes.py` mark the exceptions. Every struct is written to the log as a
msgpack array, so **fields are only ever added, at the end, with a default**. As in the Engine API,
durations are integer nanoseconds (`_ns`), memory is bytes, CPU is billionths of a core
(`nano_cpus`). All structs are frozen and contain only tuples and mappings that nobody changes, so a
snapshot of the state can refer to them without a copy.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum
from typing import Annotated, Literal

import msgspec

from proto.ids import ConfigID, SecretID
from proto.objects.notes import (
    INT64_MAX,
    Always,
    AsSent,
    At,
    Called,
    Defaulted,
    Int64,
    NumberRange,
    Port,
    Unsaid,
)

NANOSECONDS = 1_000_000_000


class Stored(msgspec.Struct, frozen=True, array_like=True, kw_only=True, gc=False):
    """Base of all objects that are written to the log.

    They never form a cycle, so Python's garbage collector need not track them.
    """


class NodeRole(IntEnum):
    """The role of a node in the cluster."""

    WORKER = 0
    MANAGER = 1


class NodeAvailability(IntEnum):
    """Whether a node gets tasks, as an operator has set it."""

    ACTIVE = 0
    PAUSE = 1
    DRAIN = 2


class RestartCondition(IntEnum):
    """After which kind of end a task is replaced."""

    NONE = 0
    ON_FAILURE = 1
    ANY = 2


class PortMode(IntEnum):
    """Whether a published port answers on every node, or only on nodes where a task runs."""

    INGRESS = 0
    HOST = 1


class EndpointMode(IntEnum):
    """What a service's name resolves to: a virtual address, or the addresses of its tasks."""

    VIP = 0
    DNSRR = 1


class Driver(Stored, frozen=True):
    """A driver for logs or volumes, by name, with its options."""

    name: str = ""
    options: Mapping[str, str] = {}


MountType = Literal["bind", "volume", "tmpfs"]


class Mount(Stored, frozen=True):
    """A mount in the container."""

    type: MountType = "volume"
    source: str = ""
    target: str = ""
    read_only: bool = False
    consistency: str = ""
    bind_propagation: Annotated[str, At("BindOptions.Propagation")] = ""
    bind_non_recursive: Annotated[bool, At("BindOptions.NonRecursive")] = False
    bind_create_mountpoint: Annotated[bool, At("BindOptions.CreateMountpoint")] = False
    volume_no_copy: Annotated[bool, At("VolumeOptions.NoCopy")] = False
    volume_labels: Annotated[Mapping[str, str], At("VolumeOptions.Labels")] = {}
    volume_driver: Annotated[Driver, At("VolumeOptions.DriverConfig")] = Driver()
    volume_subpath: Annotated[str, At("VolumeOptions.Subpath")] = ""
    tmpfs_size_bytes: Annotated[int, At("TmpfsOptions.SizeBytes")] = 0
    tmpfs_mode: Annotated[int, At("TmpfsOptions.Mode")] = 0
    tmpfs_options: Annotated[tuple[tuple[str, ...], ...], At("TmpfsOptions.Options")] = ()
    # For read-only bind mounts. Mounts below them stay writable with the first option and have to
    # be read-only with the second. Without either, they are read-only if the kernel can do that.
    bind_read_only_non_recursive: Annotated[bool, At("BindOptions.ReadOnlyNonRecursive")] = False
    bind_read_only_force_recursive: Annotated[bool, At("BindOptions.ReadOnlyForceRecursive")] = (
        False
    )
    # Of a working copy or an image's volume, until a node reports data in it. The leader sets it.
    is_unwritten: Annotated[bool, At("")] = False

    @property
    def may_keep_writes(self) -> bool:
        """Whether a task can write to it what outlives the task, even if none has so far."""
        return not (self.read_only or self.type == "tmpfs")

    @property
    def keeps_writes(self) -> bool:
        """Whether it outlives a task with what that has written, as far as the cluster knows."""
        return self.may_keep_writes and not self.is_unwritten


HEALTH_NS_MIN = 1_000_000
"""The shortest duration that a health check's settings may have; 0 means the default.

Source: Docker's Dockerfile reference and API.
"""


class HealthConfig(Stored, frozen=True):
    """A health check. An empty `test` means the image's own check; `("NONE",)` means no check."""

    test: tuple[str, ...] = ()
    interval_ns: int = 0
    timeout_ns: int = 0
    retries: int = 0
    start_period_ns: int = 0
    start_interval_ns: int = 0


class DNSConfig(Stored, frozen=True):
    """Settings for name resolution in a container."""

    nameservers: tuple[str, ...] = ()
    search: tuple[str, ...] = ()
    options: tuple[str, ...] = ()


class Ulimit(Stored, frozen=True):
    """A resource limit of the container's processes (setrlimit(2))."""

    name: Always[str] = ""
    soft: Always[Int64] = 0
    hard: Always[Int64] = 0


class FileTarget(Stored, frozen=True):
    """Where and how a secret or config appears in the container."""

    name: Always[str] = ""
    uid: str = "0"
    gid: str = "0"
    mode: Annotated[int, NumberRange(0, 0xFFFFFFFF)] = 0o444


class SecretReference(Stored, frozen=True):
    """A secret that a container uses; `version` is the number of the content, chosen by us."""

    secret_id: Always[SecretID] = SecretID("")
    secret_name: Always[str] = ""
    file: FileTarget = FileTarget()
    version: Annotated[int, At("")] = 0


class ConfigReference(Stored, frozen=True):
    """A config that a container uses; `version` is the number of the content, chosen by us."""

    config_id: Always[ConfigID] = ConfigID("")
    config_name: Always[str] = ""
    file: FileTarget = FileTarget()
    version: Annotated[int, At("")] = 0


class Privileges(Stored, frozen=True):
    """Security options of a container; `seccomp_mode` is "", default, unconfined or custom."""

    no_new_privileges: bool = False
    seccomp_mode: Annotated[str, At("Seccomp.Mode")] = ""
    seccomp_profile: Annotated[bytes, At("Seccomp.Profile")] = b""
    apparmor_mode: Annotated[str, At("AppArmor.Mode")] = ""
    selinux_disable: Annotated[bool, At("SELinuxContext.Disable")] = False
    selinux_user: Annotated[str, At("SELinuxContext.User")] = ""
    selinux_role: Annotated[str, At("SELinuxContext.Role")] = ""
    selinux_type: Annotated[str, At("SELinuxContext.Type")] = ""
    selinux_level: Annotated[str, At("SELinuxContext.Level")] = ""


class ContainerSpec(Stored, frozen=True):
    """The container of a task: its image, and the settings of its process.

    `command` replaces the image's ENTRYPOINT, and `args` its CMD.
    """

    image: str = ""
    labels: Mapping[str, str] = {}
    command: tuple[str, ...] = ()
    args: tuple[str, ...] = ()
    hostname: str = ""
    env: tuple[str, ...] = ()
    dir: str = ""
    user: str = ""
    groups: tuple[str, ...] = ()
    privileges: AsSent[Privileges] = Privileges()
    init: bool | None = None
    tty: bool = False
    open_stdin: bool = False
    read_only: bool = False
    mounts: tuple[Mount, ...] = ()
    stop_signal: str = ""
    stop_grace_period_ns: int | None = None
    healthcheck: HealthConfig | None = None
    hosts: tuple[str, ...] = ()
    dns_config: Always[Defaulted[DNSConfig]] = DNSConfig()
    secrets: tuple[SecretReference, ...] = ()
    configs: tuple[ConfigReference, ...] = ()
    isolation: str = ""
    sysctls: Mapping[str, str] = {}
    capability_add: tuple[str, ...] = ()
    capability_drop: tuple[str, ...] = ()
    ulimits: tuple[Ulimit, ...] = ()
    oom_score_adj: Int64 = 0

    @property
    def keeps_writes(self) -> bool:
        """Whether one of its mounts does."""
        return any(mount.keeps_writes for mount in self.mounts)


class GenericResource(Stored, frozen=True):
    """A user-defined resource: a count (`value` is digits) or one named member of a set."""

    kind: str = ""
    value: str = ""
    is_named: bool = False


class Resources(Stored, frozen=True):
    """Amounts of resources; 0 means no reservation or no limit.

    For `pids`, 0 means the node's default limit, and -1 means no limit.
    """

    nano_cpus: int = 0
    memory_bytes: int = 0
    pids: Annotated[int, NumberRange(-1, INT64_MAX)] = 0
    generic: Annotated[tuple[GenericResource, ...], At("GenericResources")] = ()
    # Not in Docker's API: the swap of a node, or what a task reserves of it.
    swap_bytes: int = 0


class ResourceRequirements(Stored, frozen=True):
    """Limits, which cgroups enforce, and reservations, by which the scheduler chooses a node."""

    limits: Always[AsSent[Resources]] = Resources()
    reservations: Always[AsSent[Resources]] = Resources()
    swap_bytes: Int64 | None = None
    memory_swappiness: Int64 | None = None


class RestartPolicy(Stored, frozen=True):
    """When and after which delay ended tasks are replaced; `max_attempts` 0 means no limit.

    Source: swarmkit api/defaults/service.go (any, 5 s, 0, 0).
    """

    condition: RestartCondition = RestartCondition.ANY
    delay_ns: Defaulted[int] = 5 * NANOSECONDS
    max_attempts: Always[int] = 0
    window_ns: AsSent[int] = 0


class Platform(Stored, frozen=True):
    """An operating system and an architecture, by Go's names (linux, amd64)."""

    os: str = ""
    architecture: str = ""


class Placement(Stored, frozen=True):
    """The rules by which the scheduler chooses nodes for a service's tasks."""

    constraints: tuple[str, ...] = ()
    spread_preferences: Annotated[tuple[str, ...], At("Preferences")] = ()
    max_replicas_per_node: Annotated[int, At("MaxReplicas")] = 0
    platforms: tuple[Platform, ...] = ()


class NetworkAttachmentConfig(Stored, frozen=True):
    """A network that each task joins; `target` is its name or ID."""

    target: str = ""
    aliases: tuple[str, ...] = ()
    driver_options: Annotated[Mapping[str, str], At("DriverOpts")] = {}


class Ownership(Stored, frozen=True):
    """The collection of a task template, and what the caller who wrote it may use on nodes.

    The leader sets it; the defaults are an administrator's. It is part of the template, so that a
    template never runs with the rights of a later author, not even after an automatic rollback.

    Attributes:
        nodes: the subtrees of collections whose nodes may run the tasks; `volumes` and `images` are
            those whose existing volumes and cached images they may use.
        has_default_nodes: whether the nodes that all users have by default may run them, too.
        has_host_access: whether they may use a volume that reaches into the node.
        api_account: the ID of the service account of their API socket; "" if they have none.
        kept_volumes: the volumes that a move of the service or of their stack has left in another
            collection, each as its name and that collection. It may go on using them.
        is_fenced: whether `has_host_access` comes only from an administrator's change of mounts.
    """

    collection: str = "/"
    nodes: tuple[str, ...] = ("/",)
    has_default_nodes: bool = False
    volumes: tuple[str, ...] = ("/",)
    images: tuple[str, ...] = ("/",)
    has_host_access: bool = True
    api_account: str = ""
    kept_volumes: tuple[tuple[str, str], ...] = ()
    is_fenced: bool = False

    @property
    def reaches_nodes(self) -> bool:
        """Whether its containers may reach link-local addresses and the nodes' own ports."""
        return self.has_host_access and not self.is_fenced


_UNRESTRICTED = Ownership()


class TaskSpec(Stored, frozen=True):
    """The template that a service's tasks are made from."""

    container: Annotated[Always[ContainerSpec], At("ContainerSpec")] = ContainerSpec()
    resources: Always[Defaulted[ResourceRequirements]] = ResourceRequirements()
    restart: Annotated[Always[Defaulted[RestartPolicy]], At("RestartPolicy")] = RestartPolicy()
    placement: Always[Defaulted[Placement]] = Placement()
    log_driver: Driver | None = None
    networks: tuple[NetworkAttachmentConfig, ...] = ()
    force_update: Always[int] = 0
    runtime: Unsaid[str] = "container"
    ownership: Annotated[Ownership | None, At("")] = None


def ownership_of(task: TaskSpec) -> Ownership:
    """Return the ownership of a template; one without any is in `/` and is not restricted."""
    return task.ownership or _UNRESTRICTED


class ReplicatedMode(Stored, frozen=True, tag="replicated"):
    """A fixed number of tasks."""

    replicas: int = 1


class GlobalMode(Stored, frozen=True, tag="global"):
    """One task on each node."""


class ReplicatedJobMode(Stored, frozen=True, tag="replicated-job"):
    """Tasks that run to completion, `max_concurrent` at a time; 0 means all at once."""

    max_concurrent: int = 1
    total_completions: int = 1

    @property
    def at_once(self) -> int:
        """How many tasks may run at a time."""
        return self.max_concurrent or self.total_completions


class GlobalJobMode(Stored, frozen=True, tag="global-job"):
    """One task on each node, run to completion once."""


ServiceMode = ReplicatedMode | GlobalMode | ReplicatedJobMode | GlobalJobMode


def is_job(mode: ServiceMode) -> bool:
    """Tell whether a service is a job: its tasks run to completion and are not restarted then."""
    return isinstance(mode, ReplicatedJobMode | GlobalJobMode)


def is_global(mode: ServiceMode) -> bool:
    """Tell whether a service has one task on each node; other services have numbered slots."""
    return isinstance(mode, GlobalMode | GlobalJobMode)


class UpdateConfig(Stored, frozen=True):
    """How a new spec is rolled out. Source: swarmkit api/defaults/service.go."""

    parallelism: int = 1
    delay_ns: int = 0
    failure_action: Literal["pause", "continue", "rollback"] = "pause"
    monitor_ns: Unsaid[Defaulted[int]] = 5 * NANOSECONDS
    max_failure_ratio: Always[float] = 0.0
    order: Literal["stop-first", "start-first"] = "stop-first"


class PortConfig(Stored, frozen=True):
    """A published port; if `published_port` is 0, the manager chooses one of 30000 to 32767."""

    name: str = ""
    protocol: Annotated[Literal["tcp", "udp", "sctp"], Called("port protocol")] = "tcp"
    target_port: Port = 0
    published_port: Port = 0
    publish_mode: Annotated[PortMode, Called("publish mode of a port")] = PortMode.INGRESS


class EndpointSpec(Stored, frozen=True):
    """The published ports of a service, and what its name resolves to."""

    mode: Defaulted[EndpointMode] = EndpointMode.VIP
    ports: tuple[PortConfig, ...] = ()


class ServiceSpec(Stored, frozen=True):
    """The spec of a service."""

    name: str = ""
    labels: Always[Mapping[str, str]] = {}
    task: Annotated[Always[TaskSpec], At("TaskTemplate")] = TaskSpec()
    mode: ServiceMode = ReplicatedMode()
    update: Annotated[UpdateConfig | None, At("UpdateConfig")] = None
    rollback: Annotated[UpdateConfig | None, At("RollbackConfig")] = None
    endpoint: Annotated[EndpointSpec | None, At("EndpointSpec")] = None
    # The paths of the `AsSent` members that the request omitted. None if the spec did not come from
    # a request, or was stored by a version that did not keep this.
    left_out: Annotated[tuple[str, ...] | None, At("")] = None


def with_ownership(spec: ServiceSpec, ownership: Ownership | None) -> ServiceSpec:
    """Return a spec whose template has this ownership."""
    if spec.task.ownership == ownership:
        return spec
    return msgspec.structs.replace(
        spec, task=msgspec.structs.replace(spec.task, ownership=ownership)
    )


class NodeSpec(Stored, frozen=True):
    """The spec of a node."""

    name: str = ""
    labels: Always[Mapping[str, str]] = {}
    role: NodeRole = NodeRole.WORKER
    availability: Annotated[NodeAvailability, Called("availability")] = NodeAvailability.ACTIVE


class ExternalCA(Stored, frozen=True):
    """A certificate authority outside of the cluster, which speaks CFSSL's protocol."""

    protocol: str = "cfssl"
    url: Always[str] = ""
    options: Mapping[str, str] = {}
    ca_cert: Always[str] = ""


class ClusterSpec(Stored, frozen=True):
    """The cluster's settings; where a default differs from Docker Swarm's, README.md says so."""

    name: Unsaid[str] = "default"
    labels: Always[Mapping[str, str]] = {}
    task_history_retention_limit: Annotated[
        Int64, At("Orchestration.TaskHistoryRetentionLimit")
    ] = 5
    raft_snapshot_interval: Annotated[Unsaid[int], At("Raft.SnapshotInterval")] = 10_000
    raft_keep_old_snapshots: Annotated[Always[int], At("Raft.KeepOldSnapshots")] = 0
    raft_log_entries_for_slow_followers: Annotated[
        Unsaid[int], At("Raft.LogEntriesForSlowFollowers")
    ] = 500
    raft_election_tick: Annotated[Unsaid[int], At("Raft.ElectionTick")] = 10
    raft_heartbeat_tick: Annotated[Unsaid[int], At("Raft.HeartbeatTick")] = 1
    dispatcher_heartbeat_ns: Annotated[Unsaid[int], At("Dispatcher.HeartbeatPeriod")] = (
        1 * NANOSECONDS
    )
    node_cert_expiry_ns: Annotated[Unsaid[int], At("CAConfig.NodeCertExpiry")] = (
        7_776_000 * NANOSECONDS
    )
    external_cas: Annotated[tuple[ExternalCA, ...], At("CAConfig.ExternalCAs")] = ()
    auto_lock_managers: Annotated[Always[bool], At("EncryptionConfig.AutoLockManagers")] = False
    task_log_driver: Annotated[Driver | None, At("TaskDefaults.LogDriver")] = None
    # A client that wants the root certificate to be replaced increases this number.
    ca_force_rotate: Annotated[Unsaid[int], At("CAConfig.ForceRotate")] = 0
    # A node is DOWN after this many heartbeats have been missing. The Engine API has no such
    # setting.
    dispatcher_heartbeats_missed_max: Annotated[int, At("")] = 3
    # What services may have of the nodes (`proto/containers/hostaccess.py`).
    # Docker's clients leave it as it
    # is, since they do not send it.
    allowed: Annotated[tuple[str, ...], At("Orchestration.Allowed")] = ()
    # Whether a change that does harm needs consent. `swarm init` and a migration turn it on.
    refuses_harm: Annotated[bool, At("Orchestration.RefuseHarm")] = False
    # The destinations of `proto/networking/reach.py`, by a collection's path or a service's ID. A
    # request has only the entries that it changes.
    reach: Annotated[Unsaid[Mapping[str, tuple[str, ...]]], At("Orchestration.Reach")] = {}
    # Whether all container traffic between nodes is encrypted. By default it is, but pairs of nodes
    # that began in clear text and would need wireguard-go wait for True.
    encrypts_traffic: Annotated[bool | None, At("EncryptionConfig.EncryptTraffic")] = None
