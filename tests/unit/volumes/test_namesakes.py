"""Restores and moves of a name that several nodes have."""

import pytest
from msgspec.structs import replace

from manager.access.rights import ADMINISTRATOR
from manager.backups import settings
from manager.backups.coverage import list_included
from manager.backups.placement import adopt_volume
from manager.backups.recovery import plan_recovery
from manager.backups.requests import plan_restore
from manager.backups.sets import find_set, record_volume
from manager.replication.local import find_source
from proto.errors import ConflictError, InvalidError
from proto.objects import BackupEntry, BackupSet, Node, NodeState, VolumeUser
from proto.volumes.backupwire import VolumeChoice
from tests.unit.backups.conftest import KEYS, TARGET
from tests.unit.volumes.conftest import VolumeWorld, service
from worker.copying.messages import VolumeFacts


def describe(world, name="rows", created_at=1.0):
    """Return what a node reports that has a task of db in its history."""
    users = (VolumeUser(world.service("db").id, 1, "/data0"),)
    return VolumeFacts(name=name, created_at=created_at, collection="/", users=users)


async def back_up(world, node, name="rows", created_at=1.0):
    """Record a backup whose ID is the node's."""
    facts = describe(world, name, created_at)

    def store(tx):
        if not len(tx.table(BackupSet)):
            settings.store_target(tx, TARGET, KEYS, world.rng)
            tx.update(replace(tx.table(BackupSet).get("cluster"), entries=(BackupEntry("state"),)))
        record_volume(tx, tx.nodes.get(node), facts, world.rng)
        row = find_set(tx, node, facts)
        tx.update(replace(row, entries=(BackupEntry(node, tx.now, "pause"),), foreign=()))

    await world.store.update(store)


async def restore(world, name="rows", **choice):
    """Restore a volume; return the backup's ID and the node."""
    named = world.view.nodes.get(choice.get("node", ""))
    choice = VolumeChoice(name=name, **choice)
    row, entry, node = plan_restore(world.view, ADMINISTRATOR, choice, named)
    facts = describe(world, choice.to or name)
    await world.store.update(lambda tx: adopt_volume(tx, row, node, facts))
    await world.settle()
    return entry.id, node.id


async def leave_namesake(world):
    """Run db on m1 and then on w1, with backups; return the state in between."""
    await world.deploy(service("db", "rows", on="m1"))
    await back_up(world, "m1")
    between = world.view
    for node in ("w1", ""):
        await world.leave(service("db", "rows", on=node))
    for node in ("w1", "m1"):
        await back_up(world, node)
    return between


@pytest.mark.parametrize("level", [13, 14])
@pytest.mark.parametrize("is_state_older", [False, True])
async def test_cluster_restore_awaits_only_the_volume_that_was_used_last(level, is_state_older):
    """The outdated one was backed up later."""
    world = await VolumeWorld().start(level)
    between = await leave_namesake(world)
    state, records = between if is_state_older else world.view, list(world.view.table(BackupSet))
    view, _, plan = plan_recovery(state, records, TARGET, (), "new", world.now)
    awaited = view.table(BackupSet).find("is_awaited", True)
    assert [(row.node_id, len(row.users)) for row in awaited] == [("w1", 1)]
    assert plan.steps[-1].startswith("leave out volume rows of m1")


async def test_restore_for_a_dead_node_names_both_volumes(world):
    """With the ID, the service follows."""
    await leave_namesake(world)
    await world.change_node("w1", NodeState.DOWN)
    with pytest.raises(InvalidError, match=r"--id w1 for that of w1.*--id m1 for that of m1"):
        await restore(world, node="m1")
    assert await restore(world, node="m1", backup_id="w1") == ("w1", "m1")
    assert world.locate("db") == ["m1"]


async def test_service_waits_until_all_its_volumes_are_restored(world):
    """After the first, it would start with an empty second."""
    await world.deploy(service("db", "rows", "wal"))
    for name in ("rows", "wal"):
        await back_up(world, "m1", name)
    await world.change_node("m1", NodeState.DOWN)
    await restore(world, node="w2")
    assert "(rows is on w2, and wal on m1)" in world.locate("db")[0]
    await restore(world, "wal", node="w2")
    assert world.locate("db") == ["w2"]


async def test_restore_after_node_rm_goes_to_the_service(world):
    """Elsewhere it would succeed, and leave the service on its empty volume."""
    for node in ("w2", ""):
        await world.leave(service("db", "rows", on=node))
    await back_up(world, "w2")
    await world.give_up_node("w2")
    with pytest.raises(ConflictError, match="have a new volume on m1"):
        await restore(world, node="w1")
    assert await restore(world) == ("w2", "m1")


@pytest.mark.parametrize("node", ["m1", "w1"])
async def test_restore_after_node_rm_does_not_take_the_backup_of_the_empty_volume(world, node):
    """The user means `--node` as the destination, as before the removal."""
    for place in ("w2", ""):
        await world.deploy(service("db", "rows", on=place))
    await back_up(world, "w2")
    await world.give_up_node("w2")
    await back_up(world, "m1", created_at=world.now)
    with pytest.raises(InvalidError, match="--id w2 for that of w2"):
        await restore(world, node=node)
    assert await restore(world, backup_id="w2") == ("w2", "m1")


async def test_restore_needs_no_id_beside_the_leftover_of_a_removed_node(world):
    """The service had left that volume before."""
    await leave_namesake(world)
    await world.store.update(lambda tx: tx.delete(Node, "m1"))
    assert await restore(world, node="w1") == ("w1", "w1")


async def test_restore_to_an_existing_name_fills_that_volume(world):
    """It is on another node than the backup's."""
    await world.deploy(service("db", "rows"), service("staging", "copy", on="w2"))
    await back_up(world, "m1")
    assert await restore(world, to="copy") == ("m1", "w2")


async def test_move_takes_the_bound_volume_and_never_its_namesake(world):
    """Not even if that is the only one whose node responds."""
    await leave_namesake(world)
    found = {"m1": [describe(world)], "w1": [describe(world)]}
    assert find_source(world.view, ADMINISTRATOR, "rows", found, None)[0].id == "w1"
    del found["w1"]
    with pytest.raises(InvalidError, match=r"on m1, w1 \(which does not respond\)"):
        find_source(world.view, ADMINISTRATOR, "rows", found, None)


async def test_volume_is_backed_up_while_an_update_that_drops_it_is_paused(world):
    """A rollback needs it, and an old task may still write to it."""
    await world.deploy(service("db", "rows"))
    await back_up(world, "m1")
    world.rejecting = {"m1"}
    await world.deploy(service("db", "other"))
    assert world.service("db").update_status.state.is_paused
    assert "volume rows on m1 (pause)" in list_included(world.view)
    assert world.read_use("m1", "rows") == ("in use", "db")
