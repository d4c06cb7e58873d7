"""Reads and changes links, addresses and namespaces of the kernel.

Everything here blocks for up to some milliseconds, and is called in separate threads (see
`netns.in_new_thread`). `operations` and `node` decide what to do.
"""

from __future__ import annotations

import contextlib
import errno
import ipaddress
import os
import socket
import threading
import time
from collections.abc import Callable, Collection, Container, Sequence
from concurrent.futures import Future, wait
from pathlib import Path
from typing import assert_never

import msgspec

from overlay import names
from overlay.gwbridge import operations
from overlay.gwbridge.desired import kernel_settings
from overlay.gwbridge.observed import Observed
from overlay.gwbridge.rules import TableState
from overlay.instance import Instance, described, directory_of
from overlay.kernel import conntrack, neighbours, netns
from overlay.kernel import rtnetlink as rt
from overlay.kernel.netlink import NetlinkError, NetlinkSocket
from overlay.kernel.nft import Nft, closing_soon
from proto.errors import RuntimeFailedError
from proto.ids import ContainerID

# Changes by other programs are noticed and repaired within this time.
CHECK_SECONDS = 3.0
_SYSCTL = Path("/proc/sys")
_IPV4 = _SYSCTL / "net/ipv4/conf"
_IPV6 = _SYSCTL / "net/ipv6/conf"
_NO_IPV6 = _IPV6 / "all/disable_ipv6"
_TRACKED = _SYSCTL / "net/netfilter/nf_conntrack_count"
_CLOSE_WAIT = _SYSCTL / "net/netfilter/nf_conntrack_tcp_timeout_close_wait"
# Source: kube-proxy's default of --conntrack-tcp-timeout-close-wait.
HALF_CLOSED_SECONDS = 3600
_DIRECTORY_MODE = 0o700
# Half a second in all; after that the attachment counts nevertheless.
_CARRIER_ATTEMPTS_MAX = 500
_CARRIER_PAUSE_SECONDS = 0.001


class Wiring(msgspec.Struct, frozen=True, kw_only=True):
    """The attachment that `build` creates for one container."""

    instance: Instance
    owner: names.Owner
    namespace: Path
    gateway: ipaddress.IPv4Address
    bridge_index: int
    is_filtered: bool = False
    interface: str = ""
    is_hairpin: bool = False


def observe(instance: Instance, run: Path, table: TableState) -> Observed:
    """Read everything that `operations` compares."""
    with NetlinkSocket() as route:
        links = tuple(rt.parse_link(body) for body in route.dump(rt.list_links()))
        addresses = tuple(rt.parse_address(body) for body in route.dump(rt.list_addresses()))
        routes = [rt.parse_route(body) for body in route.dump(rt.list_routes())]
    settings: dict[str, str] = {}
    for path, _ in kernel_settings(instance):
        with contextlib.suppress(FileNotFoundError):
            settings[path] = (_SYSCTL / path).read_text().strip()
    return Observed(
        instance=instance,
        links=links,
        addresses=addresses,
        routes=tuple(item for item in routes if item is not None),
        namespaces={
            name: is_pinned
            for name, is_pinned in netns.pins_in(run).items()
            if names.is_namespace_name(name)
        },
        settings=settings,
        table=table,
    )


def occupied_networks(instance: Instance) -> tuple[ipaddress.IPv4Network, ...]:
    """Return the networks of this machine's addresses and routes, but those of one daemon."""
    return observe(instance, Path("/nonexistent"), TableState()).occupied


def prepare_directory(run: Path) -> None:
    """Make the directory of namespaces, for root only."""
    run.mkdir(mode=_DIRECTORY_MODE, parents=True, exist_ok=True)


def carry_out(operation: operations.Operation, instance: Instance, run: Path, nft: Nft) -> None:
    """Do one operation of a plan.

    Raises:
        OSError: the kernel refused.
        NftError: the rules were refused.
    """
    match operation:
        case operations.ChangeRules(text):
            nft.run(text)
        case operations.RemoveNamespace(name):
            netns.unpin(run / name)
        case operations.WriteSetting(path, value):
            # The file is missing if the kernel has no IPv6 or lacks that module; then there is
            # nothing to set.
            with contextlib.suppress(FileNotFoundError):
                (_SYSCTL / path).write_text(value)
        case _:
            with NetlinkSocket() as route:
                _change_link(operation, instance, route)


