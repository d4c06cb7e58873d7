"""Volumes that are backed up at one moment, and the restores of such backups."""

import pytest
from msgspec.structs import replace

from manager.backups import jobs, moments, placement
from manager.backups.retention import apply_retention
from proto.errors import PreconditionError
from proto.objects import BackupJob, Mount, Service, Task, VolumeUser
from proto.volumes.backuplabels import parse_retention
from tests.unit.access.conftest import BANK, spec_of
from tests.unit.backups.conftest import DAY, HOUR
from tests.unit.backups.test_decisions import fail, place_awaited, recover
from worker.copying.messages import VolumeFacts

HOURLY = {"swarm.backup.schedule": "@hourly"}


def deploy(story, read_only=(), **services):
    """Run services with some volumes each on w1; return the IDs of the sets."""
    users = {}
    for service, names in services.items():
        mounts = tuple(Mount(source=n, target=f"/{n}", read_only=n in read_only) for n in names)
        story.put(Service(id=service, spec=spec_of(service, mounts=mounts)))
        for name in names:
            users.setdefault(name, []).append(VolumeUser(service, 1, f"/{name}"))
    return [story.report_volume(name, "w1", users=tuple(found)) for name, found in users.items()]


def queue(story, set_id, kind="backup"):
    """Queue a job, and return it."""
    story.now += 1
    job = BackupJob(id=story.rng.randbytes(8).hex(), kind=kind)
    return story.run(lambda tx: jobs.queue_job(tx, story.get(set_id), job))


def list_starting(story, running=()):
    """Return the volumes of each piece of work that starts now."""
    return [
        [story.get(member.set_id).name for member in jobs.gather_jobs(story.view, job, story.rng)]
        for job in jobs.choose_runnable(story.view, running)
    ]


def back_up(story, *sets):
    """Record backups of one moment, an hour later; return their IDs."""
    story.now += HOUR
    return [story.add_backup(set_id) for set_id in sets]


def test_backup_takes_the_volumes_that_writers_link(story):
    """A volume that services only read links nothing."""
    services = {"app": ("a", "uploads", "ca"), "worker": ("uploads", "b"), "other": ("c", "ca")}
    queue(story, deploy(story, read_only={"ca"}, **services)[0])
    assert list_starting(story) == [["a", "b", "uploads"]]


@pytest.mark.parametrize(
    "change",
    [
        {"labels": {"swarm.backup": "false"}},
        {"labels": {"swarm.backup.method": "live"}},
        {"labels": HOURLY},
        {"collection": BANK},
        {"node_id": "w2"},
        {"is_present": False},
        {"users": (VolumeUser("db", 2, "/wal"),)},
    ],
)
def test_volume_that_is_no_partner_is_left_alone(story, change):
    """The last is that of another replica."""
    data, wal = deploy(story, db=("data", "wal"))
    story.put(replace(story.get(wal), **change))
    queue(story, data)
    assert list_starting(story) == [["data"]]


def test_volumes_with_different_schedules_run_together_when_both_wait(story):
    """Their own jobs are used."""
    data, wal = deploy(story, db=("data", "wal"))
    story.put(replace(story.get(wal), labels=HOURLY))
    queued = [queue(story, data), queue(story, wal)]
    assert jobs.gather_jobs(story.view, queued[0], story.rng) == queued


def test_backup_waits_for_a_job_of_its_partner(story):
    """A repository has one job at a time."""
    data, wal = deploy(story, db=("data", "wal"))
    prune = queue(story, wal, "prune")
    queue(story, data)
    assert list_starting(story, [prune]) == []


def test_large_group_is_split_and_counts_as_one_job(story):
    """Other nodes do not wait for it."""
    sets = deploy(story, db=[f"v{i:03}" for i in range(moments.TOGETHER_MAX + 1)])
    job = queue(story, sets[0])
    running = jobs.gather_jobs(story.view, job, story.rng)
    queue(story, story.deploy_volume("other", "w2"))
    assert (len(running), list_starting(story, running)) == (moments.TOGETHER_MAX, [["other"]])


