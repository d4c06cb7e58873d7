"""Computes the configuration of a stand-alone container from what its user asked for. Pure.

This module validates and translates the request; `worker.options` implements the options.

Source: moby daemon/create.go, daemon/oci_linux.go, volume/mounts/linux_parser.go, and Docker's
reference of `docker run` (facts, not code).
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Collection, Iterable, Mapping
from typing import Literal

import msgspec

from proto.containers.healthchecks import check_health
from proto.containers.logdrivers import LOG_DRIVERS, log_settings_of
from proto.errors import ConflictError, InvalidError
from proto.ids import ContainerID
from proto.objects import (
    ALL_ADDRESSES,
    ALL_ADDRESSES6,
    Driver,
    HostSettings,
    Mount,
    NodePort,
    PortBinding,
    PortMode,
    StandaloneSpec,
)
from proto.parsing.names import check_hostname, check_volume_name, clean_target
from proto.parsing.units.sizes import parse_bytes
from proto.services.choices import BACKUP_EXCLUDE_LABEL, BACKUP_INCLUDE_LABEL
from proto.text import quoted
from proto.validation.mounts import PROPAGATIONS
from proto.validation.texts import split_extra_host
from worker.images.api import ImageConfig
from worker.options.config import (
    GRACE_SECONDS_DEFAULT,
    INTERNAL_LABEL_PREFIX,
    ContainerPlan,
    Security,
    hosts_of,
    merged_env,
    nameservers_for,
    parse_cgroup_parent,
    parse_device_rule,
    runtime_config,
)
from worker.options.gpus import gpu_variables
from worker.options.health import merged
from worker.options.limits import cgroup_limits
from worker.options.mounts import ANONYMOUS_LABEL, PlannedMount, planned_of, with_anonymous_volumes
from worker.options.ports import HostPorts, WantedPort, allocated_message
from worker.runtime.api import (
    ContainerConfig,
    ContainerLimits,
    ContainerMount,
    Processors,
    UserNamespace,
)
from worker.standalone import cdi
from worker.standalone.limiting import check_limits
from worker.standalone.record import Record
from worker.standalone.sharing import check_modes, has_host_ids, network_of

__all__ = [
    "STANDALONE_LABEL",
    "WantedPort",
    "bind_warnings_of",
    "check_container_name",
    "check_spec",
    "committed",
    "container_config",
    "exposed_ports_of",
    "grace_seconds_of",
    "hosts_lines",
    "limits_of",
    "mounts_of",
    "nameservers_of",
    "numbered",
    "planned_mounts",
    "ports_of",
    "resting_config",
    "with_image",
    "with_log_driver",
    "with_volumes_from",
]

STANDALONE_LABEL = INTERNAL_LABEL_PREFIX + "standalone"
"""The runtime's containers with this label belong to users, and not to tasks."""

# Source: moby daemon/names/names.go.
_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]+")
_PORT = re.compile(r"([0-9]{1,5})(?:/(tcp|udp|sctp))?")
_HOST_PORTS = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")
# This node has one of them, and clients name the other one by habit.
_RUNTIMES = frozenset({"", "runc", "crun", "io.containerd.runc.v2"})
_PORT_MAX, _PORT_DIGITS = 65_535, 5
_PROTOCOLS: dict[str, Literal["tcp", "udp", "sctp"]] = {
    "tcp": "tcp",
    "udp": "udp",
    "sctp": "sctp",
}


def check_container_name(name: str) -> None:
    """Refuse a name that Docker's clients could not use.

    Raises:
        InvalidError: the message is Docker's.
    """
    if not _NAME.fullmatch(name):
        raise InvalidError(
            f"Invalid container name ({name}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed"
        )


