"""A simulated runtime and network, for tests, simulations and measurements with many containers.

The containers of a `SimRuntime` have no processes. A `SimScript` says how long each step takes,
which steps fail, when the process ends, and how it reacts to signals. Time passes by
`asyncio.sleep`, so with an event loop in virtual time there is no delay. Like real containers, the
simulated ones go on after `close`, and a second agent can adopt them from the same object. Both
classes assert that callers keep the rules of the interface.
"""

from __future__ import annotations

import asyncio
import ipaddress
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from typing import Literal

import msgspec

from overlay.api import Attachment, PortKey, PublishedPort
from overlay.state import NetworkState
from proto.clock import Clock
from proto.errors import RuntimeFailedError
from proto.ids import ContainerID, NodeID
from proto.networking.examination import (
    Examination,
    ExaminationResult,
    NetworkExamination,
    NetworkReport,
    NetworkReports,
    PathExamination,
    PathReport,
)
from proto.networking.networks import (
    MeshPort,
    NetworkPlace,
    NetworkUpdate,
    OverlayNetwork,
    OverlayPeer,
)
from proto.sessions.logs import LogOptions, LogRecord
from worker.runtime.api import (
    ContainerConfig,
    ContainerFile,
    ContainerState,
    ExecCommand,
    Execution,
    ExitStatus,
    UserNamespace,
)
from worker.runtime.networktypes import NOBODY, NameSettings, NetworkFigures

_SIGNAL_NUMBERS = {"HUP": 1, "INT": 2, "QUIT": 3, "KILL": 9, "TERM": 15}
_KILL = 9
_ADDRESSES_MAX = 2**16 - 2


class SimScript(msgspec.Struct, frozen=True, kw_only=True):
    """The behaviour of a simulated container.

    Attributes:
        create_error: the message with which `create` fails; "" if it succeeds. The other errors
            work in the same way.
        run_seconds: after how many seconds the process ends by itself; None means never.
        term_seconds: how many seconds the process takes to end after a signal; None means that it
            ignores all signals but SIGKILL.
        health: the exit codes of health checks, in order; the last one is repeated.
    """

    create_seconds: float = 0.0
    create_error: str = ""
    start_seconds: float = 0.0
    start_error: str = ""
    wait_error: str = ""
    swap_seconds: float = 0.0
    swap_error: str = ""
    remove_errors: int = 0
    run_seconds: float | None = None
    exit_code: int = 0
    is_oom_killed: bool = False
    term_seconds: float | None = 0.0
    health: tuple[int, ...] = (0,)
    output: tuple[bytes, ...] = ()


class _Container:
    """A simulated container; `ended` is set when its process has ended."""

    def __init__(self, config: ContainerConfig, script: SimScript) -> None:
        self.config = config
        self.script = script
        self.pid = 0
        self.exit: ExitStatus | None = None
        self.ended = asyncio.Event()
        self.removed = asyncio.Event()
        self.timers: list[asyncio.TimerHandle] = []
        self.checks = 0
        self.remove_errors = script.remove_errors
        self.signals: list[str] = []


