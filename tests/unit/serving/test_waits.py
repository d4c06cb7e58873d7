"""What a service waits for is listed as data, and stops and pauses have typed causes."""

from msgspec.structs import replace

from manager.control.services.update_commands import UpdateOrder, ordered
from manager.orchestrator.wait_listing import list_waits
from manager.store.volumes.resolve import MountRule, ServiceVolumes
from proto.objects import (
    NodeState,
    Placement,
    ResourceRequirements,
    Resources,
    RestartCondition,
    RestartPolicy,
    StopReason,
    UpdateCause,
    UpdateConfig,
    WaitKind,
)
from proto.services.causes import read_update_cause
from proto.services.dependencies import DEPENDS_ON
from proto.services.waits import Blocks
from tests.unit.serving.conftest import app

ONCE = RestartPolicy(condition=RestartCondition.ON_FAILURE, max_attempts=1)
TOO_LARGE = ResourceRequirements(reservations=Resources(memory_bytes=64 << 30))


def _list(world, name, service_id=""):
    found = list_waits(world.view, service_id or world.service(name).id, world.now)
    return {wait.kind: (wait, task_ids) for wait, task_ids in found}


def _list_reasons(world, name):
    tasks = world.view.tasks.find("service_id", world.service(name).id)
    return [task.stop_reason for task in sorted(tasks, key=lambda task: task.created_at)]


async def test_steady_service_waits_for_nothing(world):
    """Although a service that it depends on is down."""
    await world.deploy(app("db", "1"), app("web", "1", labels={DEPENDS_ON: "db=healthy"}))
    await world.deploy(app("db", "crashes"), app("web", "1", labels={DEPENDS_ON: "db=healthy"}))
    assert _list(world, "web") == {}


async def test_first_tasks_wait_for_their_dependency(world):
    """One wait holds all of them."""
    web = app("web", "1", replicas=2, labels={DEPENDS_ON: "db=healthy"})
    await world.deploy(app("db", "unhealthy"), web)
    ((wait, task_ids),) = _list(world, "web").values()
    assert (wait.kind, wait.blocks) == (WaitKind.SERVICE_HEALTH, Blocks.PLACE | Blocks.START)
    assert (wait.objects, wait.until) == ((("service", world.service("db").id, "db"),), None)
    tasks = world.list_tasks("web")
    assert set(task_ids) == {task.id for task in tasks}
    assert {(t.status.err, t.status.wait) for t in tasks} == {(wait.reason, wait.kind)}


async def test_all_dependencies_are_listed(world):
    """A pass meets only the first."""
    labels = {DEPENDS_ON: "db=healthy,queue=healthy"}
    await world.deploy(
        *(app(n, "unhealthy") for n in ("db", "queue")), app("web", "1", labels=labels)
    )
    found = list_waits(world.view, world.service("web").id, world.now)
    assert [(wait.objects[0].name, len(ids)) for wait, ids in found] == [("db", 1), ("queue", 1)]


async def test_update_waits_for_a_new_task_until_its_timeout(world):
    """One that was cancelled waits for nothing."""
    await world.deploy(app("web", "1"))
    await world.deploy(app("web", "unhealthy"))
    (task,) = world.list_tasks("web")
    wait, _ = _list(world, "web")[WaitKind.NEW_TASK]
    assert (wait.blocks, wait.objects[0].id) == (Blocks.UPDATE, task.id)
    assert wait.until == task.status.timestamp + 600
    cancelled = ordered(world.service("web"), UpdateOrder.CANCEL, now=world.now)
    await world.store.update(lambda tx: tx.update(cancelled))
    assert _list(world, "web") == {}


