"""Links of containers on networks of the drivers macvlan and ipvlan, and what they stand on.

Such a link is in the container's own namespace, on top of a link of the node: nothing of ours is in
between. What lies in a container's namespace can be changed by it, so aliases there only tell
whether a link is complete, never whose it is.

Everything here blocks for some milliseconds. What enters a namespace is called in threads that end
afterwards (see `netns.in_new_thread`).
"""

from __future__ import annotations

import errno
from collections.abc import Collection, Iterable
from pathlib import Path

import structlog

from overlay import names
from overlay.gwbridge.links import delete_links, has_link_kind, index_of, links_by_name
from overlay.instance import Instance
from overlay.kernel import netns
from overlay.kernel import rtnetlink as rt
from overlay.kernel.netlink import NetlinkError, NetlinkSocket
from overlay.macvlan import parents
from proto.errors import ConflictError, InvalidError, SwarmError, reason_of
from proto.ids import NetworkID
from proto.networking.networks import OverlayNetwork, ParentLink
from proto.objects import NetworkSpec

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


def supported_drivers() -> tuple[str, ...]:
    """Return which of the drivers macvlan and ipvlan the kernel has, in the order of names."""
    return tuple(sorted(filter(has_link_kind, parents.MODES)))


def check_driver(driver: str) -> None:
    """Refuse a driver that this node's kernel does not have.

    Raises:
        InvalidError: naming those that it has.
    """
    supported = supported_drivers()
    if driver not in supported:
        there_are = ", ".join(("bridge", *supported))
        raise InvalidError(
            f"this node's kernel does not support {driver} (CONFIG_{driver.upper()}): use one of "
            f"the drivers {there_are}"
        )


def own_addresses() -> frozenset[str]:
    """Return this node's addresses, which no container on a network outside may have. This blocks.

    Raises:
        OSError: the kernel refused.
    """
    with NetlinkSocket() as route:
        found = [rt.parse_address(body).interface.ip for body in route.dump(rt.list_addresses())]
        found6 = [rt.parse_address6(body).interface.ip for body in route.dump(rt.list_addresses6())]
    return frozenset(map(str, (*found, *found6)))


class ParentLinks:
    """The parent links of one daemon's networks, in the node's own namespace.

    Args:
        instance: the daemon's.
        home: a descriptor of the node's namespace; None: the thread's, which is then not changed.
    """

    def __init__(self, instance: Instance, home: int | None = None) -> None:
        """Change nothing yet."""
        self._instance = instance
        self._home = home
        # Those that are missing now, each said once.
        self._missing: frozenset[str] = frozenset()
        # Whether the kernel has none of ours.
        self._is_clean = False

    def claim_for(self, spec: NetworkSpec, network_id: NetworkID) -> None:
        """Make the parent link of a new network, if it has one that is missing; see `claim`."""
        parent = parents.parent_link(spec, network_id)
        if parent is not None:
            check_driver(parent.driver)
            self.claim(parent)

    def claim(self, parent: ParentLink) -> None:
        """Make a parent link, if it is missing and can be made.

        Raises:
            ConflictError: it does not exist.
            InvalidError: the kernel lacks that kind of link.
            OSError: the kernel refused.
        """
        with self._socket() as route:
            change = parents.claim(self._instance, parent.name, links_by_name(route))
            if change is not None:
                _carry_out(change, route)
        self._missing -= {parent.name}
        self._is_clean = False

    def has(self, network: OverlayNetwork) -> bool:
        """Tell whether a network's parent link exists, if it needs one."""
        return network.parent is None or network.parent.name not in self._missing

    def follow(self, networks: Iterable[OverlayNetwork]) -> None:
        """Have exactly the parent links that these networks need; what cannot be made is logged."""
        wanted = {one.parent.name: one.parent for one in networks if one.parent is not None}
        if not wanted and self._is_clean:
            return
        known, missing = self._missing, set()
        for name, parent in sorted(wanted.items()):
            try:
                self.claim(parent)
            except (OSError, SwarmError) as error:
                missing.add(name)
                if name not in known:
                    log.warning("parent_link_missing", link=name, reason=reason_of(error))
        self._missing = frozenset(missing)
        self._release(wanted.keys())
        self._is_clean = not wanted

    def remove(self) -> None:
        """Remove those that nobody else uses.

        Raises:
            OSError: the kernel refused.
        """
        self._release(())

    def _release(self, wanted: Collection[str]) -> None:
        with self._socket() as route:
            for change in parents.release(self._instance, wanted, links_by_name(route)):
                _carry_out(change, route)

    def _socket(self) -> NetlinkSocket:
        if self._home is not None:
            netns.enter_namespace(self._home)
        return NetlinkSocket()


