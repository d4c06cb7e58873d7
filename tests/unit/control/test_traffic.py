"""What the leader does with the proxies' reports: rates, failed canaries and autoscaling."""

import asyncio
from contextlib import asynccontextmanager, suppress

import msgspec
import pytest

from manager.control import proxy
from manager.orchestrator.scaling import scaler
from manager.orchestrator.updates import errorwatch
from manager.orchestrator.updates.errorrates import closed_port, error_rise
from manager.proxy.reports import note_report
from proto.errors import InvalidError
from proto.levels import FEATURE_LEVEL
from proto.monitoring.usage import LatestUsage, TaskUsage
from proto.objects import (
    Service,
    ServiceSpec,
    Task,
    TaskStatus,
    UpdateConfig,
    UpdateState,
    UpdateStatus,
)
from proto.routing.proxy import RouteCounters
from proto.routing.proxywire import ProxySpec
from proto.routing.traffic import Source, Traffic, TrafficLog
from proto.services.autoscaling import scaling_rule
from proto.states import TaskState

from .conftest import StandingClock
from .test_balance import with_tasks
from .test_scaling import scaled

replace = msgspec.structs.replace
ROUTE = {"swarm.route": "a.test:80"}
UPDATING = UpdateStatus(UpdateState.UPDATING, started_at=90.0)


@pytest.fixture
async def control(control, store):
    """Give the cluster the level that has the proxy."""
    await store.update(lambda tx: tx.update(replace(tx.cluster, feature_level=FEATURE_LEVEL)))
    return control


def log_of(*reports, service="web"):
    """Each report is a time, a spec version, requests and errors."""
    log = TrafficLog()
    for at, version, requests, errors in reports:
        log.add(service, Source("a.test", version), Traffic(requests, errors, requests / 100), at)
    return log


def test_rates_are_those_of_the_last_ten_seconds():
    """All versions count."""
    log = log_of((80, 1, 500, 500), (95, 1, 30, 1), (99, 2, 70, 4))
    recent = log.recent("web", 100)["a.test"]
    assert (recent.requests, recent.error_ratio, recent.latency_seconds) == (100, 0.05, 0.01)


@pytest.mark.parametrize(
    ("reports", "labels", "fails"),
    [
        ([(80, 1, 1000, 0), (99, 2, 100, 10)], {}, True),
        ([(99, 2, 3, 3)], {}, True),
        ([(99, 2, 2, 2)], {}, False),
        ([(80, 1, 1000, 0), (99, 2, 100, 9)], {}, False),
        ([(70, 1, 100, 0), (80, 7, 900, 900), (99, 2, 100, 80)], {}, True),
        ([(80, 1, 100, 50), (99, 2, 100, 40)], {}, False),
        ([(99, 0, 100, 100), (99, 2, 100, 0)], {}, False),
        ([(99, 0, 100, 100), (99, 2, 100, 50)], {}, True),
        ([(85, 2, 100, 100), (99, 2, 100, 0)], {}, False),
        ([(99, 2, 100, 100)], {"swarm.update.max-error-rise": "100%"}, False),
        ([(99, 2, 1000, 12)], {"swarm.update.max-error-rise": "0.5%"}, True),
    ],
)
def test_a_version_fails_if_its_error_rate_rises(reports, labels, fails):
    """Old errors, few errors and the proxy's own 503 do not count."""
    spec = ServiceSpec(labels=labels)
    service = Service(id="web", spec=spec, spec_version=2, update_status=UPDATING)
    assert bool(error_rise(service, log_of(*reports), now=100, wall=100)) is fails


def test_rollbacks_and_updates_that_continue_are_not_judged():
    """A failure would change nothing there."""
    service = Service(id="web", spec_version=2, update_status=UPDATING)
    others = (
        replace(service, update_status=replace(UPDATING, state=UpdateState.ROLLBACK_STARTED)),
        replace(service, spec=ServiceSpec(update=UpdateConfig(failure_action="continue"))),
    )
    log = log_of((99, 2, 100, 100))
    assert [error_rise(other, log, now=100, wall=100) for other in others] == ["", ""]