async def test_update_waits_for_migration_until_its_timeout(world):
    """The gate holds a new replica too. A failure then pauses the update, with its cause."""
    labels = {DEPENDS_ON: "migrate=completed"}
    await world.deploy(app("migrate", "exits", restart=ONCE), app("web", "1", labels=labels))
    web = app("web", "2", labels=labels, replicas=2)
    await world.deploy(app("migrate", "unhealthy", restart=ONCE), web)
    found = list_waits(world.view, world.service("web").id, world.now)
    assert {(wait.kind, wait.is_gate) for wait, _ in found} == {(WaitKind.SERVICE_COMPLETION, True)}
    started_at = world.service("web").update_status.started_at
    assert [(w.until, len(ids)) for w, ids in found] == [(started_at + 600, 0), (None, 1)]
    limited = {"swarm.update.timeout": "10m"}
    await world.deploy(app("migrate", "crashes", restart=ONCE, labels=limited), web)
    assert WaitKind.MIGRATION in _list(world, "migrate")
    world.now += 600
    await world.settle()
    assert read_update_cause(world.service("web").update_status) is UpdateCause.SERVICE_FAILED
    assert _list(world, "web")[WaitKind.PAUSE][0].reason == world.read_status("web")


async def test_task_waits_for_the_node_with_its_volume(world):
    """The scheduler's answer is listed with the volume and the node."""
    await world.deploy(app("db", "1", "rows"))
    (node,) = world.locate("db")
    await world.change_node(node, NodeState.DOWN)
    await world.settle()
    wait, task_ids = _list(world, "db")[WaitKind.NODE]
    assert [found[:2] for found in wait.objects] == [("volume", "rows"), ("node", node)]
    assert task_ids == (world.list_tasks("db")[0].id,)
    assert _list_reasons(world, "db") == [StopReason.NODE_UNAVAILABLE, None]


async def test_old_task_waits_for_its_successor(world):
    """And the successor for a node; a user's pause withdraws it."""
    update = UpdateConfig(order="start-first")
    await world.deploy(app("web", "1", update=update))
    (old,) = world.list_tasks("web")
    await world.deploy(app("web", "2", update=update, resources=TOO_LARGE))
    found = _list(world, "web")
    (new_id,) = found[WaitKind.NODE][1]
    wait, task_ids = found[WaitKind.SUCCESSOR]
    assert (wait.blocks, wait.objects[0].id, task_ids) == (Blocks.STOP, new_id, (old.id,))
    paused = ordered(world.service("web"), UpdateOrder.PAUSE, now=world.now)
    await world.store.update(lambda tx: tx.update(paused))
    assert read_update_cause(paused.update_status) is UpdateCause.PAUSED_BY_USER
    assert WaitKind.PAUSE in _list(world, "web")


async def test_restart_delay_has_an_end(world):
    """Also while no successor exists, because the task never ran."""
    await world.deploy(app("web", "missing"))
    wait, _ = _list(world, "web")[WaitKind.RESTART_DELAY]
    assert world.now < wait.until <= world.now + 70
    assert set(_list_reasons(world, "web")) == {StopReason.ENDED}


async def test_removed_service_waits_for_the_rest_of_its_deployment(world):
    """That is a wait before a stop."""
    await world.deploy(app("old", "1"))
    service_id, (task,) = world.service("old").id, world.list_tasks("old")
    await world.deploy(app("new", "unhealthy"))
    wait, task_ids = _list(world, "old", service_id)[WaitKind.DEPLOYMENT]
    assert (wait.blocks, task_ids) == (Blocks.STOP, (task.id,))


async def test_each_mount_has_the_rule_that_chose_its_volume(world):
    """For the mounts of a service that has run, and of services that are about to be created."""

    def find_rule(spec, source="rows", slot=1):
        row = replace(world.service("db"), id="other", spec=spec)
        row = world.service("db") if spec.name == "db" else row
        return ServiceVolumes(world.view, row).resolve_mount(slot, spec, source).rule

    await world.fill("w1", "files")
    await world.deploy(app("db", "1", "rows"))
    assert find_rule(world.service("db").spec) is MountRule.BOUND
    assert find_rule(app("dump", "1", "rows")) is MountRule.SHARED
    assert find_rule(app("web", "1", "files"), "files") is MountRule.BEST
    spread = app("web", "1", "files", replicas=2)
    spread = replace(
        spread, task=replace(spread.task, placement=Placement(max_replicas_per_node=1))
    )
    assert find_rule(spread, "files") is MountRule.DEALT
    assert find_rule(app("web", "1", "other"), "other") is MountRule.NEW
    await world.deploy(app("db", "unhealthy", "wal"))
    assert find_rule(world.service("db").spec, "wal") is MountRule.STARTING
