"""Updates by steps: a few tasks first, then more, each step after its proof."""

import msgspec
import pytest

from manager.control.services.update_commands import UpdateOrder, ordered
from proto.errors import InvalidError
from proto.objects import NodeState, UpdateConfig
from proto.services.choices import check_choices
from proto.services.updatesteps import UPDATE_STEPS, UpdateStep, update_steps

ALL_AT_ONCE = UpdateConfig(parallelism=0)


def _begin(world, steps, *, image="web:2", update=ALL_AT_ONCE):
    world.settle()
    world.now += 100
    world.change(image=image, update=update, labels={UPDATE_STEPS: steps})


def _new(world):
    """Count the tasks that run the new version."""
    return sum(world.image(task) == "web:2" for task in world.running() if task in world.wanted())


def test_each_step_waits_for_the_one_before(make_world):
    """Of twenty tasks one, then a tenth, then half, each after 5 s, then all others."""
    world = make_world(replicas=20, nodes=3)
    _begin(world, "1,10%,50%")
    counts = []
    for _ in range(4):
        world.live(1, lifetimes={})
        counts.append(_new(world))
        assert len(world.running()) == 20
        world.now += 5

    assert counts == [1, 2, 10, 20]
    world.settle()
    assert world.service.update_status.state == "completed"


def test_a_step_may_wait_for_a_user_or_a_time(make_world):
    """The status says how to go on; what is lost meanwhile keeps its version."""
    world = make_world(replicas=10, nodes=3)
    _begin(world, "2,pause,50%,10m")
    world.live(10, lifetimes={})
    status = world.service.update_status
    assert (status.state, _new(world)) == ("paused", 2)
    assert status.message.endswith(
"2 of 10 tasks are updated: resume with swarm service update --resume web"
)  # fmt: skip

    world.service = ordered(world.service, UpdateOrder.RESUME, now=world.now)
    world.live(60, lifetimes={})
    assert _new(world) == 5
    assert "step 2 of 2, 5 of 10 tasks, monitoring" in world.service.update_status.message
    world.set_node(0, state=NodeState.DOWN)
    world.live(10, lifetimes={})
    assert _new(world) == 5
    world.now += 600
    world.live(1, lifetimes={})
    assert _new(world) == 10


def test_a_bad_version_gets_no_further_than_its_step(make_world):
    """It fails on one task, and the update is paused there."""
    world = make_world(replicas=10)
    _begin(world, "1,50%", image="web:bad")

    assert world.live(20, lifetimes={"web:bad": 1}) == 9

    assert world.service.update_status.state == "paused"


@pytest.mark.parametrize(
    ("text", "steps"),
    [
        ("", ()),
        ("1, pause, 10%,10m", (UpdateStep(1, is_pause=True), UpdateStep(10, True, 600.0))),
        ("pause,1", None),
        ("10%,5%", None),
        ("101%", None),
        ("0", None),
        ("1,1h30", None),
        (",".join(map(str, range(1, 30))), None),
    ],
)
def test_the_label(text, steps):
    """Numbers and percentages grow; what makes no sense is refused with an example."""
    if steps is None:
        with pytest.raises(InvalidError, match="such as 1,pause,10%,10m,50%"):
            check_choices({UPDATE_STEPS: text})
    else:
        assert update_steps({UPDATE_STEPS: text}) == steps


def test_sizes_of_steps():
    """A share is rounded up, and no step has more tasks than there are."""
    assert [UpdateStep(10, is_share=True).size(count) for count in (0, 1, 11, 20)] == [0, 1, 2, 2]
    assert UpdateStep(5).size(3) == 3


def test_a_rollback_has_no_steps(make_world):
    """Who goes back wants all tasks back, as fast as the settings allow."""
    world = make_world(replicas=10)
    _begin(world, "1,pause,50%")
    world.live(10, lifetimes={})
    spec = msgspec.structs.replace(world.service.spec, rollback=ALL_AT_ONCE)
    world.service = msgspec.structs.replace(world.service, spec=spec)
    world.roll_back()
    world.live(1, lifetimes={})

    assert (_new(world), len(world.running())) == (0, 10)


@pytest.mark.parametrize(
    ("action", "state", "new"), [("pause", "paused", 1), ("rollback", "rollback_completed", 0)]
)
def test_failed_requests_fail_the_canary(make_world, action, state, new):
    """Its task runs, but the leader has marked the update."""
    world = make_world(replicas=10, nodes=3)
    _begin(world, "1", update=UpdateConfig(parallelism=0, failure_action=action))
    world.live(1, lifetimes={})
    status = msgspec.structs.replace(world.service.update_status, failure="the error rate rose")
    world.service = msgspec.structs.replace(world.service, update_status=status)
    world.live(60, lifetimes={})
    assert (world.service.update_status.state, _new(world)) == (state, new)


def test_a_failing_canary_gives_way_to_the_old_task(make_world):
    """Paused, the service runs its former version alone, until a user resumes."""
    world = make_world(replicas=1, nodes=3)
    _begin(world, "1", update=UpdateConfig(order="start-first"))
    world.live(1, lifetimes={})
    status = msgspec.structs.replace(world.service.update_status, failure="the error rate rose")
    world.service = msgspec.structs.replace(world.service, update_status=status)
    world.live(60, lifetimes={})
    assert (world.service.update_status.state, _new(world), len(world.running())) == (
        "paused",
        0,
        1,
    )
    world.service = ordered(world.service, UpdateOrder.RESUME, now=world.now)
    world.live(60, lifetimes={})
    assert (world.service.update_status.state, _new(world)) == ("completed", 1)
