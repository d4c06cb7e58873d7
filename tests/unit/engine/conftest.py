"""A small daemon behind the API: a few objects in memory, and a client on the socket."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import pytest

from engine.interfaces.backend import InitRequest, JoinRequest, NodeInfo, SwarmFacts
from engine.server.listeners import Listener, make_app, serve_unix
from manager.control import AuthSource
from manager.control.services.submission import Creation, ServiceResult, Update
from manager.store import View, Watch
from proto.errors import NotFoundError, UnavailableError
from proto.ids import ContainerID, ImageID, NodeID, ServiceID, TaskID
from proto.levels import FEATURE_LEVEL
from proto.monitoring.metrics import Family, single
from proto.objects import (
    Cluster,
    ClusterSpec,
    Node,
    NodeSpec,
    Object,
    RegistryAuth,
    Service,
    ServiceSpec,
    Task,
)
from proto.sessions.logs import LogOptions, LogRecord
from worker.images.api import Deletion, Image, ProgressMessage
from worker.images.content import ProgressSink
from worker.runtime.api import ContainerConfig
from worker.standalone.containers import Follower, StandaloneContainers
from worker.task.summary import ContainerSummary
from worker.volume.store import VolumeStore

NOT_A_MANAGER = "This node is not a swarm manager."


class FakeNetworks:
    """The networks of a node and a cluster that have none."""

    def bridge(self):
        """Have none."""

    def here(self):
        """Have none."""
        return ()

    def map_places(self):
        """Have none."""
        return {}

    def all(self):
        """Have none."""
        return ()

    def get(self, ref):
        """Find none."""
        raise NotFoundError("network", ref)


class FakeCluster:
    """The cluster's row; keeps what it was asked to change."""

    def __init__(self, calls: list[tuple[Any, ...]]) -> None:
        self.calls = calls

    def get(self) -> Cluster:
        """Nothing."""
        raise AssertionError

    async def update(self, version: int, spec: ClusterSpec, **rotate: bool) -> None:
        """Record."""
        self.calls.append(("update_cluster", version, spec, rotate))


class FakeNodes:
    """A cluster without nodes; keeps what it was asked to change."""

    def __init__(self, calls: list[tuple[Any, ...]]) -> None:
        self.calls = calls

    def all(self) -> Iterable[Node]:
        """List."""
        return ()

    def get(self, ref: str) -> Node:
        """Find."""
        raise NotFoundError("node", ref)

    async def update(self, ref: str, version: int, spec: NodeSpec, _consent, **_) -> None:
        """Record."""
        self.calls.append(("update_node", ref, version, spec))

    async def remove(self, ref: str, *, force: bool) -> None:
        """Record."""
        self.calls.append(("remove_node", ref, force))


class FakeServices:
    """Services in a dictionary."""

    def __init__(self, calls: list[tuple[Any, ...]]) -> None:
        self.calls = calls
        self.by_id: dict[str, Service] = {}
        self.auths: list[RegistryAuth | AuthSource | None] = []

    def all(self) -> Iterable[Service]:
        """List."""
        return self.by_id.values()

    def get(self, ref: str) -> Service:
        """Find."""
        if ref not in self.by_id:
            raise NotFoundError("service", ref)
        return self.by_id[ref]

    async def submit(self, change, **_):
        """Keep a new service, and record other changes."""
        if isinstance(change, Creation):
            assert not change.service_id, "no ID is drawn without other managers"
            new = ServiceID(f"id-{change.spec.name}")
            self.by_id[new] = Service(id=new, spec=change.spec, registry_auth=change.registry_auth)
            return ServiceResult(new, [])
        if isinstance(change, Update):
            self.auths.append(change.registry_auth)
        self.calls.append(("update_service", change))
        return ServiceResult(change.ref, [])

    async def remove(self, ref: str) -> None:
        """Remove."""
        del self.by_id[ref]

    def status(self, service: Service) -> Any:
        """Fail like a bug would."""
        raise RuntimeError(f"secret-looking detail of {service.id}")


class FakeTasks:
    """Tasks in a dictionary."""

    def __init__(self, services: FakeServices) -> None:
        self.services = services
        self.by_id: dict[str, Task] = {}

    def on(self, node_id: str) -> Iterable[Task]:
        """Return a node's tasks."""
        return [task for task in self.all() if task.node_id == node_id]

    def of(self, service_id: str) -> Iterable[Task]:
        """Return a service's tasks."""
        return [task for task in self.all() if task.service_id == service_id]

    def all(self) -> Iterable[Task]:
        """List."""
        return self.by_id.values()

    def get(self, ref: str) -> Task:
        """Find."""
        return self.by_id[ref]

    def name(self, task: Task) -> str:
        """Name."""
        return f"web.{task.slot}.{task.id}"

    def is_up_to_date(self, task: Task) -> bool:
        """Nothing."""
        raise AssertionError(task)

    def spec_of(self, task: Task) -> ServiceSpec:
        """Look up."""
        return self.services.get(task.service_id).spec


