"""The types of the responses that handlers build as dictionaries, most of them Docker's. Pure.

They have the members that the web UI reads, whose types `tools/uitypes.py` generates from them. A
domain struct stands for the JSON that `write.py` makes of it. A test compares each type with a
daemon's response; the daemon itself does not load this module.
"""

from typing import Any, Literal, NotRequired, TypedDict

from manager.store.volumes.usage import VolumeUse
from proto.objects import FileSpec, NodeSpec, Resources, ServiceSpec, SubnetConfig
from worker.task.summary import StateWord


class InCollection(TypedDict):
    """An object with a collection, which is omitted if it is the root."""

    Collection: NotRequired[str]


class _ObjectVersion(TypedDict):
    Index: int


class _ClusterObject(InCollection):
    ID: str
    Version: _ObjectVersion
    CreatedAt: str
    UpdatedAt: str


class _JobRun(TypedDict):
    JobIteration: NotRequired[_ObjectVersion]
    DueAt: str
    StartedAt: NotRequired[str]
    EndedAt: NotRequired[str]
    Outcome: str
    Reason: NotRequired[str]


class _JobStatus(TypedDict):
    Runs: NotRequired[list[_JobRun]]


class Service(_ClusterObject):
    """`GET /services/{id}`."""

    Spec: ServiceSpec
    PreviousSpec: NotRequired[ServiceSpec]
    JobStatus: NotRequired[_JobStatus]


class UpdateResult(TypedDict):
    """The update of a service or a node. That of a node has no body unless it has warnings."""

    Warnings: list[str] | None


class _ContentVersion(TypedDict):
    Version: int


class StoredFile(_ClusterObject):
    """`GET /secrets/{id}` and `GET /configs/{id}`."""

    Spec: FileSpec
    ContentVersion: int
    ContentVersions: NotRequired[list[_ContentVersion]]


class _NodePlatform(TypedDict):
    Architecture: str
    OS: str


class _NodeEngine(TypedDict, total=False):
    EngineVersion: str
    Labels: dict[str, str]


class _NodeDescription(TypedDict):
    Hostname: str
    Platform: _NodePlatform
    Resources: Resources
    Engine: _NodeEngine


class _NodeStatus(TypedDict):
    State: str
    Addr: NotRequired[str]
    Message: NotRequired[str]
    RebootNeeded: NotRequired[str]


class _ManagerStatus(TypedDict):
    Leader: NotRequired[bool]
    Reachability: str
    Addr: NotRequired[str]


class ClusterNode(_ClusterObject):
    """`GET /nodes/{id}`. Only an administrator's /watch/v1 has `Reserved`."""

    Spec: NodeSpec
    Description: _NodeDescription
    Status: _NodeStatus
    ManagerStatus: NotRequired[_ManagerStatus]
    Reserved: NotRequired[Resources]


class _JoinTokens(TypedDict):
    Worker: str
    Manager: str


class Swarm(TypedDict):
    """`GET /swarm`."""

    JoinTokens: _JoinTokens


class _IPAM(TypedDict):
    Config: list[SubnetConfig]


class Network(InCollection):
    """`GET /networks/{id}`."""

    Id: str
    Name: str
    Created: str
    Driver: str
    Scope: str
    Attachable: bool
    Internal: bool
    Ingress: bool
    IPAM: _IPAM
    Options: dict[str, str]
    Labels: dict[str, str]


class Volume(InCollection):
    """`GET /volumes/{name}`."""

    Name: str
    Driver: str
    Scope: str
    Mountpoint: str
    CreatedAt: str
    Labels: dict[str, str] | None
    Options: dict[str, str] | None


class VolumeList(TypedDict):
    """`GET /volumes`."""

    Volumes: list[Volume]


class ListedVolume(Volume):
    """A volume in the list of all nodes."""

    NodeID: str
    Use: NotRequired[VolumeUse]


class ClusterVolumeList(TypedDict):
    """`GET /volumes?node=*`."""

    Volumes: list[ListedVolume]


class ListedContainer(InCollection):
    """A row of `GET /containers/json`, which has `NodeID` with `node=*`."""

    Id: str
    Names: list[str]
    Image: str
    State: StateWord
    Status: str
    NodeID: NotRequired[str]


class _ContainerState(TypedDict):
    Status: StateWord
    ExitCode: int
    Error: str
    StartedAt: str


class _ContainerConfig(TypedDict):
    Image: str
    Labels: dict[str, str]


class _ContainerRestartPolicy(TypedDict):
    Name: str


class _HostConfig(TypedDict):
    RestartPolicy: _ContainerRestartPolicy


class _MountPoint(TypedDict):
    Name: NotRequired[str]
    Source: str
    Destination: str


class PortBinding(TypedDict):
    """Where a node publishes a container's port."""

    HostPort: str


class _NetworkSettings(TypedDict):
    Ports: dict[str, list[PortBinding] | None]


class Container(InCollection):
    """`GET /containers/{id}/json`."""

    Id: str
    Name: str
    Created: str
    Path: str
    Args: list[str]
    State: _ContainerState
    Config: _ContainerConfig
    HostConfig: _HostConfig
    Mounts: list[_MountPoint]
    NetworkSettings: _NetworkSettings


class CreatedId(TypedDict):
    """The creation of a container or an exec."""

    Id: str


class Exec(TypedDict):
    """`GET /exec/{id}/json`."""

    ExitCode: int | None


class _BuiltImage(TypedDict):
    ID: str


class ProgressLine(TypedDict, total=False):
    """A line of the output of a pull or a build."""

    stream: str
    error: str
    aux: _BuiltImage


class BuildCacheEntry(TypedDict):
    """A row of `GET /build/v1/cache`. It is `Shared` if an image has its layer too."""

    ID: str
    Type: str
    Description: str
    InUse: bool
    Shared: bool
    Size: int
    LastUsedAt: str
    UsageCount: int


class PruneResult(TypedDict):
    """`POST /build/prune`."""

    SpaceReclaimed: int


_WatchedKind = Literal["node", "service", "task"]


class WatchRows(TypedDict):
    """A line of /watch/v1 with rows of one kind: `ClusterNode`, `ServiceRow` or `TaskRow`."""

    Kind: _WatchedKind
    Put: list[Any]
    Remove: list[str]


class WatchSynced(TypedDict):
    """The line of /watch/v1 that ends the snapshot of a kind."""

    Kind: Literal["synced"]
    Of: _WatchedKind


class WatchChanged(TypedDict):
    """A line of /watch/v1 about a kind whose rows it does not send."""

    Kind: Literal["changed"]
    Of: str


class WatchStatus(TypedDict):
    """A line of /watch/v1 about the manager that serves it."""

    Kind: Literal["status"]
    Quorum: bool
    Node: str
    Leader: str
