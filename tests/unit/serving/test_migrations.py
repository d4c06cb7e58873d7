"""A service whose completion another awaits runs once for each deployment, and gates it."""

import pytest
from msgspec.structs import replace

from manager.store.volumes.locations import move_homes
from proto.objects import (
    GlobalJobMode,
    GlobalMode,
    NodeAvailability,
    NodeState,
    ReplicatedJobMode,
    ReplicatedMode,
    RestartCondition,
    RestartPolicy,
    UpdateConfig,
    VolumeUser,
)
from proto.services.dependencies import DEPENDS_ON, ORDER_SECONDS_MAX
from proto.states import TaskState
from stack.schema.dependencies import apply_one_off_policies
from tests.unit.serving.conftest import app

POLICY = RestartPolicy(condition=RestartCondition.ON_FAILURE, max_attempts=2)
LIMITED = {"swarm.update.timeout": "10m"}
modes = pytest.mark.parametrize("mode", [None, GlobalMode(), ReplicatedJobMode()])


def _migrate(version, **rest):
    return app("migrate", version, restart=POLICY, on="w1", **rest)


def _web(version, *volumes, **rest):
    return app("web", version, *volumes, labels={DEPENDS_ON: "migrate=completed"}, **rest)


@modes
async def test_runs_before_each_update_and_not_for_rollback_or_reboot(world, mode):
    """A change of either service runs it."""
    await world.deploy(_migrate("exits", mode=mode), _web("1"))
    assert world.take_events() == ["start migrate exits", "start web 1"]
    await world.deploy(_migrate("exits", mode=mode), _web("2"))
    assert world.take_events() == ["start migrate exits", "stop web 1", "start web 2"]
    await world.deploy(_migrate("exits-2", mode=mode), _web("2"))
    assert world.take_events() == ["start migrate exits-2"]
    await world.lose_tasks("down")
    await world.roll_back(1)
    await world.lose_tasks()
    assert world.list_running("web") == ["1"]
    assert not [event for event in world.take_events() if "migrate" in event]
    await world.deploy(_migrate("exits", mode=mode), _web("3"))
    assert world.take_events() == ["start migrate exits", "stop web 1", "start web 3"]


async def test_unrelated_deployment_and_service_rollback_run_nothing(world):
    """Only the other service starts."""
    await world.deploy(_migrate("exits"), _web("1"))
    await world.deploy(_migrate("exits-2"), _web("1"))
    world.take_events()
    await world.deploy(_migrate("exits-2"), _web("1"), app("other", "1"))
    row = world.service("migrate")
    await world.control.services.update(row.id, row.version, row.spec, rollback=True)
    await world.settle()
    assert world.events == ["start other 1"]


@modes
async def test_failure_pauses_and_the_old_version_serves_on(world, mode):
    """New replicas do not start either, and the fix of the migration alone continues."""
    await world.deploy(_migrate("exits", mode=mode), _web("1"))
    world.take_events()
    await world.deploy(_migrate("crashes", mode=mode), _web("2", replicas=2))
    assert world.take_events() == ["start migrate crashes"] * 3
    assert world.read_status("web").startswith("update paused because service migrate has failed")
    await world.lose_tasks()
    assert world.take_events() == ["start web 1"]
    await world.deploy(_migrate("exits-2", mode=mode), _web("2", replicas=2))
    assert world.list_running("web") == ["2", "2"]


async def test_same_deployment_retries_a_failed_run(world):
    """The migration's own update settings do not roll it back to a version that succeeds."""
    update = UpdateConfig(failure_action="rollback")
    await world.deploy(_migrate("exits", update=update), _web("1"))
    await world.deploy(_migrate("hangs", update=update), _web("2"))
    world.ends["hangs"] = TaskState.FAILED
    await world.deploy(_migrate("crashes", update=update), _web("2"))
    assert world.list_running("web") == ["1"]
    world.ends["crashes"] = TaskState.COMPLETE
    await world.deploy(_migrate("crashes", update=update), _web("2"))
    assert world.list_running("web") == ["2"]


@pytest.mark.parametrize("how", ["crash", "down"])
async def test_reboot_during_a_migration_starts_the_old_version(world, how):
    """The new one needs the migration."""
    await world.deploy(_migrate("exits"), _web("1"))
    await world.deploy(_migrate("hangs"), _web("2"))
    await world.lose_tasks(how)
    assert world.list_running("web") == ["1"]
    assert "start web 2" not in world.events


