"""The tables of the store and their indexes, as immutable values.

`TABLES` declares all tables, each with its number in the log, its type and its indexes. A
`TableView` never changes: adding a row returns another table, which shares nearly all its memory
with the first (both are hash array mapped tries). Therefore anybody may keep a state and read it
later, without a lock or a copy. Transactions, the log and time are no concern of this module.

Invariants: every row is stored under its own `id`; every index holds exactly the keys of the rows
(`check` verifies both).
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import Any, Protocol, cast

import immutables
import msgspec

from proto.access.collections import ROOT
from proto.errors import InvariantViolationError, UnavailableError
from proto.images.imagestore import stored_digest
from proto.levels import FIRST_LEVEL
from proto.networking.fixed_addresses import has_fixed_address
from proto.objects import (
    AccessSettings,
    Account,
    AcmeAccount,
    Alert,
    AlertChannel,
    AlertSettings,
    AlertSilence,
    ApiToken,
    AttachedContainer,
    BackupJob,
    BackupKeys,
    BackupSet,
    BackupStatus,
    BackupTarget,
    CachedImage,
    CacheSettings,
    ClientCertificate,
    Cluster,
    ClusterImage,
    Collection,
    Config,
    DatabaseUpgrade,
    Delivery,
    DisabledProxy,
    Dismissal,
    DomainAssignment,
    ExpiredName,
    File,
    FileVersion,
    GitDeployment,
    Grant,
    Group,
    IdentityProvider,
    ImageTag,
    IssuerSettings,
    LeftProject,
    LocalVolume,
    ManagedCertificate,
    Membership,
    Network,
    NetworkAddresses,
    Node,
    NodeRole,
    Object,
    PasswordChange,
    PolledTag,
    PrivateCA,
    ProxySettings,
    ProxyTargets,
    RegistrySettings,
    ReplicatedVolume,
    Repository,
    RepositoryManifest,
    RetiringService,
    Role,
    ScanReport,
    Secret,
    Service,
    ServiceSpec,
    ServiceSpecVersion,
    StackRevision,
    StackSource,
    StackVariables,
    StorageSettings,
    Task,
    TrashedVolume,
    TrustPolicy,
    UploadedBlob,
    VolumeContent,
    VolumeOperation,
    VulnDatabase,
    WebSettings,
    spec_version_id,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.routing.routes import read_routes, route_labels
from proto.services.autoscaling import AUTOSCALE
from proto.services.choices import UPDATE_ON_PUSH, UPDATE_POLL
from proto.states import TaskState

# Most keys of an index belong to very few rows. For these a tuple of IDs is smaller and faster than
# a trie.
_TUPLE_BUCKET_MAX = 8

_Bucket = tuple[str, ...] | immutables.Map[str, None]
type _Rows[T] = immutables.Map[str, T]
_IndexMap = immutables.Map[Hashable, _Bucket]


class Index[T: Object](msgspec.Struct, frozen=True):
    """The declaration of an index, by which rows are found without visiting all of them.

    Attributes:
        name: the name that `TableView.find` is given.
        keys: a pure function that returns the keys of a row. A row may have several keys, or none;
            then the index does not lead to it.
        unique_name: given for an index in which no two rows may have the same key. It returns the
            name of a row for the error message that refuses it.
        is_folded: whether the keys are text whose case does not matter.
    """

    name: str
    keys: Callable[[T], tuple[Hashable, ...]]
    unique_name: Callable[[T], str] | None = None
    is_folded: bool = False


class TableSpec[T: Object](msgspec.Struct, frozen=True):
    """The declaration of a table.

    Attributes:
        number: stands for the table in the log and in snapshots; a number is never used again for
            another table.
        name: the name of the table, a plural.
        noun: what a message calls one of its objects.
        kind: the type of its objects.
        indexes: the indexes by which its objects are found.
        key_source: for a table that changes often, returns all of a row that its keys depend on.
            While that stays the same, no key is computed.
    """

    number: int
    name: str
    noun: str
    kind: type[T]
    indexes: tuple[Index[T], ...] = ()
    key_source: Callable[[T], object] | None = None


def _node_names(node: Node) -> tuple[Hashable, ...]:
    return (node.spec.name.lower(),) if node.spec.name else ()


def _node_hostnames(node: Node) -> tuple[Hashable, ...]:
    hostname = node.description.hostname
    return (hostname.lower(),) if hostname else ()


MANY_PORTS = "many"
"""The only key in the index `published_port` of a service with a large range of ports."""
_INDEXED_PORTS_MAX = 64


def _published_ports(service: Service) -> tuple[Hashable, ...]:
    if len(service.endpoint.ports) > _INDEXED_PORTS_MAX:
        return (MANY_PORTS,)
    keys = {
        (port.protocol, port.published_port)
        for port in service.endpoint.ports
        if port.published_port
    }
    return tuple(sorted(keys))


UPDATING = ("updating", True)
"""The index of services that may have tasks of an older template, and its only key."""


def _is_updating(service: Service) -> tuple[Hashable, ...]:
    if (status := service.update_status) is not None:
        return (True,) if status.state.is_active or status.state.is_paused else ()
    previous = service.previous_spec
    return (True,) if previous is not None and previous.task != service.spec.task else ()


def _task_addresses(task: Task) -> tuple[Hashable, ...]:
    """Return the keys for a task's addresses, which it has as long as its container may exist."""
    if not task.networks or task.status.state > TaskState.RUNNING:
        return ()
    if task.status.state < TaskState.ASSIGNED and task.desired_state > TaskState.RUNNING:
        return ()  # No node will ever have it.
    return _address_keys(task.networks)


