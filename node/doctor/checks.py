"""Judges what `checkup` has read from a node, and names a remedy for each fault. Pure.

The checks of security are those of the CIS Docker Benchmark that apply without dockerd. They name
its sections, since the numbers of single items change with each edition.
"""

from __future__ import annotations

import posixpath
import stat
from collections.abc import Iterator, Mapping, Sequence

import msgspec

from node.host.limits import OPEN_FILES, OPEN_FILES_MIN
from node.space.judgement import LOW_BYTES_MAX, LOW_SHARE, describe_status
from pki.clocks import CLOCK_REMEDY
from pki.renewal import LIFE_MAX
from proto.monitoring.checks import Check, Grade, or_else_ok, some_of
from proto.objects import DiskState, DiskStatus
from worker.runtime.api import ContainerConfig
from worker.runtime.logs.size_limits import is_unlimited

FREE_SHARE_MIN, FREE_BYTES_AMPLE = LOW_SHARE, LOW_BYTES_MAX
TRACKED_SHARE_MAX = 0.8
STOPPED_MAX = 100
# A change of nftables is one message, and only the machine's root may enlarge the buffer for it.
_SEND_BUFFER_BYTES_MIN = 4 << 20

_CONTROLLERS = {
    "cpu": "CPU limits",
    "cpuset": "--cpuset-cpus",
    "memory": "memory limits",
    "pids": "PID limits",
}
KERNEL_MODULES = {
    "bridge": "container networking",
    "overlay": "images",
    "veth": "container networking",
    "vxlan": "overlay networks",
}
"""What a node needs of its kernel, and what for."""
_SYSTEM_PATHS = frozenset({"/", "/boot", "/dev", "/etc", "/lib", "/proc", "/run", "/sys", "/usr"})


class DiskRoom(msgspec.Struct, frozen=True):
    """What is free on the file system of `path`; shares are from 0 to 1."""

    path: str
    free_bytes: int
    free_share: float
    free_files_share: float


