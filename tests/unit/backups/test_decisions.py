"""Schedules, alerts, users' requests and the restore of a whole cluster, in virtual time."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from manager.access.actions import BUILT_IN_ROLES
from manager.access.rights import ADMINISTRATOR, Rights
from manager.backups import jobs, placement, requests, settings, tasks
from manager.backups.coverage import list_excluded
from manager.backups.problems import check_backups
from manager.backups.recovery import plan_recovery
from manager.backups.sets import mark_missing
from manager.backups.targets.validation import build_target, parse_location
from manager.controllers.alerts import heartbeat
from manager.controllers.alerts.delivery import Deliverer
from manager.orchestrator.waits.dependencies import find_start_wait
from manager.store.volumes.locations import homes_of
from proto.clock import SystemClock
from proto.errors import ConflictError, DeniedError, InvalidError, NotFoundError, PreconditionError
from proto.objects import (
    AlertSettings,
    BackupJob,
    BackupSet,
    Node,
    NodeAvailability,
    NodeSpec,
    NodeState,
    Ownership,
    Service,
    with_ownership,
)
from proto.states import TaskState
from proto.volumes.backupwire import TargetAccess, VolumeChoice
from tests.unit.access.conftest import BANK, SHOP, node_of
from tests.unit.backups.conftest import DAY, HOUR, KEYS, TARGET
from worker.copying.messages import VolumeFacts


def list_due(story):
    """Return the kind and the volume of each job that is due."""
    found = jobs.find_due(story.view, story.now, story.rng)
    return sorted((job.kind, row.name) for row, job in found)


def fail(story, set_id, kind, error):
    """Let a job of a set fail now."""
    job = BackupJob(id=story.rng.randbytes(8).hex(), kind=kind)
    story.run(lambda tx: jobs.queue_job(tx, story.get(set_id), job))
    story.run(lambda tx: jobs.record_failure(tx, job.id, error))


def rights_on(collection, role="restricted-control"):
    """Return the rights of a member."""
    return Rights(name="member", inherited={collection: frozenset(BUILT_IN_ROLES[role].actions)})


def restore(story, rights=ADMINISTRATOR, **choice):
    """Ask for a restore, and return the job."""
    wanted = VolumeChoice(**choice)
    node, job_id = story.view.nodes.get(wanted.node), story.rng.randbytes(8).hex()
    return story.run(lambda tx: requests.request_restore(tx, rights, wanted, node, job_id))


def test_volumes_of_services_are_due_at_night_unless_they_opt_out(story):
    """A volume without a service is backed up only if its label says so."""
    story.deploy_volume("db")
    story.deploy_volume("cache", labels={"swarm.backup": "false"})
    story.deploy_volume("hourly", labels={"swarm.backup.schedule": "@hourly"})
    story.report_volume("unused", "w1")
    story.report_volume("wanted", "w1", labels={"swarm.backup": "true"})
    assert list_due(story) == []
    story.now += HOUR
    assert list_due(story) == [("backup", "hourly")]
    story.now += DAY
    assert list_due(story) == [("backup", name) for name in ("", "db", "hourly", "wanted")]
    assert list_excluded(story.view) == ["volume cache on w1: it has the label swarm.backup=false"]


def test_failed_backup_alerts_is_retried_and_is_resolved(story):
    """The team is told of its own volume."""
    set_id = story.deploy_volume("db", collection=SHOP)
    fail(story, set_id, "backup", "no space left on device")
    assert story.wait(10) == ["firing backup-failed volume/db"] == story.got["team"]
    assert list_due(story) == []
    story.now += jobs.RETRY_SECONDS_FIRST
    assert list_due(story) == [("backup", "db")]
    story.add_backup(set_id)
    assert story.wait(30) == ["resolved backup-failed volume/db"]


def test_late_inconsistent_and_damaged_backups_alert(story):
    """So does a service on a node that reports no volumes."""
    names = ("late", "torn", "damaged", "unlisted")
    _, torn, damaged, unlisted = map(story.deploy_volume, names)
    story.run(lambda tx: tx.delete(BackupSet, unlisted))
    story.now += DAY
    for set_id in ("cluster", damaged):
        story.add_backup(set_id)
    story.add_backup(torn, flaw="its tasks resumed")
    fail(story, damaged, "verify", "pack is damaged")
    assert sorted(text.split()[1] for text in story.wait(700, 50)) == [
        *("backup-damaged", "backup-inconsistent", "backup-late", "backup-missing"),
    ]
    assert [check.grade for check in check_backups(story.view, story.now)] == ["warning"] * 4 + [
        "advice"
    ]


def test_removed_volume_keeps_its_backups_and_is_verified_weekly(story):
    """A new volume of its name does not get them."""
    old = story.deploy_volume("db")
    story.add_backup(old)
    story.run(lambda tx: mark_missing(tx, tx, "w1", {}))
    story.now += 8 * DAY
    new = story.report_volume("db", "w1")
    assert (len(story.get(old).entries), story.get(new).entries) == (1, ())
    assert list_due(story) == [("backup", ""), ("verify", "db")]


def test_node_makes_one_backup_at_a_time_and_restores_go_first(story):
    """A restore also excludes a backup of the volume that it fills."""
    first, second, other = (story.deploy_volume(*p) for p in (("a",), ("b",), ("c", "w2")))
    story.add_backup(other)
    for set_id in (first, second, other):
        story.now += 1
        story.run(
            lambda tx, key=set_id: requests.request_for_set(tx, story.get(key), "backup", story.rng)
        )
    restore(story, name="c")
    runnable = jobs.choose_runnable(story.view, [])
    assert [(job.kind, job.set_id) for job in runnable] == [("restore", other), ("backup", first)]


def test_member_reaches_only_the_backups_of_their_collection(story):
    """Not even by creating a volume with the name of one that was removed."""
    bank = story.deploy_volume("db", collection=BANK)
    backup = story.add_backup(bank)
    story.run(lambda tx: mark_missing(tx, tx, "w1", {}))
    story.now += 1
    shop = story.report_volume("db", "w1", collection=SHOP)
    for choice in ({}, {"backup_id": backup}):
        with pytest.raises(NotFoundError):
            restore(story, rights_on(SHOP), name="db", **choice)
    story.add_backup(shop)
    assert restore(story, rights_on(SHOP), name="db").allowed == (SHOP,)
    with pytest.raises(DeniedError, match=r"node\.schedule"):
        restore(story, rights_on(SHOP), name="db", node="m1", to="copy")
    with pytest.raises(DeniedError, match=r"backup\.restore"):
        restore(story, rights_on(SHOP, "view-only"), name="db")
    removal = VolumeChoice(name="db")
    with pytest.raises(DeniedError, match=r"backup\.remove"):
        story.run(lambda tx: requests.request_removal(tx, rights_on(SHOP), removal, "job"))


def test_name_on_several_nodes_needs_the_node(story):
    """A volume that exists is not restored a second time under its name."""
    sets = [story.report_volume("db", node) for node in ("w1", "w2")]
    for set_id in sets:
        story.add_backup(set_id)
    with pytest.raises(InvalidError, match="on w1, w2: choose with --node"):
        restore(story, name="db")
    assert restore(story, name="db", node="w2").set_id == sets[1]
    with pytest.raises(ConflictError, match="still exists"):
        restore(story, name="db", node="m1", backup_id=story.get(sets[0]).entries[0].id)


def test_volume_of_a_dead_node_takes_its_backups_and_its_task_along(story):
    """The task's history must not lead a successor back."""
    set_id = story.deploy_volume("db")
    story.add_backup(set_id)
    story.set_node("w1", NodeState.DOWN)
    story.follow("db", TaskState.PENDING, home="w1")
    with pytest.raises(PreconditionError, match="name another one with --node"):
        restore(story, name="db")
    assert restore(story, name="db", node="w2").node_id == "w2"
    facts, node = VolumeFacts(name="db", created_at=1, collection="/"), story.view.nodes.get("w2")
    story.run(lambda tx: placement.adopt_volume(tx, story.get(set_id), node, facts))
    assert homes_of(story.view, story.view.services.get("db")) == {1: "w2"}
    assert (story.get(set_id).node_name, story.newest("db").home) == ("w2", "w2")


