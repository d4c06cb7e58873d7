"""The program `swarmd`: reads options, composes the node, and serves the API until a signal."""

from __future__ import annotations

import asyncio
import contextlib
import grp
import os
import signal
import socket
import sys
import threading
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import structlog
from aiohttp import web

from disk.files import Lock, RealFiles
from engine.audit.trail import Trail
from engine.fairness.admission import Admission
from engine.gate.clusterpolicy import ClusterPolicy
from engine.http.monitoring.figures import ApiFigures
from engine.http.web_state import WebState
from engine.internode.relaylistener import RelayListener
from engine.listing.journal import Journal, keep_journal
from engine.server.app import make_app
from engine.server.listeners import ApiSocket, serve_unix
from engine.server.metrics import serve_metrics
from node.doctor.trial import HostTrial
from node.host.limits import can_reserve_resources, raise_limits
from node.host.machine import RuntimeFacts, read_machine
from node.host.storage import backing_filesystem
from node.install.report import fail
from node.install.requirements import find_problems, link_problems
from node.managers.web import WebKeeper, firewall_warning
from node.monitoring.history import make_recorder, record_history
from node.node import SwarmNode
from node.process.formernames import claim_former_names
from node.process.logging import configure_logging
from node.process.memory import give_back_for_ever, outlive_containers
from node.process.migrations import convert_directory, read_stamp, revert_directory
from node.process.refusal import report_failure
from node.process.shutdown import SHUTDOWN_SIGNAL, ask_daemon, completion_file
from node.settings.auditing import audit_trail
from node.settings.config import DaemonConfig
from node.settings.options import (
    CHECK,
    PREPARE_DOWNGRADE,
    PRINT_CONFIG,
    SHUTDOWN,
    make_parser,
    read_options,
    reloaded,
)
from overlay.bridges.subnets import BridgeSubnets, KeptSubnet
from overlay.gwbridge import ipam
from overlay.gwbridge.links import has_link_kind, occupied_networks
from overlay.hostfirewall.manager_ports import HostFirewall
from overlay.macvlan.devices import ParentLinks
from overlay.networks import OverlayNetworks
from overlay.node import BridgeNetwork
from overlay.wireguard.tunnel import Tunnel
from pki.identity import Credentials
from proto.clock import Clock
from proto.errors import InUseError, InvalidError, RuntimeFailedError, SwarmError
from proto.parsing.address import split_port
from proto.system.machine import create_socket
from proto.system.waiting import until_first
from proto.world import external, get_world
from resolver.client import ResolverProcess
from worker.diskspace import NOTE_VARIABLE
from worker.images.registriesconf import REGISTRIES_VARIABLE, registries_text
from worker.images.store import ImageStore
from worker.keptlogs.keeper import KeptLogs
from worker.network.networking import Networking
from worker.network.nodemade import NodeMadeNetworks
from worker.network.reach.fence import Fence
from worker.network.reach.policy import KnownPolicy
from worker.runtime import dockersocket
from worker.runtime.linux import cgroups
from worker.runtime.namespaces.userns import check_kernel
from worker.runtime.oci import OciRuntime
from worker.runtime.probe import CANDIDATES, probe
from worker.runtime.remounting import remount_socket
from worker.standalone.containers import StandaloneContainers
from worker.standalone.networks import StandaloneNetworks
from worker.volume.store import VolumeStore
lazy from node.settings.configtext import default_text

if TYPE_CHECKING:
    from engine.internode.tls import TlsListener

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