def check_spec(spec: StandaloneSpec, machine: Processors) -> None:
    """Refuse options that exclude each other, or that this node does not support.

    Raises:
        InvalidError: the message names the options, in Docker's words where it has some.
        ConflictError: the same.
    """
    host = spec.host
    kind, _ = network_of(host)
    if host.auto_remove and host.restart != "no":
        raise ConflictError("can't create 'AutoRemove' container with restart policy")
    if host.restarts_max and host.restart != "on-failure":
        raise InvalidError(
            "invalid restart policy: maximum retry count can only be used with 'on-failure'"
        )
    if kind in {"host", "container"} and spec.hostname and kind == "container":
        raise ConflictError("conflicting options: hostname and the network mode")
    if host.uts_mode == "host" and spec.hostname:
        raise ConflictError("conflicting options: hostname and the UTS mode")
    if kind == "container" and (host.port_bindings or host.publish_all_ports):
        raise ConflictError(
            "conflicting options: port publishing and the container type network mode"
        )
    if host.runtime not in _RUNTIMES:
        raise InvalidError(f"unknown or invalid runtime name: {host.runtime}")
    check_modes(host)
    _check_log(host)
    check_limits(host, machine)
    check_hostname(spec.hostname)
    if spec.working_dir and not spec.working_dir.startswith("/"):
        raise InvalidError(
            f"the working directory '{spec.working_dir}' is invalid, it needs to be an absolute "
            "path"
        )
    if spec.healthcheck is not None:
        check_health(spec.healthcheck)
    ports_of(spec)
    mounts_of(spec)
    _security_of(host)
    gpu_variables(host.device_requests)
    cdi.requested(host.device_requests)
    parse_cgroup_parent(host.cgroup_parent)
    for rule in host.device_cgroup_rules:
        parse_device_rule(rule)


def _check_log(host: HostSettings) -> None:
    if (name := host.log_driver) and name not in LOG_DRIVERS:
        # Clients compare this sentence of Docker's to the letter.
        raise InvalidError(f'error looking up logging plugin {name}: plugin "{name}" not found')
    log_settings_of(Driver(name=name, options=host.log_options))


# --- ports ----------------------------------------------------------------------------------


def ports_of(spec: StandaloneSpec) -> tuple[WantedPort, ...]:
    """Return the ports that a container publishes.

    Raises:
        InvalidError: a port or an address is not valid.
    """
    wanted: list[WantedPort] = []
    has_addresses = any(binding.host_ip for binding in spec.host.port_bindings)
    bindings = frozenset(spec.host.port_bindings if has_addresses else ())
    for binding in spec.host.port_bindings:
        numbers = _numbers(binding.host_port)
        address = _node_address(binding, bindings) if binding.host_ip else ""
        wanted.append(_port(binding.port, numbers, address))
    if len({port.target for port in wanted}) < len(wanted):
        wanted = list(dict.fromkeys(wanted))
    if spec.host.publish_all_ports:
        known = {(one.target, one.protocol) for one in wanted}
        exposed = (pair for pair in exposed_ports_of(spec) if 0 < pair[0] <= _PORT_MAX)
        found = [_port(f"{number}/{protocol}", range(0)) for number, protocol in exposed]
        wanted += [port for port in found if (port.target, port.protocol) not in known]
    return tuple(wanted)


def _numbers(text: str) -> range:
    """Read the node's ports of a binding; an empty range means any."""
    if text.isascii() and text.isdecimal() and len(text) <= _PORT_DIGITS:
        first = last = int(text)  # Most are like this, and a large range has thousands.
    elif match := _HOST_PORTS.fullmatch(text or "0"):
        first, last = int(match[1]), int(match[2] or match[1])
    else:
        raise InvalidError(f"invalid port specification: {quoted(text)}")
    if first and not first <= last <= _PORT_MAX:
        raise InvalidError(f"invalid port specification: {quoted(text)}")
    return range(first, last + 1) if first else range(0)


