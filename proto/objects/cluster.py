"""The objects of the cluster's state, as the store keeps them.

Each has an `id`, a `version`, the times of its creation and last change, and usually a spec.
`version` is the store's transaction counter at the object's last change. `asked_version` is the
counter at the last change of the part that clients may change: a client that updates an object
names the version that it read, and this must not be older than `asked_version`. Times are seconds
since the epoch (UTC).

A task does not contain its spec. It names a service and a `spec_version`, and each version of a
service's spec is stored once, as a `ServiceSpecVersion`. As in specs, fields are only ever added,
at the end, with a default.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum, StrEnum
from typing import Annotated, override

from proto.ids import ClusterID, NodeID, ServiceID, TaskID
from proto.levels import FIRST_LEVEL, PREVIOUS_LEVEL
from proto.objects.absence import Absence, Departure, ObservedDelay
from proto.objects.access import AccessSettings, Account, Collection, Grant, Group, Membership, Role
from proto.objects.alerts import Alert, AlertChannel, AlertSettings, AlertSilence, BackupStatus
from proto.objects.backups import BackupJob, BackupKeys, BackupSet, BackupTarget
from proto.objects.causes import FailureCause, StopReason, UpdateReport, WaitKind
from proto.objects.certificates import AcmeAccount, IssuerSettings, ManagedCertificate, PrivateCA
from proto.objects.clients import ClientCertificate
from proto.objects.databases import DatabaseUpgrade, PasswordChange
from proto.objects.disk import DiskStatus
from proto.objects.dnsnames import DnsState
from proto.objects.files import Config, FileVersion, Secret
from proto.objects.git import GitDeployment, PolledTag, StackSource, StackVariables
from proto.objects.images import ClusterImage, ExpiredName, ImageTag
from proto.objects.memory import MemoryUse
from proto.objects.network import (
    DATA_PATH_PORT,
    SUBNET_SIZE,
    AttachedContainer,
    Network,
    NetworkAddresses,
)
from proto.objects.notes import At
from proto.objects.proxy import (
    DisabledProxy,
    DomainAssignment,
    ProxySettings,
    ProxyStatus,
    ProxyTargets,
)
from proto.objects.reboots import Boot, RebootRun, RebootStep, RebootTurn
from proto.objects.registry import (
    Delivery,
    RegistrySettings,
    Repository,
    RepositoryManifest,
    RetentionRule,
    UploadedBlob,
)
from proto.objects.replication import ReplicatedVolume, VolumeOperation
from proto.objects.scanning import Dismissal, ScanReport, VulnDatabase
from proto.objects.signin import ApiToken, IdentityProvider, WebSettings
from proto.objects.spec import (
    ClusterSpec,
    GenericResource,
    NodeRole,
    NodeSpec,
    Platform,
    PortConfig,
    Resources,
    ServiceSpec,
    Stored,
)
from proto.objects.stacks import LeftProject, StackRevision
from proto.objects.storage import CachedImage, CacheSettings, StorageSettings
from proto.objects.trust import TrustPolicy
from proto.objects.volumes import LocalVolume, TrashedVolume
from proto.states import TaskState


class NodeState(IntEnum):
    """The state of a node, as the managers observe it."""

    UNKNOWN = 0
    DOWN = 1
    READY = 2
    DISCONNECTED = 3


class Reachability(IntEnum):
    """Whether the leader can reach a manager."""

    UNKNOWN = 0
    UNREACHABLE = 1
    REACHABLE = 2


class EngineDescription(Stored, frozen=True):
    """The version, the labels and the drivers of a node's engine, as the node reports them."""

    version: str = ""
    labels: Mapping[str, str] = {}
    plugins: tuple[tuple[str, str], ...] = ()
    # The highest level that the node knows. This field is stored at every level of the cluster: if
    # a manager of the first level drops it, the node's next session brings it back.
    feature_level: int = FIRST_LEVEL

    @property
    def is_outdated(self) -> bool:
        """Whether the version is known, and too old to get a session."""
        return bool(self.version) and self.feature_level < PREVIOUS_LEVEL


LISTENERS_MAX = 512
"""How many ports of its programs a node reports; it reports the lowest ones."""

OCCUPIED_MAX = 64
"""How many networks a node reports to which it has an address or a route."""

NODE_ADDRESSES_MAX = 32
"""How many of its own addresses a node reports."""

