"""Changes that would stop a service or leave its data are refused, or say so."""

import pytest

from manager.control.nodes.control import demote_others
from manager.control.services.control import write_update
from manager.control.services.submission import Creation
from proto.errors import ConsequencesError, DeniedError, PreconditionError
from proto.images.storenames import BUILT, STORE_LABEL
from proto.objects import (
    GlobalMode,
    Mount,
    Node,
    NodeAvailability,
    NodeDescription,
    NodeRole,
    NodeState,
    NodeStatus,
    Placement,
    Task,
    TaskStatus,
)
from proto.services.consequences import Consent, Harm
from proto.states import TaskState
from tests.unit.access.conftest import BANK, SHOP, node_of, replace, spec_of, with_container

DATA = (Mount(source="data", target="/data"),)


async def run(world, node, *, by="alice", name="web", **container):
    """Create a service in the shop, with a task that runs on a node."""
    service_id = await world.as_(by, SHOP).services.create(spec_of(name, **container))
    task = Task(
        id=world.new_id(),
        service_id=service_id,
        spec_version=world.service(name).spec_version,
        slot=1,
        node_id=node,
        desired_state=TaskState.RUNNING,
        status=TaskStatus(state=TaskState.RUNNING, running_at=1.0),
    )
    await world.store.update(lambda tx: tx.create(task))


async def change_node(world, name, *, force=False, collection="", **fields):
    """Update a node as an administrator, and return the warnings."""
    node = world.view.nodes.get(name)
    spec = replace(node.spec, **fields)
    consent = Consent().add([Harm.STOP_TASKS] * force)
    return await world.as_("", collection).nodes.update(name, node.version, spec, consent)


@pytest.mark.parametrize("change", [{"role": NodeRole.MANAGER}, {"collection": BANK}])
async def test_a_node_with_data_is_taken_away_only_by_force(world, change):
    """The error and the warnings name the services."""
    await run(world, "w1", name="db", mounts=DATA)
    await run(world, "w1")
    before = world.view.nodes.get("w1")
    with pytest.raises(ConsequencesError, match=r"(?s)would stop service db, .* --force"):
        await change_node(world, "w1", **change)
    assert world.view.nodes.get("w1") == before
    assert await change_node(world, "w1", force=True, **change) == [
        "tasks of service db stop, and wait for the node with their local volumes",
        "tasks of service web move to other nodes",
    ]


@pytest.mark.parametrize(
    ("order", "words"), [("start-first", "stay until another node"), ("stop-first", "stop, and no")]
)
async def test_drain_says_whether_tasks_without_another_node_stop(world, order, words):
    """Those with data stop in either order."""
    await run(world, "w1", name="db", mounts=DATA)
    await run(world, "w1")
    for node in [node.id for node in world.view.nodes if node.id != "w1"]:
        await change_node(world, node, availability=NodeAvailability.DRAIN)
    labels = {**world.view.nodes.get("w1").spec.labels, "swarm.drain.order": order}
    first, second = await change_node(
        world, "w1", availability=NodeAvailability.DRAIN, labels=labels
    )
    assert first.startswith("tasks of service db stop")
    assert second.startswith(f"tasks of service web {words}")


async def test_drain_and_removal_name_their_services(world):
    """They ask for the eviction, so they need no force for it."""
    await run(world, "w1", name="db", mounts=DATA)
    assert await change_node(world, "w2", availability=NodeAvailability.DRAIN) == []
    (drained,) = await change_node(world, "w1", availability=NodeAvailability.DRAIN)
    assert drained.startswith("tasks of service db stop")
    (removed,) = await world.control.nodes.remove("w1", force=True)
    assert removed.startswith("tasks of service db go on elsewhere")


