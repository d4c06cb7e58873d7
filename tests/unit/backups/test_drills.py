"""When drills run, where, and what their label needs."""

import pytest
from msgspec.structs import replace

from manager.backups import jobs
from manager.backups.drill_requests import request_drill, select_sets
from manager.backups.drills import plans
from manager.backups.drills.schedule import list_due_drills
from manager.backups.drills.sources import choose_source
from manager.backups.problems import find_problems
from manager.backups.runners import find_runner
from manager.store.backup_sets import get_target
from proto.errors import NotFoundError, RuntimeFailedError
from proto.objects import NodeAvailability
from proto.services.choices import BACKUP_CHECK_LABEL, backup_commands_in
from tests.unit.backups.conftest import DAY, HOUR

LABELS = {BACKUP_CHECK_LABEL: "true"}


@pytest.fixture
def db(story):
    """The ID of a set with a backup; drills are at noon on the first day of each month."""
    story.add_backup(set_id := story.deploy_volume("db"))
    story.put(replace(get_target(story.view), drill_schedule="0 12 1 * *"))
    return set_id


def is_due(story, set_id, later=0):
    """Tell whether a drill is due after some seconds."""
    return set_id in {row.id for row in list_due_drills(story.view, story.now + later)}


def queue(story, set_id):
    """Return a new drill."""
    return story.run(lambda tx: request_drill(tx, story.get(set_id), story.rng))


def end_drill(story, set_id, error):
    """Let a drill end; return whether there is an alert then."""
    job = queue(story, set_id)
    story.run(lambda tx: jobs.end_job(tx, job.id, error, is_failed=bool(error)))
    return "drill-failed" in {problem.rule for problem in find_problems(story.view, story.now)}


def test_drill_is_due_by_its_schedule_or_after_a_time_in_the_future(story, db):
    """A new schedule starts nothing at once."""
    assert not is_due(story, db)
    assert is_due(story, db, 32 * DAY)
    story.put(replace(story.get(db), drill_attempted_at=story.now + 90 * DAY))
    assert is_due(story, db)


def test_failure_alerts_and_is_retried_daily_until_a_drill_passes(story, db):
    """Cancelling neither raises the alert nor ends it."""
    assert not end_drill(story, db, jobs.CANCELLED)
    assert end_drill(story, db, "corrupt")
    assert (is_due(story, db, HOUR), is_due(story, db, DAY)) == (False, True)
    assert end_drill(story, db, jobs.CANCELLED)
    assert not end_drill(story, db, "")


def test_drills_run_one_by_one_and_a_waiting_one_delays_no_backup(story, db):
    """The backup becomes due while the drill is queued."""
    running, _ = queue(story, "cluster"), queue(story, db)
    assert jobs.choose_runnable(story.view, [running]) == []
    due = {row.id: job for row, job in jobs.find_due(story.view, story.now + DAY, story.rng)}
    backup = story.run(lambda tx: jobs.queue_job(tx, story.get(db), due[db]))
    assert backup.kind == "backup"
    assert jobs.choose_runnable(story.view, []) == [backup, running]


def test_request_names_what_has_no_backup(story, db):
    """A removed volume is drilled only by its name."""
    story.deploy_volume("new")
    story.put(replace(story.get(db), is_present=False))
    rows, lacking = select_sets(story.view, [])
    assert (rows, lacking) == (
        [story.get("cluster")],
        ["volume new on w1 has no backup yet: run swarm backup-target run"],
    )
    assert select_sets(story.view, ["db"])[0] == [story.get(db)]
    with pytest.raises(NotFoundError):
        select_sets(story.view, [""])


def test_outdated_record_fails_the_drill(story, db):
    """The password is also the record's."""
    record = replace(story.get(db), password="recorded")
    assert choose_source(story.view, story.get(db), [record]).row.password == "recorded"
    story.add_backup(db)
    with pytest.raises(RuntimeFailedError, match="no readable record"):
        choose_source(story.view, story.get(db), [record])


def test_copy_goes_only_where_the_service_may_run(story):
    """A volume without a service stays on its node."""
    row = story.get(story.deploy_volume("db", "w2", constraints=("node.role==worker",)))
    alone = story.get(story.report_volume("alone", "w2"))
    assert [node.id for node in plans.list_nodes(story.view, row)] == ["w2", "w1"]
    assert [node.id for node in plans.list_nodes(story.view, alone)] == ["w2"]
    node = story.view.nodes.get("w2")
    story.put(replace(node, spec=replace(node.spec, availability=NodeAvailability.DRAIN)))
    assert [node.id for node in plans.list_nodes(story.view, row)] == ["w1"]


def test_check_runs_only_in_a_service_of_the_volumes_collection(story):
    """Its author would otherwise read the secrets of an administrator's service."""
    row = story.get(story.deploy_volume("db", labels=LABELS))
    assert backup_commands_in(LABELS) == {"true"}
    assert find_runner(story.view, row).check == "true"
    assert find_runner(story.view, replace(row, collection="/Shared/shop")) is None
