"""The interface between the Engine API and the daemon, which implements `Backend`.

On a node that is not a manager, `control` and `watch` raise an error whose message clients show to
their users. The cluster's objects, images and volumes are used through their own classes. The
interface to the other managers is in `peers.py`.
"""

from __future__ import annotations

import socket
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Mapping,
    Sequence,
)
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import TYPE_CHECKING, Literal, Protocol, override

import msgspec

from engine.interfaces.principal import Principal
from engine.interfaces.storedblobs import StoredBlobs
from manager.store import View
from manager.store.watch import Watch
from nodeport.relay.api import NodeConnection
from pki.identity import Credentials
from proto.access.imageaccess import FULL_ACCESS, ImageAccess
from proto.containers.logdrivers import LOG_DRIVERS
from proto.ids import ContainerID, ImageID, NetworkID, NodeID, TaskID
from proto.images.imagecache import CacheAnswer, CacheRequest
from proto.images.imagestore import Export, Publication
from proto.monitoring.checks import Check
from proto.monitoring.diskusage import DiskUsage
from proto.monitoring.metrics import Family
from proto.objects import (
    Cluster,
    ClusterSpec,
    GenericResource,
    Listener,
    Network,
    NodeAvailability,
    Object,
    StorageSettings,
    Task,
)
from proto.sessions.logs import LogOptions, LogRecord
from proto.sessions.managers import ManagerPeer
from worker.build.supervisor import BuildSupervisor
from worker.images.api import Image
from worker.images.removal import ImageUse
from worker.images.store import ImageStore
from worker.runtime.api import (
    ContainerConfig,
    ContainerConsole,
    ExecCommand,
    Execution,
    ResourceUsage,
)
from worker.standalone.containers import ContainerEnd, Follower, StandaloneContainers
from worker.standalone.files import ContainerFiles
from worker.task.summary import ContainerSummary
from worker.volume.store import VolumeStore

if TYPE_CHECKING:
    from pathlib import Path

    from engine.interfaces.scanner import Scanner
    from manager.control import Control
    from manager.controllers.host import BackupLinks, ReplicationLinks, VolumeLinks
    from manager.controllers.images.copies import Copies
    from manager.doctor.networks import NetworkDoctor
    from proto.images.bucket import BucketReport
    from proto.routing.proxywire import WireRequest
    from worker.execution.runs import RunSession
    from worker.history.recorder import Recorder
    from worker.inventory.messages import TrashList, TrashOrder
    from worker.keptlogs.keeper import KeptLogs
    from worker.volume.holds import VolumeGate

NETWORK_DRIVERS = ("bridge", "host", "null", "overlay")
"""The kinds of networks that every node has. Others depend on its kernel."""

LocalNodeState = Literal["inactive", "pending", "active", "error", "locked"]


class RestoreRequest(msgspec.Struct, frozen=True):
    """What a cluster is restored from.

    Attributes:
        view: the state in a backup.
        credentials: those of a lost manager, for an external authority.
        ignored: addresses at which, by the operator's word, no manager of that cluster answers.
        former: the state with all former nodes, if `view` lacks some that must not answer.
        labels: those of the new manager.
        is_trial: whether the original cluster goes on.
    """

    view: View
    credentials: Credentials | None = None
    ignored: frozenset[str] = frozenset()
    former: View | None = None
    labels: Mapping[str, str] = {}
    is_trial: bool = False


class InitRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The request of `swarm init`; for "" and 0 the daemon uses its defaults.

    `restored` has the state of a backup, which then has all settings of the cluster.
    """

    listen_addr: str = ""
    advertise_addr: str = ""
    data_path_addr: str = ""
    data_path_port: int = 0
    default_addr_pool: tuple[str, ...] = ()
    subnet_size: int = 0
    force_new_cluster: bool = False
    auto_lock: bool = False
    availability: NodeAvailability = NodeAvailability.ACTIVE
    spec: ClusterSpec = ClusterSpec()
    restored: RestoreRequest | None = None


class RejoinRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The API address of a manager, and new addresses of this node; "" leaves each as it is."""

    address: str = ""
    listen_addr: str = ""
    advertise_addr: str = ""
    data_path_addr: str = ""


class JoinRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The request of `swarm join`; the daemon chooses addresses that are "".

    The token is never logged.
    """

    listen_addr: str = ""
    advertise_addr: str = ""
    data_path_addr: str = ""
    remote_addrs: tuple[str, ...] = ()
    join_token: str = ""
    availability: NodeAvailability = NodeAvailability.ACTIVE

    @override
    def __repr__(self) -> str:
        """Hide the token."""
        return f"JoinRequest(remote_addrs={self.remote_addrs!r})"


class SwarmFacts(msgspec.Struct, frozen=True, kw_only=True):
    """This node's state in the cluster.

    `nodes`, `managers` and `cluster` are set only on a manager that is not locked. The addresses of
    the other managers are those of their API ports on a manager, and of their node ports on a
    worker.
    """

    local_node_state: LocalNodeState = "inactive"
    control_available: bool = False
    error: str = ""
    node_addr: str = ""
    remote_managers: tuple[ManagerPeer, ...] = ()
    nodes: int = 0
    managers: int = 0
    cluster: Cluster | None = None


class NodeInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The facts about a node that `docker info` and `docker version` show.

    Attributes:
        engine_id: the ID of the daemon, which it has without a cluster, too.
        node_id: the node's ID in the cluster; "" if the node is not in one.
        is_debug: whether the daemon writes debug messages into its log.
        name: the hostname.
        version: the version of Swarm, shown as `ServerVersion`.
        architecture: the kernel's name of the architecture (x86_64); `go_arch` is Go's (amd64).
        runtimes: the container runtimes' paths by name, such as `crun` and `/usr/bin/crun`.
        security_options: texts as the Engine writes them, `name=seccomp,profile=builtin`.
        apparmor_profile: the default profile of containers; "" without AppArmor.
        labels: the engine's labels, as `key=value`.
        generic: the node's user-defined resources.
        registry_mirrors: URLs of registries that are asked before Docker Hub.
        proxies: the HTTP proxy, the HTTPS proxy and their exceptions, without credentials.
        insecure_registries: registries that need no valid certificate.
    """

    engine_id: str = ""
    node_id: NodeID = NodeID("")
    is_debug: bool = False
    name: str = ""
    version: str = ""
    git_commit: str = ""
    build_time: str = ""
    operating_system: str = ""
    os_version: str = ""
    kernel: str = ""
    os: str = "linux"
    architecture: str = ""
    go_arch: str = ""
    ncpu: int = 0
    mem_bytes: int = 0
    driver: str = "overlay2"
    driver_status: tuple[tuple[str, str], ...] = ()
    cgroup_driver: str = "cgroupfs"
    cgroup_version: str = "1"
    logging_driver: str = "json-file"
    log_drivers: tuple[str, ...] = LOG_DRIVERS
    volume_drivers: tuple[str, ...] = ("local",)
    network_drivers: tuple[str, ...] = NETWORK_DRIVERS
    has_ipv6: bool = False
    runtimes: Mapping[str, str] = {}
    default_runtime: str = ""
    init_binary: str = ""
    data_root: str = ""
    security_options: tuple[str, ...] = ()
    apparmor_profile: str = ""
    labels: tuple[str, ...] = ()
    generic: tuple[GenericResource, ...] = ()
    registry_mirrors: tuple[str, ...] = ()
    insecure_registries: tuple[str, ...] = ()
    proxies: tuple[str, ...] = ("", "", "")
    containers_running: int = 0
    containers_paused: int = 0
    containers_stopped: int = 0
    images: int = 0
    swarm: SwarmFacts = SwarmFacts()
    warnings: tuple[str, ...] = ()
    # Lists where the node's programs listen at this moment; None if that is not known.
    listeners: Callable[[], tuple[Listener, ...]] | None = None

    @property
    def plugins(self) -> tuple[tuple[str, str], ...]:
        """The drivers as they are in a node's description: pairs of type and name, sorted."""
        kinds = (
            ("Log", self.log_drivers),
            ("Network", self.network_drivers),
            ("Volume", self.volume_drivers),
        )
        return tuple((kind, name) for kind, names in kinds for name in sorted(names))


class NodeBridge(msgspec.Struct, frozen=True):
    """The bridge that connects a node's containers to the outside by NAT.

    `subnet` is in CIDR notation, and `interface` is the bridge's name on the node.
    """

    subnet: str
    gateway: str
    interface: str = "gwbr"
    containers: tuple[ContainerPlace, ...] = ()


class ContainerPlace(msgspec.Struct, frozen=True, kw_only=True):
    """A container of this node on a network; `addresses` have their prefix length."""

    container_id: ContainerID
    name: str
    endpoint_id: str
    mac: str
    addresses: tuple[str, ...]


class NodeNetworks(Protocol):
    """The networks that exist on this node."""

    def bridge(self) -> NodeBridge | None:
        """Return the node's NAT bridge; None if the node is not in a swarm."""

    def here(self) -> Sequence[Network]:
        """Return the cluster's networks that have a container on this node."""

    def map_places(self) -> Mapping[NetworkID, Sequence[ContainerPlace]]:
        """Return this node's containers on each network that has any."""


