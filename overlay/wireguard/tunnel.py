"""The node's end of the encrypted tunnels to the other nodes, which is a WireGuard device.

The VXLAN packets between nodes go through it. Kernels without WireGuard get the device from
the program `wireguard-go`. The device outlives the daemon, and holds the node's private key, which
is nowhere else: a new device after a reboot has a new one. The managers tell all nodes the public
keys. WireGuard itself agrees on other session keys every two minutes, and twice a day the node
changes its own key: then it has two devices for a while (see `rekeying`).

Everything here blocks, and is called in threads as in `segment`.
"""

from __future__ import annotations

import base64
import errno
import ipaddress
import re
from typing import override

import msgspec
import structlog
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)

from overlay.gwbridge.links import (
    accept_detours,
    allow_ipv6,
    delete_links,
    find_link,
    links_by_name,
    list_addresses,
)
from overlay.instance import Instance
from overlay.kernel import netns
from overlay.kernel import rtnetlink as rt
from overlay.kernel.neighbours import IPV6_MTU_MIN
from overlay.kernel.netlink import NetlinkSocket
from overlay.names import ipv6_of
from overlay.wireguard import rekeying
from overlay.wireguard.devices import change_device, create_device, find_wireguard, read_device
from overlay.wireguard.rekeying import KeyStep
from overlay.wireguard.tunnel_config import (
    TunnelPeer,
    TunnelReport,
    ask_peers,
    plan_change,
)
from proto.clock import Clock, SystemClock
from proto.errors import UnavailableError
from proto.networking.encryption import WIREGUARD_REMEDY, ClearPeers
from proto.networking.networks import (
    OverlayPeer,
    mesh_network,
    tunnel_address,
    tunnel_networks,
    tunnel_ports,
)

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# Source: wireguard.com, "Whitepaper", sec. 6.1, Reject-After-Time.
_SESSION_SECONDS = 180.0
# How often is looked whether it is time for another key, when that reads the devices.
_RENEW_SECONDS = 5.0
# What a device's alias says of it: when it was made, in seconds since boot, and whether the node
# has sent by it.
_ALIAS = re.compile(r"swarm tunnel (?P<made>-?\d+)(?P<used> used)?")


class _TunnelDevice(msgspec.Struct):
    """One device.

    Attributes:
        config: the port and peers that it was told last; None if that is not known.
        is_remade: whether it lacks the sessions that the others still use.
        awaited: the peers that are asked for an answer.
    """

    private_key: str
    made_at: float = 0.0
    was_used: bool = False
    config: tuple[int, list[TunnelPeer]] | None = None
    is_remade: bool = False
    awaited: frozenset[str] = frozenset()

    @override
    def __repr__(self) -> str:
        """Leave out the key."""
        return f"_TunnelDevice(made_at={self.made_at}, was_used={self.was_used})"


