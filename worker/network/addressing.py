"""Chooses the subnets of a node's own networks and the addresses of containers on them. Pure.

A node describes its networks to the kernel and the resolver in the same form in which managers
describe those of a cluster (`NetworkUpdate`), as if it were the only node of one.
"""

from __future__ import annotations

import contextlib
import hashlib
import ipaddress
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

import msgspec

from overlay.gwbridge.ipam import NETWORK_PREFIX_MAX, AddressPools, choose_pool
from overlay.kernel.rtnetlink import Interface
from overlay.macvlan.parents import MODES, OPTION_PARENT, parent_link, refuse_shared
from overlay.names import free_mac, mac_of, refuse_taken_mac, uncommon_mac
from proto.errors import ConflictError, InvalidError, ResourceExhaustedError
from proto.ids import ContainerID, NetworkID, NodeID
from proto.networking.linknames import OPTION_INTERFACE, link_name_fault
from proto.networking.macs import parse_mac
from proto.networking.mtu import mtu_of
from proto.networking.networks import (
    Endpoint,
    NetworkUpdate,
    OverlayNetwork,
    OverlayPeer,
    ParentLink,
    Subnet,
)
from proto.networking.subnets import IPNetwork, completed_subnet
from proto.objects import Network, NetworkSpec, StandaloneSpec, SubnetConfig

CONFIG_DRIVER = "null"
"""The driver that clients are shown for a network that only holds settings."""

BRIDGE_NAME = "bridge"
OPTION_SYSCTLS = "com.docker.network.endpoint.sysctls"
HERE = NodeID("this node")
_LOOPBACK = "127.0.0.1"
# What is free of the first half of an address behind its first byte.
_LOCAL_BYTES = 7
# Packets stay on the node, so nothing is taken off for a tunnel.
_MTU = 1500
# Source: RFC 3021.
_PAIR_LENGTH = 31
_SYSCTL = re.compile(r"net\.(ipv4|ipv6|mpls)\.(conf|neigh)\.IFNAME\.[a-z0-9_]+")
_SYSCTL_VALUE = re.compile(r"[ -~]{1,256}")


class PlaceRequest(msgspec.Struct, frozen=True):
    """A network that a container wants to join, by name or ID.

    `address`, `address6` and `mac` are "" for any; `links` are other containers and what this one
    calls them, `NAME:ALIAS`. The container leaves the node by the network of the highest priority.
    `interface` names its interface, which gets the `sysctls` and the `link_local` addresses.
    """

    network: str
    aliases: tuple[str, ...] = ()
    address: str = ""
    address6: str = ""
    links: tuple[str, ...] = ()
    mac: str = ""
    gateway_priority: int = 0
    interface: str = ""
    sysctls: tuple[tuple[str, str], ...] = ()
    link_local: tuple[Interface, ...] = ()


class JoinedNetwork(msgspec.Struct, frozen=True):
    """A container's place on a network of the node.

    `addresses` have their prefix length, and `names` lead to them on this network. `mac` is "" if
    it follows from the first address. For `gateway_priority` see `PlaceRequest`.
    """

    network_id: NetworkID
    addresses: tuple[str, ...]
    names: tuple[str, ...] = ()
    mac: str = ""
    gateway_priority: int = 0

    @property
    def link_address(self) -> str:
        """The MAC address of the container's link."""
        return self.mac or mac_of(ipaddress.ip_interface(self.addresses[0]).ip)


class EndpointSettings(msgspec.Struct, frozen=True, rename="pascal"):
    """What a request says about a container on one network."""

    aliases: tuple[str, ...] | None = None
    mac_address: str | None = None
    driver_opts: Mapping[str, str] | None = None
    links: tuple[str, ...] | None = None
    gw_priority: int | None = None
    ipam_config: EndpointAddresses | None = msgspec.field(name="IPAMConfig", default=None)