class NodeReadings(msgspec.Struct, frozen=True, kw_only=True):
    """What was read from a node. The defaults are those of a node on which all is well.

    Attributes:
        is_locked: whether it is a manager that waits for the unlock key.
        troubles: the error and the warnings that `info` shows.
        is_clock_set: whether a time service has told the kernel that the clock is right.
        disks: file systems without a reserve, such as that of the run directory.
        controllers: those of its control groups.
        missing_modules: those of `KERNEL_MODULES` that the kernel lacks.
        tracked_share: how full the kernel's table of connections is, from 0 to 1.
        closed_ports: addresses of managers that take no connection from it, with the reasons.
        mesh_problem: why the kernel cannot have the routing mesh, and the remedy.
        docker_socket_owner: the other program that serves /var/run/docker.sock; "" if none does.
        lost_address: the address that it advertises, if its machine no longer has it.
        is_haproxy_idle: whether `haproxy.service` runs without a TCP or UDP socket.
        nftables_error: why its rules cannot be read.
        dropping_chains: chains of other programs that drop containers' packets, with the remedy.
        blocked_ports: this manager's TCP ports that a firewall of the host closes, by firewall.
        denied_ports: the published ports that a rule of such a firewall denies by name.
        web_port: this manager's open HTTPS port; 0 if there is none.
        web_firewalls: the firewalls of the host that close it.
        low_limits: sysctls that are too low, each with its value and the one needed.
        open_files_max: the daemon's limit of open files.
        certificate_age: the share of its certificate's life that has passed; None without one.
        is_certificate_early: whether it is not valid yet by the node's clock.
        slow_clock: says that the clock is behind the cluster's CA, if it is.
        strays: control groups and directories that belong to no container.
        stopped: how many containers of users have ended and are kept.
        unfenced: the names of those from 0.4 that reach the nodes' ports without `host.access`.
        modes: the permissions of the API's socket and the state directory, by path.
        running: the containers that run.
        images_omitted: why this manager's last scheduled backup has no images.
        state_disk: what is wrong with the disk of `state_dir`.
        log_fault: why this manager cannot write its Raft log.
        trial_faults: what the trial of its rules and its runtime has found.
        reserve_gaps: what containers can take from the node.
        is_ipv6_only: whether it has a default route only for IPv6.
        forwards_dns: whether all containers ask the host's name servers through the resolver.
        is_unprivileged: whether it is a container with a user namespace.
        is_lxc: whether it is an LXC container.
        send_buffer_bytes: net.core.wmem_default, which a container cannot read as a sysctl.
        inner_mounts: each local volume that has a file system mounted in it, with the path there.
    """

    is_locked: bool = False
    troubles: tuple[str, ...] = ()
    is_clock_set: bool = True
    slow_clock: str = ""
    disks: tuple[DiskRoom, ...] = ()
    controllers: frozenset[str] = frozenset(_CONTROLLERS)
    missing_modules: tuple[str, ...] = ()
    has_wireguard: bool = True
    has_apparmor: bool = True
    tracked_share: float = 0.0
    closed_ports: Mapping[str, str] = {}
    mesh_problem: tuple[str, str] | None = None
    docker_socket_owner: str = ""
    lost_address: str = ""
    is_haproxy_idle: bool = False
    nftables_error: str = ""
    is_forwarding: bool = True
    dropping_chains: Mapping[str, str] = {}
    blocked_ports: Mapping[str, tuple[int, ...]] = {}
    denied_ports: tuple[str, ...] = ()
    web_port: int = 0
    web_firewalls: tuple[str, ...] = ()
    low_limits: Mapping[str, tuple[int, int]] = {}
    open_files_max: int = OPEN_FILES
    certificate_age: float | None = None
    is_certificate_early: bool = False
    strays: tuple[str, ...] = ()
    stopped: int = 0
    unfenced: tuple[str, ...] = ()
    modes: Mapping[str, int] = {}
    socket: str = ""
    insecure_registries: tuple[str, ...] = ()
    has_user_ranges: bool = True
    is_bridge_open: bool = False
    opens_ports_to_containers: bool = False
    running: tuple[ContainerConfig, ...] = ()
    images_omitted: str = ""
    state_dir: str = ""
    state_disk: DiskStatus | None = None
    log_fault: str = ""
    trial_faults: tuple[Check, ...] = ()
    reserve_gaps: tuple[Check, ...] = ()
    is_ipv6_only: bool = False
    forwards_dns: bool = True
    is_unprivileged: bool = False
    is_lxc: bool = False
    send_buffer_bytes: int = _SEND_BUFFER_BYTES_MIN
    inner_mounts: tuple[tuple[str, str], ...] = ()


def checks_of(node: NodeReadings) -> list[Check]:
    """Return at least one check for each topic that could be read from the node."""
    return [
        *or_else_ok("node", _state(node), "swarmd reports no problems."),
        *_check_log(node),
        *(fault for fault in node.trial_faults if fault.topic != "firewall"),
        *_check_ipv6(node),
        *_check_lxc(node),
        *or_else_ok("clock", _clock(node), "A time service synchronizes the clock."),
        *or_else_ok("disk", _disks(node), "There is enough disk space for state, images and logs."),
        *or_else_ok("cgroups", _cgroups(node), "CPU, memory and PID limits are supported."),
        *node.reserve_gaps,
        *or_else_ok(
            "kernel", (*_kernel(node), *_limits(node)), "Kernel features and limits are sufficient."
        ),
        *or_else_ok("ports", _ports(node), "No manager port is blocked for this node."),
        *or_else_ok("firewall", _firewall(node), "No firewall blocks Swarm traffic."),
        *_certificate(node),
        *_backup(node),
        *or_else_ok("leftovers", _leftovers(node), "Removed containers left nothing behind."),
        *or_else_ok(
            "security",
            (*_daemon(node), *_containers(node)),
            "This node's daemon settings and running containers pass the CIS checks.",
        ),
    ]


