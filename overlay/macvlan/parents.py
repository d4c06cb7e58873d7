"""Parent links of macvlan and ipvlan networks: which link it is, and which links we make. Pure.

A network names one of the node's links (`-o parent=eth0`). If the name is that of a VLAN which the
node does not have (`eth0.50`), we make it. A network that names none has a bridge without ports,
where its containers are among themselves. The alias of a link that we have made lists who uses it,
since a daemon has networks of its users and of its swarm, and several daemons may share a node: the
last one removes it.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Collection, Mapping
from typing import Literal, cast

import msgspec

from overlay.instance import Instance
from overlay.kernel.rtnetlink import IPVLAN_MODES, LINK_GROUP, MACVLAN_MODES, IPAddress, Link
from overlay.names import LINK_NAME_LENGTH_MAX
from proto.errors import ConflictError, InvalidError
from proto.ids import NetworkID
from proto.networking.networks import OverlayNetwork, ParentLink
from proto.objects import NetworkSpec
from proto.text import quoted, whole_number

OPTION_PARENT = "parent"
PASSTHRU = "passthru"
MODES: Mapping[str, Mapping[str, int]] = {"macvlan": MACVLAN_MODES, "ipvlan": IPVLAN_MODES}
"""The drivers whose networks have a parent link, with their modes; the first one is the default."""

_PREFIX = "dm-"
_ID_CHARACTERS = 12
_LINK = re.compile(rf"[^\s/:]{{1,{LINK_NAME_LENGTH_MAX}}}")
_ALIAS = re.compile(r"swarm parent of ([0-9a-z-]+(?: [0-9a-z-]+)*)")
_DEFAULT = "-"
_VLAN_MAX = 4094


class Vlan(msgspec.Struct, frozen=True):
    """A VLAN of another link, as its name says: `eth0.50`."""

    link: str
    number: int


class MakeParent(msgspec.Struct, frozen=True):
    """Make a parent link: a VLAN, or a bridge without ports."""

    name: str
    vlan: Vlan | None
    alias: str


class NoteUsers(msgspec.Struct, frozen=True):
    """Write who uses a parent link, and bring it up."""

    name: str
    alias: str


class RemoveParent(msgspec.Struct, frozen=True):
    """Remove a parent link that we have made."""

    name: str


Change = MakeParent | NoteUsers | RemoveParent


def parent_link(spec: NetworkSpec, network_id: NetworkID) -> ParentLink | None:
    """Return the parent link that a network's options name; None with another driver.

    Raises:
        InvalidError: an option is not valid.
    """
    modes = MODES.get(spec.driver)
    if modes is None:
        return None
    driver, default = spec.driver, next(iter(modes))
    mode = spec.options.get(f"{driver}_mode") or default
    if mode not in modes:
        raise InvalidError(
            f"requested {driver} mode {quoted(mode)} is not valid, {default!r} mode is the "
            f"{driver} driver default; valid modes are {', '.join(modes)}"
        )
    name = spec.options.get(OPTION_PARENT, "")
    if name == "lo":
        raise InvalidError(f"loopback interface is not a valid {driver} parent link")
    if name and (not _LINK.fullmatch(name) or name in {".", ".."}):
        raise InvalidError(f"parent {quoted(name)} is not a valid interface name")
    return ParentLink(
        driver=cast("Literal['macvlan', 'ipvlan']", driver),
        name=name or _PREFIX + network_id[:_ID_CHARACTERS],
        mode=mode,
    )


def refuse_shared(own: ParentLink, others: Mapping[str, ParentLink]) -> None:
    """Refuse a parent link that another network needs for itself, or that this one would take.

    Args:
        own: the new network's.
        others: those of other networks, by the networks' names.

    Raises:
        ConflictError: naming the other network.
    """
    for name, other in others.items():
        if other.name != own.name:
            continue
        if other.driver != own.driver:
            raise ConflictError(
                f"parent interface {own.name} is in use by {other.driver} network {name}: an "
                "interface cannot be used by both drivers, so use another parent or the driver "
                f"{other.driver}"
            )
        if PASSTHRU in {own.mode, other.mode}:
            raise ConflictError(
                f"{own.driver} network {name} is already using parent interface "
                f"{own.name}{' in mode passthru' if other.mode == PASSTHRU else ''}: passthru "
                "mode requires exclusive use of it"
            )


def gateways_of(network: OverlayNetwork) -> tuple[IPAddress, ...]:
    """Return where containers send what is not for their own network with a parent link.

    Nobody is asked for the gateway's address in the mode l3 of ipvlan: the node routes packets.
    """
    parent = network.parent
    if parent is not None and parent.mode.startswith("l3"):
        return tuple(ipaddress.ip_network(one.cidr)[1] for one in network.subnets)
    return tuple(ipaddress.ip_address(one.gateway) for one in network.subnets if one.gateway)


def claim(instance: Instance, name: str, links: Mapping[str, Link]) -> Change | None:
    """Return what is to do so that a parent link is there, and stays as long as we need it.

    Args:
        instance: whose networks need it.
        name: the parent link's.
        links: the node's links by name.

    Raises:
        ConflictError: the link does not exist, and we cannot make it.
    """
    own = instance.suffix or _DEFAULT
    if name not in links:
        return MakeParent(name, _vlan_of(name, links), _alias({own}))
    link = links[name]
    users = users_of(link)
    is_ours = bool(users) or _is_half_made(link)
    return NoteUsers(name, _alias(users | {own})) if is_ours and own not in users else None


def release(
    instance: Instance, wanted: Collection[str], links: Mapping[str, Link]
) -> tuple[Change, ...]:
    """Return what is to do with the parent links that we have made and do not need any more."""
    own = instance.suffix or _DEFAULT
    found: list[Change] = []
    for name, link in sorted(links.items()):
        users = users_of(link)
        if name not in wanted and (own in users or _is_half_made(link)):
            left = users - {own}
            found.append(NoteUsers(name, _alias(left)) if left else RemoveParent(name))
    return tuple(found)


def users_of(link: Link) -> frozenset[str]:
    """Return who uses a parent link that we have made; nobody if it is not ours."""
    match = _ALIAS.fullmatch(link.alias)
    return frozenset(match[1].split()) if match else frozenset()


def _is_half_made(link: Link) -> bool:
    """Tell whether a daemon was killed before it wrote who uses a parent link."""
    is_parent = link.kind == "vlan" or link.name.startswith(_PREFIX)
    return is_parent and link.group == LINK_GROUP and not link.alias


def _alias(users: Collection[str]) -> str:
    return f"swarm parent of {' '.join(sorted(users))}"


def _vlan_of(name: str, links: Mapping[str, Link]) -> Vlan | None:
    """Return which VLAN a missing parent link is; None for a network's own bridge."""
    if name.startswith(_PREFIX):
        return None
    link, dot, text = name.rpartition(".")
    if not dot or link not in links:
        raise ConflictError(
            f'parent interface {link or name} was not found on this node: use one that "ip link" '
            "lists, or a VLAN of it, such as eth0.50"
        )
    number = whole_number(text)
    if number is None or not 1 <= number <= _VLAN_MAX:
        raise ConflictError(
            f"parent interface {name} was not found on this node, and is not a VLAN of {link}: "
            f"use {link}.NUMBER with a number from 1 to {_VLAN_MAX}"
        )
    return Vlan(link, number)
