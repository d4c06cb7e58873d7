"""Reads the bridge that a network's spec describes, with the options of Docker's driver. Pure.

Every text that reaches a link name or an nftables rule is parsed here.

Source: "Bridge network driver" and "Port publishing and mapping" in Docker's documentation.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator

import msgspec

from overlay.instance import is_node_link
from overlay.kernel.rtnetlink import Interface, IPAddress
from overlay.names import ipv6_of, is_link_name
from proto.errors import InvalidError
from proto.ids import NetworkID
from proto.networking.linknames import LINK_NAME_LENGTH_MAX, link_name_fault
from proto.networking.mtu import MTU_IPV6_MIN, OPTION_MTU, mtu_of
from proto.objects import Network, NetworkSpec
from proto.text import quoted

_BRIDGE = "com.docker.network.bridge."
NAME = f"{_BRIDGE}name"
ICC = f"{_BRIDGE}enable_icc"
MASQUERADE = f"{_BRIDGE}enable_ip_masquerade"
HOST_BINDING = f"{_BRIDGE}host_binding_ipv4"
DEFAULT_BRIDGE = f"{_BRIDGE}default_bridge"
INHIBIT_IPV4 = f"{_BRIDGE}inhibit_ipv4"
TRUSTED = f"{_BRIDGE}trusted_host_interfaces"
GATEWAY_MODES = {4: f"{_BRIDGE}gateway_mode_ipv4", 6: f"{_BRIDGE}gateway_mode_ipv6"}
HOST_ADDRESSES = {4: "com.docker.network.host_ipv4", 6: "com.docker.network.host_ipv6"}
INTERFACE_PREFIX = "com.docker.network.container_iface_prefix"
_KNOWN = frozenset(
    {NAME, ICC, MASQUERADE, HOST_BINDING, DEFAULT_BRIDGE, INHIBIT_IPV4, TRUSTED}
    | {*GATEWAY_MODES.values(), *HOST_ADDRESSES.values(), INTERFACE_PREFIX, OPTION_MTU}
)

NAT, UNPROTECTED, ROUTED, ISOLATED = "nat", "nat-unprotected", "routed", "isolated"
_MODES = (NAT, UNPROTECTED, ROUTED, ISOLATED)
TRUSTED_INTERFACES_MAX = 64
MTU_DEFAULT = 1500
_ID_CHARACTERS = 12
# Leaves room for a number of three digits.
_PREFIX_LENGTH_MAX = LINK_NAME_LENGTH_MAX - 3
# Source: Go's strconv.ParseBool.
_TRUE = frozenset({"1", "t", "T", "true", "True", "TRUE"})
_FALSE = frozenset({"0", "f", "F", "false", "False", "FALSE"})


class BridgeSubnet(msgspec.Struct, frozen=True, kw_only=True):
    """One address family of a bridge.

    Attributes:
        gateway: the gateway's address, with the subnet's prefix length.
        is_assigned: whether the bridge has that address; if not, another machine may have it.
        is_masqueraded: whether outbound connections get an address of the node.
        source: that address; "" for the one of the outgoing interface.
        mode: which connections from outside may be routed to a container's own address.
        is_derived: whether it is the IPv6 subnet that goes with the IPv4 one (`names.ipv6_of`).
    """

    gateway: Interface
    is_assigned: bool = True
    is_masqueraded: bool = True
    source: str = ""
    mode: str = NAT
    is_derived: bool = False


class Bridge(msgspec.Struct, frozen=True, kw_only=True):
    """The Linux bridge of a user-defined network.

    Attributes:
        network: the network's name, for messages.
        name: the link's name.
        subnets: IPv4 first.
        has_icc: whether its containers reach each other.
        host_binding: the node's address for ports that are published without one; "" for all.
        trusted: the node's links from which published ports answer at a container's own address.
        interface_prefix: how the names of the containers' interfaces begin.
    """

    network_id: NetworkID
    network: str
    name: str
    subnets: tuple[BridgeSubnet, ...]
    mtu: int = MTU_DEFAULT
    is_internal: bool = False
    has_icc: bool = True
    host_binding: str = ""
    trusted: tuple[str, ...] = ()
    interface_prefix: str = "eth"

    @property
    def has_direct_access(self) -> bool:
        """Whether rules have to know the published ports of its containers."""
        return bool(self.trusted) or any(subnet.mode == ROUTED for subnet in self.subnets)

    def addresses_of(self, addresses: tuple[str, ...]) -> tuple[Interface, ...]:
        """Return all addresses of a container's interface, with the derived one."""
        found = tuple(map(ipaddress.ip_interface, addresses))
        if self.subnets[-1].is_derived and isinstance(found[0], ipaddress.IPv4Interface):
            return (*found, ipv6_of(found[0]))
        return found


