"""`HostFirewall`: keeps the rules of the manager's ports in this process's network namespace."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Protocol, override

from disk import jobthread
from disk.steps import BlockingSteps
from overlay.gwbridge.links import owner_of, rules_generation
from overlay.hostfirewall import manager_port_rules
from overlay.hostfirewall.manager_port_rules import Protected
from overlay.instance import Instance
from overlay.kernel.conntrack import NETLINK_NETFILTER
from overlay.kernel.netlink import NetlinkSocket
from overlay.kernel.nft import Nft, NftError, closing_soon, open_nft
from proto.errors import RuntimeFailedError, reason_of

RULES_SECONDS_MAX = 10.0
"""The time limit for the kernel. A manager waits for it before it opens its ports."""


class Firewall(Protocol):
    """Decides who may connect to the manager's ports, before anything listens on them."""

    async def protect(self, protected: Protected) -> None:
        """Set the rules for this protection; cheap if the kernel has them.

        Raises:
            RuntimeFailedError: nftables is not installed, or the kernel refused.
        """

    async def remove(self) -> None:
        """Remove the rules from the kernel; raises as `protect`."""


class HostFirewall(Firewall):
    """The rules in the kernel. Only one call may run at a time; each works in a thread."""

    def __init__(self, instance: Instance = Instance()) -> None:  # noqa: B008 -- frozen
        """Begin without rules."""
        self._instance = instance
        self._nft: Nft | None = None
        self._in_force: Protected | None = None
        # Of the node's rules, before the last look at them.
        self._generation = -1
        self._lock = asyncio.Lock()
        self._steps = BlockingSteps("the kernel")

    @override
    async def protect(self, protected: Protected) -> None:
        """See `Firewall`. A table that another program has removed is created again."""
        await self._in_thread(lambda: self._protect(protected))

    @override
    async def remove(self) -> None:
        """See `Firewall`."""
        await self._in_thread(self._remove)

    async def listener_on(self, port: int) -> str:
        """Name the other daemon on this node whose manager uses a port; "" if there is none.

        Raises:
            RuntimeFailedError: nftables is not installed, or the kernel refused.
        """

        def find() -> str:
            listing = self._opened().list_json("list sets inet")
            holder = manager_port_rules.ports_of_others(self._instance, listing).get(port)
            return "" if holder is None else owner_of(holder)

        return await self._in_thread(find)

    async def _in_thread[T](self, function: Callable[[], T]) -> T:
        async with self._lock:
            return await self._steps.run(
                "the rules for swarm ports",
                "were being set",
                lambda: jobthread.begin(function),
                seconds_max=RULES_SECONDS_MAX,
                former_seconds_max=0,
            )

    def _protect(self, protected: Protected) -> None:
        try:
            with closing_soon(NetlinkSocket(NETLINK_NETFILTER)) as netfilter:
                generation = rules_generation(netfilter)
        except OSError as error:
            raise RuntimeFailedError(f"cannot query nftables: {reason_of(error)}") from error
        if (protected, generation) == (self._in_force, self._generation):
            return  # Even to list the tables takes half a megabyte for each.
        self._generation = generation
        nft = self._opened()
        before = self._in_force
        self._in_force = None
        is_there = before is not None and manager_port_rules.has_table(
            self._instance, nft.list_json("list tables")
        )
        if not is_there or before is None:
            try:
                nft.run(manager_port_rules.table_text(self._instance, protected))
            except NftError:
                # A table of another version of swarmd, with which ours does not agree.
                nft.run(
                    manager_port_rules.delete_text(self._instance)
                    + manager_port_rules.table_text(self._instance, protected)
                )
        elif before.is_open_to_containers != protected.is_open_to_containers:
            nft.run(manager_port_rules.table_text(self._instance, protected))
        elif before != protected:
            nft.run(manager_port_rules.elements_text(self._instance, protected))
        self._in_force = protected

    def _remove(self) -> None:
        self._in_force = None
        self._opened().run(manager_port_rules.delete_text(self._instance))

    def _opened(self) -> Nft:
        if self._nft is None:
            self._nft = open_nft()
        return self._nft
