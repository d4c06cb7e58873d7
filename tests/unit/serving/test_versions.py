"""An update that fails or cannot run leaves the working version serving."""

import pytest
from msgspec.structs import replace

from manager.control.services.update_commands import UpdateOrder
from manager.store.tasks.spec_versions import history_of
from proto.errors import PreconditionError
from proto.objects import (
    NANOSECONDS,
    EndpointSpec,
    GlobalMode,
    NetworkAttachmentConfig,
    NetworkSpec,
    NodeState,
    Placement,
    PortConfig,
    PortMode,
    ReplicatedMode,
    ReplicatedVolume,
    UpdateConfig,
)
from proto.services.choices import STOPPED
from proto.states import TaskState
from tests.unit.serving.conftest import app, reserve

FIRST = UpdateConfig(order="start-first")
HOST_PORT = EndpointSpec(
    ports=(PortConfig(target_port=80, published_port=81, publish_mode=PortMode.HOST),)
)
orders = pytest.mark.parametrize("update", [None, FIRST])


@pytest.mark.parametrize("how", ["crash", "stop", "down"])
@pytest.mark.parametrize("mode", [None, GlobalMode()])
async def test_lost_task_gets_its_version_while_paused(world, how, mode):
    """Also after a second broken version, and a second loss."""
    for version in ("1", "crashes-2", "crashes-3"):
        await world.deploy(app("web", version, update=FIRST, mode=mode, on="w1"))
    world.take_events()
    for _ in range(2):
        await world.lose_tasks(how)
        assert world.list_running("web") == ["1"]
    assert not [event for event in world.events if "crashes" in event]


async def test_reboot_beside_an_unhealthy_canary_keeps_all_replicas(world):
    """The update is not paused yet when the tasks are lost."""
    await world.deploy(app("web", "1", update=FIRST, replicas=3))
    await world.deploy(app("web", "unhealthy", update=FIRST, replicas=3))
    assert world.read_status("web").endswith("to start and become healthy")
    await world.lose_tasks()
    assert world.list_running("web") == ["1"] * 3


async def test_update_paused_by_an_earlier_release_is_covered(world):
    """Its failed task has no mark."""
    await world.deploy(app("web", "1", update=FIRST))
    await world.deploy(app("web", "crashes", update=FIRST))
    await world.store.update(
        lambda tx: [tx.update(replace(t, is_tentative=False)) for t in list(tx.tasks)]
    )
    await world.settle()
    await world.lose_tasks("stop")
    assert world.list_running("web") == ["1"]


async def test_old_code_does_not_follow_a_version_that_had_the_data(world):
    """A stop-first update of a database waits for a person."""
    await world.deploy(app("db", "1", "data"))
    await world.deploy(app("db", "crashes", "data"))
    await world.lose_tasks("down")
    assert world.events.count("start db 1") == 1
    await world.roll_back()
    assert world.list_running("db") == ["1"]


@pytest.mark.parametrize("version", ["crashes", "missing"])
async def test_failure_action_rollback_still_rolls_back(world, version):
    """That is the user's order."""
    update = UpdateConfig(failure_action="rollback")
    await world.deploy(app("db", "1", "data", update=update))
    await world.deploy(app("db", version, "data", update=update))
    assert (world.read_status("db"), world.list_running("db")) == ("rollback completed", ["1"])


@orders
@pytest.mark.parametrize("endpoint", [None, HOST_PORT])
async def test_missing_image_stops_nothing(world, update, endpoint):
    """Also where start-first has to stop the old task first."""
    await world.deploy(app("db", "1", "data", update=update, endpoint=endpoint))
    await world.deploy(app("db", "missing", "data", update=update, endpoint=endpoint))
    assert world.take_events() == ["start db 1"]
    assert world.read_status("db").endswith("No such image")
    await world.lose_tasks()
    assert world.take_events() == ["start db 1"]


@orders
async def test_successor_counts_on_what_the_old_task_frees(world, update):
    """One that is too large even then waits, says why, and is withdrawn after the timeout."""
    common = {"update": update, "endpoint": HOST_PORT}
    await world.deploy(app("db", "1", "data", resources=reserve(3), **common))
    await world.deploy(app("db", "2", "data", resources=reserve(4), **common))
    assert world.take_events() == ["start db 1", "stop db 1", "start db 2"]
    await world.deploy(app("db", "3", "data", resources=reserve(5), **common))
    assert "waiting for task" in world.read_status("db")
    assert "no suitable node" in world.read_status("db")
    assert world.events == []
    await world.lose_tasks()
    assert world.take_events() == ["start db 2"]
    world.now += 600
    await world.settle()
    assert world.read_status("db").startswith("update paused")
    assert world.events == []
    await world.lose_tasks()
    assert world.list_running("db") == ["2"]


@pytest.mark.parametrize("how", ["crash", "stop", "down"])
@pytest.mark.parametrize("order", ["stop-first", "start-first"])
async def test_version_lost_within_its_monitoring_time_returns(world, order, how):
    """The next version fits on no node, before and after its update pauses."""
    update = UpdateConfig(order=order, monitor_ns=86_400 * NANOSECONDS)
    await world.deploy(app("web", "1", update=update))
    await world.deploy(app("web", "2", update=update, resources=reserve(5)))
    await world.lose_tasks(how)
    assert world.list_running("web") == ["1"]
    world.now += 600
    await world.settle()
    assert world.read_status("web").startswith("update paused")
    await world.lose_tasks(how)
    assert world.list_running("web") == ["1"]