async def test_rollback_to_a_failed_revision_is_gated(world):
    """Its migration has never completed."""
    await world.deploy(_migrate("exits"), _web("1"))
    await world.deploy(_migrate("crashes"), _web("2"))
    world.take_events()
    await world.roll_back()
    assert (world.events, world.service("web").update_status) == ([], None)
    await world.roll_back(2)
    assert world.events == ["start migrate crashes"] * 3


async def test_run_waits_for_its_own_dependencies(world):
    """The database is updated first, and a failure reaches the end of a chain."""

    def build(version, schema):
        first = app("a_schema", schema, restart=POLICY, labels={DEPENDS_ON: "db=healthy"})
        second = _migrate("exits", labels={DEPENDS_ON: "a_schema=completed"})
        return app("db", version), first, second, _web(version)

    await world.deploy(*build("1", "exits"))
    world.take_events()
    await world.deploy(*build("2", "crashes"))
    await world.settle()
    assert world.events == ["stop db 1", "start db 2", *["start a_schema crashes"] * 3]
    assert "paused because service a_schema has failed" in world.read_status("web")


@pytest.mark.parametrize(
    ("given", "policy"),
    [
        ({}, {"condition": "on-failure", "max_attempts": 2}),
        ({"restart": "no"}, {"condition": "none"}),
        ({"restart": "always"}, None),
        (
            {"deploy": {"restart_policy": {"max_attempts": 9}}},
            {"condition": "on-failure", "max_attempts": 9},
        ),
        ({"deploy": {"restart_policy": {"condition": "any"}}}, {"condition": "any"}),
    ],
)
def test_file_decides_the_restart_policy(given, policy):
    """Other services keep theirs."""
    web = {"depends_on": {"migrate": "service_completed_successfully"}}
    found = apply_one_off_policies({"migrate": given, "web": web})
    assert found["migrate"].get("deploy", {}).get("restart_policy") == policy
    assert found["web"] == web


async def test_revision_whose_run_was_cut_short_is_gated(world):
    """A second rollback must not start its version without the migration."""
    await world.deploy(_migrate("exits", labels=LIMITED), _web("1"))
    await world.deploy(_migrate("hangs", labels=LIMITED), _web("2"))
    await world.roll_back()
    assert world.list_running("migrate") == ["hangs"]
    world.now += 600
    await world.settle()
    assert world.list_running("migrate") == []
    await world.roll_back(2)
    assert (world.list_running("migrate"), world.list_running("web")) == (["hangs"], ["1"])


async def _change(world, name, *, rollback=False, **fields):
    row = world.service(name)
    spec = replace(row.spec, **fields)
    await world.control.services.update(row.id, row.version, spec, rollback=rollback)
    await world.settle()


async def test_commands_after_a_failed_run_keep_the_old_version(world):
    """Only a deployment without the migration lets the new one start."""
    await world.deploy(_migrate("exits"), _web("1"))
    await world.deploy(_migrate("crashes"), _web("2"))
    for replicas in (0, 1):
        await _change(world, "web", mode=ReplicatedMode(replicas=replicas))
        assert world.list_running("web") == ["1"] * replicas
    await _change(world, "migrate", rollback=True)
    await _change(world, "web", task=_web("3").task)
    assert world.list_running("web") == ["1"]
    await world.deploy(app("web", "3"))
    assert world.list_running("web") == ["3"]


async def test_renamed_service_takes_its_volume_only_after_the_run(world):
    """Then the old task stops first."""
    site = app("site", "2", "data", labels={DEPENDS_ON: "migrate=completed"})
    await world.deploy(app("web", "1", "data"))
    await world.deploy(_migrate("crashes"), site)
    assert "stop web 1" not in world.take_events()
    await world.deploy(_migrate("exits"), site)
    assert world.events == ["start migrate exits", "stop web 1", "start site 2"]


async def test_run_by_hand_continues_the_update_and_removal_does_not(world):
    """That is also how Docker's client deploys a fix."""
    await world.deploy(_migrate("exits"), _web("1"))
    await world.deploy(_migrate("crashes"), _web("2"))
    await _change(world, "migrate", task=_migrate("exits-2").task)
    assert world.list_running("web") == ["2"]
    await world.deploy(_migrate("crashes"), _web("3"))
    await world.control.services.remove("migrate")
    await world.settle()
    assert world.list_running("web") == ["2"]


