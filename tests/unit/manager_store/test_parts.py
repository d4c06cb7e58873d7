"""A transaction that spans several log entries is applied whole or not at all."""

import asyncio
import random

import pytest

from manager.store import Store
from manager.store.backup_file import load_state
from proto.errors import ResourceExhaustedError, UnavailableError
from proto.ids import ClusterID, NodeID
from proto.levels import FEATURE_LEVEL
from proto.objects import Cluster, FileVersion, Node, StackRevision

CONTENTS = {f"f{i}": random.Random(i).randbytes(900_000) for i in range(4)}
PART_COUNT = 4


def write_large(tx):
    """Store 3.6 MB."""
    tx.allow_parts()
    for name, data in CONTENTS.items():
        tx.create(FileVersion(id=name, data=data))


def contents(store):
    """Return what `write_large` has stored."""
    return {row.id: row.data for row in store.view().file_versions}


async def settle():
    """Let the callbacks of proposals run."""
    for _ in range(3):
        await asyncio.sleep(0)


async def start(log, clock):
    """Return a store with a cluster."""
    store = Store.open(log, clock)
    created = store.update(
        lambda tx: tx.create(Cluster(id=ClusterID("c"), feature_level=FEATURE_LEVEL))
    )
    log.commit()
    await created
    return store


async def test_nothing_is_visible_before_the_last_part(manual_log, clock):
    """The same holds after a restart at each point, and for a manager that then gets the rest."""
    store = await start(manual_log, clock)
    done = store.update(write_large)
    parts = [data for data, _ in manual_log.waiting]
    assert len(parts) == PART_COUNT
    for count in range(1, PART_COUNT):
        manual_log.commit()
        await settle()
        store.check()
        await store.save_snapshot()
        restarted = Store.open(manual_log, clock)
        assert contents(store) == contents(restarted) == {}
        restarted.follow()
        restarted.apply(manual_log.last_index + 1, [b"", *parts[count:]])
        assert contents(restarted) == CONTENTS
    manual_log.commit()
    await done
    assert contents(store) == contents(Store.open(manual_log, clock)) == CONTENTS


async def test_a_former_leader_applies_the_parts_that_its_successor_commits(manual_log, clock):
    """It has seen the first part as its own proposal, and gets the others as a follower."""
    store = await start(manual_log, clock)
    done = store.update(write_large)
    rest = [data for data, _ in manual_log.waiting[1:]]
    manual_log.commit()
    while manual_log.waiting:
        manual_log.refuse(UnavailableError("leadership was lost"))
    store.follow()
    with pytest.raises(UnavailableError):
        await done
    store.apply(manual_log.last_index + 1, rest)
    assert contents(store) == CONTENTS


@pytest.mark.parametrize("refused", range(PART_COUNT))
async def test_a_refused_part_voids_the_transaction(manual_log, clock, refused):
    """The other parts are in the log, and the next attempt succeeds."""
    store = await start(manual_log, clock)
    done = store.update(write_large)
    manual_log.commit(refused)
    manual_log.refuse(ResourceExhaustedError("the disk is full"))
    manual_log.commit(PART_COUNT - refused - 1)
    with pytest.raises(ResourceExhaustedError):
        await done
    assert contents(store) == contents(Store.open(manual_log, clock)) == {}
    done = store.update(write_large)
    manual_log.commit(PART_COUNT)
    await done
    assert contents(store) == contents(Store.open(manual_log, clock)) == CONTENTS


async def test_a_backup_with_a_large_revision_is_restored(store, log, clock):
    """The row is larger than a log entry."""
    cluster = Cluster(id=ClusterID("c"), feature_level=FEATURE_LEVEL)
    data = b"".join(CONTENTS.values())
    await store.update(lambda tx: tx.create(cluster))
    await store.update(lambda tx: tx.restore(StackRevision(id="shop.1", data=data)))
    restored = Store.open(type(log)(), clock)
    await load_state(restored, cluster, Node(id=NodeID("n")), store.view())
    assert [row.data for row in restored.view().stack_revisions] == [data]
