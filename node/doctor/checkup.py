"""Reads from the kernel, the disk and the network what `checks` judges. It changes nothing."""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import os
import resource
import shutil
import socket
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from engine.interfaces.backend import NodeInfo
from node.doctor.checks import KERNEL_MODULES, DiskRoom, NodeReadings, checks_of, web_port_checks
from node.host.hosthaproxy import is_haproxy_idle
from node.host.limits import low_limits
from node.host.machine import machine_addresses
from node.install.requirements import mesh_problem
from node.reserves.gaps import find_gaps
from node.settings.config import DaemonConfig
from node.statemachine.moving import find_lost
from node.stored.backupnote import read_note
from node.stored.copies import CONNECT_SECONDS_MAX
from node.stored.identity import Identity, read_identity
from overlay.bridges.devices import bridge_names
from overlay.gwbridge import rules
from overlay.gwbridge.links import has_link_kind
from overlay.hostfirewall.host import Obstacles, list_denied, obstacles
from overlay.instance import is_node_link
from overlay.kernel.nft import open_nft
from overlay.ports.other_daemons import list_published
from overlay.wireguard.devices import find_wireguard
from pki.clocks import BACKDATE_SECONDS, explain_slow_clock
from pki.credentials import NodeCredentials
from proto.errors import SwarmError
from proto.monitoring.checks import Check
from proto.objects import DiskStatus
from proto.parsing.address import split_port
from proto.system import nesting
from proto.system.machine import create_socket
from proto.text import system_reason
from resolver.routes import is_ipv6_only
from worker.runtime import dockersocket
from worker.runtime.directory import stored_configs
from worker.runtime.linux import cgroups
from worker.runtime.spec import apparmor, hostdns
from worker.task.summary import ContainerSummary
from worker.volume.store import list_inner_mounts

SETTLE_SECONDS = 2.0
"""How long something has to be without a container, since containers come and go meanwhile."""

# Source: adjtimex(2). A request of zeros changes nothing, and `struct timex` is smaller than this.
_TIMEX_BYTES = 512
_TIME_ERROR = 5
_CONTAINER_ID = "[0-9a-f]" * 64


async def check_node(
    config: DaemonConfig,
    info: NodeInfo,
    *,
    containers: Callable[[], Sequence[ContainerSummary]],
    credentials: NodeCredentials | None,
    managers: Sequence[str],
    now: float,
    web_port: int = 0,
    disk: DiskStatus | None = None,
    log_fault: str = "",
    trial_faults: Sequence[Check] = (),
) -> list[Check]:
    """Check this node; it takes some seconds if a manager does not answer.

    Args:
        config: the daemon's settings.
        info: what `docker info` shows.
        containers: returns the node's containers.
        credentials: the node's certificate, if it has one that is open.
        managers: the addresses of the other managers' node ports.
        now: seconds since the epoch.
        web_port: this manager's open HTTPS port; 0 if there is none.
        disk: what is wrong with the disk of the state directory.
        log_fault: why this manager cannot write its Raft log.
        trial_faults: what the trial of its rules and its runtime has found.
    """
    # Other managers forward requests to the API port, so a manager needs both ports.
    others = (peer.address for peer in info.swarm.remote_managers if peer.node_id != info.node_id)
    addresses = sorted({*managers, *others})
    read, strays, reasons = await asyncio.gather(
        asyncio.to_thread(_read, config, containers(), web_port),
        _strays(config, containers),
        asyncio.gather(*map(_why_closed, addresses)),
    )
    age, slow_clock = None, ""
    if credentials is not None:
        slow_clock = explain_slow_clock(credentials.source().roots_pem, now)
        since = credentials.valid_from + BACKDATE_SECONDS
        age = (now - since) / max(credentials.identity.valid_until - since, 1.0)
    return checks_of(
        msgspec.structs.replace(
            read,
            is_locked=info.swarm.local_node_state == "locked",
            troubles=tuple(filter(None, (info.swarm.error, *info.warnings))),
            closed_ports={one: why for one, why in zip(addresses, reasons, strict=True) if why},
            certificate_age=age,
            slow_clock=slow_clock,
            is_certificate_early=credentials is not None and now < credentials.valid_from,
            strays=strays,
            state_dir=str(config.state_dir),
            state_disk=disk,
            log_fault=log_fault,
            trial_faults=tuple(trial_faults),
            images_omitted=read.images_omitted if info.swarm.control_available else "",
        )
    )


