"""Tasks wait for a volume that is gone, until somebody asks for an empty one."""

import pytest
from msgspec.structs import replace

from manager.access.rights import ADMINISTRATOR
from manager.backups.sets import mark_gone
from manager.control.stacks.projects import _exists
from manager.replication import recovering
from manager.store.volumes import missing
from manager.store.volumes.bindings import record_content
from manager.store.volumes.reports import forget_orphan, store_absence, store_report
from manager.store.volumes.rows import get_volume
from manager.store.volumes.trash import forget_trashed, store_trashed
from proto.errors import InvalidError, NotFoundError, PreconditionError
from proto.objects import BackupSet, GlobalMode, NodeState, RemovalReason, VolumeContent, WaitKind
from proto.volumes.volumereports import RemovalReport, VolumeReport
from tests.unit.volumes.conftest import service
from tests.unit.volumes.test_namesakes import back_up, restore

EMPTY = "start empty with `swarm volume recover --empty rows`"


async def run_on_w1(world, *, is_backed_up=True, **options):
    """Run db on w1, without a constraint, and return its volume's identity."""
    await world.deploy(service("db", "rows", on="w1", **options))
    await world.deploy(service("db", "rows", **options))
    await world.fill("w1", "rows")
    created_at = get_volume(world.view, "w1", "rows").volume_created_at
    if is_backed_up:
        await back_up(world, "w1", created_at=created_at)
    return created_at


async def remove_node(world):
    """Remove w1 as the leader does, and return the warnings."""
    warnings = await world.control.nodes.remove("w1", force=True)
    await world.store.update(lambda tx: forget_orphan(tx, "w1/rows"))
    await world.settle()
    return "\n".join(warnings)


async def lose(world, reason=None):
    """Let w1 report that the volume is gone; with a reason it is in the trash."""
    created_at = get_volume(world.view, "w1", "rows").volume_created_at
    removals = [RemovalReport("e1", "rows", created_at, "/", world.now, reason)] if reason else []

    def report(tx):
        for removal in removals:
            store_trashed(tx, "w1", removal)
        store_absence(tx, "w1/rows", tx.base, removals)

    await world.store.update(report)


async def restart(world, version=1):
    """Stop and start db, and return where its task is, or why it waits."""
    await world.deploy(service("db", "rows", replicas=0))
    await world.deploy(service("db", "rows", version=version))
    return world.locate("db")[0]


async def start_empty(world):
    """Do the leader's part of `volume recover --empty`."""
    row = recovering.find_missing(world.view, ADMINISTRATOR, "rows", "")
    await world.store.update(lambda tx: missing.give_up(tx, row))
    await world.settle()


@pytest.mark.parametrize("choice", ["restore", "empty"])
async def test_task_waits_after_node_rm_until_a_user_has_chosen(world, choice):
    """The message has both commands, and so has the doctor."""
    await run_on_w1(world)
    assert "tasks of service db wait for their volumes" in await remove_node(world)
    (task,) = world.list_tasks("db")
    assert task.status.wait is WaitKind.VOLUME_MISSING
    for text in (task.status.err, world.check()):
        assert "`swarm volume restore --id w1 rows`" in text
        assert EMPTY in text
    await (restore(world, backup_id="w1") if choice == "restore" else start_empty(world))
    assert world.locate("db")[0] in {"m1", "w2"}


async def test_task_waits_after_node_rm_without_any_copy(world):
    """Also under another name."""
    await run_on_w1(world, is_backed_up=False)
    assert "wait for their volumes" in await remove_node(world)
    assert EMPTY in world.locate("db")[0]
    await world.deploy(service("pg", "rows"))
    await world.store.update(lambda tx: forget_orphan(tx, "w1/rows"))
    await world.settle()
    assert EMPTY in world.locate("pg")[0]
    await start_empty(world)
    assert world.locate("pg") == ["m1"]


async def test_empty_volume_is_not_awaited_after_node_rm(world):
    """The removal says so."""
    await run_on_w1(world, is_backed_up=False)
    await world.fill("w1", "rows", VolumeContent.EMPTY)
    assert "go on elsewhere" in await remove_node(world)
    assert world.locate("db") == ["m1"]


@pytest.mark.parametrize(
    "options", [{"labels": {"swarm.volume.stay": "false"}}, {"mode": GlobalMode()}]
)
async def test_caches_and_global_services_never_wait(world, options):
    """Although there is a backup."""
    await world.deploy(service("db", "rows", on="!m1", **options))
    node = world.locate("db")[0]
    await world.fill(node, "rows")
    await back_up(world, node, created_at=get_volume(world.view, node, "rows").volume_created_at)
    await world.control.nodes.remove(node, force=True)
    await world.settle()
    assert world.locate("db") == ["w2"]


@pytest.mark.parametrize("name", ["db", "renamed"])
async def test_wait_outlasts_the_removal_of_the_service(world, name):
    """A new deployment is no request for an empty volume."""
    await run_on_w1(world)
    await world.remove_stack()
    await remove_node(world)
    await world.deploy(service(name, "rows"))
    assert EMPTY in world.locate(name)[0]