def _change_link(
    operation: operations.DeleteLinks
    | operations.CreateBridge
    | operations.SetAlias
    | operations.DeleteBridgeAddress
    | operations.AddBridgeAddress
    | operations.BringBridgeUp
    | operations.AttachPort,
    instance: Instance,
    route: NetlinkSocket,
) -> None:
    bridge = instance.bridge
    match operation:
        case operations.DeleteLinks(names):
            delete_links(route, names)
        case operations.CreateBridge(mac):
            route.request(rt.create_bridge(bridge, mac))
        case operations.SetAlias(name, alias):
            route.request(rt.set_alias(name, alias))
        case operations.DeleteBridgeAddress(interface):
            route.request(rt.delete_address(_index(route, bridge), interface))
        case operations.AddBridgeAddress(interface):
            route.request(rt.add_address(_index(route, bridge), interface))
        case operations.BringBridgeUp():
            route.request(rt.bring_up(_index(route, bridge)))
        case operations.AttachPort(name, alias):
            enslave = rt.enslave(name, _index(route, bridge), has_ipv6=_NO_IPV6.exists())
            finish = rt.finish_port(name, alias, is_isolated=not instance.is_open)
            route.request(enslave, finish)
        case _:
            assert_never(operation)


def bridge_index(instance: Instance) -> int:
    """Give the bridge's index.

    Raises:
        RuntimeFailedError: there is no bridge.
    """
    with NetlinkSocket() as route:
        return _index(route, instance.bridge)


def owner_of(instance: Instance) -> str:
    """Name the daemon that has the bridge of an instance, by the directory of its state."""
    with NetlinkSocket() as route:
        try:
            (body,) = route.request(rt.get_link(instance.bridge))
        except NetlinkError as error:
            if error.errno != errno.ENODEV:
                raise
            return f"a swarmd that left its rules behind ({instance.table})"
    return described(directory_of(rt.parse_link(body).alias) or "")


def build(wiring: Wiring, after_step: Callable[[str], None]) -> None:
    """Make a container's namespace and its link to the bridge.

    To be called in a thread that ends afterwards: it stays in the container's namespace. The
    alias, which makes the attachment count after a crash, is written by the last request.

    Args:
        wiring: what to make.
        after_step: called with the name of each finished step; tests stop the process there.

    Raises:
        OSError: the kernel refused; `tear_down` removes what was made until then.
    """
    with NetlinkSocket() as host:
        _build(wiring, host, after_step)


def _build(wiring: Wiring, host: NetlinkSocket, after_step: Callable[[str], None]) -> None:
    name = names.link_name(wiring.owner.container_id)
    netns.enter_new_namespace()
    netns.pin(wiring.namespace)
    after_step("namespace")
    # Before the link is there, so that IPv6 never begins on it.
    has_ipv6 = _NO_IPV6.exists()
    if has_ipv6:
        _NO_IPV6.write_text("1")
    namespace = netns.open_own_namespace()
    try:
        veth = rt.create_veth(
            name,
            peer=names.CONTAINER_LINK,
            peer_mac=wiring.owner.link_address,
            peer_namespace=namespace,
        )
        host.request(veth, rt.enslave(name, wiring.bridge_index, has_ipv6=has_ipv6))
    finally:
        os.close(namespace)
    after_step("link")
    with NetlinkSocket() as inside:
        _equip(inside, names.CONTAINER_LINK, wiring)
        after_step("inside")
        _finish(host, name, wiring)
        after_step("finished")
        wait_for_carrier(
            (host, name), (inside, names.CONTAINER_LINK), (host, wiring.instance.bridge)
        )
        wait_for_ipv6(inside, wiring.owner.interface)


def take_in(wiring: Wiring, namespace: Path) -> None:
    """Link a container to the bridge whose namespace exists already; see `build` and `reconnect`.

    Raises:
        FileNotFoundError: the container's namespace is gone.
        OSError: the kernel refused.
    """
    home = netns.open_own_namespace()
    try:
        netns.enter_namespace(namespace)
        netns.pin(wiring.namespace)
        with NetlinkSocket() as inside:
            is_new = len(inside.dump(rt.list_links())) == 1
        if is_new and _NO_IPV6.exists():
            # As in `build`: the container gets its first link now.
            _NO_IPV6.write_text("1")
        netns.enter_namespace(home)
    finally:
        os.close(home)
    reconnect(wiring)