def check_web_port(config: DaemonConfig, port: int) -> list[Check]:
    """Return a finding for each firewall that blocks this manager's HTTPS port. This blocks."""
    try:
        return list(web_port_checks(port, _blocking_firewalls(config, port)))
    except SwarmError as error:
        what = f"The firewall cannot be read: {error.message}."
        return [Check("firewall", "warning", what, "Run swarm doctor.")]


def _read(
    config: DaemonConfig, containers: Sequence[ContainerSummary], web_port: int = 0
) -> NodeReadings:
    running = {one.id for one in containers if one.pid}
    try:
        blocked, nftables_error = _obstacles(config), ""
        web_firewalls, denied = _blocking_firewalls(config, web_port), _list_denied_ports(config)
    except SwarmError as error:
        blocked, web_firewalls, denied, nftables_error = Obstacles(), (), (), error.message
    mesh = None if nftables_error else mesh_problem()
    tracked_max = _setting("net/netfilter/nf_conntrack_max")
    clock_state = ctypes.CDLL(None).adjtimex(ctypes.create_string_buffer(_TIMEX_BYTES))
    is_one_disk = config.run_dir.stat().st_dev == config.state_dir.stat().st_dev
    return NodeReadings(
        is_clock_set=clock_state != _TIME_ERROR,
        disks=() if is_one_disk else (_room(config.run_dir),),
        controllers=cgroups.controllers(cgroups.detect()),
        missing_modules=tuple(name for name in KERNEL_MODULES if not _has_module(name)),
        has_wireguard=find_wireguard() is not None,
        has_apparmor=apparmor.is_enabled() and bool(shutil.which(apparmor.PARSER)),
        tracked_share=tracked_max and _setting("net/netfilter/nf_conntrack_count") / tracked_max,
        mesh_problem=None if mesh is None else (_sentence(mesh.what), _sentence(mesh.remedy)),
        docker_socket_owner=dockersocket.other_owner(config.socket),
        lost_address=_lost_address(config),
        is_haproxy_idle=is_haproxy_idle(cgroups.detect()),
        nftables_error=nftables_error,
        # The daemon switches it on with the first container that has a network.
        is_forwarding=bool(_setting("net/ipv4/ip_forward")) or not _has_bridge(),
        dropping_chains={chain: _forward_remedy(config, chain) for chain in blocked.forwarding},
        blocked_ports=blocked.ports,
        denied_ports=denied,
        web_port=web_port,
        web_firewalls=web_firewalls,
        low_limits=low_limits(),
        reserve_gaps=tuple(find_gaps(config)),
        open_files_max=resource.getrlimit(resource.RLIMIT_NOFILE)[0],
        stopped=sum(one.state == "exited" and not one.task_id for one in containers),
        unfenced=tuple(sorted(row.name for row in containers if row.keeps_node_ports)),
        modes={
            str(path): path.stat().st_mode
            for path in (config.socket, config.state_dir)
            if path.exists()
        },
        socket=str(config.socket),
        insecure_registries=config.insecure_registries,
        has_user_ranges=bool(config.userns_remap),
        is_bridge_open=config.is_bridge_open,
        opens_ports_to_containers=config.opens_ports_to_containers,
        running=tuple(one for one in stored_configs(config.containers_dir) if one.id in running),
        images_omitted=read_note(config.state_dir),
        is_ipv6_only=is_ipv6_only(),
        forwards_dns=hostdns.needs_forwarder(),
        is_unprivileged=nesting.IS_UNPRIVILEGED,
        is_lxc=nesting.is_lxc(),
        send_buffer_bytes=_read_send_buffer_bytes(),
        inner_mounts=list_inner_mounts(config.worker_dir),
    )


