"""Which messages outages, planned work and lapses give."""

import pytest

from manager.certificates.privateca import create_ca
from manager.dispatcher.liveness.absences import with_absence
from manager.doctor.lapses import DAY_SECONDS, check_lapses
from pki.chain import load_certificates
from proto.objects import (
    Absence,
    AlertChannel,
    ApiToken,
    BackupKeys,
    BackupStatus,
    BackupTarget,
    ClientCertificate,
    Cluster,
    Departure,
    DiskState,
    DiskStatus,
    JobRun,
    JobSchedule,
    Listener,
    ManagedCertificate,
    Node,
    NodeAvailability,
    NodeSpec,
    NodeState,
    PortConfig,
    PrivateCA,
    ReplicatedJobMode,
    RestartCondition,
    RestartPolicy,
    RunOutcome,
    Service,
    UpdateState,
    UpdateStatus,
    WebSettings,
)
from proto.objects.absence import DOWN_REASONS
from proto.parsing.names import NAMESPACE_LABEL
from proto.routing.routes import with_closed_ports
from proto.states import MEMORY_LIMIT_REACHED, TaskState
from tests.unit.alerts.conftest import SHOP, replace

NO_NODE = "no suitable node (the data of its volume is on node w1)"
CLOSED = with_closed_ports("started", [80])


def strand(story, *services):
    """Let the services' tasks wait for w1."""
    for name in services:
        story.follow(name, TaskState.PENDING, err=NO_NODE, home="w1")


def crash(story, service, times, err="task: non-zero exit (1)"):
    """Let a service's tasks fail in a row; return what `ops` has got."""
    got = []
    for failures in range(1, times + 1):
        story.report(service, state=TaskState.FAILED, err=err)
        story.follow(service, TaskState.READY, "m1", failures=failures)
        got += story.wait(5)
        story.report(service, state=TaskState.RUNNING, running_at=story.now)
    return got


def test_long_wait_for_silent_nodes_delays_no_alert(story):
    """Their tasks are not replaced, and may be dead."""
    story.deploy("db")
    assert story.wait(3600, 60) == []
    absence = Absence(since=story.now, held_until=story.now + 3600, is_lost=True)
    story.put(with_absence(story.view.nodes.get("w1"), absence))
    assert story.wait(25) == []
    assert story.wait(60) == ["firing node-down node/w1"]
    assert story.alerts[0].affects == (
        "Routes without a healthy task: db.test. Services that lack tasks: db."
    )


def test_dead_node_gives_one_message_that_names_its_effects(story):
    """A team is told of its own service instead, and not of the node."""
    story.deploy("db")
    story.deploy("cart", collection=SHOP)
    assert story.wait(3600, 60) == []
    story.set_node("w1", NodeState.DOWN, "no heartbeat for 3 s")
    strand(story, "db", "cart")
    assert story.wait(25) == []
    assert story.wait(3600) == ["firing node-down node/w1"]
    assert story.alerts[0].affects == (
        "Routes without a healthy task: cart.test, db.test. Services that lack tasks: cart, db."
    )
    story.set_node("w1", NodeState.READY)
    assert story.wait(5) == []
    for name in ("db", "cart"):
        story.follow(name, TaskState.RUNNING, "w1")
    assert story.wait(900) == ["resolved node-down node/w1"]
    assert story.got["team"] == [f"{s} task-pending service/cart" for s in ("firing", "resolved")]


@pytest.mark.parametrize(
    ("name", "commands"),
    [("w1", "swarm node rm w1"), ("m2", "swarm node demote m2 and swarm node rm m2")],
)
def test_advice_for_a_dead_node_restores_its_volumes_before_it_is_removed(story, name, commands):
    """After the removal, its services without a backup would start on empty volumes."""
    story.set_node(name, NodeState.DOWN)
    story.wait(60)
    (alert,) = story.alerts
    assert "first restore its volumes" in alert.advice
    assert alert.advice.endswith(f"and then run {commands}.")