def reconnect(wiring: Wiring) -> None:
    """Make a container's link to the bridge again, which somebody deleted.

    It gets the first free name, which is the former one if the others are there, and a default
    route; one that had none because its networks are internal is stopped by rules as well.

    Raises:
        FileNotFoundError: the container's namespace is gone.
        OSError: the kernel refused.
    """
    name = names.link_name(wiring.owner.container_id)
    # With br_netfilter, a connection to a container's own published port stays in the bridge.
    is_hairpin = wiring.instance.is_open and has_bridge_netfilter()
    wiring = msgspec.structs.replace(wiring, is_hairpin=is_hairpin)
    with NetlinkSocket() as host:
        delete_links(host, [name])  # an incomplete link of an earlier attempt
        netns.enter_namespace(wiring.namespace)
        own = netns.open_own_namespace()
        try:
            with NetlinkSocket() as inside:
                taken = {rt.parse_link(body).name for body in inside.dump(rt.list_links())}
                number = next(n for n in range(len(taken) + 1) if f"eth{n}" not in taken)
                peer = wiring.interface or f"eth{number}"
                mac = wiring.owner.link_address
                veth = rt.create_veth(name, peer=peer, peer_mac=mac, peer_namespace=own)
                bridge = wiring.bridge_index
                host.request(veth, rt.enslave(name, bridge, has_ipv6=_NO_IPV6.exists()))
                _equip(inside, peer, wiring)
                _finish(host, name, wiring)
                wait_for_carrier((host, name), (inside, peer), (host, wiring.instance.bridge))
                wait_for_ipv6(inside, wiring.owner.interface)
        finally:
            os.close(own)


def _equip(inside: NetlinkSocket, name: str, wiring: Wiring) -> None:
    index, is_open = _index(inside, name), wiring.instance.is_open
    inside.request(
        rt.bring_up(rt.LOOPBACK_INDEX),
        rt.add_address(index, wiring.owner.interface, has_route=is_open),
        rt.bring_up(index),
        # Containers that cannot reach each other here need no route to the bridge's network. It
        # would hide an overlay network with the same addresses.
        *(() if is_open else (rt.add_neighbour_route(wiring.gateway, index),)),
        rt.add_default_route(wiring.gateway, index),
    )
    add_ipv6(inside, name, wiring.owner.interface, wiring.gateway)


def add_ipv6(
    inside: NetlinkSocket,
    name: str,
    interface: ipaddress.IPv4Interface,
    gateway: ipaddress.IPv4Address | None,
) -> None:
    """Give a container's link to the bridge the IPv6 address that goes with its IPv4 address.

    Args:
        inside: of the container's namespace, which the thread is in as well.
        name: the link's, which is up.
        interface: its IPv4 address.
        gateway: the bridge's IPv4 address; None: the container has no way out.
    """
    if not allow_ipv6(name):
        return
    (_IPV6 / "lo/disable_ipv6").write_text("0")
    index = _index(inside, name)
    requests = [rt.add_address(index, names.ipv6_of(interface))]
    if gateway is not None:
        way_out = names.ipv6_of(ipaddress.IPv4Interface((gateway, interface.network.prefixlen)))
        requests.append(rt.add_default_route(way_out.ip, index))
    inside.request(*requests)


def wait_for_ipv6(route: NetlinkSocket, interface: ipaddress.IPv4Interface) -> None:
    """Wait until the new IPv6 address that goes with an IPv4 address is in use.

    A kernel thread does that a little later, so callers should do their other work first.
    """
    wait_for_address(route, names.ipv6_of(interface).ip)


def wait_for_address(route: NetlinkSocket, address: rt.IPAddress) -> None:
    """Wait until a new IPv6 address is in use."""
    for _ in range(_CARRIER_ATTEMPTS_MAX if has_ipv6() else 0):
        try:
            (body,) = route.request(rt.get_route(address))
        except NetlinkError as error:
            if error.errno not in {errno.ENETUNREACH, errno.EHOSTUNREACH}:
                raise
        else:
            if rt.is_local(body):
                break
        time.sleep(_CARRIER_PAUSE_SECONDS)