def _service_networks(service: Service) -> tuple[Hashable, ...]:
    """Return the networks that a service's tasks join, by ID or name, as the spec has them."""
    return tuple(sorted({network.target for network in service.spec.task.networks}))


def _fixed_networks(service: Service) -> tuple[Hashable, ...]:
    """Return the networks on which the addresses of a service's tasks are chosen by its user."""
    return tuple(
        sorted(
            {
                one.target
                for one in service.spec.task.networks
                if has_fixed_address(one.driver_options)
            }
        )
    )


def _has_registry_auth(service: Service) -> tuple[Hashable, ...]:
    """Return the key of services with credentials, so that no work is done while there are none."""
    return (True,) if service.registry_auth or service.previous_registry_auth else ()


def _stored_images(*specs: ServiceSpec | None) -> tuple[Hashable, ...]:
    """Return the digests of the specs' images that are in the cluster's image store."""
    digests = {stored_digest(spec.task.container) for spec in specs if spec is not None}
    return tuple(sorted(digests - {""}))


def _tunnel_keys(node: Node) -> tuple[Hashable, ...]:
    keys = (node.description.tunnel_key, node.description.spare_tunnel_key)
    return tuple(key for key in keys if key)


def _node_addresses(node: Node) -> tuple[Hashable, ...]:
    """Return the keys for the addresses of a node's stand-alone containers."""
    keys = _address_keys([one for one in node.attachments if one.network_id])
    return tuple(dict.fromkeys(keys))


def _address_keys(places: Iterable[NetworkAddresses | AttachedContainer]) -> tuple[Hashable, ...]:
    """Return the key (network ID, address) of each address, and (network ID, "") as well."""
    return tuple(
        (place.network_id, address) for place in places for address in ("", *place.addresses)
    )


def _file_names(row: File) -> tuple[Hashable, ...]:
    return (row.spec.name.lower(),)


_FILE_NAME: Index[Any] = Index(
    "name", _file_names, unique_name=lambda row: row.spec.name, is_folded=True
)


def _stack_of(row: Service | Network | File) -> tuple[Hashable, ...]:
    stack = row.spec.labels.get(NAMESPACE_LABEL)
    is_removed = isinstance(row, Network) and row.removed_at
    return (stack,) if stack and not is_removed else ()


_STACK: Index[Any] = Index("stack", _stack_of)


def _collection_of(row: Network | File | Node | ImageTag) -> tuple[Hashable, ...]:
    """Return no key for the default, so that clusters without collections keep no such index."""
    return () if row.collection in {"", ROOT} else (row.collection,)


def _service_collection(service: Service) -> tuple[Hashable, ...]:
    ownership = service.spec.task.ownership
    return () if ownership is None or ownership.collection == ROOT else (ownership.collection,)


_COLLECTION: Index[Any] = Index("collection", _collection_of)
_NAME: Index[Any] = Index(
    "name", lambda row: (row.name.lower(),), unique_name=lambda row: row.name, is_folded=True
)
_REPOSITORY: Index[Any] = Index("repository", lambda row: (row.repository,))
_IMAGES: Index[Any] = Index("image", lambda row: row.images)
"""A table with an index of this name keeps the rows of `IMAGES` whose digests are its keys."""
_ACCOUNT: Index[Any] = Index("account_id", lambda row: (row.account_id,) if row.account_id else ())


CLUSTERS = TableSpec(1, "clusters", "cluster", Cluster)
NODES = TableSpec(
    2,
    "nodes",
    "node",
    Node,
    (
        Index("name", _node_names, is_folded=True),
        Index("hostname", _node_hostnames, is_folded=True),
        Index("address", _node_addresses),
        Index("tunnel_key", _tunnel_keys),
        Index("is_worker", lambda node: (NodeRole.MANAGER not in {node.role, node.spec.role},)),
        _COLLECTION,
    ),
)


def _is_untied(service: Service) -> bool:
    if not any(mount.type == "bind" for mount in service.spec.task.container.mounts):
        return False
    from proto.volumes.hostpaths import HOME_LABEL, list_tied_paths  # noqa: PLC0415 -- only then

    return HOME_LABEL not in service.spec.labels and bool(list_tied_paths(service.spec))


