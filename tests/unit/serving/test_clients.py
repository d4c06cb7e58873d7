"""A version and a task are judged by what their clients get."""

from math import inf

import pytest
from msgspec.structs import replace

from manager.control import proxy
from manager.dispatcher.assignments import changed_assignments, complete_assignments
from manager.orchestrator.updates.aftermath import mark_failed, may_return
from manager.orchestrator.updates.errorrates import error_rise, explain_silence
from manager.orchestrator.wait_listing import list_waits
from manager.proxy.reports import note_report, read_outcome
from manager.store import Updated
from proto.objects import (
    RestartCondition,
    RestartPolicy,
    UpdateCause,
    UpdateConfig,
    UpdateState,
    WaitKind,
)
from proto.routing.outcomes import ANYBODY, Counts, Outcome, Outcomes, Rollout, RouteTask
from proto.routing.proxy import RouteCounters
from proto.routing.proxywire import ProxySpec
from proto.routing.routes import ROUTE_LABEL
from proto.routing.traffic import TrafficLog
from proto.services.dependencies import DEPENDS_ON
from tests.unit.serving.conftest import app

ROUTED = {ROUTE_LABEL: "site.test:80"}
SILENT = Outcome(is_unanswered=True)


def _site(version, *, labels=None, replicas=1, **update):
    config = UpdateConfig(order="start-first", **update)
    return app("web", version, labels=ROUTED | (labels or {}), update=config, replicas=replicas)


def _list_waits(world):
    listed = list_waits(world.view, world.service("web").id, world.now, world.clients)
    return [found.wait.kind for found in listed]


@pytest.mark.parametrize(
    ("reports", "expected"),
    [
        ([], Outcome()),
        ([(99, 1, 0, 0)], Outcome(frozenset({"t"}))),
        ([(99, 9, 1, 0)], Outcome()),
        ([(60, 0, 1, 0), (99, 1, 0, 0)], Outcome(frozenset({"t"}))),
        ([(60, 1, 0, 0), (99, 0, 9, 9)], Outcome()),
        ([(98, 0, 2, 0), (99, 0, 1, 0)], Outcome(is_unanswered=True, failed=3)),
        ([(60, 0, 2, 0)], Outcome(failed=2)),
        ([(80, 0, 0, 1), (99, 0, 0, 1)], Outcome(is_unanswered=True, waited_seconds=20)),
        ([(90, 0, 0, 1)], Outcome()),
        ([(80, 0, 0, 1), (99, 0, 0, 0, True)], Outcome(is_unanswered=True, waited_seconds=20)),
    ],
)
def test_record_of_a_version(reports, expected):
    """Each report is a time, and the answered, failed and waiting requests."""
    outcomes = Outcomes()
    for at, *counts in reports:
        outcomes.add("web", RouteTask("a.test", "t"), Rollout(2, 50.0), Counts(*counts), at)
    found = outcomes.read("web", Rollout(2, 50.0), 100)
    assert found.has_answered == any(answered for _, answered, *_ in reports)
    assert found._replace(has_answered=False, failing_seconds=0.0, first_failed_at=inf) == expected
    assert outcomes.read("web", Rollout(2, 99.0), 100) == Outcome(expected.answering)


async def test_only_requests_to_the_new_version_count_against_it(world):
    """Those that their clients have abandoned do not."""
    await world.store.update(lambda tx: proxy.enable(tx, ProxySpec()))
    await world.deploy(_site("1"))
    (old,) = world.list_tasks("web")
    await world.deploy(_site("2"))
    (new,), log = world.list_tasks("web"), TrafficLog()
    counters = [
        RouteCounters("site.test", old.id, 5, 5),
        RouteCounters("site.test", "", 5, abandoned=5),
        RouteCounters("site.test", new.id, 2, 2),
    ]
    note_report(log, world.view, "m1", counters, 1.0)
    expected = Outcome(is_unanswered=True, failed=2, first_failed_at=1.0)
    assert read_outcome(log, world.service("web"), 1.0) == expected


