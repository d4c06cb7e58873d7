"""Which volume a mount means, and what the deployment says about it."""

import pytest
from msgspec.structs import replace

from manager.store.volumes import rows
from manager.store.volumes.locations import move_homes
from proto.errors import InvalidError
from proto.objects import (
    BackupJob,
    GlobalMode,
    NodeState,
    ReplicatedJobMode,
    ResourceRequirements,
    Resources,
    VolumeContent,
    VolumeUser,
)
from proto.states import TaskState
from tests.unit.access.conftest import BANK, SHOP
from tests.unit.volumes.conftest import service


async def test_new_service_takes_the_volume_that_was_filled_last(world):
    """An empty one does not count, however new it is."""
    await world.fill("w1", "rows")
    await world.fill("w2", "rows")
    await world.fill("m1", "rows", VolumeContent.EMPTY)
    said = await world.deploy(service("db", "rows"))
    assert world.locate("db") == ["w2"]
    assert "it uses volume rows on node w2 (filled, 2033" in said
    assert "and not the one on node w1" in said


async def test_binding_wins_over_a_newer_volume(world):
    """Also after the stack was removed."""
    assert await world.deploy(service("db", "rows")) == ""
    await world.remove_stack()
    assert world.read_use("m1", "rows") == ("left behind", "db")
    await world.fill("w2", "rows")
    assert "it keeps volume rows on node m1" in await world.deploy(service("db", "rows"))
    assert (world.locate("db"), world.read_use("m1", "rows")) == (["m1"], ("in use", "db"))


async def test_new_service_waits_for_a_silent_node_and_for_a_restore(world):
    """Neither means that there is no data."""
    await world.fill("w2", "rows")
    await world.change_node("w2", NodeState.DOWN)
    await world.store.update(lambda tx: tx.create(BackupJob("job", kind="restore", name="copy")))
    await world.deploy(service("db", "rows"), service("test", "copy"))
    assert "rows is on node w2" in world.locate("db")[0]
    assert world.locate("test") == ["waiting for volume copy to be restored from its backup"]


async def test_volumes_of_other_collections_and_nodes_do_not_count(world):
    """The deployment does not reveal them either."""
    await world.collection(SHOP)
    await world.user("alice", default_collection=SHOP)
    await world.grant("alice", "restricted-control", SHOP)
    await world.fill("w2", "rows", collection=BANK)
    await world.fill("m1", "rows", collection=SHOP)
    assert await world.deploy(service("db", "rows"), by="alice") == ""
    assert world.locate("db") == ["w1"]


async def test_constraint_and_stay_false_start_empty(world):
    """Only the constraint needs a warning."""
    await world.fill("w2", "rows")
    await world.fill("w2", "cache")
    cache = service("cache", "cache", labels={"swarm.volume.stay": "false"})
    said = await world.deploy(service("db", "rows", on="!w2"), cache)
    assert world.locate("cache", "db") == ["m1", "w1"]
    assert said.startswith("service db: it starts with an empty volume rows, and not the one on")
    assert "cache" not in said


async def test_node_rm_does_not_lead_back_to_an_outdated_volume(world):
    """Neither does a further replica go there."""
    for node in ("m1", "w1", ""):
        await world.leave(service("db", "rows", on=node))
    assert world.read_use("m1", "rows") == ("left behind", "db")
    await world.give_up_node("w1")
    assert world.locate("db") == ["w2"]
    await world.deploy(service("db", "rows", replicas=2))
    assert world.locate("db") == ["w2", "w2"]


async def test_constraint_to_an_outdated_volume_says_so(world):
    """It is the documented way back."""
    for node in ("m1", "w1"):
        await world.leave(service("db", "rows", on=node))
    assert "has older data on node m1" in await world.deploy(service("db", "rows", on="m1"))
    assert world.locate("db") == ["m1"]


@pytest.mark.parametrize("source", ["rows", "rows-{{.Task.Slot}}"])
async def test_replicas_of_a_renamed_service_keep_their_volumes(world, source):
    """The slots were placed in another order than a new service's would be."""
    for replicas, node in enumerate(("w2", "!m1", ""), 1):
        await world.deploy(service("db", source, replicas=replicas, on=node, per_node=1))
    await world.deploy(service("postgres", source, replicas=3))
    assert world.locate("postgres") == ["w2", "w1", "m1"]


