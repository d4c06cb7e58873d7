"""Each outage gives one message, whatever alerts are open, and planned work gives none."""

import pytest

from manager.alerts.rules.routes import find_rejected_routes
from manager.alerts.situation import Checkup
from manager.doctor.proxies import proxy_checks
from proto.monitoring.checks import Check
from proto.objects import (
    AlertSilence,
    Attempts,
    BackupSet,
    Departure,
    Node,
    NodeState,
    ProxySettings,
    ProxyStatus,
    RestartCondition,
    RestartPolicy,
    RetiringService,
    Service,
    ServiceSpecVersion,
    SourceSpec,
    StackSource,
    TaskStatus,
    UpdateState,
    UpdateStatus,
    VolumeUser,
    spec_version_id,
)
from proto.objects.absence import DOWN_REASONS
from proto.parsing.names import NAMESPACE_LABEL
from proto.states import TaskState
from tests.unit.alerts.conftest import SHOP, replace
from tests.unit.alerts.test_rules import CLOSED, crash, strand

GOOD, BAD = (10, 0), (10, 10)
STACK = {NAMESPACE_LABEL: "shop"}


@pytest.fixture
def shop(story):
    """A stack with a site on m1 that has visitors, and a database without a route on w1."""
    story.deploy("web", "m1", labels=STACK)
    story.deploy("db")
    change_spec(story, "db", labels=STACK)
    story.traffic["web.test"] = GOOD
    story.wait(300)
    return story


def change_spec(story, name, **fields):
    """Change fields of a service's spec."""
    story.change(Service, name, spec=replace(story.view.services.get(name).spec, **fields))


def depend(story, name, text):
    """Give a service a dependency."""
    labels = story.view.services.get(name).spec.labels
    change_spec(story, name, labels={**labels, "swarm.depends.on": text})


def pause(story, name, cause="due to failure of task x"):
    """Pause a service's update."""
    message = f"update paused {cause}"
    status = UpdateStatus(state=UpdateState.PAUSED, message=message, started_at=story.now)
    story.change(Service, name, update_status=status)


def visit(story, counts, seconds, step=5):
    """Let the site's requests end in one way; return the messages."""
    story.traffic["web.test"] = counts
    return story.wait(seconds, step)


def test_route_is_reported_while_most_requests_fail(shop):
    """Neither a minority nor a short burst is."""
    assert visit(shop, (10, 4), 300) + visit(shop, BAD, 20) + visit(shop, GOOD, 60) == []
    assert visit(shop, (10, 7), 45) == ["firing route-errors service/web"]
    assert visit(shop, GOOD, 45) == ["resolved route-errors service/web"]


def test_quiet_route_needs_failures_that_last(shop):
    """A burst that nothing follows says little; a monitor's call each minute is enough."""
    visit(shop, BAD, 15)
    shop.traffic.clear()
    assert shop.wait(900) == []
    assert visit(shop, (1, 1), 1800, 60) == ["firing route-errors service/web"]


def test_stopped_service_is_not_reported(story):
    """Its visitors get the proxy's 503."""
    story.deploy("web", replicas=0)
    assert visit(story, BAD, 900) == []


def test_each_outage_behind_a_paused_update_is_reported(shop):
    """The pause is a warning while the old task serves, and planned work stays silent."""
    old = shop.newest("web")
    failed = {"status": TaskStatus(state=TaskState.FAILED), "desired_state": TaskState.SHUTDOWN}
    shop.put(replace(old, id="new", spec_version=2, attempts=Attempts(number=1), **failed))
    shop.change(Service, "web", spec_version=2)
    pause(shop, "web")
    assert shop.wait(5) == ["firing update-paused service/web"]
    assert (shop.alerts[0].severity, shop.alerts[0].task_id) == ("warning", "new")
    for _ in range(2):
        shop.put(replace(old, status=replace(old.status, message=CLOSED)))
        assert (visit(shop, BAD, 40), shop.wait(900)) == (["firing route-down service/web"], [])
        shop.put(old)
        assert visit(shop, GOOD, 60) == ["resolved route-down service/web"]
    shop.put(replace(old, desired_state=TaskState.SHUTDOWN))
    shop.follow("web", TaskState.PREPARING, "m1")
    assert visit(shop, BAD, 170) == []


def test_outage_that_changes_its_form_stays_one_alert(shop):
    """That also holds for a new leader. It refers to the first failed task."""
    first = shop.newest("web")
    assert visit(shop, BAD, 60) == ["firing route-errors service/web"]
    assert crash(shop, "web", 10) == []
    shop.elect()
    shop.report("web", message=CLOSED)
    assert shop.wait(900) == []
    assert shop.alerts[0].task_id == first.id
    assert shop.alerts[0].summary.startswith("Most requests to web.test")