@pytest.mark.parametrize(
    ("visitors", "blamed"),
    [((), 9), (((ANYBODY, 9),), 9), (((5, 9),), 1), (((5, 2),), 1), (((5, 7), (6, 1), (7, 1)), 3)],
)
def test_failures_of_the_worst_visitor_count_as_one(visitors, blamed):
    """HAProxy may count a request twice, and names a visitor only once."""
    outcomes, rollout = Outcomes(), Rollout(2, 50.0)
    outcomes.add("web", RouteTask("a.test", "t"), rollout, Counts(0, 9, visitors=visitors), 99)
    found = outcomes.read("web", rollout, 100)
    assert (found.failed, found.excused) == (blamed, 9 - blamed)


@pytest.mark.parametrize(("old_errors", "fails"), [(0, True), (5, False)])
async def test_only_client_fails_a_version_if_the_old_one_answers_it(world, old_errors, fails):
    """An API may have a single client, or a load balancer may hide the addresses."""
    await world.store.update(lambda tx: proxy.enable(tx, ProxySpec()))
    await world.deploy(_site("1"))
    (old,), log = world.list_tasks("web"), TrafficLog()
    note_report(log, world.view, "m1", [RouteCounters("site.test", old.id, 100)], 1.0)
    await world.deploy(_site("2"))
    (new,), service = world.list_tasks("web"), world.service("web")
    status = replace(service.update_status, state=UpdateState.UPDATING)
    counters = [
        RouteCounters("site.test", old.id, 5, old_errors),
        RouteCounters("site.test", new.id, 5, 5, visitors=((7, 5),)),
    ]
    note_report(log, world.view, "m1", counters, 9.0)
    service = replace(service, update_status=status)
    assert bool(error_rise(service, log, now=9.0, wall=world.now)) is fails


async def test_requests_are_counted_by_route_and_task(world):
    """Answers add up for ten seconds; of waiting requests, only each proxy's last report counts."""
    await world.store.update(lambda tx: proxy.enable(tx, ProxySpec()))
    await world.deploy(_site("1"))
    (task,), log = world.list_tasks("web"), TrafficLog()
    counters = [
        RouteCounters("site.test", task.id, 5, 1),
        RouteCounters("site.test", task.id, waiting=1),
        RouteCounters("site.test", task.id, waiting=2),
        RouteCounters("site.test", "", 5, 2, abandoned=3),
    ]
    for now in (1.0, 19.0, 20.0):
        note_report(log, world.view, "m1", counters, now)
    assert log.outcomes.count_recent(task.service_id, 20.0) == {
        ("site.test", task.id): Counts(8, 2, 3),
        ("site.test", ""): Counts(0, 4, 0),
    }
    assert log.outcomes.count_recent(task.service_id, 25.0)["site.test", task.id] == Counts(8, 2)


async def test_running_task_learns_of_a_route_that_a_label_adds(world):
    """Its node reports failed checks only for a routed task."""
    await world.deploy(app("web", "1"))
    (task,), before = world.list_tasks("web"), world.service("web")
    await world.deploy(app("web", "1", labels=ROUTED))
    changes = [Updated(before, world.service("web"))]
    assert list(changed_assignments(world.view, changes)) == [(task.node_id, task.id)]
    (assignment,) = complete_assignments(world.view, task.node_id).assignments
    assert assignment.task.id == task.id
    assert assignment.spec.labels[ROUTE_LABEL] == ROUTED[ROUTE_LABEL]


async def test_old_version_serves_until_the_new_one_has_answered(world):
    """The monitoring time alone does not complete the update."""
    await world.deploy(_site("1", replicas=2))
    world.clients = SILENT
    await world.deploy(_site("2", replicas=2))
    assert world.list_running("web").count("1") == 2
    assert WaitKind.ANSWER in _list_waits(world)
    world.clients = Outcome()
    await world.settle()
    assert world.list_running("web") == ["2", "2"]
    assert world.service("web").update_status.state is UpdateState.COMPLETED