def test_task_is_not_stopped_if_its_successor_could_not_start(story):
    """A paused node keeps its tasks, and gets no new ones."""
    story.deploy_volume("db")
    story.change(Node, "w1", spec=NodeSpec(availability=NodeAvailability.PAUSE))
    with pytest.raises(ConflictError, match="could not start again"):
        story.run(lambda tx: tasks.stop_tasks(tx, "w1", [story.newest("db").id]))
    story.run(lambda tx: tasks.stop_tasks(tx, "w2", [story.newest("db").id]))
    assert story.newest("db").desired_state is TaskState.RUNNING


def recover(story, state, keep=()):
    """Restore a state with the present records, on a machine named `new`."""
    records = [row for row in story.view.table(BackupSet) if row.entries]
    story.view, _, plan = plan_recovery(state, records, TARGET, keep, "new", story.now)
    story.put(node_of("new"))
    story.run(lambda tx: settings.mark_restored(tx, is_trial=True))
    return plan


def place_awaited(story):
    """Return the node of each restore that is queued, or why a volume has none."""
    for group in list(placement.group_awaited(story.view)):
        story.run(lambda tx, group=group: placement.queue_awaited(tx, group, story.rng))
    return sorted(
        (r.name, r.destination or r.error) for r in story.view.table(BackupSet) if r.is_awaited
    )