CLEAR_PEERS_MAX = 256
"""How many nodes a node lists to which it sends clear text; with more it lists none, for all."""

LINK_MTU_MIN, LINK_MTU_MAX = 1280, 65536
"""Between which sizes a node reports the largest packet of a link: IPv6 needs the least."""


class Listener(Stored, frozen=True, order=True):
    """A port on which a program of a node listens.

    Attributes:
        address: its only address there; 0.0.0.0 and :: are all of one IP version, "" all of both.
        is_container: whether it is the published port of a standalone container instead.
    """

    protocol: str = "tcp"
    port: int = 0
    address: str = ""
    is_container: bool = False

    @override
    def __str__(self) -> str:
        """Return a text such as `0.0.0.0:22/tcp`."""
        host = f"[{self.address}]" if ":" in self.address else self.address or "*"
        return f"{host}:{self.port}/{self.protocol}"


class NodeDescription(Stored, frozen=True):
    """The description of a node, as the node reports it.

    Attributes:
        trouble: sentences about what hinders the node's work, such as a full disk; clients see them
            as the message of the node's status while it is ready.
        data_path_address: the address to which other nodes send packets of containers; "" means the
            address of the node's connection.
        tunnel_key: the public key of the node's encrypted tunnels, in base 64; "" if it has none.
        tunnel_slot: which of its two ends of tunnels has this key, 0 or 1.
        spare_tunnel_key: that of the other end, while the node changes its key.
        occupied: the networks, in CIDR notation, to which the node has an address or a route.
        addresses: the node's IP addresses, from which its connections to other nodes may come.
        mtus: the largest packet, in bytes, of the link of each of `addresses`.
        listeners: where its programs listen; they keep these ports if services publish them.
        proxy: the state of its HTTPS proxy; None if it runs none.
        disk: what is wrong with the disk of its state directory; None while all is well.
        volumes_digest: changes when the leader should ask for its volumes; "" if it has none.
        left_copies: the names of its copies of replicated volumes from former clusters.
        memory: what its tasks were measured to use; None if that is little, or not known.
        is_tunnel_slow: whether its tunnels need wireguard-go.
        clear_peers: the nodes to which it may still send clear text; None stands for all. See
            `proto/networking/encryption.py`.
        is_address_lost: whether it waits for an address that it had, and so is behind no NAT.
        boot: its present boot; None if it does not report that.
    """

    hostname: str = ""
    platform: Platform = Platform()
    resources: Resources = Resources()
    engine: EngineDescription = EngineDescription()
    generic: tuple[GenericResource, ...] = ()
    trouble: str = ""
    data_path_address: str = ""
    tunnel_key: str = ""
    occupied: tuple[str, ...] = ()
    tunnel_slot: int = 0
    spare_tunnel_key: str = ""
    addresses: tuple[str, ...] = ()
    mtus: tuple[int, ...] = ()
    listeners: tuple[Listener, ...] = ()
    proxy: ProxyStatus | None = None
    disk: DiskStatus | None = None
    volumes_digest: str = ""
    left_copies: tuple[str, ...] = ()
    memory: MemoryUse | None = None
    is_tunnel_slow: bool = False
    clear_peers: tuple[NodeID, ...] | None = None
    is_address_lost: bool = False
    boot: Boot | None = None


class TLSInfo(Stored, frozen=True):
    """The root that a node trusts, and the issuer of its certificate.

    During a change of the root it shows which nodes have changed already.

    Attributes:
        trust_root_digest: hexadecimal SHA-256 of the root certificate's PEM that the node trusts.
        issuer_subject: DER of the issuer's name, in base 64.
        issuer_public_key: DER (SubjectPublicKeyInfo) of the issuer's key, in base 64.
    """

    trust_root_digest: str = ""
    issuer_subject: str = ""
    issuer_public_key: str = ""


class NodeStatus(Stored, frozen=True):
    """The present state of a node, as the managers observe it."""

    state: NodeState = NodeState.UNKNOWN
    message: str = ""
    addr: str = ""
    # What a node that is DOWN had announced.
    departure: Departure | None = None


class ManagerStatus(Stored, frozen=True):
    """A manager's place in the Raft group; `addr` is host:port."""

    is_leader: bool = False
    reachability: Reachability = Reachability.UNKNOWN
    addr: str = ""


