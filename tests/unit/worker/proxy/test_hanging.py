"""Which tasks a proxy avoids."""

import pytest

from proto.routing.proxy import RouteCounters
from worker.proxy.hanging import HangWatch

QUICK = RouteCounters("a.test", "good", requests=5, seconds=0.1)
SILENT = RouteCounters("a.test", "bad", waiting=3)


def _run(watch, counters, seconds):
    """Report the same counts each second; return the tasks that are avoided at the end."""
    for now in seconds:
        watch.advance(counters, now)
    return {key.task_id for key in watch.avoided}


@pytest.mark.parametrize(
    ("counters", "expected"),
    [
        ([QUICK, SILENT], {"bad"}),
        ([SILENT], set()),
        ([SILENT, RouteCounters("a.test", "good", waiting=9)], set()),
        ([SILENT, RouteCounters("a.test", "good", requests=5, errors=5)], set()),
        ([SILENT, RouteCounters("b.test", "good", requests=5)], set()),
        ([SILENT, RouteCounters("a.test", "", requests=5)], set()),
        ([SILENT, RouteCounters("a.test", "good", requests=1, seconds=8.0)], set()),
        ([QUICK, RouteCounters("a.test", "bad", waiting=1)], set()),
        ([QUICK, SILENT, RouteCounters("a.test", "bad", requests=1)], set()),
    ],
)
def test_only_a_silent_task_beside_one_that_answers_is_avoided(counters, expected):
    """Slow routes, single slow requests and the proxy's own answers do not count."""
    watch = HangWatch()
    assert _run(watch, counters, range(10)) == set()
    assert _run(watch, counters, range(10, 20)) == expected


def test_task_gets_its_share_again():
    """After an answer, or on trial when no request has reached it for a while."""
    watch = HangWatch()
    assert _run(watch, [QUICK, SILENT], range(12)) == {"bad"}
    assert _run(watch, [QUICK], range(12, 40)) == {"bad"}
    assert _run(watch, [QUICK], range(40, 45)) == set()
    assert watch.advance([QUICK], 45) == [RouteCounters("a.test", "bad", is_avoided=True)]
    assert _run(watch, [QUICK, RouteCounters("a.test", "bad", waiting=1)], [46]) == {"bad"}
    assert watch.advance([QUICK, RouteCounters("a.test", "bad", requests=1)], 47) == []
    assert not watch.avoided