def _volume_names(service: Service | ServiceSpecVersion) -> tuple[str, ...]:
    mounts = service.spec.task.container.mounts
    return tuple(sorted({m.source for m in mounts if m.type == "volume" and m.source}))


SERVICES = TableSpec(
    3,
    "services",
    "service",
    Service,
    (
        # A service's name is also its host name, and the case of host names does not matter.
        Index(
            "name",
            lambda service: (service.spec.name.lower(),),
            unique_name=lambda service: service.spec.name,
            is_folded=True,
        ),
        Index("published_port", _published_ports),
        Index("updating", _is_updating),
        Index("address", lambda service: _address_keys(service.endpoint.virtual)),
        Index("network", _service_networks),
        Index("fixed_address", _fixed_networks),
        Index("registry_auth", _has_registry_auth),
        # Services that are scaled by what their tasks use.
        Index("autoscaled", lambda service: (True,) if AUTOSCALE in service.spec.labels else ()),
        _STACK,
        Index("image", lambda service: _stored_images(service.spec, service.previous_spec)),
        Index("collection", _service_collection),
        Index(
            "on_push",
            lambda service: (True,) if UPDATE_ON_PUSH.label in service.spec.labels else (),
        ),
        Index("polled", lambda row: (True,) if UPDATE_POLL.label in row.spec.labels else ()),
        Index("volume", _volume_names),
        Index("run_of", lambda row: (row.run_of,) if row.run_of else ()),
        Index("moving", lambda row: (True,) if row.homing and row.homing.moves_along else ()),
        Index("untied", lambda row: (True,) if _is_untied(row) else ()),
        Index("routed", lambda service: (True,) if route_labels(service.spec.labels) else ()),
        Index(
            "route",
            lambda service: tuple(route.name for route in read_routes(service.spec.labels)[0]),
        ),
    ),
)
SPEC_VERSIONS: TableSpec[ServiceSpecVersion] = TableSpec(
    4,
    "spec_versions",
    "service spec version",
    ServiceSpecVersion,
    (
        Index("service_id", lambda row: (row.service_id,)),
        Index("image", lambda row: _stored_images(row.spec)),
        Index("volume", _volume_names),
    ),
)
RETIRING_SERVICES: TableSpec[RetiringService] = TableSpec(
    58,
    "retiring_services",
    "retiring service",
    RetiringService,
    (Index("address", lambda row: _address_keys(row.endpoint.virtual)),),
)
TASKS = TableSpec(
    5,
    "tasks",
    "task",
    Task,
    (
        Index("service_id", lambda task: (task.service_id,)),
        Index("node_id", lambda task: (task.node_id,)),
        Index("slot", lambda task: ((task.service_id, task.slot),)),
        Index("spec_version", lambda task: (spec_version_id(task.service_id, task.spec_version),)),
        Index("address", _task_addresses),
    ),
    lambda task: (
        task.service_id,
        task.node_id,
        task.slot,
        task.spec_version,
        _task_addresses(task),
    ),
)
NETWORKS = TableSpec(
    6,
    "networks",
    "network",
    Network,
    (
        Index("name", lambda network: (network.spec.name,) if not network.removed_at else ()),
        Index("vni", lambda network: (network.vni,)),
        _STACK,
        _COLLECTION,
    ),
)

SECRETS = TableSpec(7, "secrets", "secret", Secret, (_FILE_NAME, _STACK, _COLLECTION))
CONFIGS = TableSpec(8, "configs", "config", Config, (_FILE_NAME, _STACK, _COLLECTION))
FILE_VERSIONS = TableSpec(
    9,
    "file_versions",
    "content of a secret or config",
    FileVersion,
    (Index("file_id", lambda row: (row.file_id,)),),
)

CLIENTS = TableSpec(
    10,
    "clients",
    "client",
    ClientCertificate,
    (
        Index("name", lambda client: (client.name,), unique_name=lambda client: client.name),
        _ACCOUNT,
    ),
)

STACK_REVISIONS = TableSpec(
    11,
    "stack_revisions",
    "stack revision",
    StackRevision,
    (
        Index("stack", lambda revision: (revision.stack,)),
        Index("file_version", lambda revision: revision.file_versions),
        Index("image", lambda revision: revision.images),
    ),
)
IMAGES = TableSpec(
    12,
    "images",
    "image",
    ClusterImage,
    (
        Index("image_id", lambda image: (image.image_id,)),
        Index("blob", lambda image: tuple(blob.digest for blob in image.blobs[1:])),
        Index("image", lambda index: index.children),
    ),
    lambda image: (image.image_id, image.blobs, image.children),
)
IMAGE_TAGS = TableSpec(
    13,
    "image_tags",
    "image name",
    ImageTag,
    (Index("image", lambda tag: (tag.digest,)), _COLLECTION, _REPOSITORY),
)

