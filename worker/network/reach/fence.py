"""Keeps the rules of fenced containers. Each is in them for as long as its links may exist."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterable
from typing import TYPE_CHECKING

import structlog

from overlay.gwbridge.links import CHECK_SECONDS
from overlay.instance import Instance
from overlay.kernel.netns import in_new_thread, uncancelled
from overlay.kernel.nft import NftError, closing_soon, open_nft
from overlay.kernel.tables import Chain, Table
from overlay.names import link_name
from proto.errors import RuntimeFailedError, reason_of
from proto.ids import ContainerID
from worker.network.reach.policy import KnownPolicy, Scope

if TYPE_CHECKING:
    from proto.networking.reach import ReachPolicy

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class Fence:
    """The rules for the tasks of a node, or for its other containers."""

    def __init__(self, instance: Instance, policy: KnownPolicy) -> None:
        """Begin without containers, and leave the kernel as it is."""
        self._name = instance.reach_table
        self._policy = policy
        # The scope of each container, by the names of its links on the node.
        self._links: dict[ContainerID, dict[str, Scope]] = {}
        # What the chains were made from, and whether the kernel has them.
        self._source: tuple[dict[str, Scope], ReachPolicy | None] | None = None
        self._chains: tuple[list[Chain], list[Chain]] = [], []
        self._is_in_force = False
        self._lock = asyncio.Lock()
        self._upkeep: asyncio.Task[None] | None = None

    def __contains__(self, container_id: ContainerID) -> bool:
        """Tell whether a container is fenced."""
        return container_id in self._links

    def add(self, container_id: ContainerID, scope: Scope, links: Iterable[str] = ()) -> None:
        """Note a container, with its links besides that to a NAT bridge; `apply` has to follow."""
        names = (link_name(container_id), *links)
        self._links.setdefault(container_id, {}).update(dict.fromkeys(names, scope))

    def remove(self, container_id: ContainerID) -> None:
        """Forget a container whose links are gone; its rules go with the next check."""
        self._links.pop(container_id, None)

    async def start(self, live: Iterable[ContainerID]) -> None:
        """Set the rules for exactly these of the noted containers; raises as `apply`."""
        self._links = {key: self._links[key] for key in live if key in self._links}
        self._is_in_force = False
        try:
            await self.apply()
        except RuntimeFailedError as error:
            if self._links:
                raise
            log.warning("reach_rules_not_removed", reason=error.message)  # Nobody needs them.

    async def apply(self) -> None:
        """Bring the kernel up to date; cheap if it is.

        Raises:
            RuntimeFailedError: the kernel refused, so a new container must not be connected.
        """
        try:
            async with self._lock:
                await self._apply()
        except (OSError, NftError) as error:
            raise RuntimeFailedError(
                f"cannot keep the containers of users from the nodes: {reason_of(error)}; this "
                "needs a kernel with CONFIG_NF_TABLES_BRIDGE"
            ) from error
        finally:
            if self._links and self._upkeep is None:
                self._upkeep = asyncio.create_task(self._keep())

    async def close(self) -> None:
        """Stop checking; the rules stay."""
        upkeep, self._upkeep = self._upkeep, None
        if upkeep is not None:
            upkeep.cancel()
            await asyncio.gather(upkeep, return_exceptions=True)

    async def _apply(self) -> None:
        links = {name: scope for own in self._links.values() for name, scope in own.items()}
        policy = await self._policy.get() if links else None
        if (links, policy) != self._source:
            self._is_in_force = False
            chains: tuple[list[Chain], list[Chain]] = [], []
            if links:
                from worker.network.reach.rules import format_chains  # noqa: PLC0415 -- only then

                chains = await asyncio.to_thread(format_chains, self._name, links, policy)
            self._source, self._chains = (links, policy), chains
        if not self._is_in_force:
            await uncancelled(in_new_thread(self._write))
            self._is_in_force = True

    def _write(self) -> None:
        # A packet is tagged only once the rules know its tag.
        for family, chains in zip(("inet", "bridge"), self._chains, strict=True):
            if not (table := Table(family, self._name)).has(chains):
                with closing_soon(open_nft()) as nft:
                    table.write(nft, chains)

    async def _keep(self) -> None:
        """Follow the policy, and repair what other programs have changed."""
        reported = ""
        while self._links or any(self._chains):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CHECK_SECONDS):
                    await self._policy.changed()
            self._is_in_force = False
            try:
                await self.apply()
            except RuntimeFailedError as error:
                if error.message != reported:
                    log.warning("reach_rules_not_set", reason=error.message)
                reported = error.message
        self._upkeep = None