def exposed_ports_of(spec: StandaloneSpec) -> tuple[tuple[int, str], ...]:
    """Return the numbers and protocols of the ports that a container's programs listen on.

    What is no port is left out: images say of themselves whatever they like.
    """
    found = [_PORT.fullmatch(text) for text in spec.exposed_ports]
    return tuple((int(one[1]), one[2] or "tcp") for one in found if one is not None)


def _node_address(binding: PortBinding, bindings: Collection[PortBinding]) -> str:
    """Return the node's only address for a port; "" means all."""
    # Some clients ask for all IPv4 and all IPv6 addresses one by one.
    wide = {
        text
        for text in ("", ALL_ADDRESSES, ALL_ADDRESSES6)
        if msgspec.structs.replace(binding, host_ip=text) in bindings
    }
    if not binding.host_ip or (binding.host_ip in wide and len(wide) > 1):
        return ""
    try:
        address = ipaddress.ip_address(binding.host_ip)
    except ValueError:
        raise InvalidError(f"invalid IP address: {quoted(binding.host_ip)}") from None
    if isinstance(address, ipaddress.IPv6Address):
        # Only TCP is relayed from ::1.
        is_lost = address.is_loopback and _port(binding.port, range(0)).protocol != "tcp"
        if is_lost or address.scope_id or address.ipv4_mapped or address.is_link_local:
            raise InvalidError(
                f"port {binding.port} cannot be published at {quoted(binding.host_ip)}: use "
                "another address of the node, or omit it to publish on all addresses"
            )
    return str(address)


def _port(text: str, numbers: range, address: str = "") -> WantedPort:
    number, slash, name = text.partition("/")
    protocol = _PROTOCOLS.get(name) if slash else "tcp"
    is_number = number.isascii() and number.isdecimal() and len(number) <= _PORT_DIGITS
    target = int(number) if is_number else 0
    if protocol is None or not 0 < target <= _PORT_MAX:
        raise InvalidError(f"invalid port specification: {quoted(text)}")
    return WantedPort(target, protocol, numbers, address)


def numbered(
    wanted: Iterable[WantedPort],
    former: Iterable[NodePort],
    taken: Iterable[NodePort],
    dynamic: range,
) -> tuple[NodePort, ...]:
    """Choose the node's number for each port.

    Args:
        wanted: the ports.
        former: those of the container's last run, whose numbers it gets again if they are free.
        taken: the ports of others, which may have the same number at another address.
        dynamic: the numbers for ports that name none.

    Raises:
        ConflictError: none is free; the message is Docker's.
    """
    used = ((port.protocol, port.published_port, port.address) for port in taken)
    host_ports = HostPorts(used, dynamic=dynamic, former=former)
    chosen = []
    for port in wanted:
        number = host_ports.allocate(port)
        if number is None:
            raise ConflictError(allocated_message(next(host_ports.candidates(port)), port.address))
        chosen.append(
            NodePort(
                address=port.address,
                protocol=port.protocol,
                target_port=port.target,
                published_port=number,
                publish_mode=PortMode.HOST,
            )
        )
    return tuple(chosen)


# --- mounts ---------------------------------------------------------------------------------


def mounts_of(spec: StandaloneSpec) -> tuple[Mount, ...]:
    """Return the mounts that a user asked for, in all the ways that there are.

    Raises:
        InvalidError: one of them is not valid.
    """
    host = spec.host
    mounts = [_with_driver(_bind(text), host.volume_driver) for text in host.binds]
    mounts += host.mounts
    mounts += [_tmpfs(target, options) for target, options in host.tmpfs.items()]
    return with_anonymous_volumes(tuple(mounts), spec.volumes, driver=host.volume_driver)


def bind_warnings_of(spec: StandaloneSpec) -> tuple[str, ...]:
    """Say where a container with user IDs of its own has the rights of the node's root.

    Under dockerd its root is nobody there, so users may rely on that.
    """
    paths = [one.source for one in mounts_of(spec) if one.type == "bind" and one.keeps_writes]
    if not paths or has_host_ids(spec.host):
        return ()
    text = (
        f"Root in the container can write to {', '.join(paths)} as root on the host, despite "
        "--userns-remap: use read-only mounts where possible."
    )
    return (text,)


