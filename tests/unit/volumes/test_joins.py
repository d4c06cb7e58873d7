"""Users' services with local volumes stay on their manager when the first worker joins."""

import pytest
from msgspec.structs import replace

from manager.doctor.workers import check_workers
from manager.store.interruptions.successors import find_unrestartable
from manager.store.volumes.locations import move_homes
from proto.errors import DeniedError
from proto.objects import AccessSettings, Node, NodeState, VolumeUser
from tests.unit.access.conftest import SHOP, node_of, with_container
from tests.unit.volumes.conftest import VolumeWorld, service


async def create(world, *arguments, **options):
    """Create a service as alice."""
    await world.as_("alice", SHOP).services.create(service(*arguments, **options))
    await world.settle()


async def join(world):
    """Add the first worker."""
    await world.store.update(lambda tx: tx.create(node_of("w1")))
    await world.mark_nodes()
    await world.settle()


@pytest.fixture
async def alone():
    """One manager, with alice's database, a service that shares its volume, and her site."""
    world = await VolumeWorld().start()
    await world.store.update(lambda tx: [tx.delete(Node, name) for name in ("w1", "w2")])
    await world.user("alice")
    await world.collection(SHOP)
    await world.grant("alice", "restricted-control", SHOP)
    for name, *volumes in (("db", "rows"), ("export", "rows"), ("web",)):
        await create(world, name, *volumes)
    return world


async def test_only_tasks_with_data_stay_and_doctor_names_them(alone):
    """Those that stay are not restarted."""
    before = [task.id for task in alone.list_tasks("db")]
    await join(alone)
    assert alone.locate("db", "export", "web") == ["m1", "m1", "w1"]
    assert [task.id for task in alone.list_tasks("db")] == before
    assert not find_unrestartable(alone.view, [alone.service("db")])  # Backups may stop it.
    assert "stay on the manager with their volumes: db" in alone.check()


async def test_doctor_names_what_depends_on_the_only_worker(alone):
    """The services with data depend on their node anyway."""

    def check():
        return [(row.grade, row.what.rpartition(": ")[2]) for row in check_workers(alone.view)]

    assert check() == []
    await join(alone)
    assert check() == [("warning", "web.")]
    await alone.store.update(lambda tx: tx.create(node_of("w2")))
    await alone.mark_nodes()
    assert check() == []
    for name in ("w1", "w2"):
        node = alone.view.nodes.get(name)
        down = replace(node, status=replace(node.status, state=NodeState.DOWN))
        await alone.store.update(lambda tx, down=down: tx.update(down))
    assert check() == [("failure", "web.")]


async def test_kept_service_is_updated_stopped_and_started_there(alone):
    """Further replicas run with its volume."""
    await join(alone)
    await alone.update("alice", name="db", change=with_container(env=("A=1",)))
    for replicas in (0, 1, 3):
        mode = service("db", replicas=replicas).mode
        await alone.update("alice", name="db", change=lambda spec, m=mode: replace(spec, mode=m))
        await alone.settle()
        await alone.mark_nodes()
    assert alone.locate("db") == ["m1"] * 3


async def test_no_other_service_gets_onto_the_manager(alone):
    """Neither a new one, nor one that adds the mount, nor by a volume that was added later."""
    await join(alone)
    with pytest.raises(DeniedError, match="swarm volume migrate rows WORKER"):
        await create(alone, "intruder", "rows")
    mounts = service("web", "rows").task.container.mounts
    with pytest.raises(DeniedError, match="swarm volume migrate rows WORKER"):
        await alone.update("alice", name="web", change=with_container(mounts=mounts))
    await create(alone, "planted", "extra", on="m1")
    mounts = service("db", "rows", "extra").task.container.mounts
    await alone.update("alice", name="db", change=with_container(mounts=mounts))
    await alone.settle()
    await alone.mark_nodes()
    await alone.settle()
    assert alone.locate("db") == ["m1"]
    assert "missing permission node.schedule" in alone.locate("planted")[0]


async def test_successor_of_a_removed_service_waits_for_the_data_to_move(alone):
    """It neither gets the manager, nor starts empty on the worker."""
    await alone.fill("m1", "rows", collection=SHOP)
    await alone.remove_stack()
    await join(alone)
    await create(alone, "store", "rows")
    assert "rows is on node m1: missing permission node.schedule" in alone.locate("store")[0]


async def test_manager_is_closed_once_the_data_has_moved(alone):
    """The list never grows again."""
    await join(alone)
    users = [VolumeUser(alone.service(name).id, 1) for name in ("db", "export")]
    await alone.store.update(lambda tx: move_homes(tx, "rows", users, "m1", "w1"))
    await alone.mark_nodes()
    await alone.settle()
    assert alone.view.nodes.get("m1").kept_volumes == ()
    assert (alone.locate("db", "export"), alone.check()) == (["w1", "w1"], "")


async def test_administrator_who_closes_the_managers_keeps_nothing(alone):
    """That is no join."""
    await alone.store.update(lambda tx: tx.create(AccessSettings(schedules_on_managers=True)))
    await alone.mark_nodes()
    await join(alone)
    await alone.store.update(
        lambda tx: tx.update(replace(tx.access_settings, schedules_on_managers=False))
    )
    await alone.mark_nodes()
    assert alone.view.nodes.get("m1").kept_volumes == ()
