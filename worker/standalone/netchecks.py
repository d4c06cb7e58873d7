"""Validates new networks of the node, and what a request says about a container on a network. Pure.

These checks apply to requests only. What is stored already is read leniently, so that it loads.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Sized

from overlay.bridges.options import unknown_options
from overlay.macvlan.parents import MODES
from proto.errors import InvalidError
from proto.networking.linknames import OPTION_INTERFACE, link_name_fault
from proto.objects import NetworkSpec, StandaloneSpec, SubnetConfig
from proto.text import quoted
from proto.validation.fields import ENTRIES_MAX
from proto.validation.texts import check_alias
from worker.network.addressing import (
    OPTION_SYSCTLS,
    EndpointSettings,
    all_requests,
    endpoint_settings,
    endpoints_of,
    is_endpoint_sysctl,
    sysctls_in,
)

CONTAINER_NETWORKS_MAX = 1_000
"""The most networks of one container."""

_IPV4, _IPV6 = 4, 6
# No host can have an address of these.
_UNUSABLE = tuple(
    map(
        ipaddress.ip_network,
        (
            "0.0.0.0/8",
            "127.0.0.0/8",
            "224.0.0.0/4",
            "::/96",
            "::ffff:0:0/96",
            "fe80::/64",
            "ff00::/8",
        ),
    )
)
_IPV6_PREFIX_MAX = 126


def check_network(spec: NetworkSpec) -> None:
    """Refuse what no network of a node can have; the drivers check their own options.

    Raises:
        InvalidError: naming the field.
    """
    what = f"network {spec.name}"
    _check_count("Labels", what, spec.labels)
    _check_count("Options", what, spec.options)
    if not spec.has_ipv4 and not spec.has_ipv6:
        raise InvalidError(f"IPv4 or IPv6 must be enabled for {what}: set EnableIPv4 or EnableIPv6")
    if spec.is_ingress and not spec.is_config_only:
        raise InvalidError(f"{what} cannot have Ingress: only an overlay network can")
    for config in spec.subnets:
        _check_subnet(config, spec)


def warning_of(spec: NetworkSpec) -> str:
    """Say which options of a new network have no effect; "" if all have."""
    unknown = [] if spec.driver in MODES or spec.is_config_only else unknown_options(spec)
    if not unknown:
        return ""
    return f"the bridge driver ignores the option {', '.join(map(quoted, unknown[:10]))}"


def _check_subnet(config: SubnetConfig, spec: NetworkSpec) -> None:
    what = f"network {spec.name}"
    _check_count("IPAM.Config.AuxiliaryAddresses", what, config.reserved)
    texts = {"Subnet": config.subnet, "IPRange": config.ip_range, "Gateway": config.gateway}
    auxiliary = (("AuxiliaryAddresses", text) for text in config.reserved.values())
    for field, text in (*texts.items(), *auxiliary):
        if "%" in text:
            raise InvalidError(
                f"invalid IPAM.Config.{field} {quoted(text)} of {what}: omit the zone"
            )
    if not config.subnet:
        if config.ip_range or config.gateway or config.reserved:
            raise InvalidError(f"IPAM.Config.Subnet of {what} is missing: specify a subnet")
        return
    invalid = f"invalid IPAM.Config.Subnet {quoted(config.subnet)} of {what}"
    try:
        subnet = ipaddress.ip_network(config.subnet)
    except ValueError as error:
        reason = "it has host bits set" if "host bits" in str(error) else "use CIDR notation"
        raise InvalidError(f"{invalid}: {reason}") from None
    for block in _UNUSABLE:
        if block.version == subnet.version and block.overlaps(subnet):
            raise InvalidError(f"{invalid}: it overlaps with the reserved range {block}")
    if subnet.prefixlen > _IPV6_PREFIX_MAX:
        raise InvalidError(f"{invalid}: use /{_IPV6_PREFIX_MAX} or larger")
    if subnet.version == _IPV4 and not spec.has_ipv4:
        raise InvalidError(f"{invalid}: EnableIPv4 is false")


def check_endpoints(spec: StandaloneSpec) -> None:
    """Refuse settings of a new container's networks.

    Raises:
        InvalidError: naming the field.
    """
    for name, settings in endpoints_of(spec).items():
        check_endpoint(name, settings)
    check_together(spec)


def check_together(spec: StandaloneSpec) -> None:
    """Refuse a container with too many networks, or with one interface name for two of them.

    Raises:
        InvalidError: naming the field.
    """
    count = len(endpoints_of(spec))
    if count > CONTAINER_NETWORKS_MAX:
        raise InvalidError(
            f"EndpointsConfig has {count} networks: the limit is {CONTAINER_NETWORKS_MAX}"
        )
    chosen = [request.interface for request in all_requests(spec) if request.interface]
    if len(set(chosen)) < len(chosen):
        raise InvalidError(f"two networks of the container have the same {OPTION_INTERFACE}")


def check_endpoint(network: str, settings: object) -> None:
    """Refuse the settings of a container on one network.

    Raises:
        InvalidError: naming the field.
    """
    found = endpoint_settings(network, settings)
    what = f"the endpoint on network {network}"
    options = found.driver_opts or {}
    for field, values in (
        ("Aliases", found.aliases),
        ("Links", found.links),
        ("DriverOpts", options),
    ):
        _check_count(field, what, values or ())
    for alias in found.aliases or ():
        try:
            check_alias(alias)
        except InvalidError as error:
            raise InvalidError(f"invalid Aliases of {what}: {error.message}") from None
    _check_addresses(found, what)
    name = options.get(OPTION_INTERFACE, "")
    if name and (fault := link_name_fault(name)):
        raise InvalidError(f"invalid {OPTION_INTERFACE} {quoted(name)} of {what}: {fault}")
    sysctls = sysctls_in(options.get(OPTION_SYSCTLS, ""))
    _check_count(OPTION_SYSCTLS, what, sysctls)
    for key, value in sysctls:
        if not is_endpoint_sysctl(key, value):
            raise InvalidError(
                f"invalid {OPTION_SYSCTLS} {quoted(key)} of {what}: write each one like "
                "net.ipv4.conf.IFNAME.log_martians=1"
            )


def _check_addresses(found: EndpointSettings, what: str) -> None:
    wanted = found.ipam_config
    if wanted is None:
        return
    link_local = wanted.link_local or ()
    _check_count("LinkLocalIPs", what, link_local)
    fields = [
        ("IPv4Address", wanted.address or "", _IPV4),
        ("IPv6Address", wanted.address6 or "", _IPV6),
    ]
    fields = [field for field in fields if field[1]]
    for field, text, version in (*fields, *(("LinkLocalIPs", text, 0) for text in link_local)):
        invalid = f"invalid IPAMConfig.{field} {quoted(text)} of {what}"
        try:
            address = ipaddress.ip_address(text)
        except ValueError:
            raise InvalidError(f"{invalid}: it is not an IP address") from None
        if "%" in text:
            raise InvalidError(f"{invalid}: omit the zone")
        if version and address.version != version:
            raise InvalidError(f"{invalid}: it is not an IPv{version} address")
        if not version and not address.is_link_local:
            raise InvalidError(f"{invalid}: it is not a link-local address")


def _check_count(field: str, what: str, values: Sized) -> None:
    if len(values) > ENTRIES_MAX:
        raise InvalidError(
            f"{field} of {what} has {len(values)} entries: the limit is {ENTRIES_MAX}"
        )
