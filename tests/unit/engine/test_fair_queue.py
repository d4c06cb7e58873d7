"""The pure parts of `engine.fairness`."""

from collections import Counter

import pytest

from engine.fairness.limits import Flow, RequestCounts
from engine.fairness.priority import WritePriority
from engine.fairness.queue import FairQueue


def serve(queue, paths, costs, turns):
    """Serve requests that always want another turn; return the time that each path got."""
    used = Counter()
    for request, path in paths.items():
        queue.push(request, path)
    for _ in range(turns):
        request = queue.pop()
        cost = costs.get(request, 0.001)
        queue.charge(request, cost)
        used[paths[request]] += cost
        queue.push(request, paths[request])
        queue.check()
    return used


def test_callers_get_equal_time_whatever_the_number_and_cost_of_their_requests():
    """A caller's endpoints divide its share in the same way."""
    paths = {n: ("ann", "tasks" if n % 10 else "nodes") for n in range(40)} | {99: ("bob", "tasks")}
    used = serve(FairQueue(), paths, {99: 0.01}, 1100)
    expected = {("ann", "tasks"): 0.5, ("ann", "nodes"): 0.5, ("bob", "tasks"): 1}
    assert used == pytest.approx(expected, rel=0.05)


def test_a_new_caller_goes_next_but_has_no_credit():
    """It does not catch up on the time before it came."""
    queue, paths = FairQueue(), {0: ("ann",), 1: ("bob",)}
    serve(queue, {0: ("ann",)}, {}, 100)
    assert list(serve(queue, paths, {}, 1)) == [("bob",)]
    assert serve(queue, paths, {}, 100)["ann",] == pytest.approx(0.05, rel=0.05)


def test_a_series_of_new_callers_does_not_starve_an_old_one():
    """Each of them begins without used time."""
    queue = FairQueue()
    serve(queue, {0: ("ann",)}, {0: 0.01}, 1)
    for request in range(1, 30):
        queue.push(request, (request,))
        if queue.pop() == 0:
            return
        queue.charge(request, 0.001)
        queue.remove(request)
        queue.check()
    pytest.fail("the old caller got no turn")


def test_the_oldest_request_of_a_group_goes_first_unless_it_was_removed():
    """Lists end one after the other, not all at the end."""
    queue = FairQueue()
    for request in (3, 1, 2):
        queue.push(request, ("ann",))
    queue.remove(1)
    queue.check()
    assert [queue.pop(), queue.pop()] == [2, 3]


def test_the_limit_shrinks_on_a_busy_node_but_shuts_nobody_out():
    """The fifth caller arrives when the node is full."""
    counts, flows = RequestCounts(), [Flow(str(n), "GET /tasks") for n in range(5)]
    admitted = [sum(not counts.admit(flow) for _ in range(600)) for flow in flows]
    assert admitted == [512, 512, 512, 512, 64]
    counts.check()


def test_a_flood_leaves_a_short_queue():
    """The full limit returns when the caller has slowed down."""
    counts, flow = RequestCounts(), Flow("ann", "GET /tasks")
    for admitted, released in ((512, 450), (2, 32), (480, 512)):
        assert sum(not counts.admit(flow) for _ in range(600)) == admitted
        for _ in range(released):
            counts.release(flow)
            counts.check()


def test_lists_pause_for_a_write_until_it_ends_or_proves_slow():
    """A slow write does not cost later ones their priority."""
    priority = WritePriority()
    priority.begin_write(1, 10.0)
    assert not priority.decide_pause(1, 10.0)
    assert priority.decide_pause(2, 10.0)
    assert not priority.decide_pause(2, 10.06)
    priority.begin_write(2, 10.07)
    assert priority.decide_pause(2, 10.07)
    priority.end_write(2)
    assert not priority.decide_pause(2, 10.08)


def test_constant_writes_leave_lists_half_of_the_time():
    """Writers cannot starve readers."""
    priority, paused = WritePriority(), 0
    for tick in range(10_000):
        priority.begin_write(tick, tick / 1000)
        paused += priority.decide_pause(400, tick / 1000)
        priority.end_write(tick)
        priority.check()
    assert paused == pytest.approx(5000, rel=0.05)
