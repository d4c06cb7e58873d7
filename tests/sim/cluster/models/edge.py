"""The way of a request: from a node's HAProxy over the proxy links to the port of a container.

A container listens on port 80, or on that of its variable PORT, from shortly after its start. With
the variable BROKEN it answers with status 500, and with MUTE not at all.
"""

import asyncio
import contextlib
import functools
import os
import random
from types import SimpleNamespace
from typing import NamedTuple
from unittest import mock

from proto.networking.networks import proxy_address
from proto.objects import DATA_PATH_PORT
from proto.routing.outcomes import ANYBODY
from proto.routing.routes import TIMEOUT_SECONDS_DEFAULT
from proto.world import get_world

from .haproxy import Processes, replace_haproxy

_LISTEN_SECONDS = 0.3
_find_address = functools.cache(proxy_address)


class Reached(NamedTuple):
    """A container that gets requests, with its server in HAProxy."""

    host: object
    config: object
    server: object

    @property
    def service(self):
        return self.config.labels["com.docker.swarm.service.name"]


class Edge:
    """The proxies of a cluster. `on_change` gets the host whose proxy has changed."""

    def __init__(self, cluster):
        self._cluster, self._processes, self._started = cluster, {}, {}
        self._rng, self.on_change = random.Random(f"{cluster.seed}/clients"), lambda _host: None

    def respond(self, config):
        """Return the status of a request that reaches a container."""
        return 500 if "BROKEN=1" in config.env else 200

    @contextlib.contextmanager
    def install(self):
        pids = {}

        def open_process(pid):
            pids[descriptor := os.open(os.devnull, os.O_RDONLY)] = pid
            return descriptor

        def list_ports(descriptor):
            for container in get_world().host.machine.runtime._containers.values():
                if container.pid == pids[descriptor] and container.exit is None:
                    return self._list_ports(container.config)
            raise ProcessLookupError

        with (
            replace_haproxy(lambda: self.get_processes(get_world().host)),
            mock.patch.multiple(
                "worker.execution.listening",
                procfs=SimpleNamespace(pidfd_of=open_process),
                netns=SimpleNamespace(in_new_thread=asyncio.to_thread, uncancelled=lambda x: x),
                _open_ports=list_ports,
            ),
        ):
            yield

    def get_processes(self, host):
        """Return the processes of HAProxy on a host, which end when it loses power."""
        if host.machine not in self._processes:
            processes = self._processes[host.machine] = Processes(host.opened)
            processes.on_change = lambda: self.on_change(host)
            reboot, now = host.machine.reboot, self._cluster.loop.time
            host.machine.reboot = lambda: (processes.kill_all(), reboot())
            host.on_start.append(lambda config: self._started.update({config.id: now()}))
        return self._processes[host.machine]

    def list_proxies(self):
        """Return the listening process of each host that has one."""
        hosts = self._cluster.hosts.values()
        return {host: p for host in hosts if (p := self.get_processes(host).find_listener())}

    def _list_ports(self, config):
        if self._cluster.loop.time() < self._started.get(config.id, 0) + _LISTEN_SECONDS:
            return frozenset()
        return frozenset({int(text[5:]) for text in config.env if text[:5] == "PORT="} or {80})

    def list_reached(self, source, answer):
        """Return the containers that accept a proxy's connections to the servers of an answer."""
        return [found for server in answer.servers for found in self._connect(source, server)]

    def _connect(self, source, server):
        peers = {peer.address: peer for peer in source.machine.network.networks.peers.values()}
        address, _, number = server.address.partition(":")
        for host in self._cluster.hosts.values():
            state, peer = host.machine.network.networks, peers.get(host.address)
            targets = state.proxy_access.targets if peer and state.proxy_access else ()
            for target in (target for target in targets if target.number == int(number)):
                config = host.machine.runtime.running().get(target.container_id)
                own = _find_address(
                    peer.mesh_address, DATA_PATH_PORT, is_encrypted=target.is_encrypted
                )
                if (
                    own == address
                    and self._cluster.loop.network.is_open(source.address, host.address)
                    and any(p.is_proxy for p in state.peers.values() if p.address == source.address)
                    and config
                    and target.port in self._list_ports(config)
                ):
                    yield Reached(host, config, server)

    async def send_request(self, name, seconds, visitor=ANYBODY, *, is_bad=False):
        """Request a host name at any proxy; return the container if it ended before its answer.

        Every version fails a request that `is_bad`.
        """
        if not (proxies := list(self.list_proxies().items())):
            return None
        host, proxy = self._rng.choice(proxies)
        answer = proxy.answer(name)
        if not self.list_reached(host, answer):
            # A pool's fallback.
            answer = proxy.answer(name, is_read=False)
        if not (reached := self.list_reached(host, answer)):
            with proxy.count_request(
                answer.backend, None, 503 if answer.servers else answer.status
            ):
                return None
        (chosen,) = self._rng.choices(reached, [found.server.weight for found in reached])
        if "MUTE=1" in chosen.config.env:
            with proxy.count_request(answer.backend, chosen.server, 504, visitor):
                return await self._wait_for_close(host, chosen)
        status = 500 if is_bad else self.respond(chosen.config)
        with proxy.count_request(answer.backend, chosen.server, status, visitor):
            await asyncio.sleep(seconds)
        is_answered = (
            proxy.ended.is_set() or chosen.config.id in chosen.host.machine.runtime.running()
        )
        return None if is_answered else chosen

    async def _wait_for_close(self, source, chosen):
        """Wait for the proxy's timeout, or until it learns that the container has exited."""
        for _ in range(int(TIMEOUT_SECONDS_DEFAULT)):
            await asyncio.sleep(1)
            has_exited = chosen.config.id not in chosen.host.machine.runtime.running()
            if has_exited and self._cluster.loop.network.is_open(
                source.address, chosen.host.address
            ):
                return
