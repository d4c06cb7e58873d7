"""The containers and networks of a host. An image's command says how its containers behave."""

import asyncio
import tarfile
from types import SimpleNamespace

from overlay.instance import Instance
from proto.errors import NotFoundError
from tests.sim.node import machine
from worker.runtime.sim import SimScript
from worker.standalone.networks import _bridge_at

from .kernel import do_nothing

IMAGES = {
    "web:1": "/web 1",
    "web:2": "/web 2",
    "web:3": "/web 3",
    "crash:1": "/crash",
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


class Machine(machine.Machine):
    """A machine on which nothing fails unless the story says so."""

    def __init__(self, clock, rng, root, address):
        super().__init__(clock, rng, root)
        self.is_rough = False
        self.runtime, self.network = _Runtime(self), _Network(self, address)


class _Runtime(machine.Runtime):
    def containers_below(self, _cgroup):
        return []

    def _script(self, config):
        rng, program = self._machine.rng, config.argv[0]
        return SimScript(
            create_seconds=rng.choice((0.05, 0.05, 0.3, 1.5)),
            start_seconds=0.02,
            run_seconds={"/crash": 0.3, "/job": JOB_SECONDS}.get(program),
            exit_code=int(program == "/crash"),
            term_seconds=rng.choice((0.05, 0.05, 2.0)),
        )


class _Network(machine.Network):
    def __init__(self, owner, address):
        super().__init__(owner)
        self._address = address

    def confine(self, _container, _collection):
        """Filter nothing: there are no packets."""

    async def ping_peers(self, peers, seconds):
        await asyncio.sleep(seconds)
        is_open = asyncio.get_running_loop().network.is_open
        return {peer.node_id for peer in peers if is_open(self._address, peer.address)}


class NoNetworks:
    """The networks of standalone containers, of which the stories create none."""

    cluster = None
    adopt = close = create_default = do_nothing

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