def test_service_that_stays_pending_after_its_node_is_back_is_told_to_all(story):
    """The team is not told twice."""
    story.deploy("cart", collection=SHOP)
    story.set_node("w1", NodeState.DOWN)
    strand(story, "cart")
    story.wait(120)
    story.set_node("w1", NodeState.READY)
    assert story.wait(120) == ["resolved node-down node/w1", "firing task-pending service/cart"]
    assert story.got["team"] == ["firing task-pending service/cart"]


def test_application_that_crashes_without_its_database_is_part_of_the_outage(story):
    """A service of another stack is not."""
    for name, node, stack in (("db", "w1", "shop"), ("app", "m1", "shop"), ("other", "m1", "b")):
        story.deploy(name, node, labels={NAMESPACE_LABEL: stack})
    story.set_node("w1", NodeState.DOWN)
    strand(story, "db")
    assert crash(story, "app", 10) == ["firing node-down node/w1"]
    assert crash(story, "other", 10) == ["firing crash-loop service/other"]


@pytest.mark.parametrize("departure", Departure)
@pytest.mark.parametrize(("route", "seconds"), [("db.test:80", 180), ("", 600)])
def test_announced_absence_is_told_later(story, departure, route, seconds):
    """Neither is the slow start that follows it."""
    story.deploy("db", collection=SHOP, labels={"swarm.route": route})
    story.set_node("w1", NodeState.DOWN, DOWN_REASONS[departure])
    strand(story, "db")
    assert story.wait(seconds - 130) == []
    story.set_node("w1", NodeState.READY)
    story.follow("db", TaskState.RUNNING, "w1", message=CLOSED)
    assert story.wait(120) == []
    story.report("db", message="started")
    story.wait(60)
    assert story.got == {"ops": [], "team": []}
    story.set_node("w1", NodeState.DOWN, DOWN_REASONS[departure])
    assert (story.wait(seconds - 5), story.wait(5)) == ([], ["firing node-down node/w1"])


def test_drain_and_update_are_told_after_three_minutes(story):
    """Each leaves a route without a task."""
    story.deploy("db")
    story.deploy("web", "m1")
    story.change(Node, "w1", spec=NodeSpec(availability=NodeAvailability.DRAIN))
    strand(story, "db")
    story.change(Service, "web", update_status=UpdateStatus(state=UpdateState.UPDATING))
    story.follow("web", TaskState.PREPARING, "m1")
    assert story.wait(175) == []
    assert sorted(story.wait(15)) == [
        "firing route-down service/web",
        "firing task-pending service/db",
    ]


@pytest.mark.parametrize("is_start_first", [False, True])
def test_silent_minutes_of_a_drain_count_from_its_start(story, is_start_first):
    """A change of leader does not prolong them."""
    story.deploy("db")
    old = story.newest("db")
    story.change(Node, "w1", spec=NodeSpec(availability=NodeAvailability.DRAIN))
    strand(story, "db")
    if is_start_first:
        story.put(old)
    assert story.wait(80) == []
    story.elect()
    left = 515 if is_start_first else 95
    assert (story.wait(left), story.wait(5)) == ([], ["firing task-pending service/db"])


def test_route_whose_task_stops_listening(story):
    """Another service that shares the route keeps it up."""
    story.deploy("web")
    story.deploy("blue", labels={"swarm.route": "shared.test:80,weight=1"})
    story.deploy("green", labels={"swarm.route": "shared.test:80,weight=1"})
    story.wait(60)
    for name in ("web", "blue"):
        story.report(name, message=CLOSED)
    assert story.wait(40) == ["firing route-down service/web"]
    assert story.alerts[0].severity == "critical"


def test_new_version_that_never_listens_is_no_planned_work(story):
    """Its update has completed, since no old task was left to compare it with."""
    story.deploy("web")
    story.put(replace(story.newest("web"), spec_version=0))
    story.follow("web", TaskState.STARTING, "w1")
    assert story.wait(90) == []
    story.report("web", state=TaskState.RUNNING, running_at=story.now, message=CLOSED)
    assert story.wait(40) == ["firing route-down service/web"]