class EndpointAddresses(msgspec.Struct, frozen=True):
    """The addresses that a request asks for on one network."""

    address: str | None = msgspec.field(name="IPv4Address", default="")
    address6: str | None = msgspec.field(name="IPv6Address", default="")
    link_local: tuple[str, ...] | None = msgspec.field(name="LinkLocalIPs", default=None)


def endpoints_of(spec: StandaloneSpec) -> dict[str, object]:
    """Return the networks that a container joins, each with what its user has said about it.

    The first one is that of its network mode. `bridge` is for those that name none.
    """
    mode = spec.host.network_mode
    if mode in {"host", "none"} or mode.startswith("container:"):
        return {}
    own = BRIDGE_NAME if mode in {"", "default"} else mode
    found = {
        BRIDGE_NAME if name == "default" else name: settings
        for name, settings in spec.endpoints.items()
    }
    if found and own == BRIDGE_NAME:
        return found
    return {own: found.get(own), **found}


def place_requests(spec: StandaloneSpec) -> tuple[PlaceRequest, ...]:
    """Return the networks of users that a container joins, the first one first.

    Raises:
        InvalidError: the request is malformed.
    """
    return tuple(request for request in all_requests(spec) if request.network != BRIDGE_NAME)


def all_requests(spec: StandaloneSpec) -> tuple[PlaceRequest, ...]:
    """Return `place_requests` with the one for the network `bridge`, if there is one."""
    return tuple(place_request(name, settings) for name, settings in endpoints_of(spec).items())


def with_network_names(spec: StandaloneSpec, names: Mapping[str, str]) -> StandaloneSpec:
    """Replace what the user has called the networks by their names."""
    endpoints = {names[name]: settings for name, settings in endpoints_of(spec).items()}
    mode = spec.host.network_mode
    host = msgspec.structs.replace(spec.host, network_mode=names.get(mode, mode))
    return msgspec.structs.replace(spec, endpoints=endpoints, host=host)


def without_disabled(spec: StandaloneSpec) -> StandaloneSpec:
    """Take a container off all networks if its user has turned networking off."""
    if not spec.network_disabled:
        return spec
    host = msgspec.structs.replace(spec.host, network_mode="none")
    return msgspec.structs.replace(spec, endpoints={}, host=host)


def with_main_mac(spec: StandaloneSpec) -> StandaloneSpec:
    """Move a MAC address for the whole container to its first network, where newer clients put it.

    Raises:
        InvalidError: the container has no network of its own, or both differ.
    """
    endpoints = endpoints_of(spec)
    macs = [spec.mac_address, *(place_request(*one).mac for one in spec.endpoints.items())]
    if not endpoints and any(macs):
        raise InvalidError("conflicting options: mac-address and the network mode")
    if not spec.mac_address:
        return spec
    mac = parse_mac(spec.mac_address)
    if main_mac(spec) not in {"", mac}:
        raise InvalidError(
            "the container-wide MAC address must match the endpoint-specific MAC address for the "
            "main network, or be left empty"
        )
    main, settings = next(iter(endpoints.items()))
    endpoints[main] = {**(settings if isinstance(settings, dict) else {}), "MacAddress": mac}
    return msgspec.structs.replace(spec, endpoints=endpoints, mac_address="")


def main_mac(spec: StandaloneSpec) -> str:
    """Return the MAC address that a user has chosen for a container's first network; "" if none."""
    return next((place_request(*one).mac for one in endpoints_of(spec).items()), "")


def linked_names(links: Iterable[str]) -> list[str]:
    """Return the names of the containers in links, each `NAME:ALIAS`."""
    return [text.partition(":")[0] for text in links]


def renamed(places: Iterable[JoinedNetwork], former: str, name: str) -> tuple[JoinedNetwork, ...]:
    """Return a container's places after it has got another name."""
    return tuple(
        msgspec.structs.replace(
            one, names=tuple(name if each == former else each for each in one.names)
        )
        for one in places
    )