@pytest.mark.parametrize(
    ("old", "new", "fails"),
    [((), (80,), True), ((80,), (80,), False), ((), (), False)],
    ids=["closed", "always slow", "open"],
)
def test_a_version_fails_if_it_does_not_listen_any_more(old, new, fails):
    """A program that has always been slow to start does not."""
    service = Service(id="web", spec_version=2, update_status=UPDATING)
    tasks = [
        Task(
            id=f"t{version}",
            spec_version=version,
            created_at=95.0,
            status=TaskStatus(TaskState.RUNNING, closed_ports=ports),
        )
        for version, ports in ((1, old), (2, new))
    ]
    assert bool(closed_port(service, tasks)) is fails


@asynccontextmanager
async def running(loop):
    """Run a loop during a block."""
    task = asyncio.create_task(loop)
    yield
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


async def until(condition):
    """Wait for a condition."""
    async with asyncio.timeout(30):
        while not condition():  # noqa: ASYNC110 -- the store has no event for this
            await asyncio.sleep(0)


async def test_only_proxy_nodes_are_heard(store, control, make_spec):
    """Impossible numbers and unknown routes are dropped."""
    web = await with_tasks(store, control, replace(scaled(make_spec(), 2), labels=ROUTE), "ab")
    log = TrafficLog()
    counters = [
        RouteCounters("a.test", f"{web}1", 10, 1, 2.0),
        RouteCounters("a.test", "", 3, 3, 0.0),
        RouteCounters("a.test", f"{web}1", 1, 2, 0.0),
        RouteCounters("a.test", f"{web}1", 1, 0, float("nan")),
        RouteCounters("b.test", f"{web}1", 50, 0, 0.0),
        RouteCounters("auth:12ab", f"{web}1", 100, 20, 0.0),
    ]
    for label in ("edge", ""):
        await store.update(lambda tx, label=label: proxy.enable(tx, ProxySpec(node_label=label)))
        note_report(log, store.view(), "node2", counters, 1.0)
    assert log.recent(web, 1.0) == {"a.test": Traffic(113, 24, 2.0)}


async def test_a_failing_update_is_marked(store, control, make_spec):
    """The updater acts on the mark."""
    web = await with_tasks(store, control, replace(scaled(make_spec(), 2), labels=ROUTE), "ab")
    await store.update(lambda tx: proxy.enable(tx, ProxySpec()))
    service = control.services.get(web)
    await store.update(lambda tx: tx.update(replace(service, update_status=UPDATING)))
    log = log_of((1, service.spec_version, 10, 10), service=web)
    async with running(errorwatch.watch_error_rates(store, log, StandingClock())):
        await until(lambda: control.services.get(web).update_status.failure)
    assert "from 0% to 100%" in control.services.get(web).update_status.failure


async def test_requests_scale_a_service(store, control, make_spec, monkeypatch):
    """Requests that the proxy answered itself need no task."""
    monkeypatch.setattr(scaler, "MEASURED_SECONDS", 0.0)
    web = await with_tasks(store, control, scaled(make_spec(), 2, "max=9,rps=50,up=0s"), "ab")
    usage = LatestUsage()
    usage.note([TaskUsage(f"{web}{slot}") for slot in (1, 2)], 1.0)
    usage.traffic = log_of((1, 1, 2400, 0), (1, 0, 9000, 0), service=web)
    async with running(scaler.Autoscaler(store, usage, {}, StandingClock()).run()):
        await until(lambda: control.services.get(web).spec.mode.replicas != 2)
    assert control.services.get(web).spec.mode.replicas == 5


@pytest.mark.parametrize("text", ["max=3,rps=0", "max=3,rps=fast", "max=3,cpu=5%,rps="])
def test_an_invalid_request_target(text):
    """It is not taken for no target."""
    with pytest.raises(InvalidError, match="rps must be"):
        scaling_rule({"swarm.autoscale": text})
