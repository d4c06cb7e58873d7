"""Jobs that wait, stall, are cancelled, or give way to a restore."""

import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from cli.commands.backupjobs import JobFollower
from manager.backups import jobs, placement, requests, waits
from manager.backups.targets.requestfilter import Access
from manager.controllers.backups import orders
from manager.controllers.backups.backends import rest
from proto.channel.messages import Progress, Text
from proto.errors import DeniedError, InvalidError, NotFoundError
from proto.levels import PREVIOUS_LEVEL
from proto.objects import BackupJob, BackupSet, Node
from proto.objects.backups import Interruption
from proto.volumes.backupwire import VolumeChoice
from tests.unit.access.conftest import BANK, SHOP, node_of
from tests.unit.backups.conftest import DAY, HOUR
from tests.unit.backups.test_decisions import list_due, restore, rights_on
from worker.backups.activity import Activity, limit_stall, note_progress
from worker.backups.effort import Effort, EffortMeter


def queue(story, set_id, kind="backup", **fields):
    """Add a job."""
    job = BackupJob(id=story.rng.randbytes(8).hex(), kind=kind, **fields)
    return story.run(lambda tx: jobs.queue_job(tx, story.get(set_id), job))


def test_dump_waits_for_the_task_that_a_restore_has_stopped(story):
    """It runs in that task."""
    labels = {"swarm.backup.dump": "dump", "swarm.backup.restore": "load"}
    db = story.deploy_volume("db", labels=labels)
    ended = BackupJob(id="ended", kind="restore", set_id=db, state="done")
    story.put(replace(ended, interruption=Interruption()))
    job = queue(story, db)
    assert jobs.choose_runnable(story.view, []) == []
    assert "tasks to run again" in waits.explain_waits(story.view, bool)[job.id]
    story.put(replace(ended, interruption=Interruption(is_over=True)))
    assert [found.id for found in jobs.choose_runnable(story.view, [])] == [job.id]


@pytest.mark.parametrize(("collection", "count"), [(SHOP, 3), ("/", 4)])
def test_team_leaves_the_last_place_to_others(story, collection, count):
    """A cluster without teams uses all."""
    for name in "abcde":
        queue(story, story.deploy_volume(name, collection=collection), "verify")
    running = jobs.choose_runnable(story.view, [])
    assert len(running) == count
    other = queue(story, story.deploy_volume("ledger", collection=BANK))
    assert jobs.choose_runnable(story.view, running) == [other] * (jobs.RUNNING_MAX - count)


@pytest.mark.parametrize("kind", ["backup", "drill"])
def test_collections_take_turns(story, kind):
    """A team's older and manual jobs do not keep a node or the drills from another."""
    for name in "ab":
        queue(story, story.deploy_volume(name, collection=SHOP), kind, is_manual=True)
    story.now += 1
    other = queue(story, story.deploy_volume("ledger", collection=BANK), kind)
    (first,) = jobs.choose_runnable(story.view, [])
    story.run(lambda tx: jobs.record_error(tx, first.id, "no progress"))
    assert (first.collection, jobs.choose_runnable(story.view, [])) == (SHOP, [other])


def test_hanging_dump_holds_up_only_its_collections_backups(story):
    """On a node of the last release, the other would wait there and time out."""
    labels = {"swarm.backup.dump": "dump", "swarm.backup.restore": "load"}
    dump = queue(story, story.deploy_volume("db", collection=SHOP, labels=labels), state="running")
    queue(story, story.deploy_volume("files", collection=SHOP))
    other = queue(story, story.deploy_volume("ledger", collection=BANK))
    assert jobs.choose_runnable(story.view, [dump]) == [other]
    story.change(Node, "w1", description=node_of("w1", level=PREVIOUS_LEVEL).description)
    assert jobs.choose_runnable(story.view, [dump]) == []


@pytest.mark.parametrize("kind", ["backup", "verify", "prune", "drill"])
def test_job_gives_way_to_a_restore_and_runs_again(story, kind):
    """That attempt does not count."""
    story.add_backup(db := story.deploy_volume("db"))
    job = queue(story, db, kind, state="running", attempts=1)
    assert not waits.blocks_restore(story.view, [job])
    wanted = restore(story, name="db")
    assert waits.blocks_restore(story.view, [job])
    story.run(lambda tx: waits.requeue_job(tx, job.id))
    assert jobs.choose_runnable(story.view, []) == [wanted]
    assert (
        waits.explain_waits(story.view, bool)[job.id]
        == "waiting for the restore of volume db on w1"
    )
    story.run(lambda tx: jobs.end_job(tx, wanted.id, "", is_failed=False))
    assert [(j.id, j.attempts) for j in jobs.choose_runnable(story.view, [])] == [(job.id, 0)]


@pytest.mark.parametrize(
    ("kind", "is_manual", "expected"),
    [("prune", True, True), ("prune", False, False), ("verify", True, False)],
)
def test_waiting_prune_gives_way_to_a_users_job(story, kind, is_manual, expected):
    """A scheduled one waits for it."""
    job = queue(story, db := story.deploy_volume("db"), kind, state="running")
    queue(story, db, is_manual=is_manual)
    assert waits.delays_request(story.view, job, [job]) == expected