async def test_the_first_worker_is_announced_and_counts_from_its_first_session(world):
    """Until then, tasks that leave the manager would have no node."""
    await world.store.update(lambda tx: [tx.delete(Node, name) for name in ("w1", "w2")])
    await world.mark_nodes()
    await run(world, "m1", name="db", mounts=DATA)
    await world.store.update(
        lambda tx: tx.create(replace(node_of("w3"), description=NodeDescription()))
    )
    await world.mark_nodes()
    assert world.view.nodes.get("m1").is_open
    await run(world, "m1", name="web")
    (warning,) = world.control.nodes.warn_of_join()
    assert warning.startswith("when the first worker joins, tasks of service web move")
    await world.store.update(lambda tx: tx.create(node_of("w4")))
    await world.mark_nodes()
    assert not world.view.nodes.get("m1").is_open
    assert world.control.nodes.warn_of_join() == []


async def set_node(world, name, **fields):
    """Change a node's row as the leader does, and return whether users may use m1 then."""
    await world.store.update(lambda tx: tx.update(replace(tx.nodes.get(name), **fields)))
    await world.mark_nodes()
    return world.view.nodes.get("m1").is_open


@pytest.fixture
async def managers(world):
    """The managers m1 and m9, no worker, and a user's database on m1."""
    await world.store.update(lambda tx: [tx.delete(Node, name) for name in ("w1", "w2")])
    await world.store.update(lambda tx: tx.create(node_of("m9", NodeRole.MANAGER)))
    await world.mark_nodes()
    await run(world, "m1", name="db", mounts=DATA)
    return world


@pytest.mark.parametrize("state", [NodeState.DOWN, NodeState.DISCONNECTED])
async def test_demoting_a_dead_manager_stops_no_task(managers, state):
    """If it comes back, it is a worker like any other."""
    await set_node(managers, "m9", status=NodeStatus(state=state))
    assert await change_node(managers, "m9", role=NodeRole.WORKER) == []
    assert await set_node(managers, "m9", role=NodeRole.WORKER, demoted_at=1.0)
    assert not await set_node(managers, "m9", status=NodeStatus(state=NodeState.READY))
    assert not await set_node(managers, "m9", status=NodeStatus(state=state))


async def test_forcing_a_new_cluster_stops_no_task(managers):
    """Without a quorum, nobody has marked the lost managers as down."""
    await managers.store.update(lambda tx: demote_others(tx, "m1"))
    await managers.mark_nodes()
    assert managers.view.nodes.get("m1").is_open
    assert await set_node(managers, "m9", status=NodeStatus(state=NodeState.DOWN))


async def test_a_manager_that_becomes_the_first_worker_stops_no_database(managers):
    """The database keeps its node, as at a join."""
    assert await change_node(managers, "m9", role=NodeRole.WORKER) == []
    assert not await set_node(managers, "m9", role=NodeRole.WORKER)
    assert managers.view.nodes.get("m1").kept_volumes == ((SHOP, "data"),)


async def test_an_author_without_the_service_s_node_is_refused(world):
    """The running task would be stopped for one that cannot be placed."""
    await change_node(world, "w1", collection=SHOP)
    await world.grant("alice", "scheduler", SHOP)
    await world.user("ci")
    await world.grant("ci", "restricted-control", SHOP)
    await run(world, "w1")
    with pytest.raises(DeniedError, match=r"node.schedule .* where service web runs"):
        await world.update("ci", change=with_container(env=("A=1",)))
    await world.update("ci", change=lambda spec: replace(spec, labels={"a": "b"}))
    await world.update("alice", change=with_container(env=("A=1",)))
    with pytest.raises(DeniedError, match="where service web runs"):
        await world.roll_back("ci")


async def test_a_new_constraint_does_not_excuse_an_author_without_a_node(world):
    """The service may leave its node only for one that this author may use."""
    for name in ("w1", "w2"):
        await change_node(world, name, collection=SHOP)
    await run(world, "w1", by="")
    spec = spec_of(task={"placement": Placement(constraints=("node.id==w2",))})
    services = world.as_("alice").services
    with pytest.raises(DeniedError, match=r"node.schedule .* where service web runs"):
        await services.update("web", world.service().version, spec)
    await change_node(world, "w2", collection="/Shared")
    await world.mark_nodes()
    await services.update("web", world.service().version, spec)


