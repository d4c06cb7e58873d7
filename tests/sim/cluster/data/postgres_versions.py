"""A model of PostgreSQL's official images, which understands the scripts of `proto.databases`."""

import asyncio
import itertools
from functools import partial
from pathlib import Path

from proto.databases import upgrades
from proto.databases.passwords import SET_PASSWORD
from proto.errors import RuntimeFailedError
from tests.sim.cluster.containers import import_images
from tests.sim.cluster.programs import Process

from .database import _Execution

PATHS = {15: "/var/lib/postgresql/data", 18: "/var/lib/postgresql"}
_DATA = {15: PATHS[15], 18: f"{PATHS[18]}/18/docker"}
_SECONDS = 0.3


def _read_variables(config):
    return dict(entry.split("=", 1) for entry in config.env)


def _locate(config):
    """Return the data directory of a container on its host."""
    path = _read_variables(config)["PGDATA"]
    mount = next(m for m in config.mounts if f"{path}/".startswith(f"{m.target}/"))
    return Path(mount.source + path.removeprefix(mount.target))


async def import_all_images(store, archive):
    """Stand for `import_images`, and add `postgres:15` and `postgres:18`."""
    await import_images(store, archive)
    for major, path in PATHS.items():
        changes = [f"ENV PG_MAJOR={major} PGDATA={_DATA[major]}", f"VOLUME {path}"]
        await store.import_rootfs(
            archive, f"postgres:{major}", changes=[*changes, 'CMD ["postgres"]']
        )


class Postgres:
    """All servers. A client commits to each one that is no helper, and notes what is acknowledged.

    Attributes:
        on_step: is called before and after each script.
        former: the commits to which a user has agreed to return.
        may_lose: whether commits may be lost, by a fail-over or a restore.
        is_broken: whether a dump cannot be loaded.
    """

    def __init__(self, cluster):
        self._cluster, self._numbers = cluster, itertools.count(1)
        self.acknowledged, self.on_step, self.is_broken = "", lambda: None, False
        self.former, self.may_lose = "", False
        for host in cluster.hosts.values():
            host.on_start.append(partial(self._start, host))
            self.equip(host)
        cluster.repeat(0.5, self._commit)

    def equip(self, host):
        """Let a host's runtime run the scripts."""
        runtime = host.machine.runtime
        runtime.processes = lambda _container: asyncio.sleep(0, [])
        runtime.begin = partial(self._begin, host)

    def list_servers(self, *hosts):
        """Return the running containers."""
        runtimes = (host.machine.runtime for host in hosts or self._cluster.hosts.values())
        return [c for r in runtimes for c in r.running().values() if c.argv == ("postgres",)]

    def describe(self):
        """Return the version and the password of each server that takes clients."""
        served = (_locate(c) for c in self.list_servers() if not c.name.startswith("swarm-"))
        return [
            tuple((d / name).read_text() for name in ("PG_VERSION", "password")) for d in served
        ]

    def _start(self, host, config):
        if config.argv != ("postgres",):
            return
        data, variables = _locate(config), _read_variables(config)
        if any(c.id != config.id and _locate(c) == data for c in self.list_servers(host)):
            self._cluster.violate(f"two servers have one directory: {config.name}")
        if not (data / "PG_VERSION").exists():
            (data / "pg_wal").mkdir(parents=True)
            (data / "PG_VERSION").write_text(variables["PG_MAJOR"])
            (data / "password").write_text(variables["POSTGRES_PASSWORD"])
            (data / "rows").touch()
        if (data / "PG_VERSION").read_text() != variables["PG_MAJOR"]:
            self._cluster.violate(f"a server starts on the data of another version: {config.name}")

    def _commit(self):
        for config in self.list_servers():
            if not config.name.startswith("swarm-"):
                rows = _locate(config) / "rows"
                if self.former and rows.exists() and rows.read_text() == self.former:
                    self.acknowledged, self.former = self.former, ""
                if self.may_lose and rows.exists():
                    self.acknowledged = rows.read_text()
                if not rows.exists() or rows.read_text() != self.acknowledged:
                    self._cluster.violate(f"acknowledged commits are lost: {config.name}")
                    return
                self.acknowledged += f"{next(self._numbers)}\n"
                rows.write_text(self.acknowledged)

    async def _begin(self, host, container, command):
        if (config := host.machine.runtime.running().get(container)) is None:
            raise RuntimeFailedError(f"container {container[:12]} is not running")
        return _Execution(Process(partial(self._run, host, config), command.argv, {}, {}))

    async def _run(self, host, config, process):
        self.on_step()
        script, given = process.command[2], await process.input.read()
        await asyncio.sleep(_SECONDS)
        servers = self.list_servers(host)
        sockets = {m.source for m in config.mounts if m.target == upgrades.FORMER_SOCKET_PATH}
        peers = [c for c in servers if c.id != config.id and sockets & {m.source for m in c.mounts}]
        is_cut = upgrades.FORMER_SOCKET_PATH in script and not peers
        if config not in servers or is_cut or (script == upgrades.TRANSFER and self.is_broken):
            process.complain(b"psql: error: the server has closed the connection\n")
            return 1
        if script == upgrades.TRANSFER:
            for name in ("rows", "password"):
                (_locate(config) / name).write_text((_locate(peers[0]) / name).read_text())
        elif script in {upgrades.COUNT, upgrades.COUNT_FORMER}:
            rows = _locate(config if script == upgrades.COUNT else peers[0]) / "rows"
            process.write(b"rows|%d\n" % len(rows.read_text()))
        elif script == SET_PASSWORD:
            (_locate(config) / "password").write_bytes(given.partition(b"\n")[0])
        self.on_step()
        return 0