ACCOUNTS = TableSpec(14, "accounts", "account", Account, (_NAME,))
GROUPS = TableSpec(
    15,
    "groups",
    "organization or team",
    Group,
    (_NAME, Index("organization_id", lambda group: (group.organization_id,))),
)
MEMBERSHIPS = TableSpec(
    16,
    "memberships",
    "membership",
    Membership,
    (_ACCOUNT, Index("group_id", lambda membership: (membership.group_id,))),
)
COLLECTIONS = TableSpec(17, "collections", "collection", Collection)
ROLES = TableSpec(18, "roles", "role", Role, (_NAME,))
GRANTS = TableSpec(
    19,
    "grants",
    "grant",
    Grant,
    (
        Index("subject_id", lambda grant: (grant.subject_id,)),
        Index("role_id", lambda grant: (grant.role_id,)),
        Index("collection", lambda grant: (grant.collection,)),
    ),
)
ACCESS_SETTINGS = TableSpec(20, "access_settings", "access settings", AccessSettings)
TOKENS = TableSpec(21, "tokens", "token", ApiToken, (_ACCOUNT,))
PROVIDERS = TableSpec(22, "providers", "identity provider", IdentityProvider, (_NAME,))
WEB_SETTINGS = TableSpec(23, "web_settings", "web settings", WebSettings)

REPOSITORIES = TableSpec(
    24,
    "repositories",
    "repository",
    Repository,
    (_COLLECTION, Index("owner_id", lambda repository: (repository.owner_id,))),
)
MANIFESTS = TableSpec(
    25,
    "manifests",
    "manifest",
    RepositoryManifest,
    (
        _REPOSITORY,
        Index("image", lambda row: (row.digest,)),
        Index("subject", lambda row: ((row.repository, row.subject),) if row.subject else ()),
        Index("expires", lambda row: (True,) if row.expires_at else ()),
    ),
)
UPLOADS = TableSpec(
    26,
    "uploads",
    "uploaded blob",
    UploadedBlob,
    (_REPOSITORY, Index("digest", lambda row: (row.digest,))),
)
DELIVERIES = TableSpec(27, "deliveries", "delivery", Delivery, (_REPOSITORY,))
REGISTRY_SETTINGS = TableSpec(28, "registry_settings", "registry settings", RegistrySettings)
SCAN_REPORTS = TableSpec(29, "scan_reports", "scan report", ScanReport, (_IMAGES,))
DISMISSALS = TableSpec(30, "dismissals", "dismissal", Dismissal)
VULN_DATABASES = TableSpec(31, "vuln_databases", "advisory database", VulnDatabase, (_IMAGES,))
TRUST_POLICIES = TableSpec(32, "trust_policies", "image policy", TrustPolicy)
STORAGE_SETTINGS = TableSpec(33, "storage_settings", "storage settings", StorageSettings)
CACHE_SETTINGS = TableSpec(34, "cache_settings", "cache settings", CacheSettings)
CACHED_IMAGES = TableSpec(35, "cached_images", "cached image", CachedImage, (_IMAGES,))
PROXY_SETTINGS = TableSpec(36, "proxy_settings", "proxy settings", ProxySettings)
DOMAINS = TableSpec(37, "domains", "domain", DomainAssignment)
ISSUER_SETTINGS = TableSpec(38, "issuer_settings", "issuer settings", IssuerSettings)
ACME_ACCOUNTS = TableSpec(39, "acme_accounts", "ACME account", AcmeAccount)
PRIVATE_CAS = TableSpec(40, "private_cas", "private CA", PrivateCA)
CERTIFICATES = TableSpec(41, "certificates", "certificate", ManagedCertificate)
DISABLED_PROXIES = TableSpec(42, "disabled_proxies", "disabled proxy", DisabledProxy)
PROXY_TARGETS = TableSpec(44, "proxy_targets", "proxy targets", ProxyTargets)
ALERTS = TableSpec(45, "alerts", "alert", Alert)
ALERT_CHANNELS = TableSpec(46, "alert_channels", "channel", AlertChannel, (_NAME,))
ALERT_SILENCES = TableSpec(47, "alert_silences", "silence", AlertSilence)
ALERT_SETTINGS = TableSpec(48, "alert_settings", "alert settings", AlertSettings)
BACKUP_STATUSES = TableSpec(49, "backup_statuses", "backup status", BackupStatus)
EXPIRED_NAMES = TableSpec(50, "expired_names", "expired image name", ExpiredName)
BACKUP_TARGETS = TableSpec(51, "backup_targets", "backup target", BackupTarget)
BACKUP_KEYS = TableSpec(52, "backup_keys", "backup keys", BackupKeys)
BACKUP_SETS = TableSpec(
    53,
    "backup_sets",
    "backup set",
    BackupSet,
    (
        Index("node_id", lambda row: (row.node_id,)),
        Index("volume", lambda row: ((row.node_id, row.name),)),
        Index("is_awaited", lambda row: (True,) if row.is_awaited else ()),
    ),
)
BACKUP_JOBS = TableSpec(
    54, "backup_jobs", "backup job", BackupJob, (Index("set_id", lambda job: (job.set_id,)),)
)
STACK_VARIABLES = TableSpec(60, "stack_variables", "stack variables", StackVariables)
STACK_SOURCES = TableSpec(
    61, "stack_sources", "stack source", StackSource, (Index("parent", lambda row: (row.parent,)),)
)
GIT_DEPLOYMENTS = TableSpec(
    62,
    "git_deployments",
    "deployment",
    GitDeployment,
    (
        Index("stack", lambda row: (row.stack,)),
        Index("is_open", lambda row: () if row.finished_at else (True,)),
        Index("is_watched", lambda row: (True,) if row.rollout and row.rollout.versions else ()),
    ),
)
POLLED_TAGS = TableSpec(63, "polled_tags", "polled tag", PolledTag)
REPLICATED_VOLUMES = TableSpec(
    55,
    "replicated_volumes",
    "volume",
    ReplicatedVolume,
    (Index("name", lambda row: () if row.is_removed else (row.name,), lambda row: row.name),),
)
VOLUME_OPERATIONS = TableSpec(
    56,
    "volume_operations",
    "operation",
    VolumeOperation,
    (Index("state", lambda row: (row.state,)),),
)
LOCAL_VOLUMES = TableSpec(
    57,
    "local_volumes",
    "volume",
    LocalVolume,
    (
        Index("name", lambda row: (row.name,)),
        Index("node_id", lambda row: (row.node_id,)),
        Index("service", lambda row: tuple(sorted({b.service_name for b in row.bindings}))),
        Index("identity", lambda row: () if row.target else (row.volume_created_at,)),
        Index("is_missing", lambda row: (True,) if row.content is VolumeContent.MISSING else ()),
        Index("moving", lambda row: (row.node_id,) if row.moved_from else ()),
        Index("has_vanished", lambda row: (True,) if row.vanished_at else ()),
    ),
)
TRASHED_VOLUMES = TableSpec(
    59,
    "trashed_volumes",
    "removed volume",
    TrashedVolume,
    (Index("name", lambda row: (row.name,)), Index("node_id", lambda row: (row.node_id,))),
)
LEFT_PROJECTS = TableSpec(
    64, "left_projects", "removed project", LeftProject, (Index("stack", lambda row: (row.stack,)),)
)
DATABASE_UPGRADES: TableSpec[DatabaseUpgrade] = TableSpec(
    70,
    "database_upgrades",
    "upgrade of a database",
    DatabaseUpgrade,
    (
        Index("service_id", lambda row: (row.service_id,)),
        Index("stack", lambda row: (row.stack,)),
        Index("helper", lambda row: (row.id, row.former_id)),
    ),
)
PASSWORD_CHANGES: TableSpec[PasswordChange] = TableSpec(
    71,
    "password_changes",
    "change of a password",
    PasswordChange,
    (Index("stack", lambda row: (row.stack,)),),
)

