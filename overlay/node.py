"""`BridgeNetwork`: the node's NAT bridge, the containers' places on it, and published ports.

This shell reads the kernel's state and carries out what `operations`, `ipam` and `rules` decide, in
threads that end with their work. Between calls it keeps no socket and no namespace, only the
nftables context.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import functools
import ipaddress
import os
import threading
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from pathlib import Path
from typing import override

import msgspec
import structlog

from disk.concurrency import ConcurrencyLimit
from overlay import names
from overlay.api import Attachment, NodeNetwork, PortKey, PublishedPort
from overlay.bridges.subnets import KeptSubnet
from overlay.bridges.zones import Zones
from overlay.gwbridge import ipv6_rules, isolation_rules, links, operations, rules
from overlay.gwbridge.desired import Desired
from overlay.gwbridge.ipam import AddressPool
from overlay.gwbridge.links import CHECK_SECONDS
from overlay.gwbridge.observed import Observed
from overlay.hostfirewall.host import FIREWALL_SECONDS_MAX, FirewallOpenings
from overlay.instance import Instance
from overlay.kernel.conntrack import NETLINK_NETFILTER
from overlay.kernel.netlink import NetlinkSocket
from overlay.kernel.netns import in_new_thread, uncancelled
from overlay.kernel.nft import Nft, NftError, closing_soon, open_nft, trim_soon
from overlay.kernel.tables import Table, table_names
from overlay.names import ipv6_of
from overlay.ports import range_rules, ranges, return_path
from overlay.ports.host_programs import KeptPorts
from overlay.ports.ipv4_only import Ipv4Fallback
from overlay.ports.localhost import LocalhostRelay
from overlay.ports.other_daemons import refuse_held, refuse_same_mark
from proto.errors import (
    ConflictError,
    RuntimeFailedError,
    SwarmError,
    UnavailableError,
    reason_of,
)
from proto.ids import ContainerID

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

DEFAULT_RUN = Path("/run/swarm/netns")
# The kernel serialises most of an attach; more threads only wait for one another.
ATTACHES_AT_ONCE_MAX = max(2, os.cpu_count() or 1)
# A node with very many containers is compared less often, so that it takes this part of one core.
CHECK_SHARE_MAX = 0.02


@functools.lru_cache(maxsize=2)
def _interface_of(gateway: ipaddress.IPv4Address, prefix_length: int) -> ipaddress.IPv4Interface:
    return ipaddress.IPv4Interface((gateway, prefix_length))


def _nothing(step: str) -> None:
    """Do nothing; tests pass a function that stops the process after a step."""


_CHOOSING_POOL = threading.Lock()
"""Held from the choice of a subnet until the bridge has it. At boot all bridges start at once."""


class BridgeNetwork(NodeNetwork):
    """The network of one node, in the network namespace of the process.

    Args:
        run: directory of the namespaces' files; on a file system that a reboot empties.
        pool: the bridge's network in CIDR notation; "" picks a free one.
        instance: the daemon's, which tells its things from those of others.
        after_step: called in the worker thread after each step of an attach.
        subnet: chooses the bridge's network if `pool` is "", and keeps it across reboots.
    """

    def __init__(
        self,
        run: Path = DEFAULT_RUN,
        pool: str = "",
        *,
        instance: Instance = Instance(),  # noqa: B008 -- frozen
        after_step: Callable[[str], None] = _nothing,
        subnet: KeptSubnet | None = None,
    ) -> None:
        self._subnet = subnet
        self._run = run
        self._requested_pool = pool
        self._instance = instance
        self._after_step = after_step
        self._pool: AddressPool | None = None
        self._bridge_index = 0
        self._attached: dict[ContainerID, Attachment] = {}
        # Which container has an address and the link of this name; IDs may begin alike.
        self._links: dict[str, ContainerID] = {}
        self._macs: dict[ContainerID, str] = {}
        self._locks = _Locks()
        self._slots = ConcurrencyLimit(ATTACHES_AT_ONCE_MAX)
        self._nft: Nft | None = None
        self._table = rules.TableState()
        # Of the rules in the node's namespace, when `_table` was what they are.
        self._generation = -1
        self._upkeep: asyncio.Task[None] | None = None
        self._openings = FirewallOpenings(instance)
        self._opening: asyncio.Task[None] | None = None
        # Whether `isolation_rules` keeps the bridge's ports apart, and why it cannot.
        self._is_filtered = False
        self._filter_error = ""
        self._return_error = ""
        self._localhost = LocalhostRelay(instance.table)
        self._fallback = Ipv4Fallback(instance.table)
        self._kept = KeptPorts(instance.table)
        self._zones = Zones(instance)
        # The ranges of ports in force; `_table` has the single ones.
        self._ranges: tuple[ranges.PortRange, ...] = ()
        # What was told for IPv6 last (see `ipv6_rules.changes`); "" when nobody knows what holds.
        self._ports6: tuple[str, dict[rules.Key, PublishedPort]] = "", {}
        # What was asked for last, and what has to be in force. They differ while `publish` waits
        # for a check, which must not take the difference for a change by another program.
        self._asked = ranges.Ports()
        self._wanted = ranges.Ports()
        self._publish_lock = asyncio.Lock()
        # The containers of the next removal, and that removal.
        self._detaching: list[ContainerID] = []
        self._removal: asyncio.Task[None] | None = None
        self._removal_slot = ConcurrencyLimit(1)
        # Addresses that a tracked connection may have been translated to.
        self._once_published: set[str] = set()
        self._repairs = 0

    @property
    @override
    def gateway(self) -> ipaddress.IPv4Interface | None:
        """The bridge's address and network; None before the start."""
        if self._pool is None:
            return None
        return _interface_of(self._pool.gateway, self._pool.network.prefixlen)

    @property
    @override
    def repairs(self) -> int:
        """How often something was restored here that another program had changed."""
        return self._repairs

    @override
    def confine(self, container_id: ContainerID, collection: str) -> None:
        """Separate a container from those of other collections; see `overlay.bridges.zones`."""
        self._zones.assign(container_id, collection)

    @override
    async def start(
        self, live: frozenset[ContainerID], avoided: Sequence[ipaddress.IPv4Network] = ()
    ) -> dict[ContainerID, Attachment]:
        """Create bridge and rules, adopt the attachments of `live` containers, remove all others.

        Only differences are changed, so existing connections are not disturbed.

        Returns:
            The adopted attachments. One of `live` that is missing here has no network any more.

        Raises:
            ConflictError: a link named like the bridge is not ours.
            InvalidError: the requested pool is malformed or in use.
            ResourceExhaustedError: no default pool is free.
            RuntimeFailedError: the kernel refused, or nftables is not installed.
        """
        assert self._pool is None, "started twice"
        for container_id in live:
            names.check_container_id(container_id)
        self._nft = open_nft()
        try:
            plan, gateway = await self._kernel("start", lambda: self._start(live, tuple(avoided)))
            await self._zones.start(gateway, plan.adopted.values())
        except BaseException:
            self._nft.close()
            self._nft = None
            raise
        pool = AddressPool(gateway.network)
        for container_id, owner in plan.adopted.items():
            is_reserved = pool.reserve(container_id, owner.interface.ip)
            assert is_reserved
            self._links[names.link_name(container_id)] = container_id
            found = self._attached[container_id] = self._attachment(owner, pool)
            self._macs[container_id] = found.mac
        self._pool = pool
        pool.check()
        self._note_backends()
        self._wanted = self._in_force()
        await self._kept.follow(self._wanted.numbers())
        await self._relay(self._wanted)
        self._upkeep = asyncio.create_task(self._check_for_ever())
        opened = asyncio.Event()
        self._opening = asyncio.create_task(self._keep_firewalls_open(opened))
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(opened.wait(), FIREWALL_SECONDS_MAX)
        log.info(
            "node_network_started",
            pool=str(gateway.network),
            adopted=len(plan.adopted),
            changes=len(plan.operations),
        )
        return dict(self._attached)

    @override
    async def attach(
        self, container_id: ContainerID, namespace: str = "", mac: str = "", interface: str = ""
    ) -> Attachment:
        """Make the namespace with `lo`, `eth0`, an address and a default route; idempotent.

        When it fails or is cancelled, nothing of it remains.

        Args:
            container_id: the container.
            namespace: the file of the namespace that it has, where it only gets its link; "" if it
                has none.
            mac: the MAC address of its link; "" for the one that follows from its address.
            interface: the name of its link in `namespace`; "" for the first free one.

        Raises:
            ConflictError: another container has the MAC address, or a link with the name that this
                one's would have.
            InvalidError: the ID is malformed.
            ResourceExhaustedError: the pool has no free address.
            RuntimeFailedError: the kernel refused.
        """
        names.check_container_id(container_id)
        pool = self._started_pool()
        async with self._locks.hold(container_id):
            known = self._attached.get(container_id)
            if known is not None:
                return known
            if self._has_namesake(container_id):
                raise ConflictError(
                    f"container {container_id} cannot be attached: another container's ID begins "
                    f"with {container_id[:12]} too, and interface names are derived from it"
                )
            taken = {names.mac_of(pool.gateway), *self._macs.values()}
            names.refuse_taken_mac(mac, taken, "bridge")
            address = pool.allocate(container_id)
            self._links[names.link_name(container_id)] = container_id
            mac = self._macs[container_id] = mac or names.free_mac(address, taken)
            prefixed = ipaddress.IPv4Interface((address, pool.network.prefixlen))
            owner = names.Owner(container_id, prefixed, names.uncommon_mac(address, mac))
            wiring = msgspec.structs.replace(self._wiring(owner, pool), interface=interface)
            build = functools.partial(links.build, wiring, self._after_step)
            if namespace:
                build = functools.partial(links.take_in, wiring, Path(namespace))
            try:
                await self._zones.add(owner)
                async with self._slots.acquired():
                    await self._kernel(f"attach container {container_id[:12]}", build)
                self._check_still_open(pool)
            except BaseException:
                # The thread has ended, cancelled caller or not: what it made goes again.
                await uncancelled(self._detach(container_id))
                raise
            attachment = self._attachment(owner, pool)
            self._attached[container_id] = attachment
        log.debug("container_attached", container_id=container_id, address=attachment.address)
        return attachment

    @override
    async def detach(self, container_id: ContainerID) -> None:
        """Remove the namespace and the veth pair, free the address; idempotent.

        Tracked connections that lead to the address are forgotten, so that a client that keeps
        sending reaches another backend.

        Raises:
            InvalidError: the ID is malformed.
            RuntimeFailedError: the kernel refused.
        """
        names.check_container_id(container_id)
        self._started_pool()
        async with self._locks.hold(container_id):
            if self._has_namesake(container_id):
                return  # never attached: the link of that name is the other's
            await uncancelled(self._detach(container_id))
        log.debug("container_detached", container_id=container_id)

    @override
    async def refuse_taken(self, ports: frozenset[PortKey]) -> None:
        """Refuse ports that another daemon in this network namespace has published.

        Asked for each container before it is made: `publish` would refuse those of all at once.

        Raises:
            ConflictError: naming the port, the daemon, and the remedy.
            RuntimeFailedError: the kernel refused.
        """
        self._started_pool()
        nft = self._nft
        assert nft is not None
        new = ports - self._in_force().all_keys()
        if new:
            await self._kernel("look for ports", lambda: refuse_held(self._instance, nft, new))

    @override
    async def publish(self, ports: tuple[PublishedPort, ...]) -> None:
        """Publish exactly these ports with these backends; only differences are changed.

        Of calls that wait for one another only the last one's ports are put into force. When the
        rules were removed from outside (`nft flush ruleset`), they are made again.

        Raises:
            InvalidError: a port is malformed or given twice; nothing was changed.
            ConflictError: another daemon on this node has published a port; nothing was changed.
            NftError: the kernel refused; the former ports are in force, or some of both.
        """
        self._started_pool()
        self._asked = ranges.grouped(ports)
        async with self._publish_lock:
            wanted = self._wanted = self._asked
            if wanted == self._in_force() and not self._table.stray:
                return
            new = ranges.widened(wanted, self._in_force())
            await self._kept.follow(wanted.numbers())
            await self._put_into_force(wanted, new)
            await self._relay(wanted)
            self._note_backends()
            begun = {number for protocol, number in new if protocol == "udp"}
            if begun:
                await self._forget(lambda: links.forget_untranslated(begun))
        log.info("ports_published", count=len(ports))

    @override
    async def close(self) -> None:
        """Close sockets. Links, namespaces and rules stay: containers keep their network."""
        await self._stop_checks()
        await self._kept.close()
        await self._localhost.close()
        await self._fallback.close()
        if self._nft is not None:
            # It waits for a command that is running, and the event loop must not.
            await in_new_thread(self._nft.close)
        self._nft = None
        self._pool = None
        self._attached.clear()
        self._links.clear()
        self._macs.clear()

    @override
    async def destroy(self) -> None:
        """Remove everything of ours from the kernel (the node leaves, or the demo ends).

        Settings of the kernel (`ip_forward`) stay: others may rely on them by now.

        Raises:
            RuntimeFailedError: the kernel refused.
        """
        await self._stop_checks()
        if self._nft is None:
            self._nft = open_nft()
        await self._kept.destroy()
        await self._localhost.destroy()
        await self._fallback.destroy()
        await self._kernel("remove the node's network", self._destroy)
        await self._zones.start(None, ())
        await self.close()
        log.info("node_network_destroyed")

    async def _relay(self, ports: ranges.Ports) -> None:
        await self._localhost.serve_ranges(*ports.relayed())
        await self._fallback.serve(ports.spans())

    async def _stop_checks(self) -> None:
        tasks = [task for task in (self._upkeep, self._opening) if task is not None]
        self._upkeep = self._opening = None
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _keep_firewalls_open(self, opened: asyncio.Event) -> None:
        """Keep our rules in the host's firewalls; apart from `publish`, since these can be slow."""
        while True:
            await uncancelled(in_new_thread(self._openings.ensure))
            opened.set()
            await asyncio.sleep(CHECK_SECONDS)

    def _choose_isolation(self, *, have_rules_changed: bool) -> None:
        """Decide how the bridge's ports are isolated, and set the rules if that needs them."""
        assert self._nft is not None
        if self._instance.is_open or not links.has_bridge_netfilter():
            self._is_filtered = False
            return
        if (self._is_filtered and not have_rules_changed) or self._has_isolation_rules():
            self._is_filtered = True
            return
        try:
            self._nft.run(isolation_rules.table_text(self._instance))
        except NftError as error:
            if error.message != self._filter_error:
                log.warning(
                    "own_published_ports_not_reachable_from_containers",
                    reason=error.message,
                    remedy="use a kernel with CONFIG_NF_TABLES_BRIDGE",
                )
            self._is_filtered, self._filter_error = False, error.message
        else:
            self._is_filtered = True

    def _has_isolation_rules(self) -> bool:
        assert self._nft is not None
        table = self._instance.table
        if table not in table_names("bridge"):
            return False
        return isolation_rules.is_complete(self._nft.list_json(f"list table bridge {table}"))

    def _start(
        self, live: frozenset[ContainerID], avoided: tuple[ipaddress.IPv4Network, ...]
    ) -> tuple[operations.Plan, ipaddress.IPv4Interface]:
        assert self._nft is not None
        refuse_same_mark(self._instance)
        links.prepare_directory(self._run)
        self._table = _read_table(self._instance, self._nft)
        with _CHOOSING_POOL:
            observed = links.observe(self._instance, self._run, self._table)
            observed = msgspec.structs.replace(observed, avoided=avoided)
            requested = self._requested_pool
            if self._subnet is not None and not requested:
                requested = self._subnet.choose(observed)
            gateway = operations.decide_gateway(requested, observed, live)
            if self._subnet is not None:
                self._subnet.keep(gateway.network)
            desired = Desired(gateway=gateway, live=live)
            plan = operations.plan(desired, observed)
            _warn(observed, gateway, self._requested_pool, plan)
            for operation in plan.operations:
                log.debug("node_network_changed", operation=operations.describe(operation))
                links.carry_out(operation, self._instance, self._run, self._nft)
        self._bridge_index = links.bridge_index(self._instance)
        self._choose_isolation(have_rules_changed=True)
        self._ensure_ipv6(gateway, self._table.ports)
        if not self._instance.opens_firewalls:
            for chain in rules.forward_obstacles(self._nft.list_json("list chains")):
                log.warning("forward_chain_drops", chain=chain, remedy=rules.forward_remedy(chain))
        self._ranges = range_rules.read(range_rules.bridge_table(self._instance))
        self._serve_all_clients()
        self._table = _read_table(self._instance, self._nft)
        return plan, gateway

    def _serve_all_clients(self) -> None:
        """Prepare for unusual clients; after a failure all others are served nevertheless."""
        assert self._nft is not None
        try:
            links.keep_half_closed()
            return_path.ensure(self._instance, self._nft)
        except (OSError, NftError) as error:
            if reason_of(error) != self._return_error:
                log.warning("return_path_not_set", reason=reason_of(error))
            self._return_error = reason_of(error)

    def _in_force(self) -> ranges.Ports:
        return ranges.Ports(self._table.ports, self._ranges)

    def _ensure_ipv6(
        self, gateway: ipaddress.IPv4Interface, ports: dict[rules.Key, PublishedPort]
    ) -> None:
        """Set the IPv6 rules for the bridge and these ports, unless the kernel has them."""
        assert self._nft is not None
        if not links.forward_ipv6(self._instance, gateway):
            return
        marker = ipv6_rules.marker_of(self._instance, gateway, ports)
        table = Table("ip6", self._instance.table)
        if not table.has_chain(marker):
            former, _ = self._ports6
            if former and table.has_chain(former):
                texts = ipv6_rules.changes(self._instance, self._ports6, (marker, ports))
            else:
                texts = [ipv6_rules.table_text(self._instance, gateway, ports)[1]]
            self._ports6 = "", {}
            for one in texts:
                self._nft.run(one)
        self._ports6 = marker, ports

    def _apply_ports(self, wanted: ranges.Ports) -> None:
        assert self._nft is not None
        if wanted.ranges != self._ranges:
            # A port that moves between a range and the single ones has a rule at all times.
            self._apply_singles(self._table.ports | wanted.singles)
            range_rules.ensure(self._instance, self._nft, wanted.ranges, self._ranges)
            self._ranges = wanted.ranges
            trim_soon()
        self._apply_singles(wanted.singles)

    def _apply_singles(self, wanted: dict[rules.Key, PublishedPort]) -> None:
        assert self._nft is not None
        assert self._pool is not None
        assert self.gateway is not None
        self._ensure_ipv6(self.gateway, wanted)
        try:
            self._run_port_changes(wanted)
        except NftError as error:
            # Somebody may have changed our table: compare with the kernel, once.
            log.warning("port_rules_differed", reason=error.message)
            base = rules.base(self._instance, self._pool.network)
            self._table = _read_table(self._instance, self._nft)
            change = rules.base_change(self._instance, base, self._table)
            if change:
                self._nft.run(change)
            self._run_port_changes(wanted)

    def _run_port_changes(self, wanted: dict[rules.Key, PublishedPort]) -> None:
        assert self._nft is not None
        try:
            table = self._table
            for text in rules.port_changes(self._instance, table.ports, wanted, table.stray):
                self._nft.run(text)
        except NftError:
            self._table = _read_table(self._instance, self._nft)
            raise
        self._table = rules.TableState(exists=True, ports=wanted)

    async def _put_into_force(
        self, wanted: ranges.Ports, new: Mapping[PortKey, PublishedPort | ranges.PortRange]
    ) -> None:
        """Publish exactly these ports, unless another daemon has one of the new ones.

        Two that begin at the same moment both find the port free, and then, when both have it, that
        they are not alone: whoever notices gives it up.
        """
        former = self._in_force()

        def apply() -> None:
            assert self._nft is not None
            refuse_held(self._instance, self._nft, new, new)
            self._apply_ports(wanted)
            try:
                refuse_held(self._instance, self._nft, new, new)
            except ConflictError:
                self._apply_ports(former)
                raise
            self._serve_all_clients()  # A port may lead to a new bridge.

        try:
            await self._kernel("publish ports", apply)
        except ConflictError:
            self._wanted = former
            await self._kept.follow(former.numbers())
            raise

    async def _check_for_ever(self) -> None:
        """Repair what other programs have changed; after a failure the next round tries again."""
        pause = CHECK_SECONDS

        def timed(live: frozenset[ContainerID]) -> tuple[list[ContainerID], list[ContainerID]]:
            nonlocal pause
            begun = time.thread_time()
            found = self._repair(live)
            pause = max(CHECK_SECONDS, (time.thread_time() - begun) / CHECK_SHARE_MAX)
            return found

        while True:
            await asyncio.sleep(pause)
            try:
                async with self._publish_lock:
                    checked = dict(self._attached)
                    repair = functools.partial(timed, frozenset(checked))
                    lost, switched = await self._kernel("repair the node's network", repair)
                    await self._relay(self._in_force())
                    await self._localhost.check()
                    await self._fallback.check()
                if await self._zones.check():
                    log.warning("isolation_of_collections_repaired")
                    self._repairs += 1
                for container_id in switched:
                    if container_id in checked:
                        await self._rewire(checked[container_id], "isolate", links.change_isolation)
                for container_id in lost:
                    await self._reconnect(checked[container_id])
            except SwarmError as error:
                log.warning("node_network_not_repaired", reason=reason_of(error))

    def _repair(self, live: frozenset[ContainerID]) -> tuple[list[ContainerID], list[ContainerID]]:
        """Restore the bridge, its ports and all rules.

        Returns:
            The containers without their links, and those whose ports need the other isolation.
        """
        assert self._nft is not None
        gateway = self.gateway
        assert gateway is not None
        with closing_soon(NetlinkSocket(NETLINK_NETFILTER)) as netfilter:
            generation = links.rules_generation(netfilter)
        if self._generation != generation:
            self._table = _read_table(self._instance, self._nft)
        self._choose_isolation(have_rules_changed=self._generation != generation)
        observed = links.observe(self._instance, self._run, self._table)
        plan = operations.repair(Desired(gateway=gateway, live=live), observed)
        for operation in plan.operations:
            log.warning("node_network_repaired", operation=operations.describe(operation))
            self._repairs += 1
            links.carry_out(operation, self._instance, self._run, self._nft)
        if plan.operations:
            self._bridge_index = links.bridge_index(self._instance)
        are_ranges_repaired = self._generation != generation and range_rules.ensure(
            self._instance, self._nft, self._ranges
        )
        if self._wanted != self._in_force() or self._table.stray or are_ranges_repaired:
            log.warning("ports_repaired")
            self._repairs += 1
            self._apply_ports(self._wanted)
            if udp := {number for kind, number in self._wanted.all_keys() if kind == "udp"}:
                links.forget_untranslated(udp)
        if self._generation != generation or plan.operations:
            self._ensure_ipv6(gateway, self._wanted.singles)
        self._serve_all_clients()
        # What was repaired just now is read once more by the next check.
        self._generation = generation
        switched = operations.wrongly_isolated(observed, is_filtered=self._is_filtered)
        return sorted(live - plan.adopted.keys()), switched

    async def _reconnect(self, known: Attachment) -> None:
        """Make the deleted link of a container again, unless the container goes meanwhile."""
        if await self._rewire(known, "reconnect", links.reconnect):
            log.warning("container_reconnected", container_id=known.container_id)
            self._repairs += 1

    async def _rewire(
        self, known: Attachment, verb: str, change: Callable[[links.Wiring], None]
    ) -> bool:
        """Change the link of an attachment; return False if it has been detached.

        A container that was attached again has a new link, even if its address is the same.
        """
        container_id = known.container_id
        async with self._locks.hold(container_id):
            if self._attached.get(container_id) is not known or self._pool is None:
                return False
            interface = ipaddress.IPv4Interface((known.address, known.prefix_length))
            mac = names.uncommon_mac(interface.ip, known.mac)
            wiring = self._wiring(names.Owner(container_id, interface, mac), self._pool)
            await self._kernel(f"{verb} container {container_id[:12]}", lambda: change(wiring))
        return True

    def _wiring(self, owner: names.Owner, pool: AddressPool) -> links.Wiring:
        return links.Wiring(
            instance=self._instance,
            owner=owner,
            namespace=self._run / owner.container_id,
            gateway=pool.gateway,
            bridge_index=self._bridge_index,
            is_filtered=self._is_filtered,
        )

    def _destroy(self) -> None:
        assert self._nft is not None
        observed = links.observe(self._instance, self._run, rules.TableState())
        gone: list[operations.Operation] = [
            operations.ChangeRules(rules.delete_table(self._instance)),
            operations.ChangeRules(ipv6_rules.delete_text(self._instance)),
        ]
        names = [link.name for link in observed.container_links]
        if observed.has_our_bridge:
            names.append(self._instance.bridge)
        gone.append(operations.DeleteLinks(tuple(names)))
        gone += [operations.RemoveNamespace(name) for name in sorted(observed.namespaces)]
        for operation in gone:
            links.carry_out(operation, self._instance, self._run, self._nft)
        if rules.has_table(self._instance, self._nft.list_json("list tables bridge")):
            self._nft.run(isolation_rules.delete_text(self._instance))
        range_rules.bridge_table(self._instance).write(self._nft, ())
        return_path.remove(self._instance)
        self._is_filtered = False
        self._openings.remove()
        if self._subnet is not None:
            self._subnet.release()
        # The directory stays: standalone containers use it, and Docker's path may link to it.

    async def _detach(self, container_id: ContainerID) -> None:
        """Remove a container's link together with those of all that wait for the same.

        A failure is raised to all of them; each may be removed again.
        """
        self._detaching.append(container_id)
        if self._removal is None:
            self._removal = asyncio.create_task(self._remove_waiting())
        await self._removal

    async def _remove_waiting(self) -> None:
        async with self._removal_slot.acquired():
            batch, self._detaching, self._removal = tuple(self._detaching), [], None
            await self._kernel(
                f"detach container {batch[0][:12]}",
                functools.partial(links.tear_down, self._run, batch),
            )
            await self._zones.remove(batch)
            await self._released(batch)

    async def _released(self, batch: tuple[ContainerID, ...]) -> None:
        gone = [self._attached.pop(container_id, None) for container_id in batch]
        addresses = {attachment.address for attachment in gone if attachment is not None}
        served = frozenset(
            one
            for address in addresses & self._once_published
            for one in (
                ipaddress.IPv4Address(address),
                ipv6_of(ipaddress.IPv4Interface(address)).ip,
            )
        )
        if served:
            await self._forget(functools.partial(links.forget_connections, served))
        self._once_published -= addresses
        if self._pool is not None:
            for container_id in batch:
                self._pool.release(container_id)
                self._links.pop(names.link_name(container_id), None)
                self._macs.pop(container_id, None)

    async def _forget(self, function: Callable[[], None]) -> None:
        """Delete tracked connections; log a failure, since the node works without this."""
        try:
            await uncancelled(in_new_thread(function))
        except OSError as error:
            log.warning("connections_not_forgotten", reason=reason_of(error))

    async def _kernel[T](self, what: str, function: Callable[[], T]) -> T:
        """Run blocking work in a thread; return only after the thread has ended."""
        try:
            return await uncancelled(in_new_thread(function))
        except OSError as error:
            raise RuntimeFailedError(
                f"cannot {what}: {error}; swarmd needs root (CAP_NET_ADMIN, CAP_SYS_ADMIN) and a "
                "kernel with veth, bridge and nf_tables"
            ) from error

    def _has_namesake(self, container_id: ContainerID) -> bool:
        return self._links.get(names.link_name(container_id), container_id) != container_id

    def _note_backends(self) -> None:
        for port in self._table.ports.values():
            self._once_published.update(one for place in port.places for one in place.backends)
        self._once_published.update(backend for span in self._ranges for backend in span.backends)

    def _started_pool(self) -> AddressPool:
        if self._pool is None:
            raise UnavailableError("the node's network is not started")
        return self._pool

    def _check_still_open(self, pool: AddressPool) -> None:
        """Refuse an address of a network that was closed, as another container may have it."""
        if self._pool is not pool:
            raise UnavailableError("the node's network was shut down during the operation")

    def _attachment(self, owner: names.Owner, pool: AddressPool) -> Attachment:
        return Attachment(
            container_id=owner.container_id,
            netns_path=str(self._run / owner.container_id),
            address=str(owner.interface.ip),
            prefix_length=owner.interface.network.prefixlen,
            gateway=str(pool.gateway),
            mac=owner.link_address,
            is_wanted=self._instance.is_wanted,
        )