def test_retry_takes_the_partner_only_for_its_own_sake(story):
    """So a volume that keeps failing does not keep interrupting the service."""
    data, wal = deploy(story, db=("data", "wal"))
    back_up(story, data)
    fail(story, wal, "backup", "no space left on device")
    story.now += jobs.RETRY_SECONDS_FIRST
    job = queue(story, wal)
    gathered = jobs.gather_jobs(story.view, job, story.rng)
    assert [jobs.is_wanted(story.view, job, story.now) for job in gathered] == [True, False]
    assert jobs.is_wanted(story.view, gathered[1], story.now + DAY)


def test_retention_keeps_the_last_shared_moment(story):
    """An inconsistent backup of the partner does not count."""
    data, wal = deploy(story, db=("data", "wal"))
    shared, _ = back_up(story, data, wal)
    back_up(story, data)
    (last,) = back_up(story, data)
    story.add_backup(wal, flaw="its tasks resumed")
    row = story.get(data)
    entry = moments.find_shared_backup(story.view, row)
    kept = apply_retention(row.entries, parse_retention("last=1"), story.now, entry)
    assert [entry.id for entry in kept] == [shared, last]


def test_cluster_is_restored_to_the_last_shared_moment(story):
    """The choice stays when the partner has already moved to its new node."""
    data, wal = deploy(story, db=("data", "wal"))
    back_up(story, data, wal)
    shared = back_up(story, data, wal)
    (newer,) = back_up(story, data)
    (warning,) = recover(story, story.view).warnings
    assert warning.endswith(f"swarm volume restore --id {newer[:12]} data")
    place_awaited(story)
    assert {job.entry_id for job in jobs.list_open(story.view)} == set(shared)
    facts, node = VolumeFacts(name="wal", created_at=1, collection="/"), story.view.nodes.get("new")
    story.run(lambda tx: placement.adopt_volume(tx, story.get(wal), node, facts))
    assert moments.choose_recovery_backup(story.view, story.get(data)).id == shared[0]


@pytest.mark.parametrize("labels", [{}, HOURLY])
def test_backups_without_a_shared_moment_or_schedule_are_restored_with_a_warning(story, labels):
    """An hourly volume does not lose a day for a daily one."""
    data, wal = deploy(story, db=("data", "wal"))
    story.put(replace(story.get(data), labels=labels))
    back_up(story, wal, *([data] if labels else []))
    (last,) = back_up(story, data)
    (warning,) = recover(story, story.view).warnings
    assert "volumes data, wal on w1 are used together" in warning
    assert moments.choose_recovery_backup(story.view, story.get(data)).id == last


def test_restore_names_the_other_volumes_of_its_collection(story):
    """The command follows the restore's node and `--to`."""
    data, wal, moved = deploy(story, db=("data", "wal", "secret"))
    shared, other, _ = (entry_id[:12] for entry_id in back_up(story, data, wal, moved))
    back_up(story, data)
    story.put(replace(story.get(moved), collection=BANK))

    def describe(index, name="data", node="w1"):
        row, view = story.get(data), story.view
        return moments.describe_others(view, row, row.entries[index], name, view.nodes.get(node))

    assert f"swarm volume restore --id {other} wal)" in describe(0)
    assert f"--id {other} --node w2 --to trial-wal wal)" in describe(0, "trial", "w2")
    assert describe(1) == (
        "; it is used with wal, of which no backup has this moment (the last backup with a shared "
        f"moment is {shared})"
    )
    assert "secret" not in describe(0)


def test_one_of_several_volumes_is_restored_only_while_its_service_is_stopped(story):
    """A service with one volume is stopped and started by the restore itself."""
    data, _, alone = deploy(story, db=("data", "wal"), web=("pages",))
    moments.refuse_mixed_restore(story.view, story.get(data))
    for name in ("db", "web"):
        story.put(Task(id=name, service_id=name, slot=1, node_id="w1"))
    moments.refuse_mixed_restore(story.view, story.get(alone))
    with pytest.raises(PreconditionError, match=r"the newer wal\. Run swarm service stop db,"):
        moments.refuse_mixed_restore(story.view, story.get(data))
