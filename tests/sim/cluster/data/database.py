"""The application in tasks that have volumes below `/srv`: it writes to all of them at once."""

import asyncio
import itertools
from functools import partial
from pathlib import Path

from proto.errors import RuntimeFailedError
from proto.states import TaskState
from tests.sim.cluster.models.freezer import Freezer
from tests.sim.cluster.outside import Outage
from tests.sim.cluster.programs import Process
from tests.sim.node.machine import TASK_LABEL
from worker.runtime.exec.pauses import Pauses

from .history import History

WRITE_SECONDS = 0.5
_FROZEN_SECONDS_MAX = 65.0


def read_writes(directory):
    """Return the content of a volume."""
    return file.read_bytes() if (file := directory / "writes").exists() else b""


def _write(directory, content):
    """A consistent copy has the same last write in both files."""
    (directory / "writes").write_bytes(content)
    (directory / "last").write_bytes(content[-8:])


def list_volumes(config):
    """Return the directories of a container's volumes, each of which is mounted at its name."""
    return {m.target[5:]: Path(m.source) for m in config.mounts if m.target.startswith("/srv/")}


class _Execution:
    def __init__(self, process):
        self.pid, self.input, self.wait = process.pid, process.stdin, process.wait
        self.outputs = {"stdout": process.stdout, "stderr": process.stderr}
        self.close = process.kill

    async def kill(self):
        self.close()


class Databases:
    """All such tasks. One that is frozen or fenced has no clients, and so does not write.

    Attributes:
        volumes: the `History` of each volume.
        fences: the `Fence` of each container that has one.
        outage: that of the commands `dump`, `load` and `check`, which take a volume's name.
        is_hindered: whether a node was ever drained or paused, or a volume was full.
        writers: the host on which each volume was written in the last round.
    """

    def __init__(self, cluster):
        self._cluster, self._numbers = cluster, itertools.count(1)
        self.volumes, self.fences, self.writers = {}, {}, {}
        self.outage, self.is_hindered = Outage(cluster.loop), False
        self._freezers, self._frozen_at = {}, {}
        cluster.loop.after(WRITE_SECONDS, self._serve_clients)

    def add_volume(self, name):
        return self.volumes.setdefault(name, History(name, self._cluster.loop.time))

    def equip(self, host):
        """Let the runtime of a starting daemon freeze and run commands; return its programs."""
        runtime, cluster = host.machine.runtime, self._cluster
        freezer = Freezer(cluster.root / f"{host.name}.cgroups", cluster.loop.after, host.opened)
        self._freezers[host.name] = freezer
        runtime.freeze, runtime.find_thaw_setting = freezer.freeze, freezer.find_thaw_setting
        runtime.reserve_for_pause = Pauses().reserve
        runtime.processes = lambda _container: asyncio.sleep(0, [])
        runtime.begin = partial(self._begin_command, runtime)
        return {"bash": freezer.run_guard}

    async def _begin_command(self, runtime, container, command):
        if (config := runtime.running().get(container)) is None:
            raise RuntimeFailedError(f"container {container[:12]} is not running")
        if not list_volumes(config):
            return await type(runtime).begin(runtime, container, command)
        run = partial(self._run_command, runtime, config)
        return _Execution(Process(run, command.argv[-1].split(), {}, {}))

    async def _run_command(self, runtime, config, process):
        verb, name = process.command
        directory = list_volumes(config)[name]
        data = await process.input.read() if verb == "load" else b"dump\n" + read_writes(directory)
        process.write(data[:8])
        await asyncio.sleep(WRITE_SECONDS)
        if await self.outage.refuses() or config.id not in runtime.running():
            process.complain(b"the server has closed the connection\n")
            return 1
        process.write(data[8:])
        content = data.removeprefix(b"dump\n")
        if verb == "load":
            _write(directory, content)
        elif not self.volumes[name].list_periods(content):
            self._cluster.violate(f"a command sees data that was never written: {verb} {name}")
        return 0

    def _serve_clients(self):
        self._cluster.loop.after(WRITE_SECONDS, self._serve_clients)
        self.writers = {}
        for host in self._cluster.hosts.values():
            for config in host.machine.runtime.running().values():
                if not self._is_frozen(host, config) and self._is_serving(config):
                    self._serve(host, config)

    def _is_frozen(self, host, config):
        if not (config.mounts and self._freezers[host.name].is_frozen(config.id)):
            self._frozen_at.pop(config.id, None)
            return False
        now = self._cluster.loop.time()
        if now - self._frozen_at.setdefault(config.id, now) > _FROZEN_SECONDS_MAX:
            self._cluster.violate(f"a task stays frozen: {config.name}")
        return True

    def _is_serving(self, config):
        is_fenced = config.id in self.fences and not self.fences[config.id].passes()
        if is_fenced:
            self._cluster.reach("a running task is fenced")
        return config.argv[0] == "/web" and not (is_fenced or config.name.startswith("swarm-"))

    def _is_announced(self, config):
        store = self._cluster.find_leader().store
        task = store and store.view().tasks.get(config.labels[TASK_LABEL])
        return task and task.status.state is task.desired_state is TaskState.RUNNING

    def _serve(self, host, config):
        for name, directory in list_volumes(config).items():
            volume, found = self.volumes[name], read_writes(directory)
            is_usual = config.id in self.fences or (found and found == volume.content)
            if not (is_usual or self._is_announced(config)):
                return  # Nobody sends clients to it yet, or any more.
            if name in self.writers:
                self._cluster.violate(f"a volume has two writers: {name} on {host.name}")
            if not volume.explain(found):
                self._cluster.violate(
                    f"acknowledged writes are lost: {name} on {host.name} ends with {found[-8:]}, "
                    f"not {volume.content[-8:]}; that is {volume.measure_loss(found)} s, and "
                    f"promotions allow {volume.loss_seconds}"
                )
            volume.acknowledge(found + b"%7d\n" % next(self._numbers))
            volume.loss_seconds, self.writers[name] = None, host.name
            _write(directory, volume.content)

    def check_volume(self, name):
        """A task writes to the volume, and some node has each content that was replaced."""
        if name not in self.writers:
            yield f"nothing writes to a volume: {name}"
        if replaced := list(filter(None, self.volumes[name].replaced)):
            roots = (host.config.state_dir for host in self._cluster.hosts.values())
            kept = [file.read_bytes() for root in roots for file in root.rglob("writes")]
            for content in replaced:
                if not any(other.startswith(content) for other in kept):
                    yield f"replaced data was not kept: {name} until {content[-8:]}"


def get_databases(cluster):
    """Return those that all features of a cluster share."""
    if not hasattr(cluster, "databases"):
        cluster.databases = Databases(cluster)
    return cluster.databases