def test_restored_cluster_holds_services_until_their_volumes_have_a_node(story):
    """The backups are newer than the state, and one node has survived."""
    sets = [
        story.deploy_volume("db"),
        story.deploy_volume("pinned", constraints=("node.hostname==w1",)),
        story.deploy_volume("kept", "w2"),
        story.report_volume("twin", "m1"),
        story.report_volume("twin", "m2"),
    ]
    story.deploy_volume("young")
    state = story.view
    for set_id in sets:
        story.add_backup(set_id)
    plan = recover(story, state, keep=["w2"])
    story.set_node("w2", NodeState.DOWN)
    story.now += placement.ARRIVAL_SECONDS_MAX
    wait = "so its services wait until you run swarm volume recover --empty young"
    assert plan.warnings == (f"volume young on w1 has no backup, {wait}",)
    held = [s.id for s in story.view.services if find_start_wait(story.view, s.id, story.now)]
    assert sorted(held) == ["db", "pinned"]
    assert place_awaited(story) == [
        ("db", "new"),
        ("pinned", "no active node meets the constraints of service pinned (node.hostname==w1)"),
        ("twin", "each node that fits has a volume of this name"),
        ("twin", "new"),
    ]
    joined = node_of("w1")
    story.put(replace(joined, id="second"))
    assert [node for _, node in place_awaited(story)] == ["new", "second", "new", "second"]
    story.run(lambda tx: requests.cancel_restore(tx, ADMINISTRATOR, VolumeChoice(name="db")))
    assert find_start_wait(story.view, "db", story.now) is None
    assert len(story.get(sets[0]).entries) == 1


def test_list_from_before_a_restore_does_not_free_its_volume(story):
    """Otherwise another node's volume of the same name would be restored over it."""
    sets = [story.report_volume("twin", node) for node in ("m1", "m2")]
    state = story.view
    for set_id in sets:
        story.add_backup(set_id)
    recover(story, state)
    place_awaited(story)
    asked, node = story.view, story.view.nodes.get("new")
    (row,) = (row for row in map(story.get, sets) if row.destination)
    facts = VolumeFacts(name="twin", created_at=1, collection="/")
    story.run(lambda tx: placement.adopt_volume(tx, row, node, facts))
    story.run(lambda tx: mark_missing(tx, asked, "new", {}))
    assert place_awaited(story) == [("twin", "each node that fits has a volume of this name")]


def test_members_volume_says_why_it_waits_for_a_worker(story):
    """A kept node is a worker, so users' tasks stay off the new manager."""
    set_id = story.deploy_volume("db", collection=SHOP)
    spec = story.view.services.get("db").spec
    ownership = Ownership(collection=SHOP, nodes=(), has_default_nodes=True)
    story.change(Service, "db", spec=with_ownership(spec, ownership))
    story.add_backup(set_id)
    plan = recover(story, story.view, keep=["w2"])
    story.set_node("w2", NodeState.DOWN)
    story.now += placement.ARRIVAL_SECONDS_MAX
    ((_, reason),) = place_awaited(story)
    assert "--schedule-on-managers" in plan.steps[-1]
    assert "--schedule-on-managers" in reason