@pytest.mark.parametrize(
    "options",
    [{"failure_action": "continue"}, {"labels": {"swarm.update.max-error-rise": "100%"}}],
)
async def test_update_that_failures_cannot_stop_waits_for_no_answer(world, options):
    """Nothing would ever end that wait."""
    await world.deploy(_site("1", **options))
    world.clients = SILENT
    await world.deploy(_site("2", **options))
    assert world.list_running("web") == ["2"]


@pytest.mark.parametrize(
    ("labels", "outcome", "words"),
    [
        ({}, Outcome(failed=2), ""),
        ({}, Outcome(failed=3), "failed 3 requests"),
        ({}, Outcome(waited_seconds=89), ""),
        ({}, Outcome(waited_seconds=90), "waiting for 90 s"),
        ({ROUTE_LABEL: "site.test:80,timeout=10m"}, Outcome(waited_seconds=200), ""),
        ({"swarm.update.timeout": "20s"}, Outcome(waited_seconds=20), "waiting for 20 s"),
    ],
)
async def test_version_that_answers_nothing_fails(world, labels, outcome, words):
    """A request may take as long as its route allows."""
    await world.deploy(_site("1", labels=labels))
    world.clients = SILENT
    await world.deploy(_site("2", labels=labels))
    reason = explain_silence(world.service("web"), outcome)
    assert words in reason
    assert bool(reason) == bool(words)


async def test_completed_update_is_rolled_back_only_as_asked_and_soon(world):
    """And only once."""
    await world.deploy(_site("1", failure_action="continue"))
    await world.deploy(_site("2", failure_action="continue"))

    def is_watched(later=0):
        return may_return(world.view, world.service("web"), world.now + later)

    assert not is_watched()
    await world.deploy(_site("3", failure_action="rollback"))
    assert [is_watched(), is_watched(later=600)] == [True, False]
    failed = mark_failed(world.service("web"), UpdateCause.REQUESTS_FAILED, "why", is_late=True)
    await world.store.update(lambda tx: tx.update(failed))
    await world.settle()
    assert world.list_running("web") == ["2"]
    assert world.service("web").update_status.state is UpdateState.ROLLBACK_COMPLETED
    assert not is_watched()


async def test_completed_update_stays_after_a_migration(world):
    """The former code may not work with the new schema."""
    for version in "12":
        labels = {DEPENDS_ON: "migrate=completed"}
        web = _site(version, labels=labels, failure_action="rollback")
        await world.deploy(
            web,
            app(
                "migrate",
                f"exits-{version}",
                restart=RestartPolicy(condition=RestartCondition.NONE),
            ),
        )
    assert world.service("web").update_status.state is UpdateState.COMPLETED
    assert not may_return(world.view, world.service("web"), world.now)


async def _set_checks(world, task, *, is_failing):
    def write(tx):
        row = tx.tasks.get(task.id)
        tx.update(replace(row, status=replace(row.status, is_failing_checks=is_failing)))

    await world.store.update(write)


def _list_spared(world):
    return {task.id for task in world.list_tasks("web") if task.is_spared}


async def test_last_tasks_that_answer_are_spared(world):
    """Until one has been healthy for a while, or they cease to answer."""
    await world.deploy(_site("1", replicas=2))
    first, second = world.list_tasks("web")
    world.clients = Outcome(frozenset({first.id, second.id}))
    await _set_checks(world, first, is_failing=True)
    await world.settle()
    assert not _list_spared(world)
    await _set_checks(world, second, is_failing=True)
    await world.settle()
    assert _list_spared(world) == {first.id, second.id}
    assert _list_waits(world) == [WaitKind.STAND_IN]
    world.clients = Outcome(frozenset({first.id}))
    await world.settle()
    assert _list_spared(world) == {first.id}
    await _set_checks(world, second, is_failing=False)
    await world.settle()
    assert not _list_spared(world)