def without_network(spec: StandaloneSpec, names: Collection[str]) -> StandaloneSpec:
    """Take a container off the network with these names; without any other it stays alone."""
    endpoints = {name: one for name, one in endpoints_of(spec).items() if name not in names}
    host = msgspec.structs.replace(spec.host, network_mode=next(iter(endpoints), "none"))
    return msgspec.structs.replace(spec, endpoints=endpoints, host=host)


def with_network(spec: StandaloneSpec, name: str, settings: object) -> StandaloneSpec:
    """Put a container on one more network, or add to its settings for one that it is on."""
    endpoints = endpoints_of(spec)
    former = endpoints.get(name)
    if isinstance(former, dict) and isinstance(settings, dict | None):
        # Clients send every member, also those that their user has not set.
        settings = former | {key: value for key, value in (settings or {}).items() if value}
    endpoints[name] = settings or {}
    host = spec.host
    if host.network_mode == "none":
        host = msgspec.structs.replace(host, network_mode=name)
    return msgspec.structs.replace(spec, endpoints=endpoints, host=host)


def place_request(name: str, settings: object) -> PlaceRequest:
    """Read what a request says about a container on one network.

    Raises:
        InvalidError: it is malformed.
    """
    found = endpoint_settings(name, settings)
    wanted, options = found.ipam_config or EndpointAddresses(), found.driver_opts or {}
    if (wanted.address or wanted.address6) and name == BRIDGE_NAME:
        raise InvalidError("user specified IP address is supported on user defined networks only")
    # An earlier version has stored these without looking at them: what is not valid has no effect.
    interface = options.get(OPTION_INTERFACE, "")
    sysctls = sysctls_in(options.get(OPTION_SYSCTLS, ""))
    return PlaceRequest(
        name,
        found.aliases or (),
        wanted.address or "",
        wanted.address6 or "",
        found.links or (),
        parse_mac(found.mac_address) if found.mac_address else "",
        found.gw_priority or 0,
        "" if link_name_fault(interface) else interface,
        tuple(pair for pair in sysctls if is_endpoint_sysctl(*pair)),
        tuple(_link_local(wanted.link_local or ())),
    )


def endpoint_settings(name: str, settings: object) -> EndpointSettings:
    """Check the types in what a request says about a container on one network.

    Raises:
        InvalidError: one is wrong.
    """
    try:
        return msgspec.convert(settings or {}, EndpointSettings)
    except msgspec.ValidationError as error:
        raise InvalidError(f"the settings for network {name} are not valid: {error}") from None


def sysctls_in(text: str) -> list[tuple[str, str]]:
    """Split the value of `OPTION_SYSCTLS` into names and values."""
    parts = (part.partition("=") for part in text.split(",") if part)
    return [(name.replace(".ifname.", ".IFNAME."), value) for name, _, value in parts]


def is_endpoint_sysctl(name: str, value: str) -> bool:
    """Tell whether a sysctl is one of a single interface, whose name is written IFNAME."""
    return bool(_SYSCTL.fullmatch(name) and _SYSCTL_VALUE.fullmatch(value))


def _link_local(texts: Iterable[str]) -> Iterator[Interface]:
    for text in texts:
        with contextlib.suppress(ValueError):
            address = ipaddress.ip_interface(f"{text}/{64 if ':' in text else 16}")
            if address.ip.is_link_local and "%" not in text:
                yield address


def as_linux_bridge(network: Network) -> Network:
    """Mark a bridge network as a Linux bridge, which needs no VNI; others stay as they are."""
    return (
        msgspec.structs.replace(network, vni=0) if network.spec.driver == BRIDGE_NAME else network
    )


def is_linux_bridge(network: Network) -> bool:
    """Tell whether a network is a Linux bridge; the bridge networks of earlier versions are not."""
    return network.spec.driver == BRIDGE_NAME and not network.vni