class SimRuntime:
    """A simulated `Runtime`; `script_of` returns the behaviour of each container."""

    name = "sim"

    def __init__(
        self, clock: Clock, script_of: Callable[[ContainerConfig], SimScript] | None = None
    ) -> None:
        """Begin without containers."""
        self._clock = clock
        self.script_of = script_of if script_of is not None else lambda _: SimScript()
        self._containers: dict[ContainerID, _Container] = {}
        self._pids = 1000
        # All calls in order, for tests.
        self.calls: list[tuple[str, ContainerID]] = []
        self.files: dict[ContainerID, tuple[ContainerFile, ...]] = {}

    def directory_of(self, container_id: ContainerID) -> str:
        """Return a path that does not exist."""
        return f"/nonexistent/{container_id}"

    def configs(self) -> Mapping[ContainerID, ContainerConfig]:
        """Return the containers' configurations."""
        return {container_id: c.config for container_id, c in self._containers.items()}

    def end(self, container_id: ContainerID, exit_code: int) -> None:
        """End the process of a container now."""
        self._end(self._containers[container_id], exit_code)

    def signals(self, container_id: ContainerID) -> tuple[str, ...]:
        """Return the signals that a container has received."""
        return tuple(self._containers[container_id].signals)

    def expect_process(self) -> None:
        """Do nothing: simulated containers have no control groups."""

    async def make_namespaces(
        self, container_id: ContainerID, joined: ContainerID | None = None
    ) -> UserNamespace | None:
        """Return None: simulated containers have no files."""
        del container_id, joined
        return None

    async def create(self, config: ContainerConfig, files: Sequence[ContainerFile] = ()) -> None:
        """Create a simulated container, and record its files."""
        self.files[config.id] = tuple(files)
        assert config.argv
        self.calls.append(("create", config.id))
        script = self.script_of(config)
        await asyncio.sleep(script.create_seconds)
        if script.create_error:
            raise RuntimeFailedError(script.create_error)
        existing = self._containers.get(config.id)
        assert existing is None or not existing.pid, "created again while it ran"
        self._containers[config.id] = _Container(config, script)

    async def start(self, container_id: ContainerID) -> int:
        """Start the simulated process."""
        self.calls.append(("start", container_id))
        container = self._found(container_id)
        assert not container.pid, "started twice"
        await asyncio.sleep(container.script.start_seconds)
        if container.script.start_error:
            raise RuntimeFailedError(container.script.start_error)
        self._pids += 1
        container.pid = self._pids
        if container.script.run_seconds is not None:
            self._later(container, container.script.run_seconds, container.script.exit_code)
        return container.pid

    async def wait(self, container_id: ContainerID) -> ExitStatus:
        """Return when the simulated process has ended."""
        container = self._found(container_id)
        if container.script.wait_error:
            raise RuntimeFailedError(container.script.wait_error)
        await container.ended.wait()
        assert container.exit is not None
        return container.exit

    def config(self, container_id: ContainerID) -> ContainerConfig | None:
        """Return the configuration of a container; None if there is none."""
        container = self._containers.get(container_id)
        return None if container is None else container.config

    async def swap_files(self, container_id: ContainerID, files: Sequence[ContainerFile]) -> None:
        """Record the container's new files, or fail as its script says."""
        self.calls.append(("swap", container_id))
        container = self._found(container_id)
        await asyncio.sleep(container.script.swap_seconds)
        if container.script.swap_error:
            raise RuntimeFailedError(container.script.swap_error)
        former = self.files[container_id]
        assert [file.target for file in files] == [file.target for file in former]
        self.files[container_id] = tuple(files)

    async def kill(self, container_id: ContainerID, signal: str) -> None:
        """Send a signal; the container's script decides how the process reacts."""
        self.calls.append(("kill " + signal, container_id))
        container = self._found(container_id)
        container.signals.append(signal)
        if container.exit is not None or not container.pid:
            return
        name = signal.removeprefix("SIG")
        number = int(name) if name.isdigit() else _SIGNAL_NUMBERS.get(name, 1)
        if number == _KILL:
            self._end(container, 128 + number)
        elif container.script.term_seconds is not None:
            self._later(container, container.script.term_seconds, 128 + number)

    async def remove(self, container_id: ContainerID) -> None:
        """Remove a container and its process."""
        self.calls.append(("remove", container_id))
        await asyncio.sleep(0)
        container = self._containers.get(container_id)
        if container is None:
            return
        if container.remove_errors:
            container.remove_errors -= 1
            raise RuntimeFailedError(f"container {container_id}: device or resource busy")
        self._end(container, 128 + _KILL)
        container.removed.set()
        del self._containers[container_id]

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
        """Return the next exit code of the container's script."""
        del env, user, working_dir, timeout
        self.calls.append(("exec", container_id))
        container = self._found(container_id)
        if container.exit is not None or not container.pid:
            raise RuntimeFailedError(f"container {container_id} is not running")
        health = container.script.health
        code = health[min(container.checks, len(health) - 1)]
        container.checks += 1
        await asyncio.sleep(0)
        return code, " ".join(argv).encode()

    async def begin(self, container_id: ContainerID, command: ExecCommand) -> Execution:
        """Refuse: there are no processes whose streams a user could have."""
        raise RuntimeFailedError(
            f"container {container_id} is simulated: it runs no {command.argv}"
        )

    async def list_containers(self) -> list[ContainerState]:
        """Return all containers, sorted by ID."""
        return [self._state(self._containers[i]) for i in sorted(self._containers)]

    async def logs(
        self, container_id: ContainerID, options: LogOptions
    ) -> AsyncIterator[LogRecord]:
        """Yield the lines of the container's script as standard output."""
        container = self._found(container_id)
        lines = container.script.output if options.stdout else ()
        if options.tail >= 0:
            lines = lines[len(lines) - min(options.tail, len(lines)) :]
        for line in lines:
            yield LogRecord(time_ns=int(self._clock.wall() * 1e9), stream="stdout", data=line)
        if options.follow:
            await container.removed.wait()

    async def close(self) -> None:
        """Do nothing, as containers go on without the daemon."""

    def _found(self, container_id: ContainerID) -> _Container:
        container = self._containers.get(container_id)
        if container is None:
            raise RuntimeFailedError(f"container {container_id} does not exist")
        return container

    def _later(self, container: _Container, seconds: float, exit_code: int) -> None:
        loop = asyncio.get_running_loop()
        container.timers.append(loop.call_later(seconds, self._end, container, exit_code))

    def _end(self, container: _Container, exit_code: int) -> None:
        if container.exit is not None:
            return
        for timer in container.timers:
            timer.cancel()
        script = container.script
        container.exit = ExitStatus(
            exit_code=exit_code, finished_at=self._clock.wall(), oom_killed=script.is_oom_killed
        )
        container.ended.set()

    @staticmethod
    def _state(container: _Container) -> ContainerState:
        state: Literal["created", "running", "exited"] = "created"
        if container.exit is not None:
            state = "exited"
        elif container.pid:
            state = "running"
        return ContainerState(
            id=container.config.id,
            name=container.config.name,
            state=state,
            pid=container.pid,
            exit=container.exit,
            labels=container.config.labels,
        )