class FakeControl:
    """Objects in dictionaries; keeps what it was asked to change."""

    feature_level = FEATURE_LEVEL

    def __init__(self) -> None:
        self.calls: list[tuple[Any, ...]] = []
        self.cluster = FakeCluster(self.calls)
        self.networks = FakeNetworks()
        self.nodes = FakeNodes(self.calls)
        self.services = FakeServices(self.calls)
        self.tasks = FakeTasks(self.services)
        self.view = View.empty


class FakeImages:
    """No images; pulls that the test steers."""

    def __init__(self) -> None:
        self.started = asyncio.Event()
        self.cancelled = asyncio.Event()
        self.auth: RegistryAuth | None = None
        self.failure: Exception | None = None
        self.steps: list[ProgressMessage] = []
        self.uploaded = 0
        self.load_error: Exception | None = None
        self.present: tuple[Image, ...] = ()
        self.layers: dict[str, int] = {}

    def resolve(self, ref: str) -> Image:
        """Find."""
        raise NotFoundError("image", ref, f"No such image: {ref}")

    def images(self) -> Iterable[Image]:
        """List."""
        return self.present

    def layer_bytes(self) -> Mapping[str, int]:
        """Tell what the test says."""
        return self.layers

    async def load(
        self, stream: AsyncIterator[bytes], *, progress: ProgressSink | None = None
    ) -> Sequence[str]:
        """Count the bytes."""
        del progress
        async for piece in stream:
            self.uploaded += len(piece)
        if self.load_error is not None:
            raise self.load_error
        return ["web:1"]

    async def pull(
        self,
        ref: str,
        *,
        auth: RegistryAuth | None = None,
        platform: str = "",
        progress: ProgressSink | None = None,
    ) -> Image:
        """Show the steps, then fail, or hang until cancelled."""
        del ref, platform
        self.auth = auth
        assert progress is not None
        for step in self.steps:
            progress(step)
        if self.failure is not None:
            await asyncio.sleep(0)
            raise self.failure
        self.started.set()
        try:
            await asyncio.Event().wait()
        finally:
            self.cancelled.set()
        raise AssertionError

    def import_rootfs(self, *_: Any, **__: Any) -> Awaitable[ImageID]:
        """Nothing."""
        raise AssertionError

    def save(self, refs: Sequence[str]) -> AsyncIterator[bytes]:
        """Nothing."""
        raise AssertionError(refs)

    def push(self, *_: Any, **__: Any) -> Awaitable[object]:
        """Nothing."""
        raise AssertionError

    def tag(self, src: str, dst: str) -> Awaitable[object]:
        """Nothing."""
        raise AssertionError(src, dst)

    def remove(self, *_: Any, **__: Any) -> Awaitable[Sequence[Deletion]]:
        """Nothing."""
        raise AssertionError