class Unreachable(Stored, frozen=True):
    """Why container traffic does not reach a node, and what helps; both "" until its first test."""

    problem: str = ""
    remedy: str = ""

    @property
    def summary(self) -> str:
        """The problem with its consequence."""
        return (
            f"{self.problem} This node gets no new tasks with a published port, a route or an "
            "overlay network."
        )


class Node(Stored, frozen=True):
    """A member of the cluster."""

    id: NodeID
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    spec: NodeSpec = NodeSpec()
    description: NodeDescription = NodeDescription()
    status: NodeStatus = NodeStatus()
    manager_status: ManagerStatus | None = None
    role: NodeRole = NodeRole.WORKER
    # About the newest certificate that was issued to the node. `None` before the first certificate,
    # and during a change of the root until the node has shown its new one.
    tls_info: TLSInfo | None = None
    # When that certificate expires, seconds since the epoch; 0 before the first certificate.
    certificate_until: float = 0.0
    # When the node became DOWN, seconds since the epoch; 0 while it is not DOWN. After a day its
    # tasks become ORPHANED.
    down_since: float = 0.0
    # The node's address on the routing mesh, which packets of published ports have between nodes;
    # "" before the node has one.
    mesh_address: str = ""
    asked_version: int = 0
    # The places of its stand-alone containers on networks of the cluster.
    attachments: tuple[AttachedContainer, ...] = ()
    # Whether tasks were moved to the node since it has joined or come back, if a user wants that.
    has_its_share: bool = False
    # Why the node is DISCONNECTED, if it has announced that or its heartbeats are missing.
    absence: Absence | None = None
    # The largest recent delay of its heartbeats.
    delay: ObservedDelay | None = None
    # The collection to which it was moved; with "" it is in that of its role.
    collection: str = ""
    # Whether users may place workloads on it without a grant. The leader keeps this up to date.
    is_open: bool = False
    # When it last stopped being a manager, seconds since the epoch; 0 if that is not known.
    demoted_at: float = 0.0
    # Whether it is DOWN after it was held, so that its tasks are replaced at a limited rate.
    is_down_by_outage: bool = False
    # Whether it is a manager that is open only because the cluster has no worker.
    is_open_until_join: bool = False
    # The volumes, by collection and source, whose services stay on it after the first join.
    kept_volumes: tuple[tuple[str, str], ...] = ()
    # While this is set, it gets no new tasks that other nodes must reach.
    unreachable: Unreachable | None = None
    # Its turn in `Cluster.reboot`, from when it begins to leave until it has returned.
    reboot: RebootTurn | None = None

    @property
    def awaits_reboot(self) -> bool:
        """Whether it gets no new tasks, and gives up those that can move, for a reboot."""
        return self.reboot is not None and self.reboot.step is not RebootStep.RETURN

    @property
    def is_unreachable(self) -> bool:
        """Whether probes have shown that container traffic does not reach it."""
        return self.unreachable is not None and bool(self.unreachable.problem)

    @property
    def away_since(self) -> float:
        """When the node became absent or DOWN, in seconds since the epoch; 0 if it is neither."""
        return self.down_since if self.absence is None else self.absence.since

    @property
    def is_held(self) -> bool:
        """Whether the node keeps its tasks, because it went silent together with many others."""
        return self.absence is not None and bool(self.absence.held_until)

    @property
    def is_lost(self) -> bool:
        """Whether the node is DOWN, or would be if it were not held."""
        is_timed_out = self.absence is not None and self.absence.is_lost
        return is_timed_out or self.status.state is NodeState.DOWN

    @property
    def is_outdated(self) -> bool:
        """Whether it last ran a swarmd that is too old to get a session."""
        return self.description.engine.is_outdated

    @property
    def is_shutting_down(self) -> bool:
        """Whether the node has announced that its host shuts down."""
        return self.absence is not None and self.absence.departure is Departure.SHUTDOWN

    @property
    def name(self) -> str:
        """The name that a user gave the node, or else its host name."""
        return self.spec.name or self.description.hostname

    @property
    def data_path_address(self) -> str:
        """The address to which other nodes send packets of containers; "" if it is not known.

        The zone of a link-local address is left out, as it only has a meaning on the machine that
        reported it.
        """
        return (self.description.data_path_address or self.status.addr).partition("%")[0]