@pytest.mark.parametrize("state", [TaskState.PENDING, TaskState.STARTING])
def test_start_of_a_failed_version_is_no_planned_work(story, state):
    """As after `service stop` and `start`; the open warning does not cover it."""
    story.deploy("web")
    status = UpdateStatus(state=UpdateState.PAUSED, message="update paused due to failure")
    story.change(Service, "web", update_status=status)
    assert story.wait(200) == ["firing update-paused service/web"]
    story.follow("web", state, "w1", err="waiting for service migrate to complete")
    assert story.wait(40) == ["firing route-down service/web"]


def test_crash_loop_is_one_alert_until_a_task_is_stable(story):
    """A single crash is none."""
    story.deploy("web")
    assert crash(story, "web", 1) + story.wait(120) == []
    assert crash(story, "web", 30) == ["firing crash-loop service/web"]
    assert "Requests to web.test fail" in story.alerts[0].affects
    assert (story.wait(15), story.wait(15)) == ([], ["resolved crash-loop service/web"])


@pytest.mark.parametrize("state", [None, UpdateState.PAUSED])
def test_loop_that_is_first_seen_between_two_crashes_is_told_once(story, state):
    """Its severity does not rise at the next crash."""
    story.deploy("web")
    status = state and UpdateStatus(state=state, message="update paused due to failure")
    story.change(Service, "web", update_status=status)
    story.follow("web", TaskState.RUNNING, "w1", failures=4)
    assert (len(story.wait(5)), crash(story, "web", 10)) == (1, [])


def test_crashes_every_few_minutes_are_a_loop(story):
    """Their count of failures in a row stays 0."""
    story.deploy("web")
    for _ in range(3):
        story.wait(180)
        story.report("web", state=TaskState.FAILED)
        story.follow("web", TaskState.RUNNING, "w1")
    assert story.wait(5) == ["firing crash-loop service/web"]


def test_failed_task_that_is_not_replaced_is_told_and_a_completed_one_is_not(story):
    """Both have the restart condition `none`."""
    for name, state in (("worker", TaskState.FAILED), ("migration", TaskState.COMPLETE)):
        story.deploy(name)
        story.report(name, state=state)
        story.put(replace(story.newest(name), desired_state=TaskState.SHUTDOWN))
    assert story.wait(900) == ["firing crash-loop service/worker"]


def test_lost_task_does_not_hide_that_a_service_keeps_exiting(story):
    """A task on a dead node remains in the history as running."""
    story.deploy("web", labels={})
    for state in (*[TaskState.COMPLETE] * 3, TaskState.RUNNING, TaskState.COMPLETE):
        story.report("web", state=state)
        story.follow("web", TaskState.READY, "m1")
    assert story.wait(5) == ["firing crash-loop service/web"]


def respecify(story, name, restart, **fields):
    """Change a service's restart policy, and other fields of its spec."""
    spec = story.view.services.get(name).spec
    spec = replace(spec, labels={}, task=replace(spec.task, restart=restart), **fields)
    story.change(Service, name, spec=spec)


@pytest.mark.parametrize(
    ("delay", "life", "is_told"), [(5, 5, True), (60, 5, False), (5, 90, False)]
)
def test_service_that_keeps_exiting_with_0(story, delay, life, is_told):
    """One that works for a while, or pauses for long, is meant to."""
    story.deploy("web")
    respecify(story, "web", RestartPolicy(delay_ns=delay * 10**9))
    for _ in range(10):
        story.wait(life)
        story.report("web", state=TaskState.COMPLETE)
        story.follow("web", TaskState.RUNNING, "w1")
    story.wait(120)
    expected = [f"{s} crash-loop service/web" for s in ("firing", "resolved") if is_told]
    assert story.got["ops"] == expected