def has_link_kind(kind: str) -> bool:
    """Tell whether the kernel has links of a kind, such as vxlan, and load its module.

    No link is made: a kernel that knows the kind goes on to refuse the name.
    """
    with NetlinkSocket() as route:
        errors = route.attempt([rt.create_link(kind, "no/name")])
    return errors[0].errno != errno.EOPNOTSUPP


def has_ipv6() -> bool:
    """Tell whether the kernel does IPv6."""
    return _IPV6.exists()


def allow_ipv6(name: str) -> bool:
    """Let a link of the thread's namespace have IPv6 addresses; False when the kernel has none."""
    if not (_IPV6 / name).exists():
        return False
    # Nobody on the link tells where the way out is, and nobody else has the addresses: to ask would
    # take a second, in which the link finds no neighbour.
    (_IPV6 / name / "accept_ra").write_text("0")
    (_IPV6 / name / "accept_dad").write_text("0")
    (_IPV6 / name / "disable_ipv6").write_text("0")
    return True


def forward_ipv6(instance: Instance, gateway: ipaddress.IPv4Interface) -> bool:
    """Give the bridge its IPv6 address, and have the node forward; False without IPv6.

    A node that forwards ignores what routers announce unless it is told to listen (2): one that
    has its own address and routes from them must not lose them.
    """
    if not allow_ipv6(instance.bridge):
        return False
    enable_ipv6_forwarding()
    with NetlinkSocket() as route:
        adding = rt.add_address(_index(route, instance.bridge), names.ipv6_of(gateway))
        for error in route.attempt([adding]):
            if error.errno != errno.EEXIST:
                raise error
        wait_for_ipv6(route, gateway)
    return True


def enable_ipv6_forwarding() -> None:
    """Have the node forward IPv6 packets; see `forward_ipv6`."""
    forwarding = _IPV6 / "all/forwarding"
    if forwarding.read_text().strip() == "0":
        for setting in _IPV6.glob("*/accept_ra"):
            if setting.read_text().strip() == "1":
                setting.write_text("2")
        forwarding.write_text("1")


def _finish(host: NetlinkSocket, name: str, wiring: Wiring) -> None:
    alias, is_isolated = (
        names.link_alias(wiring.instance, wiring.owner),
        not wiring.instance.is_open,
    )
    host.request(
        rt.finish_port(
            name,
            alias,
            is_isolated=is_isolated,
            is_filtered=wiring.is_filtered,
            is_hairpin=wiring.is_hairpin,
        )
    )


def change_isolation(wiring: Wiring) -> None:
    """Switch a container's port between the kernel's isolation and `isolation_rules`."""
    with NetlinkSocket() as host:
        _finish(host, names.link_name(wiring.owner.container_id), wiring)


def has_bridge_netfilter() -> bool:
    """Tell whether bridged packets pass the IP hooks in this network namespace."""
    paths = (_SYSCTL / f"net/bridge/bridge-nf-call-{family}tables" for family in ("ip", "ip6"))
    return any(path.exists() and path.read_text().strip() != "0" for path in paths)


def rules_generation(netfilter: NetlinkSocket) -> int:
    """Give the number that every change of nftables rules in the socket's namespace raises."""
    (body,) = netfilter.request(rt.Message(_GET_GENERATION, 0, bytes(_NFGENMSG_BYTES)))
    return int.from_bytes(dict(rt.attributes(body[_NFGENMSG_BYTES:]))[_GENERATION_ID], "big")


# linux/netfilter/nf_tables.h
_GET_GENERATION, _GENERATION_ID = 10 << 8 | 16, 1
_NFGENMSG_BYTES = 4


def wait_for_carrier(*where: tuple[NetlinkSocket, str]) -> None:
    """Wait until packets pass; until then links drop what they get, and TCP repeats after 1 s.

    A kernel thread starts a link's queue and a bridge port's forwarding after the carrier came.
    Kernels from 6.8 do it at once for a link that is asked for, others within a few milliseconds.
    """
    for route, name in where:
        for _ in range(_CARRIER_ATTEMPTS_MAX):
            (body,) = route.request(rt.get_link(name))
            if rt.parse_link(body).is_running:
                break
            time.sleep(_CARRIER_PAUSE_SECONDS)


def tear_down(run: Path, container_ids: Sequence[ContainerID]) -> None:
    """Remove the links and namespaces of containers, whatever of them exists.

    Raises:
        OSError: the kernel refused.
    """
    # The links by hand: a process that still runs in a namespace would keep its link alive.
    delete_promptly([names.link_name(container_id) for container_id in container_ids])
    for container_id in container_ids:
        netns.unpin(run / container_id)


