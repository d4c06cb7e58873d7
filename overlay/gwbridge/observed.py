"""The state of the kernel and the run directory, on which `operations` bases its plan.

Pure values and questions about them; `links.observe` fills them in.
"""

from __future__ import annotations

import ipaddress

import msgspec

from overlay import names
from overlay.gwbridge.rules import TableState
from overlay.instance import Instance, is_node_link
from overlay.kernel.rtnetlink import DELETED_GROUP, LINK_GROUP, Address, Link, Route


class Observed(msgspec.Struct, frozen=True, kw_only=True):
    """The state at one moment.

    Attributes:
        instance: the daemon whose things are looked at.
        namespaces: names of files in the run directory that look like ours; True when a namespace
            is mounted there.
        avoided: networks that the bridge must not have, besides those that are in use here.
        settings: the values of `desired.kernel_settings` that exist now, by path.
    """

    instance: Instance = Instance()
    links: tuple[Link, ...] = ()
    addresses: tuple[Address, ...] = ()
    routes: tuple[Route, ...] = ()
    namespaces: dict[str, bool] = {}
    settings: dict[str, str] = {}
    table: TableState = TableState()
    avoided: tuple[ipaddress.IPv4Network, ...] = ()

    @property
    def bridge(self) -> Link | None:
        """The link that has the bridge's name, whoever made it."""
        return next((link for link in self.links if link.name == self.instance.bridge), None)

    @property
    def has_our_bridge(self) -> bool:
        """Whether the bridge is the one that this daemon made, half-made or finished."""
        link = self.bridge
        return (
            link is not None
            and link.kind == "bridge"
            and (
                link.alias == self.instance.bridge_alias
                or (not link.alias and link.group == LINK_GROUP)
            )
        )

    @property
    def container_links(self) -> tuple[Link, ...]:
        """The host sides of our containers' pairs, half-made or finished.

        A half-made one has no alias yet, but is a port of its daemon's bridge from the beginning.
        """
        elsewhere = {
            link.index
            for link in self.links
            if is_node_link(link.name) and link.name != self.instance.bridge
        }
        return tuple(
            link
            for link in self.links
            if link.kind == "veth"
            and names.is_link_name(link.name)
            and (
                names.parse_link_alias(self.instance, link.alias) is not None
                or (
                    not link.alias
                    and link.group in {LINK_GROUP, DELETED_GROUP}
                    and link.master not in elsewhere
                )
            )
        )

    @property
    def bridge_interfaces(self) -> tuple[ipaddress.IPv4Interface, ...]:
        """The addresses of that link."""
        bridge = self.bridge
        if bridge is None:
            return ()
        return tuple(item.interface for item in self.addresses if item.index == bridge.index)

    @property
    def occupied(self) -> tuple[ipaddress.IPv4Network, ...]:
        """Networks that other programs on the node use."""
        bridge = self.bridge
        own = None if bridge is None else bridge.index
        networks = [item.interface.network for item in self.addresses if item.index != own]
        networks += [route.network for route in self.routes if route.index != own]
        return (*networks, *self.avoided)