class SimNetwork:
    """Simulated `ContainerNetworks`, which only record the calls.

    Attributes:
        attachments: the network and address of each container.
        places: the addresses of each container on the cluster's networks.
        networks: the cluster's networks, as the managers have reported them.
        published: the published ports of each call, oldest first.
        publish_errors: how many of the next calls of `publish` fail.
    """

    def __init__(self) -> None:
        """Begin without containers."""
        self.attachments: dict[ContainerID, Attachment] = {}
        self.places: dict[ContainerID, tuple[NetworkPlace, ...]] = {}
        self.networks = NetworkState()
        self.published: list[tuple[PublishedPort, ...]] = []
        self.publish_errors = 0
        self.publish_seconds = 0.0
        self._is_publishing = False
        self._is_started = False

    @property
    def gateway(self) -> ipaddress.IPv4Interface | None:
        """The address of the node's bridge."""
        return ipaddress.IPv4Interface("172.18.0.1/16")

    def here(self) -> Sequence[OverlayNetwork]:
        """Return the networks that the managers have reported."""
        return tuple(self.networks.networks.values())

    def mesh_ports(self) -> Iterable[MeshPort]:
        """Return the ports that the managers have reported."""
        return self.networks.ports.values()

    def bridged(self) -> Sequence[Attachment]:
        """Return the places of containers on the node's bridge."""
        return tuple(self.attachments.values())

    async def start(
        self,
        live: frozenset[ContainerID],
        node_id: NodeID,
        guests: Mapping[ContainerID, Attachment] = NOBODY,
    ) -> dict[ContainerID, Attachment]:
        """Keep only the attachments of the containers in `live`."""
        del node_id, guests
        assert not self._is_started, "started twice"
        self._is_started = True
        self.attachments = {i: a for i, a in self.attachments.items() if i in live}
        return dict(self.attachments)

    async def attach(
        self,
        container_id: ContainerID,
        places: tuple[NetworkPlace, ...] = (),
        names: NameSettings = NameSettings(),  # noqa: B008 -- frozen
        *,
        namespace: str = "",
    ) -> Attachment:
        """Return an attachment with the lowest free address."""
        del names, namespace
        assert self._is_started
        self.places[container_id] = places
        existing = self.attachments.get(container_id)
        if existing is not None:
            return existing
        used = {a.address for a in self.attachments.values()}
        addresses = (f"172.18.{n // 256}.{n % 256}" for n in range(2, _ADDRESSES_MAX))
        address = next(a for a in addresses if a not in used)
        attachment = Attachment(
            container_id=container_id,
            netns_path=f"/run/sim/{container_id}",
            address=address,
            prefix_length=16,
            gateway="172.18.0.1",
            mac="02:42:00:00:00:00",
        )
        self.attachments[container_id] = attachment
        return attachment

    async def detach(self, container_id: ContainerID) -> None:
        """Release the address; no published port may lead to it any more."""
        self.places.pop(container_id, None)
        attachment = self.attachments.pop(container_id, None)
        if attachment is not None and self.published:
            backends = {b for port in self.published[-1] for b in port.backends}
            assert attachment.address not in backends, "detached while published"

    async def update(self, update: NetworkUpdate) -> None:
        """Record the changes of the cluster's networks."""
        self.networks.apply(update)

    async def ping_peers(self, peers: Sequence[OverlayPeer], seconds: float) -> set[NodeID]:
        """Let all peers answer."""
        await asyncio.sleep(seconds)
        return {peer.node_id for peer in peers}

    async def figures(self) -> NetworkFigures:
        """Count the cluster's networks."""
        return NetworkFigures(networks=len(self.networks.networks))

    async def examine(self, examination: Examination) -> ExaminationResult:
        """Report that nothing is wrong with the networks that the managers have reported."""
        if isinstance(examination, PathExamination):
            return PathReport(heard=frozenset(examination.peers))
        assert isinstance(examination, NetworkExamination), (
            "simulated containers connect to nothing"
        )
        known = self.networks.networks
        return NetworkReports(
            tuple(NetworkReport(network_id=one) for one in examination.network_ids if one in known)
        )

    def resume_dns(
        self, container_id: ContainerID, places: tuple[NetworkPlace, ...], names: NameSettings
    ) -> None:
        """Do nothing: there is no resolver."""

    async def refuse_taken(self, ports: frozenset[PortKey]) -> None:
        """Refuse nothing: no other daemon is here."""

    async def publish(self, ports: tuple[PublishedPort, ...]) -> None:
        """Record the published ports."""
        assert self._is_started
        assert not self._is_publishing, "published twice at the same time"
        assert list(ports) == sorted(ports)
        self._is_publishing = True
        try:
            await asyncio.sleep(self.publish_seconds)
        finally:
            self._is_publishing = False
        if self.publish_errors:
            self.publish_errors -= 1
            raise RuntimeFailedError("cannot change the published ports: netlink says no")
        self.published.append(ports)

    async def close(self) -> None:
        """Allow another start; attachments stay."""
        self._is_started = False

    async def destroy(self) -> None:
        """Remove all attachments."""
        self._is_started = False
        self.attachments.clear()
        self.published.append(())