class _Locks:
    """One lock for each container that a call works on."""

    def __init__(self) -> None:
        self._locks: dict[ContainerID, asyncio.Lock] = {}
        self._users: collections.Counter[ContainerID] = collections.Counter()

    @contextlib.asynccontextmanager
    async def hold(self, container_id: ContainerID) -> AsyncIterator[None]:
        """Allow one call at a time for a container; the last user removes the lock."""
        self._users[container_id] += 1
        try:
            async with self._locks.setdefault(container_id, asyncio.Lock()):
                yield
        finally:
            self._users[container_id] -= 1
            if self._users[container_id] == 0:
                del self._users[container_id]
                del self._locks[container_id]


def _read_table(instance: Instance, nft: Nft) -> rules.TableState:
    if instance.table not in table_names("ip"):
        return rules.TableState()
    return rules.parse_table(nft.list_json(f"list table ip {instance.table}"))


def _warn(
    observed: Observed, gateway: ipaddress.IPv4Interface, requested: str, plan: operations.Plan
) -> None:
    if requested and str(gateway.network) != requested:
        log.warning(
            "pool_kept",
            pool=str(gateway.network),
            requested=requested,
            remedy="containers of this node still have addresses of the former pool; "
            "drain the node and restart swarmd to change it",
        )
    for container_id in plan.adopted:
        if not observed.namespaces.get(container_id, False):
            log.warning("adopted_namespace_not_mounted", container_id=container_id)