def bridge_of(network: Network) -> Bridge:
    """Describe the bridge of a network whose subnets are chosen.

    Raises:
        InvalidError: an option has a value that is not valid; the message names it.
    """
    spec = network.spec
    if _flag(spec, DEFAULT_BRIDGE, default=False):
        raise _invalid(spec, DEFAULT_BRIDGE, "only the predefined network is the default bridge")
    name = _link_name(spec, NAME) or f"br-{network.id[:_ID_CHARACTERS]}"
    if is_node_link(name) or is_link_name(name):
        raise _invalid(spec, NAME, "swarmd uses this name for its own interfaces")
    binding = _address(spec, HOST_BINDING)
    if isinstance(binding, ipaddress.IPv6Address) and (
        binding.is_link_local or binding.ipv4_mapped
    ):
        raise _invalid(spec, HOST_BINDING, "ports cannot be published at this address")
    mtu = mtu_of(spec) or MTU_DEFAULT
    return Bridge(
        network_id=network.id,
        network=spec.name,
        name=name,
        subnets=tuple(_subnets(network, mtu)),
        mtu=mtu,
        is_internal=spec.is_internal,
        has_icc=_flag(spec, ICC, default=True),
        # As in Docker, 0.0.0.0 stands for the addresses of both families here.
        host_binding="" if binding in {None, ipaddress.IPv4Address(0)} else str(binding),
        trusted=_trusted(spec),
        interface_prefix=_link_name(spec, INTERFACE_PREFIX, _PREFIX_LENGTH_MAX) or "eth",
    )


def unknown_options(spec: NetworkSpec) -> list[str]:
    """Return the options that mean nothing to the bridge driver; Docker ignores them too."""
    return sorted(spec.options.keys() - _KNOWN)


def has_bridge_options(spec: NetworkSpec) -> bool:
    """Tell whether a spec has options that only a Linux bridge puts into effect."""
    return not (_KNOWN - {OPTION_MTU}).isdisjoint(spec.options)


def _subnets(network: Network, mtu: int) -> Iterator[BridgeSubnet]:
    spec = network.spec
    modes = {version: _mode(spec, option) for version, option in GATEWAY_MODES.items()}
    sources = {version: _address(spec, key, version) for version, key in HOST_ADDRESSES.items()}
    is_masqueraded = _flag(spec, MASQUERADE, default=True) and not spec.is_internal
    is_inhibited = _flag(spec, INHIBIT_IPV4, default=False)
    for config in network.subnets:
        if "%" in config.subnet + config.gateway:
            raise InvalidError(f"network {spec.name} has an address with a zone")
        gateway = ipaddress.ip_interface(f"{config.gateway}/{config.subnet.partition('/')[2]}")
        mode, is_ipv4 = modes[gateway.version], isinstance(gateway, ipaddress.IPv4Interface)
        subnet = BridgeSubnet(
            gateway=gateway,
            is_assigned=mode != ISOLATED and not (is_ipv4 and is_inhibited),
            is_masqueraded=is_masqueraded and mode != ROUTED,
            source=str(sources[gateway.version] or ""),
            mode=mode,
        )
        yield subnet
        is_alone = len(network.subnets) == 1 and subnet.is_assigned
        if isinstance(gateway, ipaddress.IPv4Interface) and is_alone and mtu >= MTU_IPV6_MIN:
            yield BridgeSubnet(
                gateway=ipv6_of(gateway),
                is_masqueraded=is_masqueraded,
                source=str(sources[6] or ""),
                is_derived=True,
            )


def _mode(spec: NetworkSpec, option: str) -> str:
    mode = spec.options.get(option) or NAT
    if mode not in _MODES:
        raise _invalid(spec, option, f"use one of {', '.join(_MODES)}")
    if mode == ISOLATED and not spec.is_internal:
        raise _invalid(
            spec, option, "this mode can only be used for an internal network: add --internal"
        )
    return mode


def _flag(spec: NetworkSpec, option: str, *, default: bool) -> bool:
    value = spec.options.get(option)
    if value is None:
        return default
    if value not in _TRUE | _FALSE:
        raise _invalid(spec, option, "use true or false")
    return value in _TRUE


def _address(spec: NetworkSpec, option: str, version: int = 0) -> IPAddress | None:
    text = spec.options.get(option)
    if not text:
        return None
    remedy = f"use an IPv{version} address" if version else "use an IP address"
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        raise _invalid(spec, option, remedy) from None
    if "%" in text or address.is_multicast or version not in {0, address.version}:
        raise _invalid(spec, option, f"{remedy} of this node, without a zone")
    return None if version and address.is_unspecified else address


def _link_name(spec: NetworkSpec, option: str, length_max: int = LINK_NAME_LENGTH_MAX) -> str:
    name = spec.options.get(option, "")
    if name and (fault := link_name_fault(name, length_max)):
        raise _invalid(spec, option, fault)
    return name


def _trusted(spec: NetworkSpec) -> tuple[str, ...]:
    names = [name for name in spec.options.get(TRUSTED, "").split(":") if name]
    if len(names) > TRUSTED_INTERFACES_MAX:
        raise _invalid(spec, TRUSTED, f"list at most {TRUSTED_INTERFACES_MAX} interfaces")
    if any(map(link_name_fault, names)):
        raise _invalid(spec, TRUSTED, "list interface names, separated by colons")
    return tuple(sorted(set(names)))


def _invalid(spec: NetworkSpec, option: str, remedy: str) -> InvalidError:
    value = quoted(spec.options[option])
    return InvalidError(f"invalid option {option}={value} of network {spec.name}: {remedy}")
