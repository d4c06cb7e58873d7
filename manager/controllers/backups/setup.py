"""Tests and stores a target, and takes one over. It runs on the leader, for a request."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from msgspec.structs import replace

from disk import jobthread
from manager.backups import samedisk, settings
from manager.backups.drills.schedule import choose_drill_schedule
from manager.backups.targets.sshlogin import build_login
from manager.backups.targets.validation import DIRECTORY, S3, SFTP, build_target, parse_location
from manager.backups.waits import choose_stall_seconds
from manager.controllers.backups.backends.ssh import learn_host_key
from manager.controllers.backups.former import parse_key, recognise_former
from manager.controllers.backups.inventory import fetch_inventory
from manager.controllers.backups.marker import (
    has_backups,
    has_own_backups,
    infer_marker,
    read_marker,
    write_marker,
)
from manager.controllers.backups.orders import send_order
from manager.controllers.backups.probe import probe_target, try_backup
from manager.controllers.backups.recovery import fetch_set_records, open_records
from manager.controllers.backups.reserve import run_with_reserve
from manager.controllers.backups.target import RECORDS, Storage
from manager.store import Store, Transaction, View
from manager.store.backup_sets import get_keys, get_target
from proto.channel.messages import Text
from proto.errors import InvalidError, PreconditionError, ProviderError, SwarmError
from proto.ids import NodeID, new_id
from proto.objects import BackupKeys, BackupSet, BackupTarget, NodeRole, NodeState
from proto.objects.backups import CLUSTER_SET_ID
from proto.services.consequences import Consent
from proto.volumes.backuplabels import SCHEDULE_DEFAULT, parse_schedule
from proto.volumes.backuprecords import wrap_key
from proto.volumes.backupwire import TRIAL_SECONDS_MAX, TargetAccess, TargetSpec
from proto.world import get_world
from worker.backups.messages import ReadMarker
from worker.backups.restic import find_missing_program

if TYPE_CHECKING:
    from manager.controllers.host import BackupLinks

TEST_SECONDS_MAX = 20.0
"""Less than the time for which another manager waits for the leader's response."""
_testing: WeakKeyDictionary[Store, asyncio.Lock] = WeakKeyDictionary()
"""Two tests at a time would delete each other's files, and two takeovers their markers."""


@contextlib.asynccontextmanager
async def _limit_test(
    seconds: float | None = None, failure: str = "the backup target has not responded"
) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(seconds := seconds or TEST_SECONDS_MAX):
            yield
    except TimeoutError:
        raise ProviderError(f"{failure} within {seconds:g} s") from None


async def complete_target(access: TargetAccess, former: BackupTarget | None) -> BackupTarget:
    """Return a target's row; an SFTP server's host key is learned unless one is known."""
    target = build_target(access, former)
    location = parse_location(target.url)
    if location.kind != SFTP or target.host_keys:
        return target
    if find_missing_program("ssh"):
        raise PreconditionError("install openssh-client on the managers")
    return replace(target, host_keys=await learn_host_key(build_login(target)))


async def set_target(store: Store, links: BackupLinks, spec: TargetSpec, consent: Consent) -> None:
    """Test a target and store it.

    Raises:
        SwarmError: it cannot be used; the cluster keeps its former one.
    """
    async with _testing.setdefault(store, asyncio.Lock()):
        await _set_target(store, links, spec, consent)