TABLES: tuple[TableSpec[Any], ...] = (
    *(CLUSTERS, NODES, SERVICES, SPEC_VERSIONS, TASKS, NETWORKS),
    *(SECRETS, CONFIGS, FILE_VERSIONS, CLIENTS, STACK_REVISIONS, IMAGES, IMAGE_TAGS),
    *(ACCOUNTS, GROUPS, MEMBERSHIPS, COLLECTIONS, ROLES, GRANTS, ACCESS_SETTINGS),
    *(TOKENS, PROVIDERS, WEB_SETTINGS),
    *(REPOSITORIES, MANIFESTS, UPLOADS, DELIVERIES, REGISTRY_SETTINGS),
    *(SCAN_REPORTS, DISMISSALS, VULN_DATABASES, TRUST_POLICIES),
    *(STORAGE_SETTINGS, CACHE_SETTINGS, CACHED_IMAGES),
    *(PROXY_SETTINGS, DISABLED_PROXIES, DOMAINS),
    *(ISSUER_SETTINGS, ACME_ACCOUNTS, PRIVATE_CAS, CERTIFICATES),
    PROXY_TARGETS,
    *(ALERTS, ALERT_CHANNELS, ALERT_SILENCES, ALERT_SETTINGS, BACKUP_STATUSES),
    EXPIRED_NAMES,
    *(BACKUP_TARGETS, BACKUP_KEYS, BACKUP_SETS, BACKUP_JOBS),
    *(STACK_VARIABLES, STACK_SOURCES, GIT_DEPLOYMENTS, POLLED_TAGS),
    *(REPLICATED_VOLUMES, VOLUME_OPERATIONS, LOCAL_VOLUMES),
    RETIRING_SERVICES,
    TRASHED_VOLUMES,
    LEFT_PROJECTS,
    *(DATABASE_UPGRADES, PASSWORD_CHANGES),
)
_DEFAULT_ACCESS_SETTINGS = AccessSettings()