@pytest.mark.parametrize("condition", RestartCondition)
def test_job_that_fails_for_good_is_told_until_it_runs_again(story, condition):
    """One that is tried again has not failed yet."""
    story.deploy("migrate")
    mode = ReplicatedJobMode(max_concurrent=1, total_completions=1)
    respecify(story, "migrate", RestartPolicy(condition=condition), mode=mode)
    story.report("migrate", state=TaskState.FAILED, err="task: non-zero exit (3)")
    story.wait(900)
    story.change(Service, "migrate", spec_version=2)
    story.wait(30)
    expected = [f"{status} job-failed service/migrate" for status in ("firing", "resolved")]
    assert story.got["ops"] == (expected if condition is RestartCondition.NONE else [])
    assert {alert.summary for alert in story.alerts} <= {
        "Job migrate has failed: task: non-zero exit (3)"
    }


def test_scheduled_job_is_one_alert_until_a_run_completes(story):
    """Runs that fail again, are left out or go on change nothing."""
    story.deploy("report", replicas=0)
    respecify(story, "report", RestartPolicy(), mode=ReplicatedJobMode())
    runs, got = (), []
    for outcome in ("complete", "failed", "left out", "failed", "running", "complete"):
        runs += (JobRun(outcome=RunOutcome(outcome)),)
        story.change(Service, "report", job_schedule=JobSchedule(runs=runs))
        got.append([text.split()[0] for text in story.wait(60)])
    assert got == [[], ["firing"], [], [], [], ["resolved"]]


def test_paused_rollback_advises_no_rollback(story):
    """That would deploy the version that has failed first."""
    story.deploy("web")
    status = UpdateStatus(state=UpdateState.ROLLBACK_PAUSED, message="rollback paused due to x")
    story.change(Service, "web", update_status=status)
    assert story.wait(5) == ["firing update-paused service/web"]
    assert "rollback" not in story.alerts[0].advice


def test_memory_kill_covers_the_loop_that_it_causes(story):
    """It is resolved a quarter of an hour after the last one."""
    story.deploy("web")
    err = f"task: non-zero exit (137): {MEMORY_LIMIT_REACHED}"
    assert crash(story, "web", 10, err) == ["firing out-of-memory service/web"]
    assert (story.wait(850), story.wait(100)) == ([], ["resolved out-of-memory service/web"])


@pytest.mark.parametrize(
    ("state", "message", "cause", "rule"),
    [
        (UpdateState.PAUSED, "update paused due to failure of task x", "", "update-paused"),
        (UpdateState.PAUSED, "update paused while still waiting for db", "", "update-paused"),
        (UpdateState.PAUSED, "update paused by a user", "", None),
        (UpdateState.PAUSED, "update paused as asked for, 1 of 2 tasks", "", None),
        (UpdateState.ROLLBACK_COMPLETED, "rollback completed", "it failed", "update-rolled-back"),
        (UpdateState.ROLLBACK_COMPLETED, "rollback completed", "", None),
    ],
)
def test_only_updates_that_fail_by_themselves_are_told(story, state, message, cause, rule):
    """The next deployment resolves them."""
    story.deploy("web")
    status = UpdateStatus(state=state, message=message, rollback_cause=cause, started_at=story.now)
    story.change(Service, "web", update_status=status)
    story.wait(900)
    story.change(Service, "web", update_status=UpdateStatus(state=UpdateState.COMPLETED))
    story.wait(30)
    assert story.got["ops"] == [f"{s} {rule} service/web" for s in ("firing", "resolved") if rule]


def test_quorum_is_its_own_alert_only_if_no_node_is_down(story):
    """A locked manager is told as such, and not as a node that is down."""
    story.facts = story.facts._replace(unreachable=frozenset({"m3"}))
    assert story.wait(40) == ["firing quorum-at-risk quorum"]
    story.facts = story.facts._replace(unreachable=frozenset())
    story.wait(30)
    story.facts = story.facts._replace(unreachable=frozenset({"m2"}), locked=frozenset({"m2"}))
    story.set_node("m2", NodeState.DOWN)
    assert story.wait(900) == ["firing manager-locked node/m2"]
    assert "the next failure loses the quorum" in story.alerts[-1].affects