class Tunnel:
    """The WireGuard devices of one node: mostly one, and two while it changes its key.

    Attributes:
        report: what the managers are to know; without a key if the node cannot have a device.
    """

    def __init__(self, instance: Instance, clock: Clock | None = None) -> None:
        """Take the keys of the devices that an earlier daemon has left, or make one."""
        self._names = instance.tunnel_links
        self._clock = clock or SystemClock()
        self._ends: dict[int, _TunnelDevice] = {}
        self._renewed_at = -_RENEW_SECONDS
        # Whether `ensure` has yet to carry out a step of a change of the key.
        self._has_begun = False
        kind = find_wireguard()
        self.report = TunnelReport(is_slow=kind == "program")
        if kind is None:
            return
        # Not from /sys, which may be that of another network namespace.
        with NetlinkSocket() as route:
            links = links_by_name(route)
        for slot, name in enumerate(self._names):
            if name in links and (key := read_device(name).private_key):
                self._ends[slot] = _found(key, links[name].alias, slot)
        if not any(end.was_used for end in self._ends.values()):
            self._ends = {0: _TunnelDevice(_new_key(), was_used=True)}
        self._note_keys()

    @property
    def _current(self) -> int:
        return rekeying.current_of(self._described())

    def _described(self, *, has_handshakes: bool = False) -> dict[int, rekeying.End]:
        return {
            slot: rekeying.End(
                made_at=end.made_at,
                was_used=end.was_used,
                handshakes=read_device(self._names[slot]).handshakes if has_handshakes else {},
            )
            for slot, end in self._ends.items()
        }

    def _note_keys(self) -> None:
        current = self._current
        spare = self._ends.get(1 - current)
        self.report = msgspec.structs.replace(
            self.report,
            key=_public_key(self._ends[current].private_key),
            slot=current,
            spare="" if spare is None else _public_key(spare.private_key),
        )

    def note_clear_peers(self, clear_peers: ClearPeers) -> None:
        """Add to the report to whom the node sends clear text, if it can have tunnels at all."""
        if self.report.key:
            self.report = msgspec.structs.replace(self.report, clear_peers=clear_peers)

    def check(self) -> None:
        """Refuse if this node can have no tunnels.

        Raises:
            UnavailableError: the machine lacks WireGuard; the message names the remedy.
        """
        if not self.report.key:
            raise UnavailableError(
                f"this node does not support encrypted networks: {WIREGUARD_REMEDY}"
            )

    def is_up(self, home: int) -> bool:
        """Tell whether the devices are there and complete; they go with `wireguard-go`."""
        netns.enter_namespace(home)
        with NetlinkSocket() as route:
            links = [find_link(route, self._names[slot]) for slot in self._ends]
        return all(link is not None and link.is_up for link in links)

    def renew(self, home: int, known: tuple[str, str]) -> bool:
        """Take the next step of a change of the key, if it is time for one.

        There is none before the managers know of the former one. Otherwise another node, to which
        a new key is shown, could report it as its own; and nodes would send to an end that is gone.

        Args:
            home: descriptor of the node's own network namespace.
            known: the keys by which the managers know this node, the one in use first.

        Returns:
            Whether `ensure` has to be called for it.

        Raises:
            OSError, RuntimeFailedError: the kernel or wireguard-go refused.
        """
        if self._has_begun:
            return True
        now = self._clock.monotonic()
        is_young = now - self._ends[self._current].made_at < rekeying.KEY_SECONDS
        if (len(self._ends) == 1 and is_young) or now - self._renewed_at < _RENEW_SECONDS:
            return False
        self._renewed_at = now
        if (self.report.key, self.report.spare) != known:
            return False
        netns.enter_namespace(home)
        ends, wall = self._described(has_handshakes=True), self._clock.wall()
        step, other = rekeying.next_step(ends, now=now, wall=wall), 1 - self._current
        if step is KeyStep.NOTHING:
            return self._await(other, rekeying.awaited(ends, wall=wall))
        if step is KeyStep.MAKE:
            self._ends[other] = _TunnelDevice(_new_key(), made_at=now)
        elif step is KeyStep.USE:
            self._ends[other].was_used = True
            self._ends[other].awaited = frozenset()
        else:
            del self._ends[other]
        self._has_begun = True
        self._note_keys()
        log.info("tunnel_key_changes", step=step.value, link=self._names[other])
        return True

    def _await(self, slot: int, peers: frozenset[str]) -> bool:
        """Note which peers the new end has to ask for an answer; tell whether others than before.

        They may not know the new key yet, or a firewall keeps its port closed.
        """
        end = self._ends.get(slot)
        if end is None or end.awaited == peers:
            return False
        end.awaited = peers
        self._has_begun = True
        if peers:
            log.info("tunnel_key_awaits_peers", link=self._names[slot], peers=len(peers))
        return True

    def list_sessions(self, home: int) -> set[str]:
        """Return the keys of the peers with which the device in use has a session.

        Raises:
            OSError, RuntimeFailedError: the kernel or wireguard-go refused.
        """
        netns.enter_namespace(home)
        handshakes = read_device(self._names[self._current]).handshakes
        now = self._clock.wall()
        return {key for key, at in handshakes.items() if at and now - at < _SESSION_SECONDS}

    def ensure(
        self,
        home: int,
        own: OverlayPeer,
        *,
        data_path_port: int,
        mtu: int,
        peers: tuple[TunnelPeer, ...],
    ) -> None:
        """Make the devices that are missing, and give them exactly these peers.

        Args:
            home: descriptor of the node's own network namespace.
            own: this node, from whose address on the mesh those in the tunnels follow.
            data_path_port: the cluster's.
            mtu: the largest packet that fits into the tunnels.
            peers: the other nodes.

        Raises:
            OSError, RuntimeFailedError: the kernel or a program refused.
        """
        is_ipv6 = ":" in own.address
        mtu = max(mtu, IPV6_MTU_MIN) if is_ipv6 else mtu
        netns.enter_namespace(home)
        with NetlinkSocket() as route:
            links = links_by_name(route)
            # A daemon was killed while it made them, and wireguard-go does not come back well.
            gone = [
                name
                for slot, name in enumerate(self._names)
                if name in links and (slot not in self._ends or not links[name].is_up)
            ]
            delete_links(route, gone)
            for slot, end in self._ends.items():
                if self._names[slot] in gone or self._names[slot] not in links:
                    create_device(route, self._names[slot])
                    log.info("tunnel_device_created", link=self._names[slot])
                    # One that is made again keeps its key and its age: the newest is in use.
                    end.made_at = end.made_at or self._clock.monotonic()
                    end.is_remade |= end.was_used and bool(end.config)
                    end.config = None
            links = links_by_name(route)
            for slot in self._ends:
                inside = tunnel_address(own.mesh_address, data_path_port, slot)
                text = f"{inside}/{_lengths(data_path_port)[slot]}"
                interfaces = _list_interfaces(text, is_ipv6=is_ipv6)
                self._complete(route, links[self._names[slot]], slot, interfaces, mtu)
            self._lead(route, links, data_path_port, is_ipv6=is_ipv6)
        for slot in self._ends:
            self._configure(slot, tunnel_ports(data_path_port)[slot], peers)
        self._has_begun = False

    def _complete(
        self, route: NetlinkSocket, link: rt.Link, slot: int, wanted: list[rt.Interface], mtu: int
    ) -> None:
        """Give a device what it lacks; a daemon may have been killed while it made it."""
        end = self._ends[slot]
        if link.mtu != mtu:
            route.request(rt.set_mtu(link.index, mtu))
        if len(wanted) > 1:
            allow_ipv6(link.name)
        present = [
            address.interface
            for interface in wanted
            for address in list_addresses(route, interface.version)
            if address.index == link.index and not address.interface.is_link_local
        ]
        changes = [rt.delete_address(link.index, old) for old in present if old not in wanted]
        changes += [rt.add_address(link.index, new) for new in wanted if new not in present]
        if not link.is_up:
            accept_detours(link.name)
            changes.append(rt.bring_up(link.index))
        alias = f"swarm tunnel {end.made_at:.0f}{' used' * end.was_used}"
        if link.alias != alias:
            changes.append(rt.set_alias(link.name, alias))
        if changes:
            route.request(*changes)

    def _lead(
        self, route: NetlinkSocket, links: dict[str, rt.Link], data_path_port: int, *, is_ipv6: bool
    ) -> None:
        """Lead packets for other nodes into the device in use.

        The address of the first one brings a route to all nodes. The second has two routes to half
        of them each, which count more while they exist. The kernel takes a packet's source from its
        route, so that each packet fits its device at every moment.
        """
        second = links.get(self._names[1])
        if second is None or 1 not in self._ends:
            return
        change = rt.add_route if self._current == 1 else rt.delete_route
        networks = [
            interface.network
            for half in tunnel_networks(data_path_port)
            for interface in _list_interfaces(str(half), is_ipv6=is_ipv6)
        ]
        for error in route.attempt([change(network, second.index) for network in networks]):
            if error.errno != errno.ESRCH:  # It was not there.
                raise error

    def _configure(self, slot: int, port: int, peers: tuple[TunnelPeer, ...]) -> None:
        name, end = self._names[slot], self._ends[slot]
        wanted = ask_peers(peers, end.awaited, is_in_use=slot == self._current)
        if end.is_remade:
            # The others would notice only after 15 s, so it asks all for new sessions, once.
            everybody = ask_peers(peers, {peer.key for peer in peers}, is_in_use=False)
            change_device(name, plan_change(read_device(name), end.private_key, port, everybody))
            end.is_remade = False
        if (port, wanted) != end.config:
            change_device(name, plan_change(read_device(name), end.private_key, port, wanted))
            end.config = (port, wanted)

    def remove(self, home: int) -> None:
        """Remove the devices, which ends the programs behind them, and their keys.

        If the node joins again, the managers still know the former member with the former key.
        """
        netns.enter_namespace(home)
        with NetlinkSocket() as route:
            delete_links(route, [name for name in self._names if name in links_by_name(route)])
        if self.report.key:
            self._ends = {0: _TunnelDevice(_new_key(), was_used=True)}
            self._note_keys()
            self.note_clear_peers(None)