def delete_promptly(link_names: Sequence[str]) -> None:
    """Delete links, and return as soon as they are gone.

    The kernel answers the request 20 ms later, when it has also freed their memory (`rcu_barrier`
    in `netdev_run_todo`). So another thread waits for that answer.

    Raises:
        OSError: the kernel refused.
    """
    answer: Future[None] = Future()

    def delete() -> None:
        try:
            with NetlinkSocket() as route:
                _delete_marked(route)
        except OSError as error:
            answer.set_exception(error)
        else:
            answer.set_result(None)

    with NetlinkSocket() as route:
        marked = _mark_for_deletion(route, link_names)
        if not marked:
            return
        threading.Thread(target=delete, name="swarm-link-removal", daemon=True).start()
        # One request deletes all of them, under a lock for which this question waits.
        question = [rt.get_link(marked[-1])]
        while not wait([answer], _CARRIER_PAUSE_SECONDS).done:
            if any(error.errno == errno.ENODEV for error in route.attempt(question)):
                return
        answer.result()


def accept_detours(name: str) -> None:
    """Accept packets on a link by which their senders are not reached."""
    # The stricter of two settings counts, but for the value 2, which is the laxest after 0.
    is_checked = (_IPV4 / "all/rp_filter").read_text().strip() != "0"
    (_IPV4 / name / "rp_filter").write_text("2" if is_checked else "0")


def read_link_mtu(home: int, local: rt.IPAddress) -> int:
    """Return the MTU of the link that has an address in a namespace; 0 if none has it."""
    netns.enter_namespace(home)
    with NetlinkSocket() as route:
        found = list_addresses(route, local.version)
        indexes = {address.index for address in found if address.interface.ip == local}
        links = route.request(*(rt.get_link(index) for index in sorted(indexes)))
    return min((rt.parse_link(body).mtu for body in links), default=0)


def list_addresses(route: NetlinkSocket, version: int) -> list[rt.Address | rt.Address6]:
    """Return the addresses of all links in one IP version."""
    if version == ipaddress.IPv6Address.version:
        return [rt.parse_address6(body) for body in route.dump(rt.list_addresses6())]
    return [rt.parse_address(body) for body in route.dump(rt.list_addresses())]


def move_source(route: NetlinkSocket, link: rt.Link, local: rt.IPAddress) -> bool:
    """Have a VXLAN device send from an address; False if it has the other IP version."""
    if neighbours.is_sending_from(link, local):
        return True
    errors = route.attempt([neighbours.move_vxlan(link.index, local)])
    if errors and errors[0].errno not in {errno.EOPNOTSUPP, errno.EINVAL}:
        raise errors[0]
    return not errors


def read_entries(route: NetlinkSocket, index: int) -> neighbours.Entries:
    """Read the entries of a VXLAN device."""
    bodies = [body for listing in neighbours.list_entries(index) for body in route.dump(listing)]
    return dict(entry for body in bodies if (entry := neighbours.parse_entry(body, index)))


def forget_connections(addresses: Collection[rt.IPAddress], *, are_gone: bool = True) -> None:
    """Delete the tracked connections that were translated to one of the addresses.

    If the addresses are not gone, but only out of reach, open TCP connections stay as they are:
    they go on if the address comes back. Closed ones are deleted, because after a reset by the
    server the kernel applies the old translation to the client's next connection from that port.

    Listing costs the kernel a walk over its whole table (11 ms with 262,144 buckets, even empty),
    so it is done once for all addresses, and not at all when nothing is tracked.

    Raises:
        OSError: the kernel refused.
    """
    if _TRACKED.read_text().strip() == "0":
        return

    def is_meant(entry: conntrack.TrackedConnection) -> bool:
        return entry.answer_address in addresses and (are_gone or not entry.is_open_tcp)

    _forget(conntrack.list_translated(), is_meant)


