"""The rules for the settings of a subnet, of the cluster's networks and of a node's. Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable

import msgspec

from proto.errors import InvalidError
from proto.networking.fixed_addresses import IPAddress
from proto.objects import SubnetConfig

IPNetwork = ipaddress.IPv4Network | ipaddress.IPv6Network

DEFAULT_ADDRESS_POOLS = ("10.80.0.0/12", "10.48.0.0/12", "10.176.0.0/12", "10.144.0.0/12")
"""For overlay networks. They are far from 10.0.0.0/16, which most clouds and offices use."""

# Source: AWS, Azure, DigitalOcean and Oracle give a private network a /16 or less by default.
_PRIVATE_PREFIX_LENGTH = 16
# Source: Google Cloud's auto mode networks, which have a subnet of it in each region.
_WIDE_RANGE = ipaddress.IPv4Network("10.128.0.0/9")


def list_clear_pools(pools: Iterable[str], addresses: Iterable[str]) -> list[str]:
    """Return the IPv4 pools that overlap with the private range around none of the addresses.

    A cloud's server has a route only to its own subnet, or to none. The rest of its private network
    is behind the default route, so its extent has to be assumed.
    """
    ranges = {_assume_range(address) for address in addresses if ":" not in address}
    return [pool for pool in pools if not any(map(ipaddress.IPv4Network(pool).overlaps, ranges))]


def _assume_range(address: str) -> ipaddress.IPv4Network:
    near = ipaddress.IPv4Network((address, _PRIVATE_PREFIX_LENGTH), strict=False)
    return _WIDE_RANGE if near.subnet_of(_WIDE_RANGE) else near


def completed_subnet(config: SubnetConfig, network: IPNetwork) -> SubnetConfig:
    """Return a subnet's settings with its gateway, after checking what the user chose.

    Args:
        config: what the user asked for.
        network: the subnet.

    Raises:
        InvalidError: the gateway, the range or a reserved address is malformed or not in the
            subnet.
    """
    gateway = _member("gateway", config.gateway, network) if config.gateway else network[1]
    ends = {network[0]} if isinstance(network, ipaddress.IPv6Network) else {network[0], network[-1]}
    if gateway in ends:
        raise InvalidError(
            f"gateway {gateway} is not a host address in {network}: choose another, or omit it"
        )
    if config.ip_range:
        try:
            part = ipaddress.ip_network(config.ip_range)
        except ValueError as error:
            shown = config.ip_range[:60]
            raise InvalidError(f"invalid IP range {shown!r}: {error}") from error
        if part.version != network.version or not part.subnet_of(network):  # type: ignore[arg-type]  # of one version by now
            raise InvalidError(
                f"IP range {part} is not within subnet {network}: choose a range inside the subnet"
            )
    for name, address in config.reserved.items():
        _member(f"auxiliary address {name}", address, network)
    return msgspec.structs.replace(config, subnet=str(network), gateway=str(gateway))


def _member(what: str, text: str, network: IPNetwork) -> IPAddress:
    try:
        address = ipaddress.ip_address(text)
    except ValueError as error:
        raise InvalidError(f"{what} {text[:60]!r} is not a valid IP address") from error
    if address not in network:
        raise InvalidError(
            f"{what} {address} is not within subnet {network}: choose an address inside the subnet"
        )
    return address