class FakeBackend:
    """The daemon; `logs_closed` tells that nobody reads the logs any more."""

    def __init__(self) -> None:
        self.images = FakeImages()
        self.barriers = 0
        self.metrics_read = 0
        self.barrier_error: Exception | None = None
        self.volumes = VolumeStore(Path("/nowhere"))
        self.volume_users: dict[str, tuple[ContainerID, ...]] = {}
        self.fake_control = FakeControl()
        self.node_networks = FakeNetworks()
        self.is_manager = True
        self.present_containers: tuple[ContainerSummary, ...] = ()
        self.records: list[tuple[Task, LogRecord]] = []
        self.logs_closed = asyncio.Event()
        self.log_options: LogOptions | None = None
        self.init_request: InitRequest | None = None
        self.join_request: JoinRequest | None = None

    def expect_command(self) -> None:
        """Have no kernel to prepare."""

    def container_config(self, container_id: ContainerID) -> ContainerConfig:
        """Have made each container in the same way."""
        return ContainerConfig(id=container_id, argv=("sleep", "9"))

    def container_directory(self, container_id: ContainerID) -> str:
        """Name a directory for each."""
        return f"/containers/{container_id}"

    node_id = NodeID("n1")

    def facts(self) -> NodeInfo:
        """Describe."""
        state = SwarmFacts(
            local_node_state="active" if self.is_manager else "inactive",
            control_available=self.is_manager,
        )
        return NodeInfo(node_id=self.node_id, version="1.2.3", swarm=state)

    async def metrics(self) -> list[Family]:
        """Count how often it is asked."""
        self.metrics_read += 1
        return [single("reads_total", "counter", "Calls.", self.metrics_read)]

    def control(self) -> FakeControl:
        """Return it on a manager."""
        if not self.is_manager:
            raise UnavailableError(NOT_A_MANAGER)
        return self.fake_control

    def watch(self, *kinds: type[Object]) -> Watch:
        """Nothing."""
        del kinds
        raise UnavailableError(NOT_A_MANAGER)

    async def swarm_init(self, request: InitRequest) -> str:
        """Record."""
        self.init_request = request
        return "n1"

    async def swarm_join(self, request: JoinRequest) -> tuple[str, ...]:
        """Record."""
        self.join_request = request
        return ()

    async def read_barrier(self) -> None:
        """Count, and fail when a test says so."""
        self.barriers += 1
        if self.barrier_error is not None:
            raise self.barrier_error

    async def swarm_leave(self, *, force: bool) -> None:
        """Nothing."""
        del force

    async def swarm_unlock(self, key: str) -> None:
        """Nothing."""
        raise AssertionError(key)

    def swarm_unlock_key(self) -> str:
        """Nothing."""
        return ""

    async def task_logs(
        self, task_ids: Sequence[TaskID], options: LogOptions
    ) -> AsyncIterator[tuple[Task, LogRecord]]:
        """Yield the records; with `follow`, hang until closed."""
        self.log_options = options
        try:
            for task, record in self.records:
                if task.id in task_ids:
                    yield task, record
            if options.follow:
                await asyncio.Event().wait()
        finally:
            self.logs_closed.set()

    async def list_bound_volumes(self, **_options: bool) -> tuple[str, ...]:
        """Have no services."""
        return ()

    def volumes_in_use(self, _only: str = "") -> Mapping[str, tuple[ContainerID, ...]]:
        """Tell what the test says."""
        return self.volume_users

    def follow_containers(self, follower: Follower) -> None:
        """Never call it."""

    @property
    def standalone(self) -> StandaloneContainers:
        """Have none."""
        raise UnavailableError("there are only tasks")

    def container(self, name: str) -> ContainerSummary | None:
        """Return the container with a name or an ID."""
        return next((one for one in self.containers() if name in {one.id, one.name}), None)

    def containers(self) -> tuple[ContainerSummary, ...]:
        """Tell what the test says."""
        return self.present_containers

    def container_bytes(self) -> Mapping[ContainerID, int]:
        """None."""
        return {}

    def images_in_use(self) -> Mapping[ImageID, tuple[str, ...]]:
        """None."""
        return {}


class Answer(NamedTuple):
    """A response."""

    status: int
    headers: dict[str, str]
    body: bytes

    def json(self) -> Any:
        """Decode the body."""
        return msgspec.json.decode(self.body)


class Served:
    """A served backend and a bare client for it."""

    def __init__(self, backend: FakeBackend, listener: Listener) -> None:
        self.backend = backend
        self.listener = listener

    async def open(
        self, method: str, path: str, body: bytes = b"", headers: Mapping[str, str] | None = None
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Send a request and leave the connection open."""
        reader, writer = await asyncio.open_unix_connection(str(self.listener.path))
        lines = [f"{method} {path} HTTP/1.1", "Host: x", "Connection: close"]
        sent = {"Content-Type": "application/json"} if body else {}
        lines += [f"{name}: {value}" for name, value in (sent | dict(headers or {})).items()]
        lines += [f"Content-Length: {len(body)}", "", ""]
        writer.write("\r\n".join(lines).encode() + body)
        await writer.drain()
        return reader, writer

    async def ask(
        self, method: str, path: str, body: Any = b"", headers: Mapping[str, str] | None = None
    ) -> Answer:
        """Send a request and read the whole answer."""
        raw = body if isinstance(body, bytes) else msgspec.json.encode(body)
        async with asyncio.timeout(60):
            reader, writer = await self.open(method, path, raw, headers)
            data = await reader.read()
            writer.close()
            await writer.wait_closed()
        return parse_answer(data)


def parse_answer(data: bytes) -> Answer:
    """Take a response apart; chunked bodies are joined."""
    head, _, body = data.partition(b"\r\n\r\n")
    status_line, *lines = head.decode().split("\r\n")
    headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
    if headers.get("transfer-encoding") == "chunked":
        joined = b""
        while body:
            size, _, body = body.partition(b"\r\n")
            joined += body[: int(size, 16)]
            body = body[int(size, 16) + 2 :]
        body = joined
    return Answer(int(status_line.split()[1]), headers, body)


@pytest.fixture
async def served(tmp_path: Path) -> AsyncIterator[Served]:
    """Serve a fake daemon."""
    backend = FakeBackend()
    listener = await serve_unix(make_app(backend), tmp_path / "docker.sock")
    try:
        yield Served(backend, listener)
    finally:
        await listener.close()


@pytest.fixture
def serve(tmp_path: Path) -> Callable[..., Awaitable[Listener]]:
    """Serve a fake daemon on demand, with options."""

    async def start(name: str = "docker.sock", **options: Any) -> Listener:
        return await serve_unix(make_app(FakeBackend()), tmp_path / name, **options)

    return start