def _read_send_buffer_bytes() -> int:
    with create_socket(socket.AF_UNIX) as unused:
        return unused.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF)


def _lost_address(config: DaemonConfig) -> str:
    identity = read_identity(config.identity_file)
    return "" if identity is None else find_lost(identity, machine_addresses())


def _sentence(text: str) -> str:
    return f"{text[:1].upper()}{text[1:].rstrip('.')}."


def _has_bridge() -> bool:
    return any(is_node_link(name) for _, name in socket.if_nameindex())


def _setting(name: str) -> int:
    """Return a number of /proc/sys; 0 if the kernel does not have it."""
    path = Path("/proc/sys", name)
    return int(path.read_text()) if path.exists() else 0


def _has_module(name: str) -> bool:
    if name == "overlay":
        return name in Path("/proc/filesystems").read_text().split()
    return has_link_kind(name)


def _room(path: Path) -> DiskRoom:
    found = os.statvfs(path)
    return DiskRoom(
        str(path),
        found.f_bavail * found.f_frsize,
        found.f_bavail / found.f_blocks if found.f_blocks else 1.0,
        found.f_ffree / found.f_files if found.f_files else 1.0,
    )


def _forward_remedy(config: DaemonConfig, chain: str) -> str:
    names = bridge_names(config.instance.of_user_bridges())
    more = f"; do the same for the bridge networks ({', '.join(names)})" if names else ""
    return rules.forward_remedy(chain) + more


def _obstacles(config: DaemonConfig) -> Obstacles:
    """Read what the host's firewalls block of this daemon's bridges and its manager's ports."""
    own = config.instance
    links = {name for _, name in socket.if_nameindex()}
    bridges = [one for one in (own, own.of_bridge(), own.of_networks()) if one.bridge in links]
    user_bridges = bridge_names(own.of_user_bridges())
    identity = read_identity(config.identity_file)
    if identity is None or identity.role != "manager":
        return obstacles(bridges, (), user_bridges=user_bridges)
    port = split_port(identity.listen_addr, "address")[1]
    # The node port is the next one.
    return obstacles(bridges, (port, port + 1), _family_of(identity), user_bridges)


def _list_denied_ports(config: DaemonConfig) -> tuple[str, ...]:
    own = config.instance
    with contextlib.closing(open_nft()) as nft:
        published = list_published((own, own.of_bridge(), own.of_networks()), nft)
    return tuple(f"{port}/{protocol}" for protocol, port in list_denied(published))


def _blocking_firewalls(config: DaemonConfig, port: int) -> tuple[str, ...]:
    """Return the firewalls that block a TCP port; none for the port 0."""
    identity = read_identity(config.identity_file)
    if not port or identity is None:
        return ()
    return tuple(sorted(obstacles((), (port,), _family_of(identity)).ports))


def _family_of(identity: Identity) -> str:
    return "ip6" if ":" in split_port(identity.advertise_addr, "address")[0] else "ip"


async def _why_closed(address: str) -> str:
    try:
        async with asyncio.timeout(CONNECT_SECONDS_MAX):
            _, writer = await asyncio.open_connection(*split_port(address, "address"))
    except TimeoutError:
        return "no response"
    except OSError as error:
        return os.strerror(error.errno).lower() if error.errno else system_reason(error)
    writer.close()
    return ""


async def _strays(
    config: DaemonConfig, containers: Callable[[], Sequence[ContainerSummary]]
) -> tuple[str, ...]:
    def listed() -> list[Path]:
        parents = cgroups.directories(cgroups.detect(), config.cgroup_parent)
        return [
            path for one in (config.containers_dir, *parents) for path in one.glob(_CONTAINER_ID)
        ]

    async def look() -> set[str]:
        paths = await asyncio.to_thread(listed)
        known = {one.id for one in containers()}
        return {str(path) for path in paths if path.name not in known}

    found = await look()
    if found:
        await asyncio.sleep(SETTLE_SECONDS)
        found &= await look()
    return tuple(sorted(found))