def _state(node: NodeReadings) -> Iterator[Check]:
    if node.is_locked:
        yield Check("node", "failure", "This manager is locked.", "Run swarm unlock on it.")
    if node.docker_socket_owner:
        yield Check(
            "node",
            "advice",
            f"/var/run/docker.sock and mounts of it belong to {node.docker_socket_owner}, not to "
            "Swarm.",
            f"Mount {node.socket} in stacks that need Swarm's API, and set "
            f"DOCKER_HOST=unix://{node.socket}.",
        )
    if node.lost_address:
        yield Check(
            "node",
            "failure",
            f"This node advertises {node.lost_address}, which its machine no longer has.",
            "Bring up its interface or VPN, or choose another address with swarm rejoin and "
            "--advertise-addr or --data-path-addr; containers keep running.",
        )
    if node.is_haproxy_idle:
        yield Check(
            "node",
            "advice",
            "haproxy.service uses memory, but listens on no port. Swarm's proxy does not need it.",
            "Run systemctl disable --now haproxy.",
        )
    for trouble in node.troubles:
        remedy = "For details, see journalctl -u swarmd, or /var/log/swarmd.log without systemd."
        yield Check("node", "failure", f"swarmd reports: {trouble.rstrip('.')}.", remedy)


def _check_log(node: NodeReadings) -> Iterator[Check]:
    if node.log_fault:
        what = f"This manager does not count for the quorum: {node.log_fault.rstrip('.')}."
        yield Check("quorum", "failure", what, "Run swarm system df on it, or repair its disk.")


def _check_ipv6(node: NodeReadings) -> Iterator[Check]:
    if not node.is_ipv6_only:
        return
    yield Check(
        "networks",
        "advice",
        "The node has only IPv6. Pulls, builds, backups and containers reach no IPv4 server.",
        "If they need one, use NAT64 with a DNS64 name server, or a proxy.",
    )
    if not node.forwards_dns:
        yield Check(
            "networks",
            "warning",
            "The node has only IPv6, but its name servers do not, so builds and some containers "
            "try IPv4 first.",
            "Name only IPv6 servers in /etc/resolv.conf, or in the settings of systemd-resolved.",
        )


def _check_lxc(node: NodeReadings) -> Iterator[Check]:
    if node.is_lxc:
        lacks = "replicated volumes"
        if node.is_unprivileged:
            lacks += ", NFS and CIFS volumes, userns-remap and ulimits above its own"
        what = f"The node is an LXC container, which rules out {lacks}."
        yield Check("node", "advice", what, "Use a virtual machine for services that need these.")
    if node.is_unprivileged and node.send_buffer_bytes < _SEND_BUFFER_BYTES_MIN:
        yield Check(
            "kernel",
            "warning",
            f"net.core.wmem_default is {node.send_buffer_bytes}, so this unprivileged container "
            "may fail to write the rules for hundreds of published ports.",
            f"Set it and net.core.wmem_max to {_SEND_BUFFER_BYTES_MIN} on the container's host, "
            "and restart swarmd.",
        )


def _clock(node: NodeReadings) -> Iterator[Check]:
    if node.slow_clock:
        what = f"Certificates are not renewed, since {node.slow_clock}."
        yield Check("clock", "failure", what, f"{CLOCK_REMEDY.capitalize()}.")
    elif not node.is_clock_set:
        remedy = "Install chrony or systemd-timesyncd, unless a hypervisor synchronizes the clock."
        yield Check("clock", "advice", "The clock is not synchronized by a time service.", remedy)