@pytest.mark.parametrize("state", [NodeState.READY, NodeState.DOWN])
def test_unlocked_manager_has_time_to_register(story, state):
    """It is reported as down only if it stays so."""
    story.facts = story.facts._replace(unreachable=frozenset({"m2"}), locked=frozenset({"m2"}))
    story.set_node("m2", NodeState.DOWN)
    assert story.wait(60) == ["firing manager-locked node/m2"]
    story.facts = story.facts._replace(unreachable=frozenset(), locked=frozenset())
    assert story.wait(25) == ["resolved manager-locked node/m2"]
    story.set_node("m2", state)
    assert story.wait(60) == ["firing node-down node/m2"] * (state is NodeState.DOWN)


def test_disk_is_told_again_only_when_it_is_full(story):
    """It stays one alert. After the second time, it takes ten minutes to be a warning again."""
    description, got = story.view.nodes.get("w1").description, []
    for state in (DiskState.FILLING, *(DiskState.LOW, DiskState.FULL) * 3):
        disk = DiskStatus(state=state, seconds_until_full=7200, largest="log of web.1 (3GiB)")
        story.change(Node, "w1", description=replace(description, disk=disk))
        got.append((len(story.wait(60)), story.alerts[0].severity))
    assert [count for count, _ in got] == [1, 0, 1, 0, 1, 0, 0]
    assert "".join(severity[0] for _, severity in got) == "wwcwccc"
    assert [alert.affects for alert in story.alerts] == [
        "Builds and uploads fail there. Largest items: log of web.1 (3GiB)."
    ]


def test_credentials_that_expire(story):
    """The doctor also names one that was issued for an hour; nobody names a sign-in."""
    month, hour = story.now + 30 * DAY_SECONDS, story.now + 3600
    story.put(ClientCertificate(id="1", name="laptop", valid_until=month))
    story.put(ApiToken(id="2", name="job", expires_at=hour))
    story.put(ApiToken(id="3", is_session=True, expires_at=month))
    assert next(check_lapses(story.view, story.now)).what == (
        "These credentials expire soon: API token job (in about an hour)."
    )
    assert story.wait(23 * DAY_SECONDS, 3600) == []
    assert story.wait(3600, 3600) == ["firing credential-expiry client/laptop"]


def test_own_certificate_of_the_https_port_expires(story):
    """The doctor warns as well, and a new certificate ends the alert."""
    pem = create_ca("old", story.now).certificate_pem
    end = load_certificates(pem.encode(), "it")[0].not_valid_after_utc.timestamp()
    settings = WebSettings(port=8443, certificate_pem=pem)
    story.put(settings)
    story.now = end - 22 * DAY_SECONDS
    root = create_ca("c1", story.now)
    story.change(Cluster, "c1", root_ca_certificate_pem=root.certificate_pem)
    assert story.wait(60) == []
    assert story.wait(DAY_SECONDS, 3600) == ["firing certificate certificate/https-port"]
    assert "swarm web enable --cert" in next(check_lapses(story.view, story.now)).remedy
    story.put(replace(settings, certificate_pem=create_ca("new", story.now).certificate_pem))
    assert story.wait(60) == ["resolved certificate certificate/https-port"]


def test_program_of_a_node_takes_a_published_port(story):
    """One that listens only for a moment, or on another port, is no alert."""

    def listen(*ports):
        description = story.view.nodes.get("m1").description
        listeners = tuple(Listener(port=port) for port in ports)
        story.change(Node, "m1", description=replace(description, listeners=listeners))

    story.deploy("db")
    ports = (PortConfig(target_port=80, published_port=8080),)
    endpoint = replace(story.view.services.get("db").endpoint, ports=ports)
    story.change(Service, "db", endpoint=endpoint)
    listen(22, 8080)
    assert story.wait(20) == []
    listen(22)
    assert story.wait(600) == []
    listen(22, 8080)
    assert story.wait(60) == ["firing port-in-use service/db"]
    assert story.alerts[0].summary.endswith("*:8080/tcp on m1")
    listen(22)
    assert story.wait(60) == ["resolved port-in-use service/db"]


