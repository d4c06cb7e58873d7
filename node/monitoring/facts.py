"""What `docker info` and `docker version` show, put together from the node's parts. Pure."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

from engine.interfaces.backend import LocalNodeState, NodeInfo, SwarmFacts
from manager.store import View
from node.host.machine import Machine, RuntimeFacts
from node.settings.config import DaemonConfig
from node.stored.identity import Identity
from proto.ids import NodeID
from proto.images.platform import architecture_of
from proto.parsing.address import split_port
from proto.sessions.managers import ManagerPeer


def facts_of(
    machine: Machine,
    config: DaemonConfig,
    *,
    identity: Identity | None,
    state: LocalNodeState,
    error: str,
    view: View | None,
    remotes: Sequence[ManagerPeer],
    runtime: RuntimeFacts,
    counts: tuple[int, int, int],
    images: int,
    warnings: tuple[str, ...] = (),
    proxies: tuple[str, ...] = ("", "", ""),
) -> NodeInfo:
    """Describe the node.

    Args:
        machine: the machine's properties.
        config: the daemon's settings.
        identity: who the node is in its cluster, if it is in one.
        state: the state of the membership, as `docker info` names it.
        error: the reason if the state is "error".
        view: the store's committed view, on a manager that is not locked.
        remotes: the managers that a worker knows.
        runtime: the container runtime.
        counts: how many containers run, are paused, and do not run.
        images: how many images the node has.
        warnings: warnings for the node's operator.
        proxies: the daemon's proxies, as `node.settings.proxies.shown_proxies` returns them.
    """
    running, paused, stopped = counts
    return NodeInfo(
        engine_id=engine_id_of(machine.id, str(config.state_dir)),
        is_debug=config.is_debug,
        node_id=identity.node_id if identity is not None else NodeID(""),
        name=machine.hostname,
        version=machine.version,
        git_commit=machine.commit,
        operating_system=machine.operating_system,
        os_version=machine.os_version,
        kernel=machine.kernel,
        architecture=machine.architecture,
        go_arch=architecture_of(machine.architecture).name,
        ncpu=machine.cpus,
        mem_bytes=machine.memory_bytes,
        cgroup_version=runtime.cgroup_version,
        network_drivers=machine.network_drivers,
        has_ipv6=machine.has_ipv6,
        runtimes={runtime.name: runtime.path},
        default_runtime=runtime.name,
        data_root=str(config.state_dir),
        driver_status=(
            ("Backing Filesystem", runtime.backing_filesystem),
            # Overlays are mounted with `metacopy=off`, and the kernel requires d_type for them.
            ("Supports d_type", "true"),
            ("Using metacopy", "false"),
        ),
        security_options=(
            *(("name=apparmor",) if runtime.apparmor_profile else ()),
            "name=seccomp,profile=builtin",
            *(("name=userns",) if config.userns_remap else ()),
            *(("name=cgroupns",) if runtime.cgroup_version == "2" else ()),
        ),
        apparmor_profile=runtime.apparmor_profile,
        logging_driver=(config.defaults.log.name if config.defaults.log else "") or "json-file",
        labels=tuple(f"{name}={value}" for name, value in machine.labels.items()),
        generic=machine.generic,
        registry_mirrors=config.registry_mirrors,
        insecure_registries=config.insecure_registries,
        proxies=proxies,
        containers_running=running,
        containers_paused=paused,
        containers_stopped=stopped,
        images=images,
        warnings=warnings,
        swarm=_swarm_facts(identity, state, error, view, remotes),
    )


def engine_id_of(machine_id: str, state_dir: str) -> str:
    """Return an ID of the daemon that stays the same, and does not reveal the machine's ID."""
    digest = hashlib.sha256(f"swarmd {machine_id} {state_dir}".encode()).hexdigest()
    return "-".join((digest[:8], digest[8:12], digest[12:16], digest[16:20], digest[20:32]))


def _swarm_facts(
    identity: Identity | None,
    state: LocalNodeState,
    error: str,
    view: View | None,
    remotes: Sequence[ManagerPeer],
) -> SwarmFacts:
    node_addr = split_port(identity.advertise_addr, "address")[0] if identity else ""
    if view is None:
        return SwarmFacts(
            local_node_state=state,
            error=error,
            node_addr=node_addr,
            remote_managers=tuple(remotes),
        )
    managers = [node for node in view.nodes if node.manager_status is not None]
    return SwarmFacts(
        local_node_state=state,
        control_available=True,
        error=error,
        node_addr=node_addr,
        remote_managers=tuple(
            ManagerPeer(node.id, node.manager_status.addr)
            for node in sorted(managers, key=lambda node: node.id)
            if node.manager_status is not None
        ),
        nodes=len(view.nodes),
        managers=len(managers),
        cluster=view.cluster,
    )