def new_network(
    spec: NetworkSpec,
    network_id: NetworkID,
    known: Sequence[Network],
    occupied: Sequence[ipaddress.IPv4Network],
    *,
    now: float,
    pools: AddressPools = AddressPools(),  # noqa: B008 -- frozen
) -> Network:
    """Choose the subnet and the number of a new network.

    One that only holds settings has neither, but its settings are checked in the same way.

    Args:
        spec: what its user asked for.
        network_id: its ID.
        known: the node's other networks.
        occupied: networks of the node's routes and addresses.
        now: seconds since the epoch.
        pools: where its subnet comes from if the user names none.

    Raises:
        ConflictError: the name is taken.
        InvalidError: the subnet is malformed, or in use.
        ResourceExhaustedError: no subnet is free.
    """
    if any(one.spec.name == spec.name for one in known):
        raise ConflictError(f"network with name {spec.name} already exists")
    if spec.is_config_only:
        spec = msgspec.structs.replace(spec, driver=CONFIG_DRIVER)
        as_network = msgspec.structs.replace(spec, is_config_only=False)
        made = new_network(as_network, network_id, (), (), now=now)
        return msgspec.structs.replace(made, spec=spec, subnets=spec.subnets, vni=0)
    known = [one for one in known if not one.spec.is_config_only]
    asked = [one for one in spec.subnets if ":" not in one.subnet]
    asked6 = [one for one in spec.subnets if ":" in one.subnet]
    if len(asked) > 1 or len(asked6) > 1:
        raise InvalidError(
            f"network {spec.name} has several subnets: specify at most one for IPv4 and one for "
            "IPv6"
        )
    wanted = asked[0] if asked else SubnetConfig()
    parent = parent_link(spec, network_id)
    if parent is not None:
        refuse_shared(parent, parents_of(known))
    numbers = {one.vni for one in known}
    vni = next(number for number in range(1, len(numbers) + 2) if number not in numbers)
    subnets = []
    if spec.has_ipv4 or asked or not (asked6 or spec.has_ipv6):
        subnets.append(_ipv4_subnet(wanted, known, occupied, pools))
    if asked6 or spec.has_ipv6:
        subnets.append(_ipv6_subnet(next(iter(asked6), SubnetConfig()), network_id, known))
    if spec.driver == BRIDGE_NAME:
        subnets = _with_gateways_in_ranges(subnets, (*asked, *asked6))
    if parent is not None:
        subnets = _with_given_gateways(subnets, (*asked, *asked6))
    return Network(
        id=network_id, created_at=now, updated_at=now, spec=spec, subnets=tuple(subnets), vni=vni
    )


def _with_given_gateways(
    subnets: Iterable[SubnetConfig], asked: Iterable[SubnetConfig]
) -> list[SubnetConfig]:
    """Leave out the gateways that no user has named: those beyond a parent link are not ours."""
    given = {":" in one.subnet: one.gateway for one in asked}
    return [
        one if given.get(":" in one.subnet) else msgspec.structs.replace(one, gateway="")
        for one in subnets
    ]


def _with_gateways_in_ranges(
    subnets: Iterable[SubnetConfig], asked: Iterable[SubnetConfig]
) -> list[SubnetConfig]:
    """Give a gateway that no user has named the first free address of the range, as Docker does."""
    given = {":" in config.subnet: config.gateway for config in asked}
    found = []
    for config in subnets:
        pool = ipaddress.ip_network(config.subnet)
        taken = {str(pool[0]), str(pool[-1]), *_reserved(config)}
        area = map(str, ipaddress.ip_network(config.ip_range or config.subnet))
        gateway = next((text for text in area if text not in taken), config.gateway)
        is_given = given.get(":" in config.subnet)
        found.append(config if is_given else msgspec.structs.replace(config, gateway=gateway))
    return found


def parents_of(networks: Iterable[Network]) -> dict[str, ParentLink]:
    """Return the parent links of networks that have one, by the networks' names."""
    found = {one.spec.name: parent_link(one.spec, one.id) for one in networks}
    return {name: parent for name, parent in found.items() if parent is not None}