def _disks(node: NodeReadings) -> Iterator[Check]:
    if node.state_disk is not None:
        text = describe_status(node.state_disk, node.state_dir)
        yield Check(
            "disk",
            "failure" if node.state_disk.state is DiskState.FULL else "warning",
            f"{text[0].upper()}{text[1:]}.",
            "Run swarm system df to see what takes the space. Remove that, or enlarge the disk.",
        )
    if unlimited := sorted(config.name for config in node.running if is_unlimited(config.log)):
        yield Check(
            "disk",
            "advice",
            f"The logs of these containers are not rotated: {some_of(unlimited)}.",
            'Set log-opts = { max-size = "20m", max-file = "5" } in /etc/swarm/swarmd.toml and '
            "restart swarmd, or give them --log-opt max-size. It applies to new containers.",
        )
    remedy = "Remove files from it, or enlarge it."
    for disk in node.disks:
        if disk.free_share < FREE_SHARE_MIN and disk.free_bytes < FREE_BYTES_AMPLE:
            what = f"The filesystem of {disk.path} has {disk.free_bytes >> 20} MiB left."
            yield Check("disk", "warning", what, remedy)
        elif disk.free_files_share < FREE_SHARE_MIN:
            what = (
                f"The filesystem of {disk.path} has {disk.free_files_share:.0%} of its inodes left."
            )
            yield Check("disk", "warning", what, remedy)


def _cgroups(node: NodeReadings) -> Iterator[Check]:
    for name, purpose in _CONTROLLERS.items():
        if name not in node.controllers:
            yield Check(
                "cgroups",
                "warning",
                f"The cgroup controller {name} is missing, which is needed for {purpose}.",
                f"Boot without cgroup_disable={name}; in a container, delegate the controller.",
            )


def _kernel(node: NodeReadings) -> Iterator[Check]:
    for name in node.missing_modules:
        what = f"The kernel lacks {name}, which is needed for {KERNEL_MODULES[name]}."
        where = " on the LXC host" if node.is_lxc else ""
        yield Check(
            "kernel", "failure", what, f"Run modprobe {name}{where}, or boot another kernel."
        )
    if node.mesh_problem is not None:
        yield Check("kernel", "failure", *node.mesh_problem)
    if not node.has_wireguard:
        remedy = "Load the kernel module wireguard, or install wireguard-go."
        yield Check("kernel", "advice", "The node cannot encrypt traffic to other nodes.", remedy)
    if node.tracked_share > TRACKED_SHARE_MAX:
        yield Check(
            "kernel",
            "warning",
            f"The conntrack table is {node.tracked_share:.0%} full; new connections fail when it "
            "fills up.",
            "Raise net.netfilter.nf_conntrack_max with sysctl.",
        )


def _limits(node: NodeReadings) -> Iterator[Check]:
    for name, (value, wanted) in sorted(node.low_limits.items()):
        yield Check(
            "kernel",
            "warning",
            f"{name} is {value}, which is too low for a node with many containers.",
            f"Add {name} = {wanted} to /etc/sysctl.d/90-swarm.conf, and run sysctl --system.",
        )
    if node.open_files_max < OPEN_FILES_MIN:
        yield Check(
            "kernel",
            "warning",
            f"swarmd is limited to {node.open_files_max} open files.",
            f"Set LimitNOFILE={OPEN_FILES} with systemctl edit swarmd, and restart it.",
        )


def _opening_remedy(firewall: str, ports: Sequence[int], source: str = "NODES_SUBNET") -> str:
    """Say how to open TCP ports so that they stay open after a reboot."""
    listed = ",".join(map(str, ports))
    if firewall == "ufw":
        return f"Run ufw allow proto tcp from {source} to any port {listed}."
    if firewall == "firewalld":
        options = " ".join(f"--add-port={port}/tcp" for port in ports)
        return f"Run firewall-cmd --permanent {options}, then firewall-cmd --reload."
    if firewall == "iptables":
        return (
            f"Run iptables -I INPUT -p tcp -m multiport --dports {listed} -j ACCEPT (ip6tables "
            "for IPv6), then netfilter-persistent save."
        )
    return (
        f"Add tcp dport {{ {listed} }} accept to that chain in /etc/nftables.conf, and reload it."
    )


