"""The settings of `swarmd`, and the paths of its files."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import msgspec

from engine.audit.settings import AuditSettings
from node.settings.proxies import Proxies
from overlay.gwbridge.ipam import AddressPools
from overlay.instance import Instance
from proto.objects import GenericResource
from worker.build.settings import BuilderSettings, BuildLimits
from worker.defaults import ContainerDefaults
from worker.runtime.spec.hostfacts import PIDS_DEFAULT


class DaemonConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of one daemon.

    Attributes:
        state_dir: everything that must outlive a reboot.
        run_dir: sockets, namespaces and runtime state; may be a tmpfs.
        socket: where the Engine API is served.
        group: the group that may use the socket, if it exists.
        runtime: "auto", "crun" or "runc".
        cgroup_parent: the control group below which every container has its own.
        instance: the names of this daemon's links and nftables tables.
        pool: the subnet of the node's bridge, or "" to choose a free one.
        pids_default: the limit of processes for containers whose service sets none; 0 means no
            limit.
        userns_remap: "default" if each container gets user IDs of its own; "" if they
            are the node's.
        defaults: what containers get that do not choose it themselves.
        labels: the engine's labels, which constraints of services can name.
        generic: user-defined resources of the node, which services can reserve.
        address_pools: where the node's own networks get their subnets.
        is_bridge_open: whether containers on the network `bridge` reach each other.
        registry_mirrors: registries that are asked before Docker Hub.
        insecure_registries: registries that need no valid certificate.
        proxies: the HTTP proxies for registries, in place of those in the environment.
        ignored_keys: keys of dockerd in the configuration file that have no effect.
        default_advertise_addr: the address or interface to advertise when a request names none; ""
            to choose one.
        opens_ports_to_containers: whether containers may connect to managers' ports.
        raft_tick_seconds: the length of a tick; an election takes 10 to 20 ticks.
        metrics_addr: where figures are served to a monitoring system; "" for the socket alone.
        is_debug: whether every step is logged.
        has_lease_reads: whether a leader answers reads by its lease, without asking the other
            managers.
        build_limits: what builds may use.
    """

    state_dir: Path = Path("/var/lib/swarm")
    run_dir: Path = Path("/run/swarm")
    socket: Path = Path("/run/swarm/docker.sock")
    group: str = "swarm"
    runtime: str = "auto"
    cgroup_parent: str = "/swarm"
    instance: Instance = Instance()
    pool: str = ""
    pids_default: int = PIDS_DEFAULT
    userns_remap: str = ""
    defaults: ContainerDefaults = ContainerDefaults()
    labels: Mapping[str, str] = {}
    generic: tuple[GenericResource, ...] = ()
    address_pools: AddressPools = AddressPools()
    is_bridge_open: bool = True
    registry_mirrors: tuple[str, ...] = ()
    insecure_registries: tuple[str, ...] = ()
    proxies: Proxies = Proxies()
    ignored_keys: tuple[str, ...] = ()
    default_advertise_addr: str = ""
    opens_ports_to_containers: bool = False
    raft_tick_seconds: float = 0.1
    has_lease_reads: bool = False
    metrics_addr: str = ""
    is_debug: bool = False
    audit: AuditSettings = AuditSettings()
    build_limits: BuildLimits = BuildLimits()

    @property
    def builder(self) -> BuilderSettings:
        """The builder's directories, cgroup and limits."""
        return BuilderSettings(
            state_dir=str(self.state_dir / "build"),
            run_dir=str(self.run_dir / "build"),
            cgroup=f"{self.cgroup_parent.rstrip('/')}/build",
            limits=self.build_limits,
        )

    @property
    def identity_file(self) -> Path:
        """The file that names the node and its cluster; a node in no cluster has none."""
        return self.state_dir / "node.json"

    @property
    def founding_file(self) -> Path:
        """The empty file that exists while an init or a restore has not written the identity."""
        return self.state_dir / "founding"

    @property
    def log_rotation_file(self) -> Path:
        """The empty file that exists if the node's last cluster rotates logs by default."""
        return self.state_dir / "rotate-logs"

    @property
    def reach_file(self) -> Path:
        """What the node's last cluster lets the containers of users reach."""
        return self.state_dir / "reach"

    @property
    def disk_note_file(self) -> Path:
        """What takes the space, while the disk is short of it; see `worker.diskspace`."""
        return self.run_dir / "disk-usage"

    @property
    def audit_dir(self) -> Path:
        """The audit log, which stays when the node leaves its cluster."""
        return self.state_dir / "audit"

    @property
    def raft_dir(self) -> Path:
        """The manager's log, snapshots and keys."""
        return self.state_dir / "raft"

    @property
    def certificates_dir(self) -> Path:
        """The node's certificate, its key, and the roots that it trusts."""
        return self.state_dir / "certificates"

    @property
    def managers_file(self) -> Path:
        """The managers that the node knows."""
        return self.state_dir / "managers.json"

    @property
    def worker_dir(self) -> Path:
        """The worker's database and volumes."""
        return self.state_dir / "worker"

    @property
    def images_dir(self) -> Path:
        """Images and their unpacked layers."""
        return self.state_dir / "images"

    @property
    def blobs_dir(self) -> Path:
        """A manager's copies of the cluster's images."""
        return self.state_dir / "blobs"

    @property
    def scans_dir(self) -> Path:
        """The temporary files of a manager's scanner."""
        return self.state_dir / "scans"

    @property
    def fetched_dir(self) -> Path:
        """The records of the images that this node has fetched from the cluster's store."""
        return self.images_dir / "fetched"

    @property
    def containers_dir(self) -> Path:
        """The containers' own layers, bundles and logs."""
        return self.state_dir / "containers"

    @property
    def kept_logs_dir(self) -> Path:
        """The logs of removed tasks."""
        return self.state_dir / "kept-logs"

    @property
    def standalone_dir(self) -> Path:
        """What the node remembers of the containers that its users have created."""
        return self.state_dir / "standalone"

    @property
    def namespace_dirs(self) -> tuple[Path, Path, Path]:
        """The network namespaces of tasks, of the network `bridge`, and of users' networks."""
        return self.run_dir / "netns", self.run_dir / "bridge", self.run_dir / "networks"

    @property
    def plain_names_file(self) -> Path:
        """The empty file that exists while the daemon has an older version's link names."""
        return self.run_dir / "plain-names"

    @property
    def bridge_subnets_file(self) -> Path:
        """The subnets of the daemon's own bridges."""
        return self.standalone_dir / "networks" / "bridges.json"

    @property
    def pid_file(self) -> Path:
        """The daemon's process ID; locked while it runs."""
        return self.run_dir / "swarmd.pid"
