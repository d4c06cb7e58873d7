"""The first batch of a rolling update is observed before the second begins."""

import msgspec
import pytest

from proto.objects import NANOSECONDS, Resources, UpdateConfig
from proto.services.choices import CANARY

MONITOR = 5
LIFETIME = 1
BAD = "web:bad"


def _label(world, word):
    """Set the label of the service's present spec."""
    spec = msgspec.structs.replace(world.service.spec, labels={CANARY.label: word})
    world.service = msgspec.structs.replace(world.service, spec=spec)
    world.specs[world.service.spec_version] = spec


def _roll_out(world, seconds):
    """Let time pass in which the bad image dies a second after its start."""
    return world.live(seconds, lifetimes={BAD: LIFETIME})


@pytest.mark.parametrize("parallelism", [1, 3])
def test_a_version_that_dies_at_once_takes_one_batch_down(make_world, parallelism):
    """Of ten replicas as many are lost as are replaced at a time, though each was RUNNING."""
    world = make_world(replicas=10)
    world.settle()
    world.now += 100
    world.change(image=BAD, update=UpdateConfig(parallelism=parallelism))

    assert _roll_out(world, 20) == 10 - parallelism

    assert world.service.update_status.state == "paused"
    assert len([t for t in world.running() if world.image(t) != BAD]) == 10 - parallelism


def test_start_first_loses_none_to_a_version_that_dies_at_once(make_world):
    """The healthy task stays beside the new one until that has outlived its monitoring time."""
    world = make_world(replicas=10)
    world.settle()
    world.now += 100
    before = {task.id for task in world.running()}
    world.change(image=BAD, update=UpdateConfig(parallelism=2, order="start-first"))

    _roll_out(world, 20)

    assert world.service.update_status.state == "paused"
    assert before <= {task.id for task in world.running()}


def test_it_rolls_back_only_the_first_batch(make_world):
    """With the failure action rollback the others never stop."""
    world = make_world(replicas=10)
    world.settle()
    world.now += 100
    before = {task.id for task in world.running()}
    world.change(image=BAD, update=UpdateConfig(parallelism=2, failure_action="rollback"))

    assert _roll_out(world, 20) == 8

    assert world.service.update_status.state == "rollback_completed"
    assert len(before & {task.id for task in world.running()}) == 8
    assert len(world.running()) == 10


def test_the_status_says_until_when_and_then_the_rest_follows_at_full_speed(make_world):
    """One of five is replaced and observed for 5 s; the other four then need no more time."""
    world = make_world(replicas=5)
    world.settle()
    world.now = 1_700_000_000.0  # 22:13:20 UTC
    world.change(image="web:2")
    for _ in range(4):
        world.step()
        world.obey()

    plan = world.step()

    assert plan.is_empty
    assert plan.wake_at == world.now + MONITOR
    message = "update in progress; monitoring the canary until 22:13:25 UTC"
    assert world.service.update_status.message == message
    assert len([t for t in world.running() if world.image(t) == "web:2"]) == 1

    world.now += MONITOR
    _roll_out(world, 1)

    assert {"web:2"} == {world.image(task) for task in world.running()}
    assert world.service.update_status.message == "update in progress"


def test_a_service_may_choose_docker_s_way(make_world):
    """With its label `false` each step follows as soon as the last one runs; so with `continue`."""
    for word, action in (("false", "pause"), ("true", "continue")):
        world = make_world(replicas=5)
        world.settle()
        world.now += 100
        world.change(image="web:2", update=UpdateConfig(failure_action=action))
        _label(world, word)

        _roll_out(world, 1)

        assert {"web:2"} == {world.image(task) for task in world.running()}