@pytest.mark.parametrize("name", ["rows", "rows-moved-20270101-abcd"])
async def test_older_copy_is_offered_and_not_taken(world, name):
    """It is an outdated volume of the name, or the source of a move."""
    created_at = await run_on_w1(world, is_backed_up=False)
    report = VolumeReport(name, created_at, "/", VolumeContent.DATA, world.now + 5)
    await world.store.update(lambda tx: store_report(tx, "w2", report, tx.base, is_wanted=False))
    await remove_node(world)
    assert "`swarm volume recover --from w2 rows`" in world.locate("db")[0]
    row, node = get_volume(world.view, "w1", "rows"), world.view.nodes.get("w2")
    renamed = [found.name for found in recovering.plan_copy(world.view, ADMINISTRATOR, row, node)]
    set_aside = recovering.plan_fresh_start(world.view, ADMINISTRATOR, row, world.now)
    assert (renamed, len(set_aside)) == (([], 1) if name == "rows" else (["rows"], 0))
    await world.fill("w2", "rows")
    await world.store.update(lambda tx: recovering.take_copy(tx, row.id, node))
    await world.settle()
    assert world.locate("db") == ["w2"]


async def test_wait_for_a_pruned_volume_outlasts_the_trash(world):
    """Otherwise the service would start empty after two days."""
    await run_on_w1(world, is_backed_up=False)
    await lose(world, RemovalReason.PRUNE)
    assert "`swarm volume trash restore e1`" in await restart(world)
    assert _exists(world.view, "rows")
    await world.store.batch(missing.list_unmarked(world.view), missing.mark_awaited)
    await world.store.update(lambda tx: forget_trashed(tx, "w1/e1"))
    await world.settle()
    assert EMPTY in world.locate("db")[0]
    await world.fill("w1", "rows")
    await world.settle()
    assert world.locate("db") == ["w1"]


async def test_constraint_that_leaves_an_awaited_volume_is_a_harm(world):
    """Otherwise it would be a fresh start that nobody has asked for."""
    await run_on_w1(world)
    await lose(world)
    assert "it is missing there" in await world.deploy(service("db", "rows", on="w2"))


async def test_removal_by_name_asks_for_a_fresh_start(world):
    """Although the trash and a backup have the data."""
    await run_on_w1(world)
    await lose(world, RemovalReason.NAME)
    assert not _exists(world.view, "rows")
    assert await restart(world) == "w1"


async def test_prune_after_the_removal_of_the_service_is_a_fresh_start(world):
    """That is how scripts reset a stack."""
    await run_on_w1(world)
    await world.remove_stack()
    await lose(world, RemovalReason.PRUNE)
    assert await restart(world) == "w1"


async def test_vanished_volume_without_a_copy_is_awaited(world):
    """Its disk may only be unmounted."""
    await run_on_w1(world, is_backed_up=False)
    await lose(world)
    assert EMPTY in await restart(world)
    assert "waiting for volume rows, which is missing on node w1" in world.check()
    await start_empty(world)
    assert (world.locate("db"), world.check()) == (["w1"], "")


async def test_task_that_was_placed_before_the_loss_was_known_is_replaced(world):
    """Its node waits instead of creating the volume."""
    await run_on_w1(world)
    await world.deploy(service("db", "rows", replicas=0))
    world.rounds = 0
    await world.deploy(service("db", "rows"))
    world.rounds, report, world._report_tasks = 1, world._report_tasks, lambda _tx: None
    await world.settle()
    (placed,) = world.list_tasks("db")
    assert (placed.node_id, placed.existing_volumes) == ("w1", ("rows",))
    await lose(world)
    world.rounds, world._report_tasks = 3, report
    await world.settle()
    (task,) = world.list_tasks("db")
    assert (task.status.wait, task.attempts) == (WaitKind.VOLUME_MISSING, placed.attempts)


async def test_only_a_missing_volume_is_given_up(world):
    """A node that is down may come back."""
    await run_on_w1(world)
    with pytest.raises(NotFoundError, match="is missing"):
        await start_empty(world)
    await world.change_node("w1", NodeState.DOWN)
    with pytest.raises(PreconditionError, match="swarm node rm"):
        await start_empty(world)


async def test_restore_asks_which_backup_if_the_volume_began_again(world):
    """The successor's backup is the newer one, and has none of the data."""
    await run_on_w1(world)
    (old,) = world.view.table(BackupSet).find("volume", ("w1", "rows"))
    await world.store.update(lambda tx: mark_gone(tx, old))
    await back_up(world, "w1", created_at=world.now + 1)
    with pytest.raises(InvalidError, match="several volumes named rows have backups"):
        await restore(world)
    await world.store.update(
        lambda tx: tx.update(replace(tx.table(BackupSet).get(old.id), restored_at=world.now + 2))
    )
    assert await restore(world) == ("w1", "w1")


async def test_removal_from_before_a_volume_came_back_is_no_fresh_start(world):
    """A move preserves the identity, and the node still remembers the purge of that."""
    created_at = await run_on_w1(world)
    old = RemovalReport("e0", "rows", created_at, "/", world.now, RemovalReason.NAME, is_kept=False)
    world.now += 60
    await world.store.update(
        lambda tx: record_content(tx, get_volume(tx, "w1", "rows"), created_at, "moved from w2")
    )
    await world.store.update(lambda tx: store_absence(tx, "w1/rows", tx.base, [old]))
    assert "is missing on node w1" in await restart(world)