async def test_name_that_depends_on_the_node_keeps_its_slot_there(world):
    """Through a removal too."""
    await world.deploy(service("db", "rows-{{.Node.Hostname}}", on="w2"))
    await world.remove_stack()
    await world.deploy(service("db", "rows-{{.Node.Hostname}}"))
    assert (world.locate("db"), world.read_use("w2", "rows-w2")) == (["w2"], ("in use", "db"))


async def test_renamed_service_waits_for_the_old_task_and_its_peer_does_not(world):
    """The peer has run beside that task all along."""
    await world.deploy(service("app", "files"), service("worker", "files"))
    world.slow = {task.id for task in world.list_tasks("worker")}
    await world.deploy(service("app", "files", version=1), service("queue", "files"))
    states = [task.status.state for name in ("app", "queue") for task in world.list_tasks(name)]
    assert states == [TaskState.RUNNING, TaskState.READY]
    world.slow = set()
    await world.settle()
    assert [(t.node_id, t.status.state) for t in world.list_tasks("queue")] == [
        ("m1", TaskState.RUNNING)
    ]


async def test_services_that_share_volumes_go_where_all_may_run(world):
    """The first two are linked only through the last, which has the constraint."""
    specs = service("a", "one"), service("b", "two"), service("c", "one", "two", on="w2")
    job = service("dump", "one", mode=ReplicatedJobMode(max_concurrent=2, total_completions=2))
    assert await world.deploy(*specs, job) == ""
    assert world.locate("a", "b", "c", "dump") == ["w2"] * 5


async def test_services_that_share_a_volume_go_where_all_have_room(world):
    """Each alone would fit anywhere."""
    for node in world.view.nodes:
        memory = Resources(memory_bytes=(4 if node.id == "w2" else 3) << 30)
        await world.change_node(node.id, description=replace(node.description, resources=memory))
    needs = ResourceRequirements(reservations=Resources(memory_bytes=2 << 30))
    await world.deploy(*(service(name, "files", resources=needs) for name in "ab"))
    assert world.locate("a", "b") == ["w2", "w2"]


async def test_split_volume_is_announced_kept_and_named_by_the_doctor(world):
    """A rename keeps its own part too."""
    said = await world.deploy(service("a", "files", on="w1"), service("b", "files", on="w2"))
    assert "volume files: each node has its own" in said
    await world.deploy(service("a", "files", version=1), service("c", "files"))
    assert world.locate("a", "c") == ["w1", "w2"]
    split = "Volume files is split, and each node has its own files: w1 (a), w2 (c)."
    assert world.check() == f"warning: {split}"


async def test_replicas_run_with_their_volume(world):
    """Unless their spec asks for one on each node."""
    await world.deploy(service("a", "one"))
    assert await world.deploy(service("a", "one", replicas=3)) == ""
    assert world.locate("a") == ["m1"] * 3
    said = await world.deploy(service("b", "files", replicas=3, per_node=1), service("c", "files"))
    assert "the replicas of b are spread" in said
    assert sorted(world.locate("b")) == ["m1", "w1", "w2"]


async def test_spread_replicas_stay_spread(world):
    """Also with another image, another number or a further volume."""
    await world.deploy(service("b", "files", replicas=3, per_node=1))
    nodes = world.locate("b")
    await world.deploy(service("b", "files", version=1))
    await world.deploy(service("b", "files", "more", replicas=3, version=2))
    assert world.locate("b") == nodes


async def test_global_service_attracts_nothing(world):
    """Its volumes are on all nodes, and one of these is down."""
    agent = service("agent", "logs", mode=GlobalMode())
    await world.deploy(agent)
    for node in ("m1", "w1", "w2"):
        await world.fill(node, "logs")
    await world.change_node("w2", NodeState.DOWN)
    assert await world.deploy(agent, service("web", "logs")) == ""
    assert (world.locate("web"), world.check()) == (["m1"], "")