def _ports(node: NodeReadings) -> Iterator[Check]:
    for address, reason in sorted(node.closed_ports.items()):
        yield Check(
            "ports",
            "failure",
            f"Cannot connect to the manager at {address}: {reason}.",
            "Start or unlock swarmd on that manager, or open this TCP port in the firewalls "
            "between the nodes; swarm doctor on that manager prints the command for its own "
            "firewall. If all managers have moved or were replaced, run swarm rejoin with one.",
        )


def _firewall(node: NodeReadings) -> Iterator[Check]:
    yield from (fault for fault in node.trial_faults if fault.topic == "firewall")
    if node.nftables_error:
        what = f"nftables cannot be used: {node.nftables_error}."
        yield Check("firewall", "failure", what, "Install nftables, and restart swarmd.")
    if not node.is_forwarding:
        yield Check(
            "firewall",
            "failure",
            "IP forwarding is disabled, so containers have no external connectivity.",
            "Run sysctl net.ipv4.ip_forward=1, and find out what disabled it.",
        )
    for chain, remedy in sorted(node.dropping_chains.items()):
        what = f"The chain {chain} drops forwarded packets, including container traffic."
        yield Check("firewall", "warning", what, f"Configure it to {remedy}.")
    for firewall, ports in sorted(node.blocked_ports.items()):
        what = (
            f"The firewall ({firewall}) blocks TCP port {' and '.join(map(str, ports))}, so new "
            "nodes cannot join at this manager. Known nodes get through, unless a rule denies "
            "them or host-firewall is off."
        )
        yield Check("firewall", "warning", what, _opening_remedy(firewall, ports))
    if node.unfenced:
        what = (
            "These containers still reach all ports of the nodes, although their creators lack "
            f"host.access: {some_of(node.unfenced)}."
        )
        remedy = "Allow what their collections need with swarm update --reach, and recreate them."
        yield Check("firewall", "failure", what, remedy)
    if node.denied_ports:
        what = (
            f"The firewall denies the published port {some_of(node.denied_ports)}, at least to "
            "some clients."
        )
        yield Check("firewall", "advice", what, "If the port is wanted, delete that rule.")
    yield from web_port_checks(node.web_port, node.web_firewalls)


def web_port_checks(port: int, firewalls: Sequence[str]) -> Iterator[Check]:
    """Yield a warning for each of the firewalls that block a manager's HTTPS port."""
    for firewall in firewalls:
        what = (
            f"The firewall ({firewall}) blocks TCP port {port}, so other machines cannot reach the "
            "web UI, sign-in or the registry."
        )
        yield Check("firewall", "warning", what, _opening_remedy(firewall, (port,), "any"))


def _certificate(node: NodeReadings) -> Iterator[Check]:
    if node.certificate_age is None:
        return
    if node.is_certificate_early:
        what = "The node's certificate is not valid yet, so its clock or the leader's is wrong."
        yield Check(
            "certificates", "failure", what, "Synchronize the clocks: timedatectl set-ntp true."
        )
    # A renewal may be due as late as `LIFE_MAX`, and gets half of the remaining time.
    elif node.certificate_age > (1 + LIFE_MAX) / 2:
        grade: Grade = "failure" if node.certificate_age >= 1 else "warning"
        yield Check(
            "certificates",
            grade,
            "The node's certificate was not renewed in time.",
            "Check the clock, connectivity to the leader, and the external CA, if any. A worker "
            "whose certificate has expired must leave the swarm and join again.",
        )
    else:
        yield Check("certificates", "ok", "No renewal is overdue.")


