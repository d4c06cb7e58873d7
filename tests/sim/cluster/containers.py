"""The containers and networks of a host. An image's command says how its containers behave."""

import asyncio
import os
import tarfile
from collections import Counter
from types import SimpleNamespace
from typing import Any, NamedTuple

from overlay.instance import Instance
from proto.errors import NotFoundError
from proto.networking.examination import PATH_SECONDS, PathExamination, PathReport
from tests.sim.node import machine
from tests.support.simruntime import SimScript
from worker.runtime.api import ResourceUsage
from worker.runtime.project.delivering import deliver_files
from worker.runtime.project.unpacking import Owner
from worker.standalone.networks import _bridge_at

from .kernel import do_nothing

IMAGES = {
    "web:1": "/web 1",
    "web:2": "/web 2",
    "web:3": "/web 3",
    "crash:1": "/crash",
    "sick:1": "/sick",
    "job:1": "/job",
}
JOB_SECONDS = 2.0


async def import_images(store, archive):
    """Give a real image store the images."""
    with tarfile.open(archive, mode="w") as tar:
        tar.addfile(tarfile.TarInfo("empty"))
    for name, command in IMAGES.items():
        change = f"CMD {command.split()}".replace("'", '"')
        await store.import_rootfs(archive, name, changes=[change])


class Container(NamedTuple):
    """A container as its machine has it."""

    host: Any
    config: Any

    @property
    def service(self):
        return self.config.labels["com.docker.swarm.service.name"]

    @property
    def task(self):
        return self.config.labels[machine.TASK_LABEL]

    @property
    def node(self):
        return self.config.labels["com.docker.swarm.node.id"]

    @property
    def variables(self):
        return dict(entry.split("=", 1) for entry in self.config.env)

    @property
    def files(self):
        return {f.target: f.data.decode() for f in self.host.machine.runtime.files[self.config.id]}

    @property
    def places(self):
        return self.host.machine.network.places.get(self.config.id, ())

    @property
    def is_serving(self):
        is_stopping = self.host.machine.runtime.signals(self.config.id)
        return self.config.argv[0] == "/web" and not is_stopping


class Machine(machine.Machine):
    """A machine on which nothing fails unless the story says so."""

    def __init__(self, clock, rng, root, address):
        super().__init__(clock, rng, root)
        self.is_rough = False
        self.runtime, self.network = _Runtime(self), _Network(self, address)


class _Runtime(machine.Runtime):
    def __init__(self, owner):
        super().__init__(owner)
        self.on_signal, self.on_exit, self.cpu_seconds = [], [], Counter()
        self._ended_at, self.delay_seconds_max = {}, 0
        self.is_rushed = False

    async def _delay(self):
        if self.delay_seconds_max:
            await asyncio.sleep(self.delay_seconds_max * self._machine.rng.random() ** 2)

    async def create(self, config, files=()):
        await self._delay()
        await super().create(config, files)
        self._ended_at.pop(config.id, None)  # A daemon that has restarted makes it again.
        mounts = {mount.target: mount for mount in config.mounts}
        for file in files:
            if getattr(file, "is_copy", False) and file.target in mounts:
                owner = Owner(os.getuid(), os.getgid())
                deliver_files(file, mounts[file.target], mounts, owner, lambda _step: None)

    async def start(self, container):
        """The process may run for a while before the daemon learns of it."""
        await self._delay()
        pid = await super().start(container)
        await self._delay()
        if container in self._ended_at:  # The daemon could not know it earlier.
            self._ended_at[container] = self._machine.clock.monotonic()
        return pid

    async def remove(self, container):
        await self._delay()
        await super().remove(container)

    async def exec(self, container, *arguments, **options):
        """Health checks fail in a rush."""
        code, output = await super().exec(container, *arguments, **options)
        return code or int(self.is_rushed), output

    def ended_for(self, container):
        """Measure by the monotonic clock, since the time of day jumps."""
        seconds = super().ended_for(container)
        if seconds is None or container not in self._ended_at.keys() & self._containers.keys():
            return seconds
        return self._machine.clock.monotonic() - self._ended_at[container]

    async def usage(self, container):
        return ResourceUsage(cpu_ns=round(self.cpu_seconds[container] * 1e9), memory_bytes=64 << 20)

    async def kill(self, container, signal):
        if config := self.running().get(container):
            for see in self.on_signal:
                see(config)
        await self._delay()
        await super().kill(container, signal)

    def _end(self, container, exit_code):
        has_run = container.pid and container.exit is None
        super()._end(container, exit_code)
        self._ended_at.setdefault(container.config.id, self._machine.clock.monotonic())
        for see in self.on_exit if has_run else ():
            see(container.config, exit_code)

    def containers_below(self, _cgroup):
        return []

    def _script(self, config):
        rng, program = self._machine.rng, config.argv[0]
        chance = self._machine.chance
        return SimScript(
            create_error="no space left on device" if chance(0.2) else "",
            start_error="cannot allocate memory" if chance(0.2) else "",
            remove_errors=2 * chance(0.3),
            health=(int(program in {"/sick", "/crash"}),),
            output=(f"{config.name}\n".encode(),),
            create_seconds=rng.choice((0.05, 0.05, 0.3, 1.5)),
            start_seconds=0.02,
            run_seconds={"/crash": 0.3, "/job": JOB_SECONDS}.get(program),
            exit_code=int(program == "/crash"),
            term_seconds=rng.choice((0.05, 0.05, 2.0)),
        )


class _Network(machine.Network):
    def __init__(self, owner, address):
        super().__init__(owner)
        self._address, self.paused_until, self.update_seconds = address, 0.0, 0.0

    def chosen_addresses(self, _container, _network):
        """Return none: only the networks of a single node choose their own."""
        return ()

    async def update(self, update):
        if self.update_seconds:
            await asyncio.sleep(self.update_seconds)
        await super().update(update)

    def check(self, when):
        """A daemon that wakes up first completes the change of ports that it had begun."""
        if asyncio.get_running_loop().time() > self.paused_until + 1:
            super().check(when)

    def confine(self, _container, _collection):
        """Filter nothing: there are no packets."""

    def fence(self, _container, _scope):
        """Do the same."""

    async def examine(self, examination):
        if not isinstance(examination, PathExamination):
            return await super().examine(examination)
        network, peers = asyncio.get_running_loop().network, frozenset(examination.peers)

        def passes(node_id):
            ends = self._address, self.networks.peers[node_id].address
            return network.is_open(*ends) and network.without_udp.isdisjoint(ends)

        for _ in range(10):
            known = peers.intersection(self.networks.peers)
            if (heard := frozenset(filter(passes, known))) == peers:
                break
            await asyncio.sleep(PATH_SECONDS / 10)
        return PathReport(heard=heard, missed=known - heard)

    async def ping_peers(self, peers, seconds):
        await asyncio.sleep(seconds)
        is_open = asyncio.get_running_loop().network.is_open
        return {peer.node_id for peer in peers if is_open(self._address, peer.address)}


class NoNetworks:
    """The networks of standalone containers, of which the stories create none."""

    cluster = None
    adopt = close = create_default = leave_cluster = do_nothing

    def __init__(self):
        self.bridges = SimpleNamespace()

    def all(self):
        return []

    def guests(self):
        return {}

    def bridge(self):
        return _bridge_at(None, Instance())

    def find(self, name):
        raise NotFoundError("network", name)
