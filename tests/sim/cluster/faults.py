"""Faults. Each begins, lasts and ends by itself, so that they overlap with all else."""

import asyncio
import contextlib
import math
from collections import Counter
from functools import partial

from proto.objects import Node, NodeState

INJECTED = "injected by the simulator"
"""The text of an error for which a daemon may log a traceback."""
_CALLBACK_SECONDS = 0.002
_DOWN_SECONDS_MAX = 20.0


@contextlib.contextmanager
def _cut_links(cluster, links):
    cuts = cluster.loop.network.cuts
    directions = [(source.address, target.address) for source, target in links if source != target]
    cuts.update(directions)
    yield
    cuts -= Counter(directions)


async def cut(cluster, seconds, source, target):
    """Drop the packets of one direction."""
    with _cut_links(cluster, [(source, target)]):
        await asyncio.sleep(seconds)


async def isolate(cluster, seconds, *hosts):
    """Cut some hosts from all others."""
    links = [(a, b) for a in hosts for b in cluster.hosts.values() if b not in hosts]
    with _cut_links(cluster, links + [link[::-1] for link in links]):
        await asyncio.sleep(seconds)


async def disconnect(cluster, seconds):
    """Cut all hosts from each other, as a switch that restarts. The last port may be slow."""
    hosts = list(cluster.hosts.values())
    delays = _draw_delays(hosts)
    await asyncio.gather(
        *map(partial(isolate, cluster), (seconds + d for d in delays), hosts, strict=True)
    )


def _draw_delays(hosts):
    return [*range(len(hosts) - 1), hosts[-1].machine.rng.choice((len(hosts) - 1, 24))]


async def drop_udp(cluster, seconds, host):
    """Let a host's firewall drop the data path, while its sessions go on."""
    cluster.loop.network.without_udp.add(host.address)
    await asyncio.sleep(seconds)
    cluster.loop.network.without_udp.discard(host.address)


async def lag(cluster, seconds, host):
    """Delay a host's packets, so that its connections overtake each other."""
    delays = cluster.loop.network.delays
    delays[host.address] = host.machine.rng.choice((0.05, 0.3, 1.2))
    await asyncio.sleep(seconds)
    delays.pop(host.address, None)


async def reset(cluster, seconds, host):
    """Reset a host's connections again and again."""
    rng, end = host.machine.rng, cluster.loop.time() + seconds
    pause_max = rng.choice((0.05, 0.5, 3))
    while cluster.loop.time() < end:
        cluster.loop.network.reset(host.address)
        await asyncio.sleep(rng.uniform(0, pause_max * max(1, seconds / 5)))


async def interrupt(_cluster, seconds, host):
    """Let the user on a host press Ctrl-C during most commands."""
    host.is_user_impatient = True
    await asyncio.sleep(seconds)
    host.is_user_impatient = False


async def _start_later(host, seconds):
    await asyncio.sleep(seconds)
    host.start()


async def kill(_cluster, seconds, host):
    """Send the daemon SIGKILL."""
    host.kill()
    await _start_later(host, seconds)


async def unplug(_cluster, seconds, host):
    """Cut the power."""
    host.kill(is_power_lost=True)
    await _start_later(host, seconds)


async def black_out(cluster, seconds):
    """Cut the power of all hosts, which return one by one. The last may be slow to boot."""
    hosts = list(cluster.hosts.values())
    delays = _draw_delays(hosts)
    await asyncio.gather(
        *map(partial(unplug, cluster), (seconds + d for d in delays), hosts, strict=True)
    )


async def restart(cluster, seconds, host, *, is_shutdown=False):
    """Stop the daemon, as systemd does."""
    program, deadline = host.program, cluster.loop.time() + 300
    host.stop(is_shutdown=is_shutdown)
    while program and host.program == program:
        if cluster.loop.time() > deadline:
            cluster.violate(f"a daemon does not stop: {host.name}")
            return
        await asyncio.sleep(0.1)
    await _start_later(host, seconds)


async def reboot(cluster, seconds, host):
    """Shut the host down in order."""
    await restart(cluster, seconds, host, is_shutdown=True)


async def pause(cluster, seconds, host):
    """Send the daemon SIGSTOP."""
    if host.program:
        cluster.loop.pause(host.program, seconds)
        host.machine.network.paused_until = cluster.loop.time() + seconds
        await asyncio.sleep(seconds)


async def _await_down(cluster, host):
    """Return when the leader marks the host down, or evidently does not."""
    is_down = asyncio.Event()

    def see_change(_old, new):
        if isinstance(new, Node) and new.name == host.name and new.status.state is NodeState.DOWN:
            is_down.set()

    cluster.on_change.append(see_change)
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(is_down.wait(), _DOWN_SECONDS_MAX)
    cluster.on_change.remove(see_change)


