"""Decides which addresses a node has after its machine or its operator has changed them. Pure.

A node follows the interface on which its address was alone, and never takes an address of another
interface: that may be a public one, while a VPN is not up yet. Until then it keeps its address.

A state directory that was copied to another machine looks the same at first: in both cases the
machine does not have the node's address. `copies` distinguishes the two.
"""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address

from msgspec.structs import replace

from engine.interfaces.backend import InitRequest, RejoinRequest
from node.host.addresses import (
    LISTEN_DEFAULT,
    InterfaceAddress,
    resolve_advertise,
    resolve_data_path,
    resolve_listen,
)
from node.stored.identity import Anchor, Identity
from proto.errors import InvalidError
from proto.parsing.address import join_port, split_port

type Machine = Sequence[InterfaceAddress]


def is_own(advertise_addr: str, machine: Machine) -> bool:
    """Tell whether the advertised address belongs to this machine; behind a NAT it does not."""
    host = split_port(advertise_addr, "address")[0]
    return any(address.address == host for address in machine)


def has_moved(identity: Identity, machine: Machine) -> bool:
    """Tell whether the node advertises an address that its machine had, and does not have now."""
    return identity.is_own_address and not is_own(identity.advertise_addr, machine)


def find_lost(identity: Identity, machine: Machine) -> str:
    """Return an address for which the node waits; "" if there is none."""
    if has_moved(identity, machine):
        return split_port(identity.advertise_addr, "address")[0]
    is_there = any(own.address == identity.data_path_addr for own in machine)
    return "" if is_there or identity.data_path_anchor is None else identity.data_path_addr


def locate(identity: Identity, machine: Machine, default: str) -> Identity:
    """Return the identity with the addresses that follow from the machine's, and their anchors.

    Args:
        identity: the node's.
        machine: the machine's addresses.
        default: the setting `default-advertise-addr`. It replaces a lost address only if the
            operator has changed it since that address was chosen.
    """
    old, port = split_port(identity.advertise_addr, "address")
    host, anchor = old, identity.anchor
    if default and has_moved(identity, machine) and (anchor is None or anchor.default != default):
        name = split_port(default, "default-advertise-addr")[0]
        named = [own.address for own in machine if name in {own.interface, own.address}]
        named = [address for address in named if (":" in address) is (":" in old)]
        if len(named) == 1:
            host, anchor = named[0], None
    host, anchor = _follow(host, anchor, machine, default)
    data_path, data_path_anchor = _follow(
        identity.data_path_addr, identity.data_path_anchor, machine, ""
    )
    return replace(
        _advertise(identity, join_port(host, port)),
        is_own_address=identity.is_own_address or anchor is not None,
        anchor=anchor,
        data_path_addr=data_path,
        data_path_anchor=data_path_anchor,
    )


def change_addresses(
    identity: Identity, request: InitRequest | RejoinRequest, machine: Machine
) -> Identity:
    """Return the identity with the addresses that an operator has given; the others stay.

    Clients of `init` send the default listen address if the user gave none, so it changes nothing.

    Raises:
        InvalidError: an address cannot be read, or the node could not work with it.
    """
    listen = identity.listen_addr
    if request.listen_addr not in {"", LISTEN_DEFAULT if isinstance(request, InitRequest) else ""}:
        listen = resolve_listen(request.listen_addr, machine)
    advertise = identity.advertise_addr
    if request.advertise_addr:
        advertise = resolve_advertise(request.advertise_addr, listen, machine)
    elif listen != identity.listen_addr:
        host, port = split_port(listen, "listen address")
        if host in {"0.0.0.0", "::"} or not identity.is_own_address:  # noqa: S104 -- read only
            host = split_port(advertise, "advertise address")[0]
        advertise = join_port(host, port)
    changed = replace(identity, listen_addr=listen)
    if request.advertise_addr or advertise != identity.advertise_addr:
        is_own_address = is_own(advertise, machine)
        changed = replace(
            _advertise(changed, advertise) if is_own_address else changed,
            advertise_addr=advertise,
            is_own_address=is_own_address,
            is_chosen=identity.is_chosen or bool(request.advertise_addr),
            anchor=None,
        )
    if data_path := resolve_data_path(request.data_path_addr, machine):
        changed = replace(changed, data_path_addr=data_path, data_path_anchor=None)
    _check_listening(identity, changed, machine)
    if isinstance(request, RejoinRequest):
        _check_reachable(identity, changed)
    return changed


def _check_listening(old: Identity, new: Identity, machine: Machine) -> None:
    """Refuse an address on which a manager could not open its ports."""
    address = _parse_host(new.listen_addr)
    is_possible = address.is_unspecified or address.is_loopback or is_own(new.listen_addr, machine)
    if new.listen_addr != old.listen_addr and not is_possible:
        raise InvalidError(f"cannot listen on {address}: this machine does not have that address")


def _check_reachable(old: Identity, new: Identity) -> None:
    """Refuse addresses that would cut a node off from the others."""
    for before, after in zip(_list_hosts(old), _list_hosts(new), strict=True):
        if after.is_loopback and not before.is_loopback:
            raise InvalidError(f"other nodes cannot reach {after}: use an address of a network")
    before, after = _list_hosts(old)[-1], _list_hosts(new)[-1]
    if after.version != before.version:
        raise InvalidError(
            f"this node's container traffic uses IPv{before.version}, as that of all nodes must: "
            f"add --data-path-addr with an IPv{before.version} address, or leave and join again"
        )


def _list_hosts(identity: Identity) -> tuple[IPv4Address | IPv6Address, ...]:
    """Return the addresses for listening, for other daemons, and for container traffic."""
    advertised = _parse_host(identity.advertise_addr)
    data_path = ip_address(identity.data_path_addr or advertised)
    return _parse_host(identity.listen_addr), advertised, data_path


def _parse_host(address: str) -> IPv4Address | IPv6Address:
    return ip_address(split_port(address, "address")[0])


def _advertise(identity: Identity, advertise_addr: str) -> Identity:
    """Advertise an address of the machine, and listen on it if the node listened on the old one."""
    listen, port = split_port(identity.listen_addr, "address")
    if listen != split_port(identity.advertise_addr, "address")[0]:
        return replace(identity, advertise_addr=advertise_addr)
    listen_addr = join_port(split_port(advertise_addr, "address")[0], port)
    return replace(identity, advertise_addr=advertise_addr, listen_addr=listen_addr)


def _follow(
    address: str, anchor: Anchor | None, machine: Machine, default: str
) -> tuple[str, Anchor | None]:
    """Return what takes the place of an address, and its anchor once the machine has had it."""
    interfaces = {own.address: own.interface for own in machine}

    def list_on(interface: str) -> list[str]:
        found = (own.address for own in machine if own.interface == interface)
        return [other for other in found if (":" in other) is (":" in address)]

    if anchor is None:
        if address not in interfaces:
            return address, None
        is_alone = len(list_on(interfaces[address])) == 1
        return address, Anchor(address, interfaces[address] if is_alone else "", default)
    if anchor.address in interfaces:
        return anchor.address, anchor
    successors = list_on(anchor.interface)
    is_replaced = address not in interfaces and len(successors) == 1
    return successors[0] if is_replaced else address, anchor