def test_job_of_another_collection_is_not_interrupted_named_or_cancelled(story):
    """Not even by a restore to its volume's name."""
    story.add_backup(shop := story.deploy_volume("db", collection=SHOP))
    job = queue(story, story.deploy_volume("ledger", collection=BANK), state="running")
    own = queue(story, shop, "restore", node_id="w1", name="ledger", allowed=(SHOP,))
    assert not waits.blocks_restore(story.view, [job])
    reasons = waits.explain_waits(story.view, lambda job: job.collection == SHOP)
    assert reasons == {own.id: "waiting for a job of another collection"}

    def cancel(rights):
        choice = VolumeChoice(name="ledger")
        return story.run(lambda tx: requests.cancel_for_volume(tx, rights, choice, "backup"))

    with pytest.raises(NotFoundError):
        cancel(rights_on(SHOP))
    with pytest.raises(DeniedError):
        cancel(rights_on(BANK, "view-only"))
    assert [j.message for j in cancel(rights_on(BANK))] == [jobs.CANCELLED]


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        ("backup", {"attempted_at": 1.0}),
        ("verify", {"verify_attempted_at": 1.0}),
        ("prune", {"needs_prune": True}),
    ],
)
def test_cancelled_job_is_due_again_after_an_hour(story, kind, fields):
    """Its set gets no error."""
    db = story.deploy_volume("db")
    story.now += DAY
    story.add_backup(db)
    story.change(BackupSet, db, **fields)
    job, row = queue(story, db, kind), story.get(db)
    with pytest.raises(NotFoundError):
        story.run(lambda tx: requests.cancel_by_id(tx, ""))
    story.run(lambda tx: requests.cancel_by_id(tx, job.id[:6]))
    assert ((kind, "db") in list_due(story), story.get(db)) == (False, row)
    story.now += HOUR
    assert (kind, "db") in list_due(story)


def test_cancelling_all_jobs_starts_no_service_on_an_empty_volume(story):
    """The volume still awaits its restore."""
    story.add_backup(db := story.deploy_volume("db"))
    story.change(BackupSet, db, is_awaited=True, destination="w2")
    queue(story, db, "restore")
    story.run(lambda tx: requests.cancel_by_id(tx, None))
    story.now += 60
    story.run(lambda tx: placement.queue_awaited(tx, [story.get(db)], story.rng))
    assert (story.get(db).is_awaited, jobs.list_open(story.view)) == (True, [])


def test_stall_timeout_has_a_minimum():
    """Zero does not turn it off."""
    with pytest.raises(InvalidError):
        waits.choose_stall_seconds(None, 0)


@pytest.mark.parametrize(
    ("per_second", "is_work"),
    [((0.01, 8000, 50), False), ((0.05, 0, 0), True), ((0, 100_000, 0), True), ((0, 0, 500), True)],
)
def test_slow_work_counts_and_idling_never_adds_up(per_second, is_work):
    """An hour of samples."""
    meter = EffortMeter()
    samples = (Effort(*(rate * second for rate in per_second)) for second in range(HOUR))
    assert any(meter.add_sample({1: sample}, 1.0) for sample in samples) == is_work


@pytest.mark.parametrize(("counts", "signs"), [([0, 4, 4, 4], 1), ([None] * 4, 4)])
async def test_node_that_measures_nothing_counts_as_working(counts, signs):
    """A current one has to report a change."""
    messages = [*(Progress("step", activity=count) for count in counts), Text()]

    async def receive():
        return messages.pop(0)

    async with (activity := Activity()).measure():
        await orders._Conversation(None, None, SimpleNamespace(receive=receive), None).run()
    assert activity.count == signs


async def test_wait_outside_of_a_job_is_limited():
    """Nothing happens in it."""
    with pytest.raises(TimeoutError):
        async with limit_stall(1):
            await asyncio.Event().wait()


def test_command_says_what_its_job_waits_for():
    """A short wait is not worth a line."""
    lines = []
    console = SimpleNamespace(monotonic=0, line=lines.append, flush=lambda: None)
    follower = JobFollower(console)
    for seconds, reason in ((0, "a"), (3, "b"), (4, "c"), (70, "d"), (200, "d")):
        console.monotonic = seconds
        follower.show(
            {"ID": "j", "Title": "db", "State": "queued", "Message": reason, "Done": 0, "Total": 0}
        )
    assert lines == ["db: b", "db: d"]


def test_interrupted_command_says_that_the_work_goes_on():
    """It still ends as an interrupted one."""

    def interrupt(_path):
        raise KeyboardInterrupt

    lines = []
    console = SimpleNamespace(monotonic=0, warn=lines.append, engine=SimpleNamespace(get=interrupt))
    with pytest.raises(KeyboardInterrupt):
        JobFollower(console).fetch("/jobs")
    assert lines == ["Operation continuing in background."]


@pytest.mark.parametrize(("folder", "signs"), [("locks", 0), ("data", 1)])
async def test_requests_for_locks_are_no_progress(folder, signs):
    """Restic renews its lock while a dump hangs."""

    async def read(*_):
        note_progress()

    server = rest.RepositoryServer(
        SimpleNamespace(read=read), "db", Access.APPEND, None, None, is_trusted=True
    )
    headers = {":method": "HEAD", ":path": f"/{folder}/{'a' * 64}"}
    async with (activity := Activity()).measure():
        await server.handle(
            SimpleNamespace(headers=headers, respond=lambda *_: None, finish=lambda: None)
        )
    assert activity.count == signs