def _with_driver(mount: Mount, driver: str) -> Mount:
    if mount.type != "volume" or not driver:
        return mount
    return msgspec.structs.replace(mount, volume_driver=Driver(name=driver))


def _bind(text: str) -> Mount:
    """Read a value of `-v`: SOURCE:TARGET[:OPTIONS]; a source without a slash is a volume.

    A target alone is for an anonymous volume.
    """
    source, *rest = text.split(":")
    if not rest and source.startswith("/"):
        return Mount(type="volume", target=source)
    if not 1 <= len(rest) <= 2 or not source or not rest[0].startswith("/"):  # noqa: PLR2004
        raise InvalidError(f"invalid volume specification: '{text}'")
    options = rest[1].split(",") if len(rest) > 1 else []
    propagation = [option for option in options if option in PROPAGATIONS]
    known = ({"ro", "rw"}, {"z", "Z"}, {"nocopy"}, {""}, PROPAGATIONS)
    if any(len(kind.intersection(options)) > 1 for kind in known) or not all(
        any(option in kind for kind in known) for option in options
    ):
        raise InvalidError(f"invalid mode: {rest[1]}")
    is_path = source.startswith("/")
    if not is_path:
        check_volume_name(source)
    return Mount(
        type="bind" if is_path else "volume",
        source=source,
        target=rest[0],
        read_only="ro" in options,
        bind_propagation=propagation[0] if propagation else "",
        bind_create_mountpoint=is_path,
        volume_no_copy="nocopy" in options,
    )


def _tmpfs(target: str, text: str) -> Mount:
    """Read a value of `--tmpfs`, whose options are those of mount(8)."""
    size, mode, others = 0, 0, []
    for option in filter(None, text.split(",")):
        name, _, value = option.partition("=")
        if name == "size" and not value.endswith("%"):
            size = parse_bytes(value)
        elif name == "mode":
            if not re.fullmatch("[0-7]{1,5}", value):
                raise InvalidError(f"invalid tmpfs option {quoted(option)}")
            mode = int(value, 8)
        else:
            others.append((name, value) if value else (name,))
    return Mount(
        type="tmpfs",
        target=target,
        tmpfs_size_bytes=size,
        tmpfs_mode=mode,
        tmpfs_options=tuple(others),
    )


def with_volumes_from(
    own: tuple[Mount, ...], others: Iterable[tuple[Iterable[PlannedMount], str]]
) -> tuple[Mount, ...]:
    """Return the mounts of other containers, except where the container has its own.

    Volumes are mounted by their names, so that they count as used by this container, too; the
    label of anonymous ones has them removed with the last container.

    Args:
        own: the container's mounts.
        others: those of the other containers, each with its mode: `ro`, `rw` or "".
    """
    mounts: dict[str, Mount] = {}
    taken = {clean_target(one.target) for one in own}
    for planned, mode in others:
        for one in planned:
            target = clean_target(one.mount.target)
            if one.mount.type == "tmpfs" or target in taken:
                continue
            taken.add(target)
            mounts[target] = msgspec.structs.replace(
                one.shown,
                volume_labels=one.mount.volume_labels
                if one.volume is None or not one.volume.is_anonymous
                else {**one.mount.volume_labels, ANONYMOUS_LABEL: ""},
                read_only=one.mount.read_only or mode == "ro",
            )
    return tuple(mounts.values())


# --- the whole ------------------------------------------------------------------------------