class ImageBackup(Protocol):
    """A backup with images that is being read."""

    async def state(self) -> bytearray:
        """Return the encrypted state; call this first."""

    def restored_blobs(self) -> AbstractAsyncContextManager[None]:
        """Store all blobs for a block that restores the cluster; delete them if that fails."""


class ImageStoreAccess(Protocol):
    """The cluster's image store on this node."""

    @property
    def files(self) -> StoredBlobs:
        """The blobs of the store; only on a manager."""

    async def publish(
        self, names: Sequence[str], node_id: NodeID | None = None, access: ImageAccess = FULL_ACCESS
    ) -> list[Publication]:
        """Publish built images; those that stay local have the reason in their outcome."""

    async def publish_index(
        self, text: str, references: Sequence[str], access: ImageAccess, *, is_dry_run: bool = False
    ) -> Publication:
        """Give a name to the index of some images of the store, for different platforms."""

    async def publish_one(
        self, text: str, node_id: NodeID | None = None, access: ImageAccess = FULL_ACCESS
    ) -> Publication:
        """Put the image with this name on a node, by default this one, into the store.

        Raises:
            SwarmError: it has stayed local, for the reason in the message.
        """

    async def move_name(self, name: str, collection: str) -> None:
        """Move a name of the store, and its image, to another collection."""

    async def export(self, name: str, access: ImageAccess = FULL_ACCESS) -> Export:
        """Describe an image of this node for a manager that publishes it."""

    def backup(
        self, view: View, state: bytes, key: bytes
    ) -> AbstractAsyncContextManager[AsyncGenerator[bytes]]:
        """Provide the pieces of a backup: the encrypted `state` of a view, and its images."""

    @property
    def copies(self) -> Copies:
        """This node's blobs, which the restore of a cluster fills."""

    def backup_reader(self, stream: AsyncIterator[bytes], key: bytes | None) -> ImageBackup:
        """Begin to read a backup with images."""

    async def fetch(self, name: str) -> ImageID | None:
        """Bring an image of the store to this manager; None if it has none of this name."""

    async def fetch_pinned(self, text: str) -> Image:
        """Bring the image with the digest of a reference to this node; see `granted`."""

    async def copy_from(self, node_id: NodeID, image_id: str) -> None:
        """Bring an image that another node has built to this manager, without the store."""

    async def digest_of(self, name: str, access: ImageAccess = FULL_ACCESS) -> str:
        """Return the digest of an image in the store; "" if it has none of this name."""

    def granted(self, node_id: NodeID, digest: str) -> AbstractContextManager[None]:
        """Let a node that builds for this manager read an image from it during a block."""

    def is_granted(self, node_id: NodeID, digest: str) -> bool:
        """Tell whether a node may read an image for a build."""

    async def blob_path(self, digest: str) -> str:
        """Return the path of this node's file with a blob, or raise `NotFoundError`."""

    def blob_pieces(
        self, digest: str, *, as_gzip: bool
    ) -> tuple[int, AsyncGenerator[bytes]] | None:
        """Return a blob's plain size and its pieces; None if this node does not have it."""

    def from_bucket(self, digest: str) -> tuple[int, AsyncGenerator[bytes]] | None:
        """Return the size and the pieces of a blob of the bucket; None if that lacks it."""

    async def claim_bucket(self, view: View, wanted: StorageSettings) -> None:
        """Check a bucket before it is used."""

    async def note_bucket(self, report: BucketReport) -> None:
        """Store another manager's report about the bucket."""

    def leading_cache(self) -> Callable[[CacheRequest], Awaitable[CacheAnswer]] | None:
        """Return the function that answers requests to the cache, if this node is the leader."""

    def verify_soon(self, digest: str) -> None:
        """Verify a blob that another node has found damaged; it is replaced if that is so."""


class TaskListener(Protocol):
    """A manager's listener for tasks with a service account; see `engine.server.taskapi.server`."""

    def admitted(self, node_id: NodeID, task_id: TaskID) -> AbstractAsyncContextManager[Principal]:
        """Check a node's task, and count one connection of it during a block."""

    async def serve(self, principal: Principal, connected: socket.socket) -> None:
        """Answer the requests on a socket until the connection ends."""