def _ipv4_subnet(
    wanted: SubnetConfig,
    known: Iterable[Network],
    occupied: Sequence[ipaddress.IPv4Network],
    pools: AddressPools,
) -> SubnetConfig:
    """Choose the IPv4 subnet of a new network, or check the one that its user wants."""
    taken = {
        ipaddress.IPv4Network(part.subnet): network.spec.name
        for network in known
        for part in network.subnets
        if ":" not in part.subnet
    }
    if wanted.subnet:
        pool = choose_pool(wanted.subnet, (), pools, NETWORK_PREFIX_MAX)
        for other, name in taken.items():
            if other.overlaps(pool):
                raise InvalidError(_overlap(pool, name))
    pool = choose_pool(wanted.subnet, [*occupied, *taken], pools, NETWORK_PREFIX_MAX)
    return completed_subnet(wanted, pool)


def _overlap(pool: IPNetwork, other: str) -> str:
    """Name the network that has a subnet, after the words of Docker that scripts look for."""
    return (
        f"Pool overlaps with other one on this address space: subnet {pool} overlaps with that of "
        f"network {other}"
    )


def _ipv6_subnet(
    wanted: SubnetConfig, network_id: NetworkID, known: Iterable[Network]
) -> SubnetConfig:
    """Choose the IPv6 subnet of a new network; without a request one for this node, by RFC 4193."""
    if wanted.subnet:
        try:
            pool = ipaddress.IPv6Network(wanted.subnet)
        except ValueError as error:
            raise InvalidError(f"invalid subnet {wanted.subnet}: {error}") from error
    else:
        number = hashlib.sha256(network_id.encode()).digest()[:_LOCAL_BYTES]
        pool = ipaddress.IPv6Network((b"\xfd" + number + bytes(8), 64))
    for one in known:
        for part in one.subnets:
            if ":" in part.subnet and pool.overlaps(ipaddress.IPv6Network(part.subnet)):
                raise InvalidError(_overlap(pool, one.spec.name))
    return completed_subnet(wanted, pool)


def placed(
    network: Network,
    request: PlaceRequest,
    names: Iterable[str],
    taken: frozenset[str],
    macs: frozenset[str] = frozenset(),
) -> JoinedNetwork:
    """Choose a container's addresses on a network: one in each of its subnets.

    Args:
        network: the network.
        request: what the container wants.
        names: the names that all containers have: its own, the beginning of its ID, its host name.
        taken: the addresses of others, without prefix length.
        macs: the MAC addresses of others, and those that the container has on other networks.

    Raises:
        InvalidError: the address that it wants is not in the subnet, or the driver does not let it
            choose a MAC address.
        ConflictError: somebody else has it, or the MAC address that it wants.
        ResourceExhaustedError: no address is free.
    """
    families = {":" in subnet.subnet for subnet in network.subnets}
    for is_ipv6, wanted in ((False, request.address), (True, request.address6)):
        if wanted and is_ipv6 not in families:
            raise InvalidError(f"no configured subnet contains IP address {wanted}")
    if request.mac and network.spec.driver == "ipvlan":
        raise InvalidError(
            f"containers on ipvlan network {network.spec.name} use the MAC address of its parent "
            "interface: omit the MAC address"
        )
    refuse_taken_mac(request.mac, macs, network.spec.name)
    addresses = tuple(
        _free_address(
            network,
            subnet,
            request.address6 if ":" in subnet.subnet else request.address,
            taken,
        )
        for subnet in network.subnets
    )
    first = ipaddress.ip_interface(addresses[0]).ip
    return JoinedNetwork(
        network_id=network.id,
        addresses=addresses,
        names=tuple(dict.fromkeys((*names, *request.aliases))),
        mac=uncommon_mac(first, request.mac or free_mac(first, macs)),
        gateway_priority=request.gateway_priority,
    )


