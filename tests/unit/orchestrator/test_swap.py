"""New contents of secrets and configs for tasks that run."""

import msgspec
import pytest

from manager.store.tasks.slots import slot_of
from proto.objects import UpdateConfig, UpdateState
from proto.states import TaskState

SWAP = {"swarm.file.update": "swap"}


@pytest.fixture(params=[False, True], ids=["replicated", "global"])
def world(make_world, request):
    """A service with a secret, whose three tasks run."""
    world = make_world(nodes=3, is_global=request.param)
    world.ask(labels=SWAP)
    world.change(secret=1)
    world.settle()
    return world


def contents(world):
    """Return the contents that the wanted tasks have to have, by task."""
    return {
        task.id: world.specs[task.spec_version].task.container.secrets[0].version
        for task in world.wanted()
    }


def test_running_tasks_stay_and_get_the_new_content(world):
    """All of them at once; no update is in progress."""
    before = world.wanted()
    world.change(secret=2)
    plan = world.step()
    assert [old.id for old, _ in plan.updated] == sorted(task.id for task in before)
    assert contents(world) == {task.id: 2 for task in before}
    assert world.service.update_status is None
    assert world.step().is_empty


def test_without_the_label_the_tasks_are_replaced(make_world):
    """As Docker would do with a secret of another name."""
    world = make_world()
    world.change(secret=1)
    world.settle()
    before = {task.id for task in world.wanted()}
    world.change(secret=2)
    world.settle()
    assert set(contents(world).values()) == {2}
    assert not contents(world).keys() & before


def test_another_change_replaces_the_tasks(world):
    """An image cannot be swapped."""
    before = {task.id for task in world.wanted()}
    world.change(secret=2, image="web:2")
    world.settle()
    assert set(contents(world).values()) == {2}
    assert not contents(world).keys() & before


def test_a_task_that_is_being_created_gets_the_content_when_it_runs(make_world):
    """Its node may still wait for the former content."""
    world = make_world(replicas=1)
    world.ask(labels=SWAP)
    world.change(secret=1)
    world.step()
    (task,) = world.wanted()
    world.report(task, TaskState.PREPARING)
    world.change(secret=2)
    assert world.step().is_empty
    assert contents(world) == {task.id: 1}
    world.report(task, TaskState.RUNNING)
    world.step()
    assert contents(world) == {task.id: 2}


def test_tasks_whose_nodes_cannot_swap_are_replaced_one_by_one(world):
    """At the pace of the update's settings, and the others stay."""
    first, second, third = world.wanted()
    world.now += 60
    world.change(secret=2)
    world.step()
    for task in (first, second):
        status = msgspec.structs.replace(task.status, is_outdated=True, err="no")
        world.tasks[task.id] = msgspec.structs.replace(world.tasks[task.id], status=status)
    plan = world.step()
    assert [slot_of(task) for task in plan.created] == [slot_of(first)]
    assert world.service.update_status.state.is_active
    world.settle()
    assert set(contents(world).values()) == {2}
    assert contents(world).keys() & {first.id, second.id, third.id} == {third.id}


def test_a_rollback_gives_the_former_content_back(world):
    """Without replacing a task."""
    before = {task.id for task in world.wanted()}
    world.change(secret=2)
    world.settle()
    world.roll_back()
    world.settle()
    assert contents(world) == dict.fromkeys(before, 1)


def test_a_rollback_goes_on_while_contents_are_swapped(make_world):
    """It ends as a rollback, which is what clients wait for, and with the new content."""
    world = make_world(replicas=3)
    world.ask(labels=SWAP)
    world.change(secret=1)
    world.settle()
    former = world.service.spec.task.container.image
    world.change(image="web:2")
    world.settle()
    world.roll_back()
    world.step()
    status = world.service.update_status
    world.change(secret=2)
    # The control API leaves the status as it is: see tests/unit/control/test_files.py.
    world.service = msgspec.structs.replace(world.service, update_status=status)
    world.step()
    assert world.service.update_status.state is UpdateState.ROLLBACK_STARTED
    world.settle()
    assert world.service.update_status.state is UpdateState.ROLLBACK_COMPLETED
    assert set(contents(world).values()) == {2}
    assert {world.image(task) for task in world.wanted()} == {former}


def test_frequent_contents_do_not_put_off_a_rollback(make_world):
    """Failures count for the image, whatever the content was when the task failed."""
    world = make_world(replicas=4)
    world.ask(labels=SWAP)
    world.change(secret=1)
    world.settle()
    world.now += 60
    former = world.service.spec
    limits = UpdateConfig(parallelism=2, failure_action="rollback", max_failure_ratio=0.3)
    world.change(image="web:2", update=limits)
    world.prepare()
    for index, secret in enumerate((2, 3)):
        world.obey()
        world.step()
        world.obey()
        broken = [task for task in world.running() if world.image(task) == "web:2"][-index]
        world.report(broken, TaskState.FAILED)
        assert world.service.update_status.state is UpdateState.UPDATING
        before = world.service
        world.change(secret=secret)
        # The control API leaves these as they are: see tests/unit/control/test_files.py.
        world.service = msgspec.structs.replace(
            world.service,
            update_status=before.update_status,
            previous_spec=before.previous_spec,
            previous_spec_version=before.previous_spec_version,
        )
        world.step()
    assert world.service.update_status.state is UpdateState.ROLLBACK_STARTED
    assert world.service.spec == former