class UpdateState(StrEnum):
    """The state of a rolling update or of a rollback; the values are those of the Engine API."""

    UPDATING = "updating"
    PAUSED = "paused"
    COMPLETED = "completed"
    ROLLBACK_STARTED = "rollback_started"
    ROLLBACK_PAUSED = "rollback_paused"
    ROLLBACK_COMPLETED = "rollback_completed"

    @property
    def is_rollback(self) -> bool:
        """Whether this is the state of a rollback to the previous spec."""
        return self in _ROLLBACKS

    @property
    def is_active(self) -> bool:
        """Whether tasks are being replaced."""
        return self in {UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED}

    @property
    def is_paused(self) -> bool:
        """Whether tasks of both specs run until a user decides how to go on."""
        return self in {UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED}


_ROLLBACKS = frozenset(
    {UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_PAUSED, UpdateState.ROLLBACK_COMPLETED}
)


class UpdateStatus(Stored, frozen=True):
    """The progress of a service's rolling update.

    Attributes:
        is_first_batch: whether the first batch of tasks is still being observed.
        late_nodes: the host names of nodes that did not confirm in time that they send no more
            clients to a task that was to be stopped.
        step: how many steps the update has passed (`proto/services/updatesteps.py`).
        failure: why the leader has found the new version failing although its tasks run.
        rollback_cause: why the update was rolled back; "" if it was not, or by a user.
        report: what `message` is rendered from.
        starts_served: whether the service was stopped during this pause while the version that
            has served still ran, so that it starts with that one again.
    """

    state: UpdateState
    started_at: float | None = None
    completed_at: float | None = None
    message: str = ""
    is_first_batch: bool = False
    late_nodes: tuple[str, ...] = ()
    step: int = 0
    failure: str = ""
    rollback_cause: str = ""
    report: UpdateReport | None = None
    starts_served: bool = False


class ServiceEndpoint(Stored, frozen=True):
    """The published ports and virtual addresses of a service, with all numbers chosen.

    Attributes:
        virtual: the service's virtual addresses on its networks; empty with endpoint mode dnsrr.
    """

    ports: tuple[PortConfig, ...] = ()
    virtual: Annotated[tuple[NetworkAddresses, ...], At("")] = ()


class RegistryAuth(Stored, frozen=True):
    """Credentials for a registry, as in the Engine API's X-Registry-Auth. They are never logged."""

    username: str = ""
    password: str = ""
    server_address: str = ""
    identity_token: str = ""
    registry_token: str = ""

    @override
    def __repr__(self) -> str:
        """Hide the credentials."""
        return f"RegistryAuth(server_address={self.server_address!r}, hidden)"


class Rebalance(Stored, frozen=True):
    """The last rebalancing of a service, which moves tasks to nodes that have fewer.

    Attributes:
        moves_left: how many more tasks may be moved.
        moves: how many have been given another node.
        outcome: how it ended; "" while it is under way.
    """

    moves_left: int = 0
    moves: int = 0
    outcome: str = ""


class RunOutcome(StrEnum):
    """How a run of a job with a schedule went."""

    RUNNING = "running"
    COMPLETE = "complete"
    FAILED = "failed"
    REPLACED = "replaced"
    """The next run was due before it ended, or the service was changed."""
    LEFT_OUT = "left out"
    """It did not begin; the run's `reason` says why."""
    MISSED = "missed"
    """It did not begin, since no manager was there until its deadline had passed."""


class JobRun(Stored, frozen=True):
    """A run of a job that has a schedule. All times are in seconds since the epoch.

    Attributes:
        spec_version: the version of the spec that its tasks have; 0 if it did not begin.
        due_at: when it was due.
        ended_at: when it was seen to have ended; 0 if it has not.
        first: the number of its first slot, less one.
        slots: how many slots it has; 0 for one on each node.
        started_at: when it began; 0 if it did not.
        reason: why it did not begin, or had no task.
    """

    spec_version: int = 0
    due_at: float = 0.0
    ended_at: float = 0.0
    outcome: RunOutcome = RunOutcome.RUNNING
    first: int = 0
    slots: int = 0
    started_at: float = 0.0
    reason: str = ""