def test_dead_node_does_not_hide_the_outage_of_a_task_that_has_left_it(story):
    """The task before it was on that node."""
    story.deploy("web")
    story.set_node("w1", NodeState.DOWN)
    story.follow("web", TaskState.RUNNING, "m1")
    story.wait(300)
    story.report("web", message=CLOSED)
    assert story.wait(40) == ["firing route-down service/web"]


def test_site_that_fails_with_its_database_is_named_in_that_alert(shop):
    """The file need not declare the dependency."""
    shop.traffic["web.test"] = BAD
    assert crash(shop, "db", 100) == ["firing crash-loop service/db"]
    assert shop.alerts[0].affects.endswith("Also down: web. Requests to web.test fail.")
    assert visit(shop, GOOD, 300) == ["resolved crash-loop service/db"]


@pytest.mark.parametrize(("delay", "later"), [(5, []), (600, ["firing route-errors service/web"])])
def test_dead_node_stands_only_for_what_failed_with_it(shop, delay, later):
    """A site that served on without the lost service has another problem."""
    shop.set_node("w1", NodeState.DOWN)
    strand(shop, "db")
    assert shop.wait(delay) + visit(shop, BAD, 900) == ["firing node-down node/w1", *later]


def test_silenced_service_hides_no_other(shop):
    """Nobody would be told."""
    shop.put(AlertSilence("1", subject="service/db", until=shop.now + 3600))
    shop.traffic["web.test"] = BAD
    assert crash(shop, "db", 20) == ["firing route-errors service/web"]


@pytest.mark.parametrize("crashes", [0, 6])
def test_planned_stop_of_a_database_is_silent(shop, crashes):
    """So is the restart delay of the application afterwards."""
    shop.follow("db", TaskState.PREPARING, "w1")
    visit(shop, BAD, 200)
    crash(shop, "web", crashes)
    shop.report("db", state=TaskState.RUNNING, running_at=shop.now)
    shop.wait(15)
    visit(shop, GOOD, 900)
    assert shop.got["ops"] == []


def test_database_that_does_not_return_is_reported(shop):
    """Planned work has ten minutes."""
    shop.follow("db", TaskState.PREPARING, "w1")
    assert (visit(shop, BAD, 595), shop.wait(600)) == ([], ["firing service-down service/db"])


def test_backup_may_freeze_a_database_for_its_limit(shop):
    """Its task counts as running meanwhile."""
    shop.put(BackupSet("1", users=(VolumeUser("db"),), is_dirty=True))
    assert (visit(shop, BAD, 70), shop.wait(30)) == ([], ["firing route-errors service/web"])


@pytest.mark.parametrize("state", [TaskState.COMPLETE, TaskState.FAILED])
def test_migration_is_reported_once_when_it_gives_up(shop, state):
    """Its alert stands for the updates that await it, but not for a later outage."""
    shop.deploy("migrate")
    first, policy = (
        shop.newest("migrate"),
        RestartPolicy(condition=RestartCondition.ON_FAILURE, max_attempts=5),
    )
    task = replace(shop.view.services.get("migrate").spec.task, restart=policy)
    change_spec(shop, "migrate", labels=STACK, task=task)
    shop.change(Service, "migrate", is_one_off=True)
    shop.change(
        ServiceSpecVersion,
        spec_version_id("migrate", 1),
        spec=shop.view.services.get("migrate").spec,
    )
    depend(shop, "web", "migrate=completed")
    assert crash(shop, "migrate", 5) == []
    shop.report("migrate", state=state)
    shop.put(replace(shop.newest("migrate"), desired_state=TaskState.SHUTDOWN))
    if state is TaskState.FAILED:
        pause(shop, "web", "because service migrate has failed")
        assert shop.wait(5) == ["firing job-failed service/migrate"]
        assert shop.alerts[0].task_id == first.id
        assert shop.alerts[0].affects.endswith("Not updated: web.")
    assert shop.wait(900) == []
    assert visit(shop, BAD, 45) == ["firing route-errors service/web"]


@pytest.mark.parametrize("effects", ["", " Also down: web. Requests to web.test fail."])
def test_deployment_that_breaks_two_services_is_one_alert(shop, effects):
    """It names the other."""
    for name in ("db", "web"):
        pause(shop, name)
        if effects:
            shop.report(name, state=TaskState.FAILED)
    assert shop.wait(900) == ["firing update-paused service/db"]
    assert shop.alerts[0].affects.endswith(f"Not updated: web.{effects}")


@pytest.mark.parametrize(
    ("seconds", "messages"), [(5, []), (200, ["firing crash-loop service/web"])]
)
def test_twin_that_crashes_later_joins_a_new_alert_only(shop, seconds, messages):
    """Its own alert must not wait for `route-down`, which each restart delays."""
    for name in ("db", "web"):
        pause(shop, name)
    shop.report("db", state=TaskState.FAILED)
    assert shop.wait(seconds) == ["firing update-paused service/db"]
    assert crash(shop, "web", 5) == messages