def forget_untranslated(udp_ports: Container[int], *, also_translated: bool = False) -> None:
    """Delete tracked UDP flows to ports of the node that are published only now.

    Args:
        udp_ports: their numbers.
        also_translated: whether flows that lead to a backend are deleted too.

    Raises:
        OSError: the kernel refused.
    """
    with NetlinkSocket() as route:
        local: set[rt.IPAddress] = {
            rt.parse_address(body).interface.ip for body in route.dump(rt.list_addresses())
        }
        listed6 = route.dump(rt.list_addresses6()) if has_ipv6() else []
        local.update(rt.parse_address6(body).interface.ip for body in listed6)

    def is_meant(entry: conntrack.TrackedConnection) -> bool:
        return (
            entry.protocol == socket.IPPROTO_UDP
            and entry.asked_port in udp_ports
            and (also_translated or entry.answer_address == entry.asked_address)
            and (entry.asked_address in local or entry.asked_address.is_loopback)
        )

    for family in (socket.AF_INET, socket.AF_INET6):
        _forget(conntrack.list_protocol(socket.IPPROTO_UDP, family), is_meant)


def forget_mesh_flows(deserted: Collection[tuple[rt.IPAddress, range]]) -> None:
    """Delete tracked UDP flows that were translated to one of these addresses, by asked ports.

    Raises:
        OSError: the kernel refused.
    """
    _forget(
        conntrack.list_translated(),
        lambda entry: (
            entry.protocol == socket.IPPROTO_UDP
            and any(
                entry.answer_address == node and entry.asked_port in ports
                for node, ports in deserted
            )
        ),
    )


def keep_half_closed() -> None:
    """Have the thread's namespace track a half-closed TCP connection for `HALF_CLOSED_SECONDS`.

    The kernel forgets it after 60 s of silence, and then a late response is not translated back. A
    longer timeout stays as it is. The setting is missing until connection tracking is loaded.
    """
    with contextlib.suppress(FileNotFoundError):
        if int(_CLOSE_WAIT.read_text()) < HALF_CLOSED_SECONDS:
            _CLOSE_WAIT.write_text(str(HALF_CLOSED_SECONDS))


def _forget(listing: rt.Message, is_meant: Callable[[conntrack.TrackedConnection], bool]) -> None:
    with closing_soon(NetlinkSocket(conntrack.NETLINK_NETFILTER)) as netfilter:
        listed = (conntrack.parse(body) for body in netfilter.dump(listing))
        deletions = [conntrack.delete(entry) for entry in listed if entry and is_meant(entry)]
        for error in netfilter.attempt(deletions):
            if error.errno != errno.ENOENT:  # it ended by itself meanwhile
                raise error


def _index(route: NetlinkSocket, name: str) -> int:
    try:
        return index_of(route, name)
    except NetlinkError as error:
        if error.errno == errno.ENODEV:
            raise RuntimeFailedError(
                f"the interface {name} is missing; restart swarmd to recreate the node's network"
            ) from error
        raise


def index_of(route: NetlinkSocket, name: str) -> int:
    """Give a link's index.

    Raises:
        NetlinkError: there is no such link.
    """
    (body,) = route.request(rt.get_link(name))
    return rt.parse_link(body).index


def find_link(route: NetlinkSocket, which: str | int) -> rt.Link | None:
    """Return a link by its name or index, without listing those of all containers."""
    try:
        (body,) = route.request(rt.get_link(which))
    except OSError as error:
        if error.errno != errno.ENODEV:
            raise
        return None
    return rt.parse_link(body)


def links_by_name(route: NetlinkSocket) -> dict[str, rt.Link]:
    """List the links of the socket's namespace."""
    links = (rt.parse_link(body) for body in route.dump(rt.list_links()))
    return {link.name: link for link in links}


def delete_links(route: NetlinkSocket, names: Sequence[str]) -> None:
    """Delete links by name, all at once; those that are gone already do not matter.

    Raises:
        NetlinkError: the kernel refused.
    """
    if _mark_for_deletion(route, names):
        _delete_marked(route)


def _mark_for_deletion(route: NetlinkSocket, names: Sequence[str]) -> list[str]:
    """Mark links, and return the names of those that exist."""
    return [name for name in names if _is_done(route, rt.mark_for_deletion(name))]


def _delete_marked(route: NetlinkSocket) -> None:
    _is_done(route, rt.delete_marked())


def _is_done(route: NetlinkSocket, message: rt.Message) -> bool:
    """Carry out a message; return False if there is no such link."""
    errors = route.attempt([message])
    if errors and errors[0].errno != errno.ENODEV:
        raise errors[0]
    return not errors