async def test_only_replicas_without_data_may_leave_a_manager(world):
    """An administrator has created both services."""
    await run(world, "m1", by="")
    await run(world, "m1", by="", name="db", mounts=DATA)
    await world.update("alice", change=with_container(env=("A=1",)))
    with pytest.raises(
        DeniedError, match="the collection of a node, where service db has its data"
    ):
        await world.update("alice", "db", change=with_container(env=("A=1",)))


async def test_a_constraint_that_leaves_data_says_so(world):
    """Also if the service was removed in between."""
    await run(world, "w1", mounts=DATA)
    service = world.service()
    spec = spec_of(mounts=DATA, task={"placement": Placement(constraints=("node.id==w2",))})
    services = world.as_("alice").services
    (warning,) = await services.update("web", service.version, spec)
    assert "alice lacks the permission volume.migrate" in warning
    assert "exclude node w1, where the data of volume data stays" in warning
    await world.roll_back("alice")
    await services.remove("web")
    result = await services.submit(Creation(spec))
    assert result.warnings == [warning]


async def test_a_move_names_the_volume_that_stays(world):
    """And the command that moves it."""
    await world.grant("alice", "restricted-control", BANK)
    await run(world, "w1", mounts=DATA)
    moving = world.as_("alice", BANK).services
    (warning,) = await moving.update("web", world.service().version, spec_of(mounts=DATA))
    assert warning.startswith(f"volume data stays in collection {SHOP}")
    assert warning.endswith(f"swarm volume update --collection {BANK} data")


async def test_a_rollback_to_a_lost_image_is_refused(world):
    """The service stays as it is."""
    await run(world, "w1", by="")
    lost = with_container(image=f"web:0@sha256:{'0' * 64}")(world.service().spec)
    lost = with_container(labels={STORE_LABEL: BUILT})(lost)
    service = replace(world.service(), previous_spec=lost, previous_spec_version=1)
    await world.store.update(lambda tx: write_update(tx, service))
    with pytest.raises(PreconditionError, match=r"web:0@sha256:0+ is missing from the cluster"):
        await world.roll_back("")
    assert world.service().spec == service.spec


async def test_default_capabilities_need_no_host_access(world):
    """Dropping all and adding one back is less than the default."""
    await run(world, "w1", capability_drop=("ALL",), capability_add=("net_bind_service",))
    for name in ("NET_ADMIN", "ALL"):
        with pytest.raises(DeniedError, match="added capabilities"):
            await world.update("alice", change=with_container(capability_add=(name,)))


@pytest.mark.parametrize("author", ["ci", ""])
async def test_another_author_s_spelling_keeps_the_template(world, author):
    """With that author's rights it would differ, and the tasks would restart."""
    await world.user("ci")
    await world.grant("ci", "restricted-control", SHOP)
    mounts = (*DATA, Mount(source="logs", target="/logs"))
    await run(world, "w1", mounts=mounts)
    before = world.service().spec.task
    await world.update(author, change=with_container(mounts=mounts[::-1]))
    assert world.service().spec.task == before


async def test_an_update_that_fits_no_node_says_so(world):
    """It is stored, since the node or its label may come next."""
    await run(world, "w1")
    spec = spec_of(task={"placement": Placement(constraints=("node.labels.disk==sdd",))})
    (warning,) = await world.as_("alice").services.update("web", world.service().version, spec)
    assert warning.startswith("service web: no available node fits")


async def test_a_global_service_that_fits_no_node_is_told_that_it_stops(world):
    """With Docker, such a constraint is the usual way to stop one."""
    services = world.as_("alice", SHOP).services
    await services.create(replace(spec_of(), mode=GlobalMode()))
    spec = spec_of(task={"placement": Placement(constraints=("node.hostname==zz",))})
    (warning,) = await services.update(
        "web", world.service().version, replace(spec, mode=GlobalMode())
    )
    assert "its tasks stop now" in warning