_BY_KIND: dict[type[Any], int] = {spec.kind: i for i, spec in enumerate(TABLES)}
_BY_NAME: dict[str, int] = {spec.name: i for i, spec in enumerate(TABLES)}


def table_position(kind: type[Any] | str) -> int:
    """Return the position in `TABLES` of the table for an object's type or a table's name."""
    position = _BY_NAME.get(kind) if isinstance(kind, str) else _BY_KIND.get(kind)
    if position is None:
        raise InvariantViolationError(f"the store has no table of {kind!r}")
    return position


def _bucket_with(bucket: _Bucket | None, row_id: str) -> _Bucket:
    if bucket is None:
        return (row_id,)
    if isinstance(bucket, tuple):
        if row_id in bucket:
            return bucket
        ids = (*bucket, row_id)
        if len(ids) <= _TUPLE_BUCKET_MAX:
            return ids
        return immutables.Map(dict.fromkeys(ids))
    return bucket.set(row_id, None)


def _bucket_without(bucket: _Bucket, row_id: str) -> _Bucket | None:
    if isinstance(bucket, tuple):
        return tuple(other for other in bucket if other != row_id) or None
    rest = bucket.delete(row_id)
    return tuple(rest) if len(rest) <= _TUPLE_BUCKET_MAX else rest


class TableView[T: Object]:
    """An immutable table with its indexes.

    Iteration and `find` give rows in no particular order: sort where the order matters.
    """

    __slots__ = ("_indexes", "_rows", "spec")

    def __init__(self, spec: TableSpec[T], rows: _Rows[T], indexes: tuple[_IndexMap, ...]) -> None:
        self.spec = spec
        self._rows = rows
        self._indexes = indexes

    @classmethod
    def load(cls, spec: TableSpec[T], rows: dict[str, T]) -> TableView[T]:
        """Return a table of these rows; several times faster than adding them one by one."""
        indexes: list[_IndexMap] = []
        for index in spec.indexes:
            buckets: dict[Hashable, list[str]] = {}
            for row in rows.values():
                for key in index.keys(row):
                    buckets.setdefault(key, []).append(row.id)
            packed: dict[Hashable, _Bucket] = {
                key: tuple(ids)
                if len(ids) <= _TUPLE_BUCKET_MAX
                else immutables.Map(dict.fromkeys(ids))
                for key, ids in buckets.items()
            }
            indexes.append(immutables.Map(packed))
        return cls(spec, immutables.Map(rows), tuple(indexes))

    def get(self, row_id: str) -> T | None:
        """Return the row with this ID."""
        return self._rows.get(row_id)

    def __contains__(self, row_id: str) -> bool:
        return row_id in self._rows

    def __iter__(self) -> Iterator[T]:
        return iter(self._rows.values())

    def __len__(self) -> int:
        return len(self._rows)

    def find(self, index: str, key: Hashable) -> Iterator[T]:
        """Iterate over the rows that have this key in the index of this name."""
        return map(self._rows.__getitem__, self.find_ids(index, key))

    def find_ids(self, index: str, key: Hashable) -> Iterable[str]:
        """Return the IDs of the rows that `find` returns."""
        for position, declared in enumerate(self.spec.indexes):
            if declared.name == index:
                if declared.is_folded:
                    key = cast("str", key).lower()
                return self._indexes[position].get(key, ())
        raise InvariantViolationError(f"table {self.spec.name} has no index {index!r}")

    def keys(self, index: str) -> Iterable[Any]:
        """Return the keys that any row has in the index of this name."""
        names = [declared.name for declared in self.spec.indexes]
        return self._indexes[names.index(index)].keys()

    def count(self, index: str, key: Hashable) -> int:
        """Return how many rows `find` returns, without visiting them."""
        ids = self.find_ids(index, key)
        assert isinstance(ids, tuple | immutables.Map)
        return len(ids)

    def with_row(self, row: T) -> TableView[T]:
        """Return this table with `row` added, or in the place of the row with the same ID."""
        old, key_source = self._rows.get(row.id), self.spec.key_source
        if old is not None and key_source is not None and key_source(old) == key_source(row):
            return TableView(self.spec, self._rows.set(row.id, row), self._indexes)
        return TableView(self.spec, self._rows.set(row.id, row), self._reindex(old, row))

    def without_row(self, row_id: str) -> TableView[T]:
        """Return this table without the row, which must exist."""
        indexes = self._reindex(self._rows[row_id], None)
        return TableView(self.spec, self._rows.delete(row_id), indexes)

    def _reindex(self, old: T | None, new: T | None) -> tuple[_IndexMap, ...]:
        """Return the indexes after the row `old` was replaced by `new`.

        Most changes of a row leave its keys as they are, and then an index stays the same object.
        """
        indexes = list(self._indexes)
        for position, index in enumerate(self.spec.indexes):
            old_keys = () if old is None else index.keys(old)
            new_keys = () if new is None else index.keys(new)
            if old_keys != new_keys:
                row = new or old
                assert row is not None
                indexes[position] = _move_row(indexes[position], row.id, old_keys, new_keys)
        return tuple(indexes)

    def check(self) -> None:
        """Verify that each row is stored under its ID, and that each index matches the rows.

        Raises:
            InvariantViolationError: the first difference found.
        """
        name = self.spec.name
        for row_id, row in self._rows.items():
            if row.id != row_id:
                raise InvariantViolationError(f"{name}: row {row.id} is stored under {row_id}")
        for index, entries in zip(self.spec.indexes, self._indexes, strict=True):
            wanted: dict[Hashable, set[str]] = {}
            for row in self._rows.values():
                for key in index.keys(row):
                    wanted.setdefault(key, set()).add(row.id)
            found = {key: set(bucket) for key, bucket in entries.items()}
            if wanted != found:
                raise InvariantViolationError(f"{name}: index {index.name} differs from the rows")
            if index.unique_name is not None and any(len(ids) > 1 for ids in found.values()):
                raise InvariantViolationError(f"{name}: index {index.name} is not unique")