async def cut_until_down(cluster, seconds, host):
    """Cut a host off until it is Down, and some seconds more: it returns amid its replacement."""
    links = [(host, other) for other in cluster.hosts.values()]
    with _cut_links(cluster, links + [link[::-1] for link in links]):
        await _await_down(cluster, host)
        await asyncio.sleep(seconds)


async def pause_until_down(cluster, seconds, host):
    """Stop the daemon for as long."""
    if program := host.program:
        loop, network = cluster.loop, host.machine.network
        network.paused_until = math.inf
        loop.pause(program, _DOWN_SECONDS_MAX + seconds)
        await _await_down(cluster, host)
        await asyncio.sleep(seconds)
        loop.resume(program)
        network.paused_until = loop.time()


async def slow_cpu(cluster, seconds, host):
    """Let each of the daemon's callbacks take time."""
    if program := host.program:
        cluster.loop.costs[program] = _CALLBACK_SECONDS
        await asyncio.sleep(seconds)
        cluster.loop.costs.pop(program, None)


async def slow_threads(cluster, seconds, host):
    """Let the jobs of the daemon's threads take time, and overtake each other."""
    if program := host.program:
        cluster.loop.thread_delays[program] = host.machine.rng.choice((0.1, 1, 4))
        await asyncio.sleep(seconds)
        cluster.loop.thread_delays.pop(program, None)


async def slow_runtime(_cluster, seconds, host):
    """Let it take seconds to create, start, signal or remove a container."""
    host.machine.runtime.delay_seconds_max = host.machine.rng.choice((2, 12))
    await asyncio.sleep(seconds)
    host.machine.runtime.delay_seconds_max = 0


async def slow_disk(_cluster, seconds, host):
    """Let each write take most of a second."""
    host.disk.slow_seconds = 0.7
    await asyncio.sleep(seconds)
    host.disk.slow_seconds = 0.0


async def slow_kernel(_cluster, seconds, host):
    """Let each change of the networks take seconds, as with a huge ruleset."""
    host.machine.network.update_seconds = host.machine.rng.choice((1, 7, 7))
    await asyncio.sleep(seconds)
    host.machine.network.update_seconds = 0.0


async def fill_disk(_cluster, seconds, host):
    """Leave no room for the Raft log and the certificates."""
    host.disk.limit(0)
    await asyncio.sleep(seconds)
    host.disk.limit(None)


async def fail_disk(cluster, seconds, host):
    """Let some syncs of the Raft log and the certificates fail, and perhaps reads too."""
    rng, files, end = host.machine.rng, host.disk.files, cluster.loop.time() + seconds
    share, read_share = rng.choice((0.2, 0.5, 1)), rng.choice((0, 0.5, 1))
    while cluster.loop.time() < end:
        files.fail_sync, files.fail_directory_sync = (rng.random() < share for _ in range(2))
        files.fail_read = rng.random() < read_share
        await asyncio.sleep(rng.uniform(0, 0.03))
    files.fail_sync = files.fail_directory_sync = files.fail_read = False


async def rough(_cluster, seconds, host):
    """Kill some containers, and let the runtime and the kernel's network refuse calls."""
    machine = host.machine
    machine.is_rough = True
    for container in machine.runtime.running():
        if machine.chance(0.5):
            machine.runtime.end(container, 137)
    await asyncio.sleep(seconds)
    machine.is_rough = False


async def advance_clock(_cluster, seconds, host, offset=1800.0):
    """Set the time of day ahead by half an hour, and correct it later."""
    host.clock.offset += offset
    await asyncio.sleep(seconds)
    host.clock.offset -= offset


async def rewind_clock(cluster, seconds, host):
    """Set it back."""
    await advance_clock(cluster, seconds, host, -1800.0)


async def fail_memory(_cluster, seconds, host):
    """Let the next job of each thread that works on the Raft log run out of memory."""
    host.disk.fail_next_jobs(MemoryError(INJECTED))
    await asyncio.sleep(seconds)
    host.disk.fail_next_jobs(None)


async def fail_writes(cluster, seconds, host):
    """Break some connections of a manager's gRPC server in the middle of a write."""
    fragile = cluster.loop.network.fragile
    fragile.add(host.address)
    await asyncio.sleep(seconds)
    fragile.discard(host.address)


def _index_by_name(*faults):
    return {fault.__name__.replace("_", "-"): fault for fault in faults}


COMMON_FAULTS = _index_by_name(
    *(cut, isolate, kill, unplug, black_out, restart, reboot, pause),
    *(disconnect, lag, reset, interrupt, slow_kernel, slow_threads, slow_runtime),
    *(slow_cpu, slow_disk, fill_disk, fail_disk, rough, advance_clock, rewind_clock),
)
FAULTS = COMMON_FAULTS | _index_by_name(
    fail_memory, fail_writes, cut_until_down, pause_until_down, drop_udp
)
"""With those that only dense stories or features draw."""
OF_ALL_HOSTS = frozenset({"black-out", "disconnect"})
"""These name no host."""