class JobSchedule(Stored, frozen=True):
    """What has been done about the schedule of a job.

    Attributes:
        schedule: the cron line and time zone that the other attributes are about.
        done_until: all that was due until then has been dealt with, in seconds since the epoch.
        force_update: the spec's counter then; a higher one asks for a run at once.
        runs: the latest runs, oldest first.
    """

    schedule: tuple[str, str] = ("", "")
    done_until: float = 0.0
    force_update: int = 0
    runs: tuple[JobRun, ...] = ()


class Homing(Stored, frozen=True):
    """Tells a user's wish to move a service's data from a change of the node that has it.

    Attributes:
        constraints: the service's constraints when the orchestrator last looked.
        released: the nodes with its data that a constraint excluded when it was added.
        moves_along: whether the volumes follow new constraints, which then release no node.
    """

    constraints: tuple[str, ...] = ()
    released: tuple[NodeID, ...] = ()
    moves_along: bool = False


class Service(Stored, frozen=True):
    """A service. Its tasks refer to `spec_version`: the `version` at the last change of `spec`.

    Attributes:
        registry_auth: the credentials for the registry of the spec's image, or None. They are not
            in the spec, because clients and the disks of nodes get the spec.
        previous_registry_auth: those that belong to `previous_spec`.
    """

    id: ServiceID
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    spec: ServiceSpec = ServiceSpec()
    spec_version: int = 0
    previous_spec: ServiceSpec | None = None
    previous_spec_version: int = 0
    endpoint: ServiceEndpoint = ServiceEndpoint()
    update_status: UpdateStatus | None = None
    asked_version: int = 0
    registry_auth: RegistryAuth | None = None
    previous_registry_auth: RegistryAuth | None = None
    rebalance: Rebalance | None = None
    # Of a job with a schedule, once a leader has seen it.
    job_schedule: JobSchedule | None = None
    # Retired: where the data of removed slots was. Only a migration reads it.
    homes: Mapping[int, NodeID] = {}
    # The contents of secrets and configs, by ID, that a deployment changed together with the rest
    # of the spec. A rollback takes them back, whereas it keeps contents that were changed alone.
    deployed_contents: Mapping[str, int] = {}
    # Of a service with local volumes, once a leader has seen it.
    homing: Homing | None = None
    # The last version of the spec that was seen to serve; 0 if none is known.
    served_version: int = 0
    # Whether another service of its stack awaits its completion, as with a migration.
    is_one_off: bool = False
    # The version of a one-off service that counts as completed without a run.
    skipped_version: int = 0
    # The version that gives way to the previous one if it fails its monitoring or its probation.
    reverting_version: int = 0
    # Of the job that `swarm run` has made of a service: the ID of that service.
    run_of: ServiceID = ServiceID("")
    # Of the last request that has updated it, so that a repetition of that request is recognised.
    request_id: str = ""
    # The host names that its tasks with data had before, by slot or node, unless they are derived.
    hostnames: Mapping[str, str] = {}

    @property
    def is_skipped(self) -> bool:
        """Whether it is one-off and counts as completed without a run, as after a rollback."""
        return self.is_one_off and self.skipped_version == self.spec_version


class RetiringService(Stored, frozen=True):
    """A service that a deployment has removed, while its tasks serve on. `id` was the service's."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    spec: ServiceSpec = ServiceSpec()
    endpoint: ServiceEndpoint = ServiceEndpoint()


class ServiceSpecVersion(Stored, frozen=True):
    """One version of a service's spec, which tasks refer to, and to which users can go back.

    `id` is `<service id>.<spec version>`. A version `is_derived` if it differs from the one before
    in nothing that a rollback brings back, such as the contents of secrets. It `is_cleared` once
    failed requests cannot end its probation: it has answered one, or its predecessor failed too.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    service_id: ServiceID = ServiceID("")
    spec_version: int = 0
    spec: ServiceSpec = ServiceSpec()
    is_derived: bool = False
    is_cleared: bool = False