async def test_version_that_keeps_crashing_does_not_return(world):
    """Its fix is restarted instead, and serves once its own trouble is over."""
    await world.deploy(app("web", "crashes", update=FIRST))
    world.ends["fixed"] = TaskState.FAILED
    await world.deploy(app("web", "fixed", update=FIRST))
    del world.ends["fixed"]
    world.now += 120
    await world.settle()
    assert world.list_running("web") == ["fixed"]


async def test_fixed_address_is_handed_over_and_given_back(world):
    """Such a task cannot be prepared early, but a rejected one has not had the data."""
    await world.control.networks.create(NetworkSpec(name="net"))
    subnet = world.control.networks.get("net").subnets[0].subnet
    options = {"swarm.ip": subnet.replace(".0/24", ".77")}
    networks = (NetworkAttachmentConfig(target="net", driver_options=options),)
    await world.deploy(app("dns", "1", networks=networks))
    await world.deploy(app("dns", "2", networks=networks, resources=reserve(5)))
    assert world.take_events() == ["start dns 1"]
    await world.deploy(app("dns", "missing", networks=networks))
    assert world.take_events() == ["stop dns 1", "start dns 1"]
    await world.deploy(app("dns", "3", networks=networks))
    assert world.take_events() == ["stop dns 1", "start dns 3"]


@orders
@pytest.mark.parametrize(
    "limit", [{"endpoint": HOST_PORT}, {"placement": Placement(max_replicas_per_node=1)}]
)
async def test_replica_without_a_node_holds_no_update(world, update, limit):
    """It gets the new version when the node is back."""
    await world.deploy(app("web", "1", replicas=3, update=update, **limit))
    await world.change_node("w2", NodeState.DOWN)
    await world.settle()
    await world.deploy(app("web", "2", replicas=3, update=update, **limit))
    await world.settle()
    assert world.read_status("web").startswith("update completed, but no node could take 1 ")
    await world.change_node("w2", NodeState.READY)
    await world.settle()
    assert world.list_running("web") == ["2"] * 3


async def test_pause_withdraws_a_waiting_successor(world):
    """A node that appears meanwhile does not continue the update."""
    await world.deploy(app("web", "1", on="w1"))
    await world.change_node("w2", NodeState.DOWN)
    await world.deploy(app("web", "2", on="w2"))
    for order, running in ((UpdateOrder.PAUSE, "1"), (UpdateOrder.RESUME, "2")):
        await world.control.services.order("web", world.service("web").version, order)
        await world.change_node("w2", NodeState.READY)
        await world.settle()
        assert world.list_running("web") == [running]


async def test_served_version_and_its_network_are_kept(world):
    """However many versions have failed since."""
    await world.control.networks.create(NetworkSpec(name="net"))
    await world.deploy(app("db", "1", networks=(NetworkAttachmentConfig(target="net"),)))
    for number in range(12):
        await world.deploy(app("db", f"missing-{number}"))
    oldest = history_of(world.view, world.service("db"))[-1]
    assert oldest.spec.task.container.image == "web:1"
    assert world.service("db").served_version == oldest.spec_version
    with pytest.raises(PreconditionError, match="in use by service db"):
        await world.control.networks.remove("net")


@pytest.mark.parametrize(("old", "new"), [([], ["files"]), (["files"], [])])
async def test_each_version_follows_its_own_replicated_volumes(world, old, new):
    """A failed update that adds or drops one neither stops nor misplaces the old version."""
    row = ReplicatedVolume(id="v", name="files", owner="w2", is_ready=True)
    await world.store.update(lambda tx: tx.create(row))
    await world.deploy(app("web", "1", *old))
    place = world.locate("web")
    await world.deploy(app("web", "missing", *new))
    await world.store.update(
        lambda tx: tx.update(replace(tx.table(type(row)).get("v"), snapshots=()))
    )
    await world.settle()
    assert world.take_events() == ["start web 1"]
    await world.lose_tasks()
    assert (world.events, world.locate("web")) == (["start web 1"], place)


async def test_scaling_during_a_failed_update_adds_the_working_version(world):
    """Also from no replicas."""
    await world.deploy(app("web", "1", update=FIRST))
    for replicas in (1, 3, 0, 2):
        await world.deploy(app("web", "crashes", update=FIRST, replicas=replicas))
        assert world.list_running("web") == ["1"] * replicas


@pytest.mark.parametrize("mode", [None, GlobalMode()])
@pytest.mark.parametrize("volumes", [(), ("data",)])
async def test_stopped_service_starts_with_the_version_that_it_ran(world, mode, volumes):
    """The update has failed before it stopped the old task."""
    await world.deploy(app("web", "1", *volumes, mode=mode, on="w1"))
    failed = app("web", "missing", *volumes, mode=mode, on="w1")
    stopped = replace(failed, mode=mode or ReplicatedMode(replicas=0))
    stopped = replace(stopped, labels=failed.labels | {STOPPED.label: "1"})
    for spec, running in ((failed, ["1"]), (stopped, []), (failed, ["1"])):
        await world.deploy(spec)
        assert world.list_running("web") == running


async def test_stop_does_not_bring_old_code_to_data_of_a_later_version(world):
    """The new version has run, and may have converted it."""
    await world.deploy(app("web", "1", "data"))
    for replicas in (1, 0, 1):
        await world.deploy(app("web", "crashes", "data", replicas=replicas))
    assert world.events.count("start web 1") == 1


async def test_kept_version_has_its_last_constraints(world):
    """Their removal has replaced no task."""
    for version, node in (("1", "w1"), ("1", ""), ("missing", "")):
        await world.deploy(app("web", version, on=node))
    await world.change_node("w1", NodeState.DOWN)
    await world.settle()
    assert (world.events, world.locate("web")) == (["start web 1"] * 2, ["w2"])