def test_node_certificate_that_is_not_renewed(story):
    """The doctor agrees."""
    story.change(Node, "w1", certificate_until=story.now + DAY_SECONDS)
    assert story.wait(700) == ["firing certificate node/w1"]
    assert next(check_lapses(story.view, story.now)).nodes == ("w1",)


def test_expired_certificate_of_a_route_goes_to_its_team(story):
    """One that is being issued waits for ten minutes."""
    story.deploy("cart", collection=SHOP)
    story.put(PrivateCA())
    assert story.wait(300) == []
    story.put(ManagedCertificate(id="cluster/cart.test", chain_pem="x", not_after=story.now))
    story.wait(400)
    assert story.got["team"] == ["firing certificate certificate/cart.test"]


@pytest.mark.parametrize(("interval_days", "late_hours"), [(0, 26), (0.3, 26), (7, 170), (30, 170)])
def test_scheduled_backup_that_is_late(story, interval_days, late_hours):
    """A backup by hand expects no other."""
    story.put(BackupStatus(last_at=story.now))
    assert story.wait(9 * DAY_SECONDS, DAY_SECONDS) == []
    seconds = interval_days * DAY_SECONDS
    story.put(BackupStatus(last_at=story.now, scheduled_at=story.now, interval_seconds=seconds))
    assert story.wait(late_hours * 3600, 3600) == []
    assert story.wait(3600, 600) == ["firing backup-late backup"]
    assert [check.grade for check in check_lapses(story.view, story.now)] == ["warning"]


def test_only_a_new_advisory_is_told_also_after_a_change_of_leader(story):
    """The new leader does not know the findings at first."""
    story.deploy("web")
    got = []
    for ids in (("CVE-1",), None, ("CVE-1",), ("CVE-1", "CVE-2"), ("CVE-2",), ()):
        story.facts = story.facts._replace(advisories=ids and {"web": ids} if ids != () else {})
        story.elect()
        got.append([text.split()[0] for text in story.wait(60)])
    assert got == [["firing"], [], [], ["firing"], [], ["resolved"]]


def test_channel_that_fails_is_told_to_the_others(story):
    """It does not get that alert itself."""
    story.change(AlertChannel, "team", error="status 404", failing_since=story.now)
    assert (story.wait(595), story.wait(10)) == ([], ["firing channel-failing channel/team"])
    assert story.got["team"] == []


@pytest.mark.parametrize(("usual", "quiet"), [(60, 3500), (7200, 14_000)])
def test_hung_run_that_makes_a_cron_job_skip_others_is_told(story, usual, quiet):
    """A job that always takes long gets more time."""
    story.deploy("report")
    respecify(story, "report", RestartPolicy(), mode=ReplicatedJobMode())
    runs = (
        JobRun(started_at=1.0, ended_at=1.0 + usual, outcome=RunOutcome.COMPLETE),
        JobRun(spec_version=1, started_at=story.now, slots=1),
        JobRun(outcome=RunOutcome.LEFT_OUT),
    )
    story.change(Service, "report", job_schedule=JobSchedule(runs=runs))
    assert story.wait(quiet, 100) == []
    assert story.wait(500, 100) == ["firing job-stuck service/report"]


@pytest.mark.parametrize("is_isolated", [False, True])
def test_restored_cluster_reminds_of_its_takeover(story, is_isolated):
    """An isolated trial is not meant to take over."""
    story.put(BackupTarget(), BackupKeys(is_restored=True, is_isolated=is_isolated))
    assert story.wait(3500, 100) == []
    assert story.wait(300, 100) == ["firing takeover-waiting backup"] * (not is_isolated)
