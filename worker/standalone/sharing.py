"""Decides what a stand-alone container shares with the node and with other containers. Pure.

Source: moby daemon/daemon_unix.go, and Docker's reference of `docker run` (facts, not code).
"""

from __future__ import annotations

from typing import Literal

import msgspec

from proto.containers.selinux import LABEL_WARNING, asks_for_label
from proto.errors import InvalidError
from proto.ids import default_hostname
from proto.objects import HostSettings
from worker.runtime.api import ContainerConfig, MissingLimit

NetworkKind = Literal["bridge", "host", "none", "container"]


def network_of(host: HostSettings) -> tuple[NetworkKind, str]:
    """Return the kind of a container's network; for `container` with that container's name."""
    mode, _, name = host.network_mode.partition(":")
    match mode:
        case "" | "default" | "bridge" if not name:
            return "bridge", ""
        case "host" if not name:
            return "host", ""
        case "none" if not name:
            return "none", ""
        case "container" if name:
            return "container", name
        case _:
            return "bridge", ""  # or a network that a user has created


def check_modes(host: HostSettings) -> None:
    """Refuse modes of namespaces that do not exist.

    Raises:
        InvalidError: the message names the mode.
    """
    if host.userns_mode not in {"", "host"}:
        raise InvalidError(f"invalid USER mode: {host.userns_mode}")
    if host.cgroupns_mode not in {"", "host", "private"}:
        raise InvalidError(f"invalid cgroup namespace mode: {host.cgroupns_mode}")
    if host.isolation not in {"", "default"}:
        raise InvalidError(
            f"invalid isolation: {host.isolation}: it is only available on Windows, omit it"
        )
    if host.uts_mode not in {"", "host", "private"}:
        raise InvalidError(f"invalid UTS mode: {host.uts_mode}")
    if host.pid_mode not in {"", "host", "private"} and not joined_by(host.pid_mode):
        raise InvalidError(f"invalid PID mode: {host.pid_mode}")
    is_plain = host.ipc_mode in {"", "none", "private", "shareable", "host"}
    if not is_plain and not joined_by(host.ipc_mode):
        raise InvalidError(f"invalid IPC mode: {host.ipc_mode}")


def joined_by(mode: str) -> str:
    """Return the container that the mode of a namespace names, `container:NAME`; "" for others."""
    kind, _, name = mode.partition(":")
    return name if kind == "container" else ""


def with_names_of(config: ContainerConfig, donor: ContainerConfig) -> ContainerConfig:
    """Give a container the names and the name servers of the one in whose network it is."""
    return msgspec.structs.replace(
        config,
        hostname=config.hostname or donor.hostname or default_hostname(donor.id),
        address=donor.address,
        hosts=(*donor.hosts, *config.hosts),
        nameservers=config.nameservers or donor.nameservers,
        search_domains=config.search_domains or donor.search_domains,
        dns_options=config.dns_options or donor.dns_options,
    )


def has_host_ids(host: HostSettings) -> bool:
    """Tell whether a container's users are the node's, even if others have IDs of their own.

    A container that shares so much with the node could do nothing there otherwise.
    """
    kind, _ = network_of(host)
    return (
        host.userns_mode == "host" or host.privileged or host.pid_mode == "host" or kind == "host"
    )


def check_own_ids(host: HostSettings) -> None:
    """Refuse options that a container with user IDs of its own cannot have.

    Raises:
        InvalidError: the messages are Docker's.
    """
    if host.userns_mode == "host":
        return
    if host.privileged:
        raise InvalidError(
            "privileged mode is incompatible with user namespaces.  You must run the container in "
            "the host namespace when running privileged mode"
        )
    if network_of(host)[0] == "host":
        raise InvalidError(
            "cannot share the host's network namespace when user namespaces are enabled"
        )
    if host.pid_mode == "host":
        raise InvalidError("cannot share the host PID namespace when user namespaces are enabled")


def warnings_of(host: HostSettings, missing: frozenset[MissingLimit]) -> tuple[str, ...]:
    """Name what a container asks for in vain, or at a risk; the messages are Docker's."""
    unmounted = "or the cgroup is not mounted"
    asked: tuple[tuple[MissingLimit, object, str], ...] = (
        (
            *("disk weight", host.blkio_weight),
            f"Block I/O weight {unmounted}. Weight discarded.",
        ),
        (
            *("disk weight", host.blkio_weight_device),
            f"Block I/O weight_device {unmounted}. Weight-device discarded.",
        ),
        ("oom killer", host.oom_kill_disable, "OomKillDisable. OomKillDisable discarded."),
        (
            *("pids", (host.pids_limit or 0) > 0),
            f"PIDs limit capabilities {unmounted}. PIDs limit discarded.",
        ),
        (
            *("swap", host.memory_swap > 0),
            f"swap limit capabilities {unmounted}. Memory limited without swap.",
        ),
        (
            *("swappiness", host.memory_swappiness not in {None, -1}),
            f"memory swappiness capabilities {unmounted}. Memory swappiness discarded.",
        ),
    )
    lacking = tuple(
        f"Your kernel does not support {text}"
        for name, value, text in asked
        if value and name in missing
    )
    risky = (
        "OOM killer is disabled for the container, but no memory limit is set, this can result in "
        "the system running out of resources."
    )
    useless = "Published ports are discarded when using host network mode"
    is_risky = host.oom_kill_disable and not host.memory and "oom killer" not in missing
    has_useless = network_of(host)[0] == "host" and host.port_bindings
    others = (
        (is_risky, risky),
        (has_useless, useless),
        (asks_for_label(host.security_opt), LABEL_WARNING),
    )
    return (*lacking, *(text for applies, text in others if applies))