def _move_row(
    entries: _IndexMap, row_id: str, old_keys: tuple[Hashable, ...], new_keys: tuple[Hashable, ...]
) -> _IndexMap:
    """Return an index in which a row has other keys."""
    old_set, new_set = set(old_keys), set(new_keys)
    for key in old_keys:
        if key not in new_set:
            bucket = _bucket_without(entries[key], row_id)
            entries = entries.delete(key) if bucket is None else entries.set(key, bucket)
    for key in new_keys:
        if key not in old_set:
            entries = entries.set(key, _bucket_with(entries.get(key), row_id))
    return entries


class Viewer(Protocol):
    """The caller for whom a state is read; `manager.access.caller` implements it."""

    def knows(self, view: View, row: Object) -> bool:
        """Tell whether an object exists for this caller."""


class View:
    """The state after one transaction: all tables at one version. It never changes.

    Attributes:
        version: how many transactions led to this state.
        caller: for whom it is read; None for the cluster itself. The tables are complete in any
            case: only what looks up a user's reference asks `shows`.
    """

    __slots__ = ("_tables", "caller", "version")

    def __init__(
        self, version: int, tables: tuple[TableView[Any], ...], caller: Viewer | None = None
    ) -> None:
        self.version = version
        self._tables = tables
        self.caller = caller

    def shows(self, row: Object) -> bool:
        """Tell whether the caller may know that an object exists."""
        return self.caller is None or self.caller.knows(self, row)

    @classmethod
    def empty(cls) -> View:
        """Return the state of a new store, with empty tables."""
        return cls(0, tuple(TableView.load(spec, {}) for spec in TABLES))

    @property
    def tables(self) -> tuple[TableView[Any], ...]:
        """All tables, in the order of `TABLES`."""
        return self._tables

    def table[T: Object](self, kind: type[T]) -> TableView[T]:
        """Return the table of a kind of object."""
        return self._tables[table_position(kind)]

    @property
    def clusters(self) -> TableView[Cluster]:
        """The table with the only row that describes the cluster."""
        return self._tables[0]

    @property
    def cluster(self) -> Cluster | None:
        """The cluster's row; None on a manager that has not received the state yet."""
        return next(iter(self._tables[0]), None)

    @property
    def refuses_harm(self) -> bool:
        """Whether a change that does harm needs consent, which an administrator can turn off."""
        return self.require_cluster().spec.refuses_harm

    @property
    def feature_level(self) -> int:
        """The level that a manager must know to read this state."""
        cluster = self.cluster
        return FIRST_LEVEL if cluster is None else cluster.feature_level

    def require_cluster(self) -> Cluster:
        """Return the cluster's row.

        Raises:
            UnavailableError: this manager has not received the state of a cluster yet.
        """
        cluster = self.cluster
        if cluster is None:
            raise UnavailableError("this manager has no cluster yet; create one with: swarm init")
        return cluster

    @property
    def nodes(self) -> TableView[Node]:
        """Nodes; indexes `name`, `hostname`, `address` and `tunnel_key`.

        The case of names does not matter. The keys of `address` are those of the services' index,
        which finds the nodes whose stand-alone containers are on the cluster's networks.
        """
        return self._tables[1]

    @property
    def services(self) -> TableView[Service]:
        """Services; the index `name` is unique, and there are five others.

        The key of `published_port` is (protocol, number). The key of `network` is the ID or the
        name of a network, whichever a service's spec has. The key of `address` is (network ID,
        virtual address); (network ID, "") finds all services with an address in that network. The
        key of `fixed_address` is the ID of a network on which the user has chosen addresses. The
        key `True` of `registry_auth` finds the services that have credentials for a registry.
        """
        return self._tables[2]

    @property
    def spec_versions(self) -> TableView[ServiceSpecVersion]:
        """Versions of services' specs, by `spec_version_id()`; index `service_id`."""
        return self._tables[3]

    @property
    def tasks(self) -> TableView[Task]:
        """Tasks; indexes `service_id`, `node_id`, `slot`, `spec_version` and `address`.

        The node ID "" finds the tasks that are not assigned. The key of `slot` is (service ID,
        slot), that of `spec_version` is `spec_version_id()`. The keys of `address` are those of the
        services' index; it finds only tasks whose container may exist.
        """
        return self._tables[4]

    @property
    def networks(self) -> TableView[Network]:
        """Overlay networks, also those that are being removed; indexes `name` and `vni`.

        A network that is being removed is not found by its name any more.
        """
        return self._tables[5]

    @property
    def secrets(self) -> TableView[Secret]:
        """Secrets; index `name` (unique)."""
        return self._tables[6]

    @property
    def configs(self) -> TableView[Config]:
        """Configs; index `name` (unique)."""
        return self._tables[7]

    @property
    def file_versions(self) -> TableView[FileVersion]:
        """Contents of secrets and configs, by `file_version_id()`; index `file_id`."""
        return self._tables[8]

    @property
    def clients(self) -> TableView[ClientCertificate]:
        """Certificates of clients of the API; index `name` (unique)."""
        return self._tables[9]

    @property
    def stack_revisions(self) -> TableView[StackRevision]:
        """Revisions of stacks; indexes `file_version` and `stack`.

        Services, networks, secrets and configs have an index `stack` as well.
        """
        return self._tables[10]

    @property
    def images(self) -> TableView[ClusterImage]:
        """The images of the cluster's store, by the digest of their manifest.

        The index `blob` finds those with a configuration or layer, `image` the indexes that list a
        manifest, and `image_id` those with a configuration.
        """
        return self._tables[11]

    @property
    def image_tags(self) -> TableView[ImageTag]:
        """The names in the cluster's store; the key of the index `image` is a digest.

        Services, spec versions and stack revisions have such an index as well.
        """
        return self._tables[12]

    @property
    def accounts(self) -> TableView[Account]:
        """Users and service accounts; index `name` (unique)."""
        return self._tables[13]

    @property
    def groups(self) -> TableView[Group]:
        """Organizations and teams; indexes `name` (unique) and `organization_id`."""
        return self._tables[14]

    @property
    def memberships(self) -> TableView[Membership]:
        """The members of groups, by `membership_id()`; indexes `account_id` and `group_id`."""
        return self._tables[15]

    @property
    def collections(self) -> TableView[Collection]:
        """Collections, by path. The tables of their objects have an index `collection`."""
        return self._tables[16]

    @property
    def roles(self) -> TableView[Role]:
        """Custom roles; index `name` (unique)."""
        return self._tables[17]

    @property
    def grants(self) -> TableView[Grant]:
        """Grants; indexes `subject_id`, `role_id` and `collection`."""
        return self._tables[18]

    @property
    def access_settings(self) -> AccessSettings:
        """The settings of access control, or their defaults."""
        return next(iter(self._tables[19]), _DEFAULT_ACCESS_SETTINGS)

    @property
    def tokens(self) -> TableView[ApiToken]:
        """API tokens; index `account_id`, which clients have as well."""
        return self._tables[20]

    @property
    def providers(self) -> TableView[IdentityProvider]:
        """Identity providers; index `name` (unique)."""
        return self._tables[21]

    @property
    def web_settings(self) -> WebSettings | None:
        """The settings of the HTTPS port; None while it is closed."""
        return next(iter(self._tables[22]), None)

    @property
    def repositories(self) -> TableView[Repository]:
        """The registry's repositories, by name; indexes `collection` and `owner_id`."""
        return self._tables[23]

    @property
    def manifests(self) -> TableView[RepositoryManifest]:
        """Pushed manifests; the key of the index `subject` is (repository, digest).

        Tags, uploads and deliveries have an index `repository` as well.
        """
        return self._tables[24]

    @property
    def uploads(self) -> TableView[UploadedBlob]:
        """The blobs that wait for their manifests."""
        return self._tables[25]

    @property
    def deliveries(self) -> TableView[Delivery]:
        """The pending and failed calls of webhooks, and the pending updates of services."""
        return self._tables[26]

    @property
    def registry_settings(self) -> RegistrySettings:
        """The settings of the registry, or their defaults."""
        return next(iter(self._tables[27]), None) or RegistrySettings()

    def check(self) -> None:
        """Verify every table; raises `InvariantViolationError`."""
        for table in self._tables:
            table.check()