def test_proxy_that_does_not_run_is_reported_again_for_another_node(shop):
    """All tasks run."""
    (settings,) = shop.view.table(ProxySettings)
    status = ProxyStatus(settings.version, error="port 80 is in use")
    for name in ("m1", "w1"):
        description = replace(shop.view.nodes.get(name).description, proxy=status)
        shop.change(Node, name, description=description)
        assert shop.wait(40) == ["firing proxy-down proxy"]
    assert shop.alerts[0].summary == "The proxy does not run on m1, w1: port 80 is in use"


def test_routes_that_lack_one_secret_are_one_alert(story):
    """Their requests get 503."""
    for name in ("web", "wiki"):
        story.deploy(name, labels={"swarm.route": f"{name}.test:80,auth=users"})
    story.facts = story.facts._replace(rejected_routes=find_rejected_routes(story.view))
    assert visit(story, BAD, 900) == ["firing route-rejected service/web"]
    assert story.alerts[0].affects == "Requests to web.test, wiki.test fail."


def test_network_fault_is_reported_once_a_second_checkup_finds_it(shop):
    """It stands for the failing requests, and outlasts a change of leader."""
    faults, got = (Check("networks", "failure", "UDP is blocked.", "Open it.", ("w1",)),), []
    for found in (faults, faults, None, ()):
        shop.facts = shop.facts._replace(
            checkup=None if found is None else Checkup(found, shop.now)
        )
        got.append(visit(shop, GOOD if found == () else BAD, 60))
    assert got == [[], ["firing network-fault network"], [], ["resolved network-fault network"]]


def test_locked_manager_that_keeps_a_service_down_is_no_planned_work(story):
    """It had announced its restart."""
    story.deploy("db", "m2")
    story.facts = story.facts._replace(unreachable=frozenset({"m2"}), locked=frozenset({"m2"}))
    story.set_node("m2", NodeState.DOWN, DOWN_REASONS[next(iter(Departure))])
    assert (story.wait(35), story.wait(900)) == (["firing manager-locked node/m2"], [])
    assert story.alerts[0].advice == "Run swarm unlock on m2."


@pytest.mark.parametrize("is_asked", [False, True])
def test_preview_alerts_only_if_its_stack_asks(story, is_asked):
    """The branch's own files cannot ask."""
    story.put(StackSource("shop", spec=SourceSpec(preview_alerts=is_asked), collection=SHOP))
    story.put(StackSource("shop-x", parent="shop", collection=f"{SHOP}/shop-x"))
    story.deploy("web", collection=f"{SHOP}/shop-x")
    assert crash(story, "web", 10) == ["firing crash-loop service/web"] * is_asked


def test_outage_after_a_rename_is_reported_when_the_removed_service_stops(shop):
    """Until then it serves the route of its crashing successor."""
    old = replace(shop.newest("web"), id="old.1", service_id="old")
    shop.put(old, RetiringService("old", spec=shop.view.services.get("web").spec))
    assert crash(shop, "web", 20) == ["firing crash-loop service/web"]
    assert "web.test" not in shop.alerts[0].affects
    shop.put(replace(old, desired_state=TaskState.REMOVE))
    shop.report("web", state=TaskState.FAILED)
    assert shop.wait(40) == ["firing route-down service/web"]


def test_site_that_keeps_going_down_is_reported_once(shop):
    """No single gap is long enough for an alert."""
    got = []
    for count in range(1, 9):
        shop.failures.note_gap("web.test", shop.now)
        got += shop.wait(120)
        assert len(got) == (count >= 3)
    assert [row.rule for row in shop.alerts] == ["route-flapping"]
    assert len(shop.wait(1500)) == 1
    assert all(row.resolved_at for row in shop.alerts)


def test_alert_names_the_rollback_of_a_version_that_never_answered(shop):
    """Its update has completed, since it had no visitors then."""
    spec, status = shop.view.services.get("web").spec, UpdateStatus(UpdateState.COMPLETED)
    shop.change(Service, "web", previous_spec=spec, update_status=status)
    shop.traffic["web.test"] = BAD
    shop.facts = shop.facts._replace(unanswered=frozenset({"web"}))
    shop.wait(120)
    (alert,) = shop.alerts
    assert "swarm service rollback web" in alert.advice
    assert Check("proxy", "failure", f"{alert.summary}.", alert.advice) in proxy_checks(shop.view)


@pytest.mark.parametrize("pause", [0, 60])
def test_short_outages_hide_no_long_one(shop, pause):
    """It may be the last of them, or follow their alert."""
    for _ in range(3):
        shop.wait(60)
        shop.failures.note_gap("web.test", shop.now)
    if pause:
        shop.wait(pause)
    shop.traffic["web.test"] = BAD
    shop.follow("web", TaskState.STARTING, "m1")
    shop.wait(700)
    assert {row.rule for row in shop.alerts} == {"route-down", *["route-flapping"] * bool(pause)}