def with_image(spec: StandaloneSpec, image: ImageConfig) -> StandaloneSpec:
    """Add the settings of the image to those of the container, which count.

    Source: moby daemon/commit.go (merge).

    Raises:
        InvalidError: neither of them names a command.
    """
    has_entrypoint = bool(spec.entrypoint)
    entrypoint = () if spec.entrypoint == ("",) else spec.entrypoint or image.entrypoint
    command = spec.command or (() if has_entrypoint else image.cmd)
    if not entrypoint and not command:
        raise InvalidError("no command specified")
    published = [binding.port for binding in spec.host.port_bindings]
    return msgspec.structs.replace(
        spec,
        entrypoint=entrypoint,
        command=command,
        env=merged_env(image.env, spec.env),
        labels={
            name: value
            for name, value in {**image.labels, **spec.labels}.items()
            if not name.startswith(INTERNAL_LABEL_PREFIX)
            # An image does not choose which of the node's files are backed up.
            if name in spec.labels or name not in {BACKUP_INCLUDE_LABEL, BACKUP_EXCLUDE_LABEL}
        },
        user=spec.user or image.user,
        working_dir=spec.working_dir or image.working_dir,
        volumes=tuple(sorted({*spec.volumes, *image.volumes})),
        exposed_ports=tuple(sorted({*spec.exposed_ports, *image.exposed_ports, *published})),
        stop_signal=spec.stop_signal or image.stop_signal,
        healthcheck=merged(spec.healthcheck, image.healthcheck),
    )


def committed(spec: StandaloneSpec, asked: StandaloneSpec) -> StandaloneSpec:
    """Return the settings for an image of a container: it is to `asked` what an image would be."""
    own = ImageConfig(
        entrypoint=spec.entrypoint,
        cmd=spec.command,
        env=spec.env,
        labels=spec.labels,
        user=spec.user,
        working_dir=spec.working_dir,
        volumes=spec.volumes,
        exposed_ports=spec.exposed_ports,
        stop_signal=spec.stop_signal,
        healthcheck=spec.healthcheck,
    )
    return with_image(asked, own)


def with_log_driver(spec: StandaloneSpec, default: Driver | None) -> StandaloneSpec:
    """Add the node's log driver to a container whose user names none.

    Options alone are for that driver, and count more than the node's.
    """
    host = spec.host
    if default is None or host.log_driver not in {"", default.name or "json-file"}:
        return spec
    host = msgspec.structs.replace(
        host,
        log_driver=host.log_driver or default.name,
        log_options={**default.options, **host.log_options},
    )
    return msgspec.structs.replace(spec, host=host)


def grace_seconds_of(spec: StandaloneSpec) -> float | None:
    """Return how long a container may take to end when it is stopped; None means for ever."""
    if spec.stop_timeout is None:
        return GRACE_SECONDS_DEFAULT
    return None if spec.stop_timeout < 0 else float(spec.stop_timeout)


def planned_mounts(record: Record) -> tuple[PlannedMount, ...]:
    """Return the mounts of a container with the volumes that they need.

    Raises:
        InvalidError: a path is relative, or a target occurs twice.
    """
    mounts = (*mounts_of(record.spec), *record.shared_mounts)
    return planned_of(mounts, ImageConfig(), record.id)


def container_config(
    record: Record,
    *,
    mounts: tuple[ContainerMount, ...],
    netns_path: str,
    address: str,
    node_address: str,
    links: Iterable[str] = (),
    variables: tuple[str, ...] = (),
    user_namespace: UserNamespace | None = None,
    joined: Mapping[str, ContainerID] | None = None,
) -> ContainerConfig:
    """Compute the whole configuration of a container.

    Args:
        record: the container.
        mounts: its mounts with their sources.
        netns_path: its network namespace; see `ContainerConfig`.
        address: its address on the node's bridge; "" without one.
        node_address: the address at which it reaches the node.
        links: lines for /etc/hosts, `ADDRESS NAME…`.
        variables: its environment beside what its user has set.
        user_namespace: see `ContainerConfig`.
        joined: the same.

    Raises:
        InvalidError: an option is not valid.
    """
    spec = record.spec
    plan = ContainerPlan(
        id=record.id,
        name=record.name,
        image_id=record.image_id,
        layers=record.layers,
        spec=msgspec.structs.replace(spec, host=_normalized(spec.host)),
        security=_security_of(spec.host),
        hosts=hosts_lines(record, node_address, links),
        mounts=mounts,
        address=record.own_address or address,
        uses_resolver=_uses_resolver(record),
        netns_path=netns_path,
        user_namespace=user_namespace,
        is_lasting=True,
        joined=joined or {},
        extra_env=variables,
        extra_labels={STANDALONE_LABEL: "1"},
    )
    return runtime_config(plan)