class TaskStatus(Stored, frozen=True):
    """The observed status of a task. `timestamp` is the time at which it reached `state`.

    For a task that was prepared and had to wait, it is the time at which it was allowed to start.

    Attributes:
        files: the IDs of the `FileVersion`s that the container has as its secrets and configs. They
            are empty while new contents are being swapped in. None if the task uses no files, or
            was reported by a version of swarmd that did not say.
        is_outdated: whether the node cannot swap the present contents into the container, so that
            another task has to take its place; `err` has the reason.
        wait: what the leader lets the task wait for; `err` has the message.
        failure: the cause of its failure, if that is no ordinary one.
        closed_ports: the routed ports on which it does not listen.
        image_volumes: the `VOLUME`s of its image, if it was rejected for them.
        is_failing_checks: whether the last health check of a running, routed task has failed.
    """

    state: TaskState = TaskState.NEW
    timestamp: float = 0.0
    message: str = ""
    err: str = ""
    container_id: str = ""
    pid: int = 0
    exit_code: int | None = None
    host_ports: tuple[PortConfig, ...] = ()
    # When the task became RUNNING, 0 before. The dispatcher keeps it when the state changes later.
    running_at: float = 0.0
    files: tuple[str, ...] | None = None
    is_outdated: bool = False
    wait: WaitKind | None = None
    failure: FailureCause | None = None
    closed_ports: tuple[int, ...] = ()
    image_volumes: tuple[str, ...] | None = None
    is_failing_checks: bool = False


class Attempts(Stored, frozen=True):
    """The history of a task's slot: what the restart policy needs to know of earlier tasks.

    The earlier tasks themselves may have been deleted by then.

    Attributes:
        number: counts the tasks of the slot, so that their order does not depend on clocks.
        restarts: how many tasks of the same spec version were replaced in a row before this one.
        failures: how many of the last ones in a row failed soon after their start.
        restarted_at: when the newest of them were replaced, seconds since the epoch, oldest first;
            kept if the restart policy limits the restarts within a window.
    """

    number: int = 0
    restarts: int = 0
    failures: int = 0
    restarted_at: tuple[float, ...] = ()


class Task(Stored, frozen=True):
    """One attempt to run a slot of a service; never restarted, only replaced."""

    id: TaskID
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    service_id: ServiceID = ServiceID("")
    spec_version: int = 0
    slot: int = 0
    node_id: NodeID = NodeID("")
    desired_state: TaskState = TaskState.RUNNING
    status: TaskStatus = TaskStatus()
    # The task is not started before this time, in seconds since the epoch; 0 means at once. It is
    # the end of the restart delay, and in the store so that a new leader knows it.
    not_before: float = 0.0
    # The task's addresses in the order of the spec's networks, from PENDING until it has ended.
    networks: tuple[NetworkAddresses, ...] = ()
    # None for the first task of a slot.
    attempts: Attempts | None = None
    # How long the container runs on for its open connections when the task is to be stopped.
    drain_seconds: float = 0.0
    # The node of the task before it, which runs on until this one runs; "" if the task was not
    # created to move its slot.
    moved_from: NodeID = NodeID("")
    # The user-defined resources of its node that the task got with it.
    generic: tuple[GenericResource, ...] = ()
    # Whether the task waits for others to end on its node that were stopped to make room for it.
    # Until then nothing else gets that room.
    has_claim: bool = False
    # The node with the data of its volumes, if a task of its slot has run before.
    home: NodeID = NodeID("")
    # Whether it is to replace a working task of another version, and has not taken the slot over.
    is_tentative: bool = False
    # Why its desired state is SHUTDOWN or REMOVE.
    stop_reason: StopReason | None = None
    # Whether failed health checks leave it running, since its route needs it.
    is_spared: bool = False
    # The local volumes that it is placed on its node for, and which that must not create again.
    existing_volumes: tuple[str, ...] = ()


class JoinTokens(Stored, frozen=True):
    """The join tokens of the cluster. They are secret and never logged."""

    worker: str = ""
    manager: str = ""

    @override
    def __repr__(self) -> str:
        """Hide the tokens."""
        return "JoinTokens(hidden)"


class RootRotation(Stored, frozen=True):
    """A new root certificate that is replacing the present one. Its key is never logged.

    Attributes:
        certificate_pem: the new root.
        key_pem: the new root's private key; "" if an external authority has it.
        cross_signed_pem: the new root's key signed by the old root, so that nodes which trust
            only the old one accept certificates of the new one.
    """

    certificate_pem: str = ""
    key_pem: str = ""
    cross_signed_pem: str = ""

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return "RootRotation(hidden)"


class RemovedNode(Stored, frozen=True):
    """The record of a removed node, kept until all of the node's certificates have expired."""

    id: NodeID
    certificate_until: float = 0.0


