"""Asks nodes for their volumes, updates the sets, and removes what restores have left."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container, Iterable
from typing import TYPE_CHECKING

import structlog

from manager.backups.binds import collect_binds
from manager.backups.samedisk import find_directory, record_disk
from manager.backups.sets import list_sets_on, mark_missing, record_volume
from manager.controllers.backups.orders import send_order
from manager.store import Store, Transaction, View
from manager.store.backup_sets import get_target
from proto.channel.messages import Text
from proto.errors import SwarmError, UnavailableError, reason_of
from proto.objects import BackupJob, Node
from proto.parsing.names import is_volume_name
from proto.world import get_world
from worker.backups.messages import DiscardStaging, name_staging_volume
from worker.copying.messages import Inventory, ListVolumes, VolumeFacts

if TYPE_CHECKING:
    from manager.controllers.host import BackupLinks

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_DISCARD_SECONDS_MAX = 2.0
"""A deletion that takes longer goes on without the leader."""
NODE_SECONDS_MAX = 8.0
NODES_AT_ONCE_MAX = 32


async def fetch_inventory(view: View, links: BackupLinks, node: Node, url: str) -> Inventory:
    """Ask a node for its volumes, and about the target at a URL; raises as `update_sets`."""
    paths = tuple(collect_binds(view, node, ()))
    try:
        async with asyncio.timeout(NODE_SECONDS_MAX):
            order = ListVolumes(view.feature_level, paths, find_directory(url, node))
            return await send_order(links, node, order, Inventory)
    except TimeoutError:
        raise UnavailableError(f"node {node.name} does not respond") from None


async def update_sets(
    store: Store,
    links: BackupLinks,
    node: Node,
    is_wanted: Callable[[VolumeFacts], bool] = lambda _: False,
) -> Inventory:
    """Update the sets of one node; a volume that `is_wanted` gets one in any case.

    Raises:
        SwarmError: the node cannot be asked.
    """
    asked = store.view()
    url = target.url if (target := get_target(asked)) else ""
    inventory = await fetch_inventory(asked, links, node, url)
    view = store.view()
    volumes = {facts.name: facts for facts in inventory.volumes if is_volume_name(facts.name)}
    volumes |= {facts.name: facts for facts in inventory.others if is_volume_name(facts.name)}
    volumes |= collect_binds(view, node, inventory.others, inventory.untied)

    def record(tx: Transaction, facts: VolumeFacts) -> None:
        if get_target(tx) is not None:
            record_volume(tx, node, facts, get_world().secure_rng, is_wanted=is_wanted(facts))

    def forget(tx: Transaction) -> None:
        tx.allow_parts()
        mark_missing(tx, asked, node.id, volumes)
        record_disk(tx, url, node.id, is_same=inventory.is_target_on_data_disk)

    await store.update(forget)
    await store.batch(volumes.values(), record)
    await _discard_leftovers(store, links, node, volumes)
    return inventory


async def _discard_leftovers(
    store: Store, links: BackupLinks, node: Node, names: Container[str]
) -> None:
    """Clean up after the restores that have ended while their node could not be reached."""
    for job in store.view().table(BackupJob):
        if not job.is_open and (name := name_staging_volume(job.id)) in names:
            try:
                async with asyncio.timeout(_DISCARD_SECONDS_MAX):
                    await send_order(links, node, DiscardStaging(job.id), Text)
            except (SwarmError, TimeoutError) as error:
                log.warning("staging_volume_left", volume=name, error=reason_of(error))


async def update_all_sets(
    store: Store,
    links: BackupLinks,
    nodes: Iterable[Node],
    is_wanted: Callable[[VolumeFacts], bool] = lambda _: False,
) -> dict[str, str]:
    """Update the sets of many nodes; return by ID why some cannot make backups now."""
    free, problems = asyncio.Semaphore(NODES_AT_ONCE_MAX), dict[str, str]()

    async def update(node: Node) -> None:
        try:
            async with free:
                inventory = await update_sets(store, links, node, is_wanted)
        except SwarmError as error:
            problems[node.id] = error.message
        else:
            if inventory.obstacle and (inventory.volumes or list_sets_on(store.view(), node.id)):
                problems[node.id] = f"node {node.name}: {inventory.obstacle}"

    await asyncio.gather(*map(update, nodes))
    return problems