def _found(private_key: str, alias: str, slot: int) -> _TunnelDevice:
    """Describe a device that an earlier daemon has left; older ones gave the first no alias."""
    said = _ALIAS.fullmatch(alias)
    if said is None:
        return _TunnelDevice(private_key, was_used=slot == 0)
    return _TunnelDevice(private_key, float(said["made"]), was_used=said["used"] is not None)


def _list_interfaces(text: str, *, is_ipv6: bool) -> list[rt.Interface]:
    """Return an address inside the tunnels, and its twin if the nodes use IPv6."""
    interface = ipaddress.IPv4Interface(text)
    return [interface, ipv6_of(interface)] if is_ipv6 else [interface]


def _lengths(data_path_port: int) -> tuple[int, int]:
    """Return the lengths of the prefixes with which the devices have their addresses."""
    return mesh_network(data_path_port).prefixlen + 1, 32


def _new_key() -> str:
    made = X25519PrivateKey.generate()
    raw = made.private_bytes(Encoding.Raw, PrivateFormat.Raw, NoEncryption())
    return base64.b64encode(raw).decode()


def _public_key(private_key: str) -> str:
    private = X25519PrivateKey.from_private_bytes(base64.b64decode(private_key))
    public = private.public_key().public_bytes(Encoding.Raw, PublicFormat.Raw)
    return base64.b64encode(public).decode()