def test_restored_cluster_writes_nothing_until_the_takeover(story):
    """Afterwards the original may not write, and snapshots that it has added are not ours."""
    set_id = story.deploy_volume("db")
    recover(story, story.view)
    story.run(lambda tx: tx.delete(Service, "db"))
    story.now += 8 * DAY
    assert list_due(story) == []
    with pytest.raises(PreconditionError, match="backup-target takeover"):
        jobs.require_target(story.view, "backup")
    assert "takeover" in next(check_backups(story.view, story.now)).remedy
    story.run(lambda tx: settings.take_over(tx, "second"))
    assert (list_due(story), story.get(set_id).foreign) == ([("backup", "")], None)
    with pytest.raises(ConflictError, match="another cluster has taken"):
        settings.check_owner(settings.Marker(1, KEYS.lineage, "second"), KEYS)


async def test_restored_cluster_sends_no_alert_and_no_heartbeat(story):
    """Its original may be sending them."""
    fail(story, story.deploy_volume("db"), "backup", "no space left on device")
    story.put(AlertSettings(heartbeat_url="http://localhost:1/"))
    story.down = {"ops", "team"}
    story.wait(10)
    started = []
    group = SimpleNamespace(create_task=lambda work: started.append(work.close()))
    original = story.view
    story.run(lambda tx: settings.mark_restored(tx, is_trial=True))
    Deliverer(None, group, SystemClock()).start_due(story.view, story.alerts)
    assert started == []
    Deliverer(None, group, SystemClock()).start_due(original, story.alerts)
    assert len(started) == 1

    async def read_newest():
        return story.view

    assert not await heartbeat._send_heartbeat(SimpleNamespace(newest=read_newest))


def test_other_target_is_not_mixed_with_the_present_one(story):
    """A copy of the present one keeps the keys."""
    story.add_backup(story.deploy_volume("db"))

    def choose(marker, *, is_forced=False, is_empty=False):
        return settings.choose_keys(
            story.view, marker, story.rng, is_forced=is_forced, is_empty=is_empty
        )

    assert choose(settings.build_marker(KEYS)).key == KEYS.key
    with pytest.raises(ConflictError, match="another cluster"):
        choose(settings.Marker(1, "other", "other"), is_forced=True)
    with pytest.raises(ConflictError, match="would forget"):
        choose(None, is_empty=True)
    assert choose(None, is_empty=True, is_forced=True).key != KEYS.key


@pytest.mark.parametrize(
    ("url", "path"),
    [
        ("s3://bucket", "bucket"),
        ("s3://bucket//a b/", "bucket/a b"),
        ("sftp://me@nas:2222/srv/x/", "/srv/x"),
        ("sftp://me@nas/~/x", "x"),
        ("sftp://me@nas", "."),
        ("file:///mnt/x", "/mnt/x"),
    ],
)
def test_urls_of_targets(url, path):
    """Spellings of one place are the same."""
    assert parse_location(url).path == path


@pytest.mark.parametrize(
    "url",
    ["", "backups", "/", "s3://", "s3://b/../c", "sftp://me:hunter2@nas/x", "sftp://me@-oX/x"],
)
def test_wrong_url_is_rejected_and_not_repeated(url):
    """It may have a password."""
    with pytest.raises(InvalidError) as caught:
        parse_location(url)
    assert "hunter2" not in caught.value.message


def test_credentials_are_kept_only_for_the_same_url():
    """They must not be sent to another bucket by mistake."""
    former = build_target(TargetAccess(url="s3://a/x", access_key="id", secret_key="key"), None)
    assert build_target(TargetAccess(url="s3://a/x/"), former).bucket == former.bucket
    with pytest.raises(InvalidError, match="needs --access-key"):
        build_target(TargetAccess(url="s3://b/x"), former)