async def _set_target(store: Store, links: BackupLinks, spec: TargetSpec, consent: Consent) -> None:
    view = await store.newest()
    former = get_target(view) or BackupTarget(schedule=SCHEDULE_DEFAULT)
    recipient, schedule = spec.recipient or former.recipient, spec.schedule or former.schedule
    stall_seconds = choose_stall_seconds(view, spec.stall_seconds)
    drill_schedule = choose_drill_schedule(view, spec.drill_schedule)
    given_key = parse_key(spec.key)
    wrap_key(b"", recipient)
    parse_schedule(schedule).check()
    async with _limit_test():
        target = await complete_target(spec.access, get_target(view))
        storage = Storage(target)
        is_directory, path = storage.location.kind == DIRECTORY, Path(storage.location.path)
        if is_directory and not await jobthread.begin(path.is_dir):
            raise InvalidError(f"the directory {path} does not exist: mount it on all managers")
        if storage.location.kind == S3:
            await storage.check_bucket()
        found = await read_marker(storage)
        marker = found or await infer_marker(storage, store)
        is_empty = not await has_backups(storage)
    async with _limit_test(TRIAL_SECONDS_MAX, "the test of the backup target has not ended"):
        is_other = not (is_empty or settings.is_present_target(view, marker))
        left = await recognise_former(storage, view, marker, given_key) if is_other else None
        keys = settings.choose_keys(
            *(view, marker, get_world().secure_rng),
            is_forced=spec.force,
            is_empty=is_empty,
            former=left.keys if left else None,
        )
        same_disk = await _find_same_disk(view, links, target.url) if is_directory else []
        samedisk.check_consent(view, target.url, same_disk, consent)
        if not keys.is_restored:
            await run_with_reserve(storage, partial(_test_writes, storage))
            if found != settings.build_marker(keys):
                await write_marker(storage, keys)
        if is_directory:
            await _check_managers(store, links, path, keys)
    if left is not None:  # A visit must not give one target's backups to the key of another.
        recipient = spec.recipient or settings.find_recipient(left.records) or recipient
    target = replace(
        target,
        recipient=recipient,
        schedule=schedule,
        stall_seconds=stall_seconds,
        drill_schedule=drill_schedule,
    )

    def finish(tx: Transaction) -> None:
        settings.store_target(
            tx, target, keys, get_world().secure_rng, left.records if left else ()
        )
        settings.queue_rewrites(tx, get_world().rng)
        for node_id in same_disk:
            samedisk.record_disk(tx, target.url, node_id, is_same=True)
        if found is None:
            settings.expect_losses(tx)

    await store.update(finish)


async def _find_same_disk(view: View, links: BackupLinks, url: str) -> list[NodeID]:
    """Return the managers that have a directory on a disk with their data."""
    return [
        node.id
        for node in view.nodes
        if node.role is NodeRole.MANAGER and node.status.state is NodeState.READY
        if (await fetch_inventory(view, links, node, url)).is_target_on_data_disk
    ]


async def _test_writes(storage: Storage) -> None:
    async with _limit_test():
        await probe_target(storage)
    await try_backup(storage)


async def _check_managers(store: Store, links: BackupLinks, path: Path, keys: BackupKeys) -> None:
    for node in store.view().nodes:
        if node.role is NodeRole.MANAGER and node.status.state is NodeState.READY:
            try:
                found = await send_order(links, node, ReadMarker(str(path)), Text)
                marker = settings.parse_marker(found.text.encode())
                reason = "" if marker and marker.lineage == keys.lineage else "it has another one"
            except SwarmError as error:
                reason = error.message
            if reason:
                raise PreconditionError(
                    f"manager {node.name} does not share the directory {path} ({reason}): mount "
                    "the same one on all managers"
                )


async def take_over(store: Store) -> None:
    """Become the only cluster that writes to the target, sends alerts and deploys from git."""
    async with _testing.setdefault(store, asyncio.Lock()):
        await _become_writer(store)
        await store.update(settings.release_deployments)


async def resume_backups(store: Store) -> bool:
    """Let a restored cluster write to the target; False if the original has written there since."""
    async with _testing.setdefault(store, asyncio.Lock()):
        view = await store.newest()
        if (target := get_target(view)) is None or not settings.may_resume(view):
            return True
        async with _limit_test():
            if settings.has_unknown_records(view, await Storage(target).list_files(RECORDS)):
                return False
        await _become_writer(store)
        return True


async def _become_writer(store: Store) -> None:
    view = await store.newest()
    target, keys = get_target(view), get_keys(view)
    if keys is None:
        raise PreconditionError("the cluster has no backup target: see swarm backup-target set")
    records: list[BackupSet] = []
    if target is not None:
        async with _limit_test():
            storage = Storage(target)
            marker = await read_marker(storage)
            if marker == settings.build_marker(keys) and not keys.is_restored:
                return
            if not (
                marker.lineage == keys.lineage
                if marker
                else await has_own_backups(storage, view, keys)
            ):
                raise PreconditionError(
                    "the target does not have this cluster's backups any more: if it is a "
                    "directory, mount it; otherwise run swarm backup-target rm first"
                )
            cluster = view.table(BackupSet).get(CLUSTER_SET_ID)
            if cluster and cluster.record:  # Otherwise this cluster has just got a new recipient.
                records, _ = open_records(await fetch_set_records(storage, [cluster]), keys.key)
            keys = replace(keys, owner=new_id(get_world().rng))
            await write_marker(storage, keys)
    owner = keys.owner

    def finish(tx: Transaction) -> None:
        settings.take_over(tx, owner)
        settings.adopt_recipient(tx, records)
        settings.queue_rewrites(tx, get_world().rng)

    await store.update(finish)