def connect(
    place: names.Place, parent: ParentLink, inside: NetlinkSocket, own: int, home: int
) -> None:
    """Make a container's link on top of a parent link, down and without IP addresses.

    Args:
        place: names the link, and has its MAC address.
        parent: the parent link.
        inside: a socket of the container's namespace.
        own: a descriptor of the container's namespace.
        home: a descriptor of the node's namespace, where the thread is afterwards.

    Raises:
        ConflictError: the parent link is gone, or cannot have another link on top of it.
        InvalidError: the kernel lacks that kind of link.
        OSError: the kernel refused.
    """
    name, mac = names.inner_name(place), place.link_address
    netns.enter_namespace(home)
    with NetlinkSocket() as host:
        known = links_by_name(host).get(parent.name)
        if known is None:
            raise ConflictError(
                f"parent interface {parent.name} no longer exists on this node: restore it, or "
                "recreate the network with another parent"
            )
        if parent.driver == "ipvlan":
            message = rt.create_ipvlan(name, parent.mode, parent=known.index, namespace=own)
        else:
            message = rt.create_macvlan(
                name, parent.mode, parent=known.index, namespace=own, mac=mac
            )
        try:
            host.request(message)
        except NetlinkError as error:
            if error.errno in {errno.EBUSY, errno.EINVAL}:
                raise ConflictError(_occupied(parent)) from error
            if error.errno == errno.EOPNOTSUPP:
                check_driver(parent.driver)
            raise
    if parent.mode == parents.PASSTHRU:
        # It begins with the address of its parent, which takes over the one that is set here.
        inside.request(rt.set_mac(index_of(inside, name), mac))


def refuse_taken(error: NetlinkError, parent: ParentLink, mac: str) -> None:
    """Say why a container's new link cannot be brought up, if another one has its MAC address.

    Raises:
        ConflictError: that is so.
    """
    if error.errno == errno.EADDRINUSE:
        raise ConflictError(
            f"another container on parent interface {parent.name} has the MAC address {mac}: "
            "choose another one"
        ) from error


def disconnect(netns_path: str, place: names.Place) -> None:
    """Remove a container's link, if it exists.

    Raises:
        OSError: the kernel refused.
    """
    try:
        netns.enter_namespace(Path(netns_path))
    except FileNotFoundError:
        return  # The link went with the namespace.
    with NetlinkSocket() as inside:
        name = names.inner_name(place)
        link = links_by_name(inside).get(name)
        if link is not None and link.kind in parents.MODES:
            delete_links(inside, [name])


def is_connected(netns_path: str, place: names.Place) -> bool:
    """Tell whether a container has a link that is complete; also if the container is gone."""
    try:
        netns.enter_namespace(Path(netns_path))
    except FileNotFoundError:
        return True
    with NetlinkSocket() as inside:
        link = links_by_name(inside).get(names.inner_name(place))
        return link is not None and is_complete(link, place)


def is_complete(link: rt.Link, place: names.Place) -> bool:
    """Tell whether a link has all that belongs to a container's place."""
    return link.kind in parents.MODES and link.alias == names.endpoint_alias(place)


def _occupied(parent: ParentLink) -> str:
    if parent.mode == parents.PASSTHRU:
        return (
            f"parent interface {parent.name} already has a container in passthru mode, which "
            "allows only one: disconnect that container first"
        )
    return (
        f"parent interface {parent.name} cannot have {parent.driver} interfaces: it is a bridge "
        "port, or another container uses it in passthru mode or with another driver"
    )


def _carry_out(change: parents.Change, route: NetlinkSocket) -> None:
    match change:
        case parents.NoteUsers(name, alias):
            route.request(rt.set_alias(name, alias), rt.bring_up(index_of(route, name)))
        case parents.RemoveParent(name):
            delete_links(route, [name])
        case parents.MakeParent(name, vlan, alias):
            _make(name, vlan, route)
            route.request(rt.set_alias(name, alias), rt.bring_up(index_of(route, name)))


def _make(name: str, vlan: parents.Vlan | None, route: NetlinkSocket) -> None:
    if vlan is None:
        route.request(rt.create_bridge(name, ""))
        return
    try:
        route.request(rt.create_vlan(name, vlan.number, parent=index_of(route, vlan.link)))
    except NetlinkError as error:
        if error.errno == errno.EOPNOTSUPP:
            raise InvalidError(
                f"this node's kernel does not support VLANs (CONFIG_VLAN_8021Q), so {name} cannot "
                f"be created: use {vlan.link} itself, or another interface"
            ) from error
        raise
