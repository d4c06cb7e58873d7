"""Which failed tasks the history keeps."""

import pytest

from proto.states import TaskState


@pytest.mark.parametrize("limit", [3, 5])
def test_first_failure_of_the_latest_series_is_kept_within_the_limit(make_world, limit):
    """The task that had served has the cause in its log."""
    world = make_world(replicas=1)
    world.history_limit = limit
    world.change(image="app")
    firsts = []
    for _ in range(2):
        world.live(200, lifetimes={})
        (first,) = world.running()
        firsts.append(first.id)
        world.report(first, TaskState.FAILED)
        world.live(200, lifetimes={"app": 1})
        assert len(world.tasks) == limit
        assert [key for key in firsts if key in world.tasks] == [first.id]