def test_a_lone_replica_is_observed_beside_the_one_that_it_replaces(make_world):
    """With start-first also a service of one batch keeps what is healthy, and says until when."""
    world = make_world(replicas=1)
    world.settle()
    world.now += 100
    world.change(image="web:2", update=UpdateConfig(order="start-first"))

    _roll_out(world, MONITOR - 1)

    assert len(world.running()) == 2
    assert "monitoring" in world.service.update_status.message
    _roll_out(world, 2)
    assert [world.image(task) for task in world.running()] == ["web:2"]
    assert world.service.update_status.state == "completed"


def test_a_label_that_is_set_meanwhile_ends_the_observation(make_world):
    """Whoever is in a hurry need not begin again."""
    world = make_world(replicas=5)
    world.settle()
    world.now += 100
    world.change(image="web:2")
    _roll_out(world, 1)
    assert len([t for t in world.running() if world.image(t) == "web:2"]) == 1

    _label(world, "false")
    _roll_out(world, 1)

    assert {"web:2"} == {world.image(task) for task in world.running()}


def test_a_service_of_one_batch_is_replaced_at_once(make_world):
    """There is no second batch that could wait."""
    for parallelism in (0, 3, 5):
        world = make_world(replicas=3)
        world.settle()
        world.now += 100
        world.change(image="web:2", update=UpdateConfig(parallelism=parallelism))

        world.prepare()

        assert {"web:2"} == {world.image(task) for task in world.wanted()}


@pytest.mark.parametrize("history_limit", [0, 5])
def test_a_failure_that_is_tolerated_is_followed_by_another_batch(make_world, history_limit):
    """A slot that fails proves nothing: others are tried, one at a time, until too many fail."""
    world = make_world(replicas=10)
    world.history_limit = history_limit
    world.settle()
    world.now += 100
    world.change(image=BAD, update=UpdateConfig(max_failure_ratio=0.2))

    assert _roll_out(world, 120) >= 7

    assert world.service.update_status.state == "paused"


def test_a_way_back_is_observed_too(make_world):
    """Going back from a roll-back leads to the broken version again."""
    world = make_world(replicas=5)
    world.settle()
    world.now += 100
    world.change(image=BAD)
    _roll_out(world, 10)
    world.roll_back()
    _roll_out(world, 10)
    assert world.service.update_status.state == "rollback_completed"
    assert len(world.running()) == 5

    world.roll_back()

    assert _roll_out(world, 10) == 4
    message = world.service.update_status.message
    assert message.startswith("rollback paused due to failure")


def test_what_does_not_run_need_not_wait_for_the_first_batch(make_world):
    """Tasks that no node has room for are all replaced at once, one after the other."""
    world = make_world(replicas=5)
    world.change(resources=Resources(nano_cpus=64 * NANOSECONDS))
    world.settle()
    assert world.running() == []

    world.change(resources=Resources())

    _roll_out(world, 1)
    assert len(world.running()) == 5


def test_an_update_that_overtakes_another_keeps_what_was_healthy(make_world):
    """Of two that run in an observed slot, the proven one stays beside the newest."""
    world = make_world(replicas=1)
    world.settle()
    world.now += 100
    (old,) = world.running()
    world.change(image=BAD, update=UpdateConfig(order="start-first"))
    world.step()
    world.obey()
    world.step()
    assert len(world.running()) == 2

    world.change(image="web:3")
    world.step()

    assert [old.id, "web:3"] == [
        task.id if task.id == old.id else world.image(task) for task in world.wanted()
    ]


def test_the_status_message_of_an_older_manager_is_replaced(make_world):
    """After an upgrade in mid-update, the old wording does not stay in the status."""
    world = make_world(replicas=5)
    world.settle()
    world.now = 1_700_000_000.0  # 22:13:20 UTC
    world.change(image="web:2")
    for _ in range(5):
        world.step()
        world.obey()
    old = "update in progress; first batch under observation until 22:13:25 UTC"
    status = msgspec.structs.replace(world.service.update_status, message=old)
    world.service = msgspec.structs.replace(world.service, update_status=status)

    world.step()

    message = "update in progress; monitoring the canary until 22:13:25 UTC"
    assert world.service.update_status.message == message