async def test_run_behind_a_cut_link_is_not_repeated_at_once(world):
    """Two would change the database together."""
    await world.deploy(app("migrate", "hangs", restart=POLICY), _web("1"))
    await world.change_node(*world.locate("migrate"), NodeState.DOWN, down_since=world.now)
    for runs in (1, 2):
        await world.settle()
        assert world.events == ["start migrate hangs"] * runs
        world.now += 300


@pytest.mark.parametrize("last", ["exits", "crashes"])
async def test_move_of_a_shared_volume_runs_nothing(world, last):
    """The service that ran starts again, whatever became of the last run."""
    others = app("seed", "exits", "data", restart=POLICY), _web("1", "data")
    for version in ("exits", last):
        await world.deploy(app("migrate", version, "data", restart=POLICY), *others)
    await world.change_node("m1", NodeState.DOWN)
    await world.settle()
    world.take_events()
    users = [VolumeUser(row.id, 1, "/data0") for row in world.view.services]
    await world.store.update(lambda tx: move_homes(tx, "data", users, "m1", "w2"))
    await world.settle()
    assert (world.events, world.locate("web")) == (["start web 1"], ["w2"])
    await world.deploy(app("migrate", "exits-2", "data", restart=POLICY), _web("2", "data"))
    runs = world.view.tasks.find("service_id", world.service("migrate").id)
    assert max(runs, key=lambda task: task.created_at).node_id == "w2"


async def _set_availability(world, availability):
    spec = replace(world.view.nodes.get("w1").spec, availability=availability)
    await world.change_node("w1", spec=spec)
    await world.settle()


@pytest.mark.parametrize("mode", [None, GlobalMode(), GlobalJobMode()])
@pytest.mark.parametrize("is_new", [True, False])
async def test_first_run_is_awaited_while_its_node_is_drained(world, mode, is_new):
    """A global service has no task meanwhile."""
    if not is_new:
        await world.deploy(app("web", "1", on="w2"))
    await _set_availability(world, NodeAvailability.DRAIN)
    await world.deploy(_migrate("exits", mode=mode), _web("2", on="w2"))
    world.now += 2 * ORDER_SECONDS_MAX
    await world.settle()
    assert world.list_running("web") == ([] if is_new else ["1"])
    await _set_availability(world, NodeAvailability.ACTIVE)
    assert world.list_running("web") == ["2"]


@pytest.mark.parametrize("mode", [None, GlobalMode(), GlobalJobMode()])
async def test_revision_whose_run_never_had_a_node_is_gated(world, mode):
    """It counts as cut short, so a rollback to it runs the migration."""
    await world.deploy(app("web", "1", on="w2"))
    await _set_availability(world, NodeAvailability.DRAIN)
    for version in "23":
        await world.deploy(_migrate("exits", mode=mode), _web(version, on="w2"))
    await world.roll_back(2)
    assert world.take_events() == ["start web 1"]
    await _set_availability(world, NodeAvailability.ACTIVE)
    assert world.events == ["start migrate exits", "stop web 1", "start web 2"]


@modes
@pytest.mark.parametrize("ends", [True, False])
async def test_next_run_waits_for_the_one_that_is_going(world, mode, ends):
    """Only a timeout of its own stops it, and that of the waiting update begins only then."""
    await world.deploy(_migrate("exits", mode=mode), _web("1"))
    await world.deploy(_migrate("long", mode=mode), _web("2"))
    world.take_events()
    await world.deploy(_migrate("exits-2", mode=mode), _web("3"))
    world.now += 7200
    await world.settle()
    assert (world.take_events(), world.list_running("migrate")) == ([], ["long"])
    if ends:
        world.ends["long"] = TaskState.COMPLETE
    else:
        await world.deploy(_migrate("exits-2", mode=mode, labels=LIMITED), _web("3"))
        world.now += 600
    await world.settle()
    events = [event for event in world.take_events() if "migrate" in event]
    assert events == ["stop migrate long"] * (not ends) + ["start migrate exits-2"]
    assert world.list_running("web") == ["3"]