class CoreBackend(Protocol):
    """What every route may use: the node's role, and the cluster's state."""

    @property
    def node_id(self) -> str:
        """This node's ID in the cluster; "" outside of one."""

    @property
    def is_manager(self) -> bool:
        """Whether this node is a manager that works."""

    def facts(self) -> NodeInfo:
        """Return the present facts about this node, which takes longer the more nodes there are."""

    def control(self) -> Control:
        """Return the interface to the cluster's objects.

        Raises:
            UnavailableError: this node is not a manager; the message is Docker's.
            LockedError: this manager is locked.
        """

    def watch(self, *kinds: type[Object]) -> Watch:
        """Watch the committed objects of these types; raises the same errors as `control`."""

    async def read_barrier(self) -> None:
        """Wait until this manager's state contains everything that was committed before the call.

        On a node that is not a manager this returns at once.

        Raises:
            NotLeaderError: no leader is known.
            UnavailableError: no majority of the managers has answered.
        """


class ContainerBackend(CoreBackend, Protocol):
    """The node's containers and their networks."""

    @property
    def node_networks(self) -> NodeNetworks:
        """The networks that exist on this node."""

    @property
    def standalone(self) -> StandaloneContainers:
        """The containers that users have created on this node.

        Raises:
            UnavailableError: this daemon has none.
        """

    def containers(self) -> Sequence[ContainerSummary]:
        """Return this node's containers, including those that have ended and are kept."""

    def container(self, name: str) -> ContainerSummary | None:
        """Return the container with exactly this name or ID, without describing all others."""

    def follow_containers(self, follower: Follower) -> None:
        """Call a function with each event of a container that a user has created."""

    async def attach(self, container: ContainerSummary) -> ContainerConsole:
        """Connect with a container's process, or with that of its next run."""

    async def usage(self, container_id: ContainerID) -> ResourceUsage | None:
        """Return what a container uses; None if it does not run."""

    async def processes(
        self, container_id: ContainerID, options: Sequence[str]
    ) -> tuple[list[str], list[list[str]]]:
        """Return the titles and the rows that ps(1) prints for a container's processes."""

    def files_of(self, container: ContainerSummary) -> AbstractAsyncContextManager[ContainerFiles]:
        """Provide the files of a container, which does not start or end by a user meanwhile."""

    async def signal_task(self, container_id: ContainerID, signal: str) -> None:
        """Send a signal to the container of a task."""

    async def stop_task(
        self, container_id: ContainerID, *, signal: str, seconds: float | None
    ) -> None:
        """Ask the container of a task to end, and kill it after some seconds.

        Without a signal or seconds, those of its service count.
        """

    def attach_run(self, task_id: TaskID) -> AbstractAsyncContextManager[RunSession]:
        """Connect the client of `swarm run` with its task, which ends with the connection."""

    async def task_ended(self, container: ContainerSummary) -> ContainerEnd:
        """Return how the container of a task has ended, as soon as it has."""

    def container_config(self, container_id: ContainerID) -> ContainerConfig | None:
        """Return how a container of this node was made; None if it does not exist."""

    def container_directory(self, container_id: ContainerID) -> str:
        """Return the directory with the files of a container of this node."""

    def container_logs(
        self, container: ContainerSummary, options: LogOptions
    ) -> AsyncIterator[LogRecord]:
        """Yield the output of a container of this node."""

    def expect_command(self) -> None:
        """Get ready for a user's command that may follow in a moment; this only saves time."""

    async def begin_command(self, container_id: ContainerID, command: ExecCommand) -> Execution:
        """Begin a user's command in a running container of this node."""

    async def connect_inside(self, container: ContainerSummary, port: int) -> socket.socket:
        """Connect to a TCP port of a running container of this node, as if from within it.

        Raises:
            ConflictError: nothing listens there, or the container does not run.
        """

    def container_bytes(self) -> Mapping[ContainerID, int]:
        """Return the size of what each container has written into its own layer; this blocks."""

    @property
    def kept_logs(self) -> KeptLogs | None:
        """The logs of this node's removed tasks; the simulator has none."""

    def task_logs(
        self, task_ids: Sequence[TaskID], options: LogOptions
    ) -> AsyncIterator[tuple[Task, LogRecord]]:
        """Yield the output of tasks on any node; the lines of each task are in order.

        With `follow`, the iterator also waits for tasks that have not started yet, and ends when
        all tasks have ended. Closing it ends the transfer on all nodes.
        """