END_SECONDS_MAX = 5.0
"""How long the program may take to end after everything was closed."""


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the daemon; return exit code 0 after a signal, 1 if it cannot start."""
    given = sys.argv[1:] if arguments is None else arguments
    if PRINT_CONFIG in given:
        print(default_text(make_parser()), end="")  # noqa: T201 -- asked for
        return
    try:
        config = read_options(given)
        if CHECK in given:
            registries_of(config)
    except InvalidError as error:
        fail(f"{error.message}; see swarmd --help", 2)
    if CHECK in given:
        ignored = ", ".join(config.ignored_keys)
        print(f"ignored keys: {ignored}" if ignored else "the configuration is valid")  # noqa: T201 -- asked for
        return
    configure_logging(is_debug=config.is_debug)
    tell_ignored(config)
    is_shutdown = SHUTDOWN in given
    if is_shutdown and os.geteuid() == 0 and ask_daemon(config):
        return
    try:
        if PREPARE_DOWNGRADE in given:
            prepare_downgrade(config)
            return
        with report_failure():
            asyncio.run(run(config, lambda: read_options(given), is_shutdown=is_shutdown))
    except SwarmError as error:
        fail(error.message)


def prepare_downgrade(config: DaemonConfig) -> None:
    """Let an earlier release start on this node; the daemon has to be stopped."""
    if os.geteuid() != 0:
        raise RuntimeFailedError("only root can change the node's rules")
    config.run_dir.mkdir(mode=0o755, parents=True, exist_ok=True)
    with contextlib.closing(lock_for_this_daemon(config.pid_file)):
        revert_directory(config)


async def run(
    config: DaemonConfig, read_again: Callable[[], DaemonConfig], *, is_shutdown: bool = False
) -> None:
    """Compose the node, serve until SIGTERM or SIGINT, and leave the containers running.

    At SIGHUP the options are read again. At `SHUTDOWN_SIGNAL` the containers are stopped, too;
    with `is_shutdown` that is done at once, and no API is served.
    """
    if os.geteuid() != 0:
        raise RuntimeFailedError("only root can run containers; start swarmd as root")
    check_machine(config)
    raise_limits()
    config.state_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    # It holds containers' files and environment, and an existing directory may be open to others.
    config.state_dir.chmod(0o700)
    config.run_dir.mkdir(mode=0o755, parents=True, exist_ok=True)
    run_lock = lock_for_this_daemon(config.pid_file)
    state_lock = lock_for_this_daemon(config.state_dir / "swarmd.lock")
    stamp = read_stamp(config.state_dir)
    if claim_former_names(config):
        config = read_again()
    completion_file(config).unlink(missing_ok=True)
    ended, shutdown = asyncio.Event(), asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, ended.set)
    loop.add_signal_handler(SHUTDOWN_SIGNAL, shutdown.set)
    # Until the node is composed, SIGHUP changes nothing, and must not end the process.
    loop.add_signal_handler(signal.SIGHUP, lambda: None)
    await asyncio.to_thread(convert_directory, config, stamp)
    if is_shutdown:
        await shut_down_alone(config)
    else:
        # Before any container starts, since it may mount the socket.
        api = ApiSocket(config.socket, gid_of(config.group))
        try:
            dockersocket.claim(config.socket)
            dockersocket.claim_namespaces(config.run_dir / "netns")
            await asyncio.to_thread(remount_socket, config.containers_dir, config.socket)
            with _protect_node(config):
                await serve(config, read_again, api, ended, shutdown)
        finally:
            api.close()
    state_lock.close()
    run_lock.close()
    log.info("daemon_stopped")
    end_within(END_SECONDS_MAX)


def _protect_node(config: DaemonConfig) -> contextlib.AbstractContextManager[None]:
    """Protect the daemon from containers, before it starts the proxy and the DNS server."""
    if not outlive_containers():
        log.info("daemon_not_spared", reason="it may not lower its oom_score_adj")
    if not can_reserve_resources():
        return contextlib.nullcontext()
    from node.reserves.keeper import keep_reserves  # noqa: PLC0415 -- only where it works

    return keep_reserves(config)


async def serve(
    config: DaemonConfig,
    read_again: Callable[[], DaemonConfig],
    api: ApiSocket,
    ended: asyncio.Event,
    shutdown: asyncio.Event,
) -> None:
    """Compose and start the node, and serve its API until `ended` or `shutdown` is set."""
    node = await compose(config, get_world().clock)
    asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, reload, node, read_again)
    async with audit_trail(config.audit_dir, config.audit, node, get_world().clock) as trail:
        await _serve_node(node, trail, api, ended, shutdown)


async def _serve_node(
    node: SwarmNode, trail: Trail, api: ApiSocket, ended: asyncio.Event, shutdown: asyncio.Event
) -> None:
    config = node.config
    firewall = HostFirewall(config.instance)
    journal, figures = Journal(node, get_world().clock), ApiFigures()
    node.follow_trash(journal.add_trash_event)
    make_node_app = partial(
        make_app, node, journal=journal, figures=figures, trail=trail, admission=Admission(figures)
    )
    policy = ClusterPolicy(node, get_world().clock)
    web_state = WebState(node.standalone.published_ports, partial(firewall_warning, config))
    make_manager_app = partial(make_node_app, peers=node.peers, policy=policy, web_state=web_state)
    node.keep_web_by(WebKeeper(make_manager_app, node.peers, web_state))
    node.serve_by(partial(serve_others, make_manager_app, firewall))
    # The manager that relays a request has authorized it; a worker has no state to do that by.
    relayed = RelayListener(make_node_app)
    node.relay_by(relayed.accept)
    node.serve_tasks_by(make_manager_app)
    node.protection.use(firewall, is_open_to_containers=config.opens_ports_to_containers)
    # An address that is in use must be known before the containers are touched.
    metrics = (
        await serve_metrics(node, figures, config.metrics_addr, trail=trail)
        if config.metrics_addr
        else None
    )
    await node.start()
    try:
        await node.await_adoption()
        app = make_manager_app()
        app.cleanup_ctx.append(keep_journal)
        listener = await serve_unix(app, config.socket, opened=api)
        log.info("daemon_started", socket=str(config.socket), version=node.version)
        notify("READY=1")
        trimming = asyncio.create_task(give_back_for_ever())
        async with record_history(node.history):
            await until_first(ended.wait(), shutdown.wait())
        trimming.cancel()
        notify("STOPPING=1")
        if shutdown.is_set():
            await node.shut_down()
            completion_file(config).touch()
        else:
            await node.announce_restart()
        await relayed.close()
        await listener.close()
        if metrics is not None:
            await metrics.close()
    finally:
        await node.close()


async def shut_down_alone(config: DaemonConfig) -> None:
    """Stop the containers that a stopped or crashed daemon has left running."""
    node = await compose(config, get_world().clock)
    node.standalone.refuse_starts()
    await node.start()
    try:
        await node.shut_down()
    finally:
        await node.close()


def check_machine(config: DaemonConfig) -> None:
    """Warn of each thing that the machine lacks.

    Raises:
        RuntimeFailedError: no container could run; the message has a line for each reason.
    """
    problems = find_problems(CANDIDATES if config.runtime == "auto" else (config.runtime,))
    problems += link_problems(has_link_kind)
    for problem in problems:
        if not problem.is_fatal:
            log.warning("requirement_missing", reason=problem.what, remedy=problem.remedy)
    if fatal := [problem.text for problem in problems if problem.is_fatal]:
        raise RuntimeFailedError("\n".join(fatal))


def tell_ignored(config: DaemonConfig) -> None:
    """Name the keys of dockerd in the configuration file that mean nothing here."""
    if config.ignored_keys:
        log.warning("configuration_keys_without_effect", keys=config.ignored_keys)


@external
def end_within(seconds: float) -> None:
    """End the program after some seconds, if something still keeps it from ending.

    A thread that waits for a disk or for the kernel cannot be stopped, and asyncio waits for tasks
    that clean up after it. The next daemon removes what they leave.
    """
    timer = threading.Timer(seconds, os._exit, (0,))
    timer.daemon = True
    timer.start()


async def serve_others(
    make_manager_app: Callable[[], web.Application],
    firewall: HostFirewall,
    address: str,
    credentials: Callable[[], Credentials],
) -> TlsListener:
    """Serve the API to the cluster's other nodes, and to clients on other machines.

    Raises:
        InUseError: the address is in use; if another swarmd has it, the message names it.
        UnavailableError: the machine does not have the address.
    """
    from engine.internode.tls import serve_tls  # noqa: PLC0415 -- a worker never loads it

    try:
        return await serve_tls(make_manager_app(), address, credentials)
    except InUseError as error:
        try:
            holder = await firewall.listener_on(split_port(address, "listen address")[1])
        except RuntimeFailedError, OSError:
            holder = ""  # without nftables the other daemon is not known
        if not holder:
            raise
        raise InUseError(
            f"cannot listen on {address}: address already in use by {holder}; choose another "
            "--listen-addr"
        ) from error


def reload(node: SwarmNode, read_again: Callable[[], DaemonConfig]) -> None:
    """Read the configuration file again; whatever is in it, the daemon goes on."""
    try:
        config, fixed = reloaded(node.config, read_again())
    except InvalidError as error:
        log.error("configuration_not_reloaded", error=error.message)  # noqa: TRY400 -- one line
        return
    configure_logging(is_debug=config.is_debug)
    node.reconfigure(config)
    log.info("configuration_reloaded")
    if fixed:
        log.warning("restart_needed", options=fixed, remedy="restart swarmd to change them")


async def compose(config: DaemonConfig, clock: Clock) -> SwarmNode:
    """Create the parts of the node for this machine."""
    candidates = CANDIDATES if config.runtime == "auto" else (config.runtime,)
    try_runtimes = partial(
        probe,
        config.state_dir,
        spare_dir=config.run_dir,
        cgroup_parent=config.cgroup_parent,
        clock=clock,
    )
    binaries, _ = await try_runtimes(candidates=candidates)
    namespaces, *_ = config.namespace_dirs
    tunnel = await asyncio.to_thread(Tunnel, config.instance)
    configure_registries(config)
    os.environ[NOTE_VARIABLE] = str(config.disk_note_file)
    images = await ImageStore.open(config.images_dir, clock)
    if config.userns_remap:
        place = config.run_dir / "users" / "check"
        await asyncio.to_thread(check_kernel, place, config.state_dir)
    kept_logs = KeptLogs(config.kept_logs_dir, config.containers_dir, clock)
    runtime = OciRuntime(
        config.containers_dir,
        config.run_dir,
        binaries,
        cgroup_parent=config.cgroup_parent,
        pids_default=config.pids_default,
        has_user_ranges=bool(config.userns_remap),
        defaults=config.defaults,
        clock=clock,
        api_socket=config.socket,
        rotates_logs=config.log_rotation_file.exists,
        keep_log=kept_logs.keep,
    )
    subnets = BridgeSubnets(config.bridge_subnets_file)
    reach = KnownPolicy(config.reach_file)
    own_networks = standalone_networks(config, clock, subnets, reach)
    node_made = NodeMadeNetworks(config.worker_dir / "places.json", own_networks.all)
    own_networks.users_in_swarm = node_made.users_of
    node = SwarmNode(
        config,
        msgspec.structs.replace(
            read_machine(),
            tunnel_report=lambda: tunnel.report,
            labels=config.labels,
            generic=config.generic,
        ),
        images=images,
        runtime=runtime,
        runtime_facts=RuntimeFacts(
            name=binaries.name,
            path=binaries.runtime,
            cgroup_version=str(cgroups.detect().version),
            apparmor_profile=runtime.apparmor_profile,
            backing_filesystem=backing_filesystem(config.containers_dir),
        ),
        network=Networking(
            BridgeNetwork(
                namespaces,
                config.pool,
                instance=config.instance,
                subnet=KeptSubnet(subnets, "tasks", ipam.CANDIDATES),
            ),
            lambda node_id: OverlayNetworks(
                node_id, namespaces, instance=config.instance, tunnel=tunnel
            ),
            own_networks.dns.for_cluster(
                lambda copy: ResolverProcess(config.run_dir / "resolver", copy)
            ),
            node_made,
            nameservers=config.defaults.nameservers,
            fence=Fence(config.instance, reach),
        ),
        clock=clock,
        rng=get_world().rng,
        standalone=StandaloneContainers(
            config.standalone_dir,
            images=images,
            runtime=runtime,
            networks=own_networks,
            volumes=VolumeStore(config.worker_dir),
            clock=clock,
            log_driver=config.defaults.log,
        ),
        trial=HostTrial(config.instance, partial(try_runtimes, candidates=(binaries.name,))),
    )
    node.kept_logs = kept_logs
    node.share_reach(reach)
    node.history = make_recorder(
        config, lambda: node.agent, runtime.cgroup_of, clock, node.count_requests
    )
    return node


def configure_registries(config: DaemonConfig) -> None:
    """Let pulls and pushes follow the options about registries, besides the machine's own file.

    Raises:
        InvalidError: a value is malformed.
    """
    os.environ.update(config.proxies.environment())
    text = registries_of(config)
    if not text:
        return
    file = config.run_dir / "registries.conf"
    file.write_text(text)
    os.environ[REGISTRIES_VARIABLE] = str(file)


def registries_of(config: DaemonConfig) -> str:
    """Write the options about registries into the machine's own file; "" if there are none.

    Raises:
        InvalidError: a value is malformed.
    """
    if not config.registry_mirrors and not config.insecure_registries:
        return ""
    system = Path("/etc/containers/registries.conf")
    return registries_text(
        system.read_text() if system.exists() else "",
        config.registry_mirrors,
        config.insecure_registries,
    )


def standalone_networks(
    config: DaemonConfig,
    clock: Clock,
    subnets: BridgeSubnets | None = None,
    reach: KnownPolicy | None = None,
) -> StandaloneNetworks:
    """Create the networks for the containers of users."""
    subnets = subnets or BridgeSubnets(config.bridge_subnets_file)
    instance = config.instance.of_networks()
    _, of_bridge, namespaces = config.namespace_dirs
    # An operator who chooses the address pools wants Docker's usual range left alone.
    has_pools = bool(config.address_pools.pools)
    candidates = ipam.SPARE_CANDIDATES if has_pools else ipam.DEFAULT_BRIDGE_CANDIDATES
    gateway_subnet = KeptSubnet(subnets, "gateway", ipam.SPARE_CANDIDATES)
    networks = StandaloneNetworks(
        config.standalone_dir / "networks" / "all.json",
        bridge=BridgeNetwork(
            of_bridge,
            instance=config.instance.of_bridge(is_open=config.is_bridge_open),
            subnet=KeptSubnet(subnets, "bridge", candidates),
        ),
        others=Networking(
            BridgeNetwork(namespaces, instance=instance, subnet=gateway_subnet),
            lambda node_id: OverlayNetworks(node_id, namespaces, instance=instance),
            None,
        ),
        data_path_port=instance.data_path_port,
        occupied=lambda: (*occupied_networks(instance), *subnets.all()),
        parents=ParentLinks(instance),
        directories=(of_bridge, namespaces),
        clock=clock,
        pools=config.address_pools,
        instance=msgspec.structs.replace(config.instance, is_open=config.is_bridge_open),
        nameservers=config.defaults.nameservers,
        policy=reach,
    )
    subnets.of_networks = networks.subnets
    return networks


def gid_of(group: str) -> int | None:
    """Return the ID of the group that may use the socket; None if only root may use it."""
    try:
        return grp.getgrnam(group).gr_gid
    except KeyError:
        log.info("group_missing", group=group, remedy=f"groupadd --system {group}")
        return None


def lock_for_this_daemon(path: Path) -> Lock:
    """Lock the directory of a file for this process; the lock ends with the process.

    Raises:
        InUseError: another swarmd has locked it.
    """
    try:
        return RealFiles().lock(path)
    except InUseError as error:
        raise InUseError(
            f"{error.message}, or give this daemon a different --run-dir and --state-dir"
        ) from error


def notify(state: str) -> None:
    """Notify systemd, if it started the daemon (sd_notify(3))."""
    address = os.environ.get("NOTIFY_SOCKET")
    if not address:
        return
    with create_socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
        channel.connect("\0" + address[1:] if address.startswith("@") else address)
        channel.sendall(state.encode())