def _backup(node: NodeReadings) -> Iterator[Check]:
    if node.images_omitted:
        yield Check(
            "images",
            "warning",
            f"The last scheduled backup lacks the cluster's images: {node.images_omitted}.",
            "Free some space, or set another directory in /etc/default/swarm-backup, and run the "
            "backup again. If the images are safe elsewhere, set SWARM_BACKUP_IMAGES=no there.",
        )
    for volume, path in node.inner_mounts:
        yield Check(
            "backups",
            "warning",
            f"Backups of volume {volume} leave out {path!r}, where a file system is mounted.",
            "Move its files into the volume and unmount it, or back it up by other means.",
        )


def _leftovers(node: NodeReadings) -> Iterator[Check]:
    if node.strays:
        yield Check(
            "leftovers",
            "warning",
            f"These resources belong to no container: {some_of(node.strays)}.",
            "Restart swarmd. If a cgroup remains, stop its processes and remove it with rmdir.",
        )
    if node.stopped > STOPPED_MAX:
        what = f"{node.stopped} stopped containers have not been removed."
        yield Check("leftovers", "advice", what, "Run docker container prune.")


def _daemon(node: NodeReadings) -> Iterator[Check]:
    for path, permissions in sorted(node.modes.items()):
        if permissions & stat.S_IRWXO:
            what = f"All users on the host have access to {path} (CIS, section 3)."
            yield Check("security", "failure", what, f"Run chmod o= {path}.")
    for applies, what, remedy in (
        (
            bool(node.insecure_registries),
            (
                "Images are pulled without TLS verification from "
                f"{some_of(node.insecure_registries)} (CIS, section 2)."
            ),
            (
                "Set up TLS certificates for these registries, and remove them from swarmd's "
                "insecure registries."
            ),
        ),
        (
            not (node.has_user_ranges or node.is_unprivileged),
            (
                "User namespaces are disabled, so root in a container is root on the host (CIS, "
                "section 2)."
            ),
            "Start swarmd with --userns-remap default.",
        ),
        (
            node.is_bridge_open,
            "Containers on the default bridge can reach each other (CIS, section 2).",
            "Set icc = false in swarmd's configuration.",
        ),
        (
            not node.has_apparmor,
            "No AppArmor profile confines containers (CIS, section 5).",
            "Install apparmor, and boot a kernel that supports it.",
        ),
        (
            node.opens_ports_to_containers,
            "Containers can reach the manager ports.",
            "Start swarmd without --open-ports-to-containers.",
        ),
    ):
        if applies:
            yield Check("security", "advice", what, remedy)


def _usual_path(path: str) -> str:
    """Spell a path in one way; /var/run is a link to /run."""
    path = posixpath.normpath(path)
    return path.removeprefix("/var") if f"{path}/".startswith("/var/run/") else path


def _containers(node: NodeReadings) -> Iterator[Check]:
    found: dict[tuple[str, str], list[str]] = {}
    socket = _usual_path(node.socket)
    for one in node.running:
        sources = {_usual_path(mount.source) for mount in one.mounts}
        has_socket = any(f"{socket}/".startswith(f"{source.rstrip('/')}/") for source in sources)
        for applies, what, remedy in (
            (
                one.is_privileged,
                "are privileged",
                "Grant only the capabilities and devices that they need.",
            ),
            (
                one.seccomp == "unconfined",
                "have no seccomp profile",
                "Run them with a seccomp profile.",
            ),
            (
                bool(one.shared_with_host),
                "share namespaces with the host",
                "Run them in private namespaces.",
            ),
            (has_socket, "mount the API socket", "Put a filtering proxy in front of the socket."),
            (
                bool(sources & _SYSTEM_PATHS),
                "mount system directories",
                "Mount only the files that they need.",
            ),
        ):
            if applies:
                found.setdefault((what, remedy), []).append(one.name)
    for (what, remedy), names in found.items():
        text = f"These containers {what}: {some_of(sorted(names))} (CIS, section 5)."
        yield Check("security", "advice", text, remedy)