class VolumeBackend(CoreBackend, Protocol):
    """The node's volumes."""

    @property
    def volumes(self) -> VolumeStore:
        """The node's volumes."""

    @property
    def volume_links(self) -> VolumeLinks:
        """The connections on which nodes report their volumes to the leader."""

    def volumes_in_use(self, only: str = "") -> Mapping[str, Sequence[ContainerID]]:
        """Return, for each volume in use, the containers that use it or are about to.

        With `only`, the result is complete just for the volume of that name.
        """

    async def list_bound_volumes(self, *, is_fresh: bool = False) -> Collection[str] | None:
        """Return this node's volumes that services use; None if no manager has told it."""

    async def order_trash(self, order: TrashOrder) -> TrashList:
        """Carry out an order about this node's trash."""

    async def make_room(self, directory: Path, needed_bytes: int, collection: str) -> None:
        """Have the trash give way to a collection's request, if that then fits."""


class ImageBackend(CoreBackend, Protocol):
    """The images of the node and the cluster, the builder and the scanner."""

    @property
    def builds(self) -> BuildSupervisor:
        """The builder process."""

    @property
    def images(self) -> ImageStore:
        """The node's images."""

    @property
    def cluster_images(self) -> ImageStoreAccess:
        """The cluster's image store."""

    @property
    def scanner(self) -> Scanner:
        """The scanner for vulnerabilities; it works only on a manager."""

    def images_in_use(self) -> Mapping[ImageID, ImageUse]:
        """Return, for each image that a container of this node uses, that container."""


class MembershipBackend(CoreBackend, Protocol):
    """The node's membership in a cluster."""

    async def swarm_init(self, request: InitRequest) -> str:
        """Create a cluster; return this node's ID in it."""

    async def swarm_join(self, request: JoinRequest) -> tuple[str, ...]:
        """Join an existing cluster; return warnings when this node is a member."""

    async def swarm_rejoin(self, request: RejoinRequest) -> None:
        """Change this node's addresses, or use another manager; return when it is connected."""

    async def swarm_leave(self, *, force: bool) -> None:
        """Leave the cluster."""

    async def swarm_unlock(self, key: str) -> None:
        """Unlock this manager."""

    def swarm_unlock_key(self) -> str:
        """Return the key that unlocks managers; "" if managers are not locked."""


class HealthBackend(CoreBackend, Protocol):
    """Metrics, and the doctor's checks."""

    @property
    def history(self) -> Recorder | None:
        """What this node and its services have used; the simulator has none."""

    async def metrics(self) -> Sequence[Family]:
        """Return the figures of this node for a monitoring system, and on a manager the cluster's.

        None of them contains anything secret.
        """

    def doctor(self) -> NetworkDoctor:
        """Return the part of the manager that tests networks; raises the same as `control`."""

    async def check_node(self) -> Sequence[Check]:
        """Check this node, whatever its state."""

    async def measure_disk(self) -> DiskUsage:
        """Measure what takes the space in the state directory; raises `OSError`."""

    async def read_access_log(self) -> Sequence[WireRequest]:
        """Return the last requests of this node's proxy, the newest first; raises `OSError`."""

    async def note_backup(self, omitted: str) -> None:
        """Remember for `check_node` why the last backup has no images; "" if all is well."""

    async def check_cluster(self) -> Sequence[Check]:
        """Check the cluster and all its nodes; only the leader can."""


class RelayBackend(CoreBackend, Protocol):
    """Connections with other nodes and with tasks."""

    async def connect_node(self, task: Task) -> NodeConnection:
        """Connect with the API of the other node that a task is on.

        Raises:
            UnavailableError: the node cannot be reached.
        """

    async def connect_node_by_id(self, node_id: NodeID) -> NodeConnection:
        """Connect with the API of another node, which need not have a task.

        Raises:
            UnavailableError: the node cannot be reached.
        """

    def task_api(self) -> TaskListener:
        """Return the listener for the connections of tasks with a service account."""

    def find_deployer(self) -> str:
        """Return the module of the process that reads and deploys a commit."""


class BackupBackend(CoreBackend, Protocol):
    """Backups to a target."""

    @property
    def backup_links(self) -> BackupLinks:
        """The connections between the leader's backups and the volumes of nodes."""

    async def check_restore(self, request: RestoreRequest) -> None:
        """Raise `ConflictError` if a manager of the cluster in a backup still responds."""


class ReplicationBackend(BackupBackend, Protocol):
    """Replicated volumes, and the migration of local ones."""

    @property
    def replication_links(self) -> ReplicationLinks:
        """The connections between the leader and the copies of nodes."""

    @property
    def replicas(self) -> VolumeGate:
        """This node's copies."""


class Backend(
    ReplicationBackend,
    ContainerBackend,
    VolumeBackend,
    ImageBackend,
    MembershipBackend,
    HealthBackend,
    RelayBackend,
    Protocol,
):
    """The daemon, as the API sees it. Routes depend on its parts."""