class LeftData(Stored, frozen=True):
    """Retired: where a removed service had left its local volumes, by slot."""

    name: str = ""
    service_id: ServiceID = ServiceID("")
    volumes: tuple[str, ...] = ()
    homes: Mapping[int, NodeID] = {}
    # Only other constraints than these make its successor leave the data.
    constraints: tuple[str, ...] = ()


class LeftPath(Stored, frozen=True):
    """A path that a service no longer has, with the constraint for the node on which it had it."""

    service_name: str
    path: str
    constraint: str


class Cluster(Stored, frozen=True):
    """The settings and secrets of the whole cluster. There is one such object."""

    id: ClusterID
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    spec: ClusterSpec = ClusterSpec()
    root_ca_certificate_pem: str = ""
    root_ca_key_pem: str = ""
    join_tokens: JoinTokens = JoinTokens()
    unlock_key: str = ""
    default_address_pool: tuple[str, ...] = ("10.0.0.0/8",)
    subnet_size: int = SUBNET_SIZE
    data_path_port: int = DATA_PATH_PORT
    root_rotation: RootRotation | None = None
    # The value of `ClusterSpec.ca_force_rotate` when the last rotation of the root began.
    last_forced_rotation: int = 0
    removed_nodes: tuple[RemovedNode, ...] = ()
    # Whether the network for published ports was created. A user may have removed it since, and
    # then it is not created again.
    has_had_ingress: bool = False
    asked_version: int = 0
    # What may be stored; see `proto/levels.py`.
    feature_level: int = FIRST_LEVEL
    # Retired: only a migration reads it.
    left_data: tuple[LeftData, ...] = ()
    # Whether logs without `max-size` are rotated. Clusters from before level 11 do not.
    rotates_logs: bool = False
    # The rules for the names of the image store that are in no repository.
    image_retention: tuple[RetentionRule, ...] = ()
    # The services that reach the nodes' own ports as in 0.4, until an administrator decides.
    unfenced_services: tuple[ServiceID, ...] = ()
    # Where the services that come back find their paths; the oldest first.
    left_paths: tuple[LeftPath, ...] = ()
    dns: DnsState | None = None
    reboot: RebootRun | None = None

    @override
    def __repr__(self) -> str:
        """Show the ID and version only, as other fields hold keys."""
        return f"Cluster(id={self.id!r}, version={self.version})"


def root_certificates_pem(cluster: Cluster) -> str:
    """Return the root certificates that nodes have to trust: two while the root is replaced."""
    if cluster.root_rotation is None:
        return cluster.root_ca_certificate_pem
    roots = (cluster.root_ca_certificate_pem, cluster.root_rotation.certificate_pem)
    return "".join(root.rstrip("\n") + "\n" for root in roots)


Object = (
    Cluster
    | Node
    | Service
    | ServiceSpecVersion
    | RetiringService
    | Task
    | Network
    | Secret
    | Config
    | FileVersion
    | ClientCertificate
    | StackRevision
    | StackVariables
    | StackSource
    | GitDeployment
    | PolledTag
    | ClusterImage
    | ImageTag
    | ExpiredName
    | Account
    | Group
    | Membership
    | Collection
    | Role
    | Grant
    | AccessSettings
    | ApiToken
    | IdentityProvider
    | WebSettings
    | Repository
    | RepositoryManifest
    | UploadedBlob
    | Delivery
    | RegistrySettings
    | ScanReport
    | Dismissal
    | VulnDatabase
    | TrustPolicy
    | StorageSettings
    | CacheSettings
    | CachedImage
    | ProxySettings
    | ProxyTargets
    | DomainAssignment
    | DisabledProxy
    | IssuerSettings
    | AcmeAccount
    | PrivateCA
    | ManagedCertificate
    | Alert
    | AlertChannel
    | AlertSilence
    | AlertSettings
    | BackupStatus
    | BackupTarget
    | BackupKeys
    | BackupSet
    | BackupJob
    | ReplicatedVolume
    | VolumeOperation
    | LocalVolume
    | TrashedVolume
    | LeftProject
    | DatabaseUpgrade
    | PasswordChange
)

ObservedObject = Cluster | Node | Service
"""Objects that both clients and managers change; they have an `asked_version`."""


def spec_version_id(service_id: ServiceID, spec_version: int) -> str:
    """Return the ID of the `ServiceSpecVersion` with this version of the service's spec."""
    return f"{service_id}.{spec_version}"