def resting_config(record: Record, mounts: tuple[ContainerMount, ...]) -> ContainerConfig:
    """Compute the configuration of a container whose files are needed while it does not run."""
    return container_config(record, mounts=mounts, netns_path="", address="", node_address="")


def hosts_lines(record: Record, node_address: str, links: Iterable[str]) -> tuple[str, ...]:
    """Return lines `ADDRESS NAME…` for a container's /etc/hosts; see `container_config`."""
    extra = [_host_line(one) for one in record.spec.host.extra_hosts]
    names = record.spec.hostname or record.short_id
    # The runtime writes the line for the first address, without the domain.
    addresses = [address for address in record.addresses if address != record.own_address]
    if record.spec.domainname and record.own_address:
        names = f"{names}.{record.spec.domainname} {names}"
        addresses.insert(0, record.own_address)
    links = (*links, *(f"{address} {names}" for address in addresses))
    return (*hosts_of(extra, node_address), *links)


def nameservers_of(record: Record) -> tuple[str, ...]:
    """Return the name servers of a container; on networks with names it is the node's resolver."""
    return nameservers_for(record.spec.host, uses_resolver=_uses_resolver(record))


def _uses_resolver(record: Record) -> bool:
    return bool(record.places or record.attachments)


def limits_of(host: HostSettings) -> ContainerLimits:
    """Return the limits of a container's cgroup."""
    return cgroup_limits(_normalized(host))


def _normalized(host: HostSettings) -> HostSettings:
    """Replace the values that clients send for "not set" and "unlimited" with the runtime's."""
    # Docker takes any negative number.
    return msgspec.structs.replace(host, pids_limit=max(host.pids_limit or 0, -1))


def _host_line(text: str) -> str:
    """Read a value of `--add-host`, `NAME:ADDRESS`, as a line of /etc/hosts."""
    name, address = split_extra_host(text)
    if not name or not address:
        raise InvalidError(f"invalid extra-host format: {quoted(text)}")
    return f"{address} {name}"


def _security_of(host: HostSettings) -> Security:
    """Read the values of `--security-opt`."""
    is_unconfined, profile, apparmor, no_new_privileges = False, b"", "default", False
    for option in host.security_opt:
        name, value = _split_option(option)
        match name, value:
            case "no-new-privileges", "" | "true" | "false":
                no_new_privileges = value != "false"
            case "seccomp", "unconfined":
                is_unconfined = True
            case "seccomp", "builtin":
                pass
            case "seccomp", _:
                profile = value.encode()
            case "apparmor", _ if value:
                # This node's own profile stands for dockerd's.
                apparmor = "default" if value == "docker-default" else value
            case "label", _:
                pass  # It has no effect; see `proto.containers.selinux`.
            case _:
                raise InvalidError(f"invalid --security-opt: {quoted(option)}")
    return Security(
        seccomp_mode="unconfined" if is_unconfined else "custom" if profile else "default",
        seccomp_profile=profile,
        apparmor=apparmor,
        no_new_privileges=no_new_privileges,
    )


def _split_option(option: str) -> tuple[str, str]:
    """Split `name=value`; older clients write `name:value`."""
    places = [place for place in (option.find("="), option.find(":")) if place >= 0]
    place = min(places, default=len(option))
    return option[:place], option[place + 1 :]