async def test_update_waits_with_its_old_task_until_the_volumes_are_together(world):
    """Starting anywhere would give it one empty volume."""
    await world.deploy(service("db", "rows"))
    await world.fill("w2", "wal")
    (old,) = world.list_tasks("db")
    said = await world.deploy(service("db", "rows", "wal"))
    assert "(rows is on m1, and wal on w2)" in said
    assert "(rows is on m1, and wal on w2)" in world.check()
    assert world.list_tasks("db") == [old]
    users = [VolumeUser(old.service_id, 1)]
    await world.store.update(lambda tx: move_homes(tx, "rows", users, "m1", "w2"))
    await world.settle()
    assert (world.locate("db"), world.check()) == (["w2"], "")


async def test_waiting_service_leaves_no_binding_to_a_volume_that_it_never_had(world):
    """Its successor would start there with an empty one."""
    await world.fill("w1", "rows")
    await world.fill("w2", "wal")
    for _ in range(2):
        await world.deploy(service("db", "rows", "wal"))
        assert "(rows is on w1, and wal on w2)" in world.locate("db")[0]
        await world.remove_stack()


@pytest.mark.parametrize("node", ["w1", "w2"])
async def test_constraint_against_either_node_of_a_waiting_service_warns(world, node):
    """It then starts with one empty volume."""
    await world.fill("w1", "rows")
    await world.fill("w2", "wal")
    await world.deploy(service("db", "rows", "wal"))
    said = await world.leave(service("db", "rows", "wal", on=f"!{node}"))
    assert f"the new constraints exclude node {node}" in said


async def test_rename_without_prune_is_refused(world):
    """Another program on the volume only gets a warning."""
    await world.deploy(service("db", "rows"))
    with pytest.raises(
        InvalidError, match="db is not in the file, and still writes to volume rows"
    ):
        await world.deploy(service("postgres", "rows"), prunes=False)
    assert "--prune" in await world.deploy(service("tool", "rows", version=1), prunes=False)


async def test_service_starts_again_with_the_slot_that_a_scale_down_has_kept(world):
    """The first slot's node was down then."""
    await world.deploy(service("db", "rows", replicas=2, per_node=1))
    await world.deploy(service("db", "rows", replicas=2))
    await world.change_node("m1", NodeState.DOWN)
    await world.settle()
    assert "without the volumes of replica 1" in await world.deploy(service("db", "rows"))
    await world.change_node("m1", NodeState.READY)
    for stop in (lambda: world.deploy(service("db", "rows", replicas=0)), world.remove_stack):
        await stop()
        await world.deploy(service("db", "rows"))
        assert (world.locate("db"), world.read_use("m1", "rows")) == (["w1"], ("left behind", "db"))
    await world.deploy(service("db", "rows", replicas=2))
    assert world.locate("db") == ["m1", "w1"]


async def test_node_rm_names_the_volumes_of_removed_services(world):
    """Nothing has their data, so a later deployment starts empty."""
    await world.deploy(service("db", "rows", on="w1"))
    await world.remove_stack()
    (orphans,) = await world.control.nodes.remove("w1", force=True)
    assert "the volumes rows of removed services" in orphans


async def test_rollback_returns_to_the_former_volume(world):
    """The update has led the slot to a copy on another node."""
    await world.deploy(service("db", "rows"))
    await world.fill("w2", "copy")
    await world.deploy(service("db", "copy"))
    assert (world.locate("db"), world.read_use("m1", "rows")) == (["w2"], ("left behind", "db"))
    await world.roll_back("", "db")
    await world.settle()
    assert world.locate("db") == ["m1"]


async def test_volume_of_a_rejected_task_does_not_hold_the_next(world):
    """It has only the files of the image."""
    world.rejecting = {"m1"}
    await world.deploy(service("db", "rows", on="m1"))
    await world.fill("m1", "rows")
    await world.deploy(service("db", "rows"))
    assert world.locate("db") == ["w1"]


async def test_cost_grows_linearly_with_the_mounts(world, monkeypatch):
    """The mounts of a template are not visited once for each of them."""
    visits, real = [], rows.find_mounted
    monkeypatch.setattr(rows, "find_mounted", lambda *given: visits.append(1) or real(*given))
    counts = []
    for size in (20, 80):
        names = [f"v{size}-{i}" for i in range(size)]
        await world.deploy(service(f"a{size}", *names), service(f"b{size}", *names))
        await world.remove_stack()
        counts.append(len(visits) - sum(counts))
    assert counts[1] < 5 * counts[0]