def _free_address(
    network: Network, subnet: SubnetConfig, wanted: str, taken: frozenset[str]
) -> str:
    """Choose an address with its prefix length; see `placed`."""
    pool = ipaddress.ip_network(subnet.subnet)
    if wanted:
        try:
            address = ipaddress.ip_address(wanted)
        except ValueError as error:
            raise InvalidError(f"invalid IP address: {wanted}") from error
        if "%" in wanted:
            raise InvalidError(f"invalid IP address: {wanted} has a zone")
        if address not in pool:
            raise InvalidError(f"no configured subnet contains IP address {address}")
        # The first and the last address of a network of IPv4 are no host's.
        has_ends = isinstance(pool, ipaddress.IPv4Network) and pool.prefixlen < _PAIR_LENGTH
        ends = {str(pool[0]), str(pool[-1])} if has_ends else set()
        if str(address) in taken | ends | {subnet.gateway, *_reserved(subnet)}:
            raise ConflictError(f"Address already in use: {address}")
        return f"{address}/{pool.prefixlen}"
    area = ipaddress.ip_network(subnet.ip_range) if subnet.ip_range else pool
    # Most networks have their gateway at the first address, also if nobody has named it.
    forbidden = taken | {subnet.gateway or str(pool[1]), str(pool[0]), *_reserved(subnet)}
    if isinstance(pool, ipaddress.IPv4Network):
        forbidden |= {str(pool[-1])}
    # On a LAN the ends of a range are left out, which were the ends of a subnet for some machine.
    candidates = area.hosts() if network.spec.driver in MODES else iter(area)
    free = next((ip for ip in candidates if str(ip) not in forbidden), None)
    if free is None:
        raise ResourceExhaustedError(
            f"network {network.spec.name} has no free IP address in {area}: remove containers, or "
            "create a larger network"
        )
    return f"{free}/{pool.prefixlen}"


def _reserved(subnet: SubnetConfig) -> set[str]:
    """Return the auxiliary addresses of a subnet, however its user has spelled them."""
    return {str(ipaddress.ip_address(text)) for text in subnet.reserved.values()}


def made_from(told: OverlayNetwork, settings: Network, known: Sequence[Network]) -> Network:
    """Describe a network of the swarm that this node makes by settings of its own.

    Args:
        told: what the managers say of it.
        settings: a network that only holds settings.
        known: the node's own networks.

    Raises:
        InvalidError: the settings name no subnet, or one that another network has.
        SwarmError: see `new_network`.
    """
    own = settings.spec
    if not own.subnets:
        raise InvalidError(
            f"configuration network {own.name} of this node has no --subnet, so network "
            f"{told.name} cannot be created from it"
        )
    spec = NetworkSpec(
        name=told.name,
        driver=told.driver,
        options=own.options,
        subnets=own.subnets,
        has_ipv6=own.has_ipv6,
        is_internal=told.is_internal,
    )
    return new_network(spec, told.id, known, (), now=told.created_at)


def seen_as(network: Network) -> OverlayNetwork:
    """Describe a network of this node to the kernel and the resolver."""
    spec = network.spec
    is_alone = spec.driver in MODES and not spec.options.get(OPTION_PARENT)
    return OverlayNetwork(
        id=network.id,
        name=spec.name,
        vni=network.vni,
        subnets=tuple(Subnet(part.subnet, part.gateway) for part in network.subnets),
        mtu=_MTU if spec.driver in MODES else mtu_of(spec) or _MTU,
        is_internal=spec.is_internal or is_alone,
        parent=parent_link(spec, network.id),
    )


def update_of(
    networks: Iterable[Network],
    places: Mapping[ContainerID, tuple[JoinedNetwork, ...]],
    *,
    version: int,
    data_path_port: int,
) -> NetworkUpdate:
    """Describe the node's networks and the containers on them."""
    return NetworkUpdate(
        version=version,
        is_complete=True,
        networks=tuple(seen_as(one) for one in networks if not one.spec.is_config_only),
        endpoints=tuple(
            Endpoint(
                id=container_id,
                network_id=place.network_id,
                node_id=HERE,
                addresses=tuple(text.partition("/")[0] for text in place.addresses),
                names=place.names,
            )
            for container_id, found in places.items()
            for place in found
        ),
        peers=(OverlayPeer(node_id=HERE, address=_LOOPBACK),),
        data_path_port=data_path_port,
    )
