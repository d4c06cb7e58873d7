"""A clock was ahead and is corrected: in all features, work is due and nothing is deleted."""

import contextlib

import pytest
from msgspec.structs import replace

from manager.alerts.conditions import Condition
from manager.alerts.notices import find_notices
from manager.alerts.rules.problems import list_effects
from manager.alerts.silences import add_silence
from manager.alerts.tracker import Moment
from manager.backups import jobs, placement
from manager.backups.problems import find_set_problems
from manager.backups.retention import find_last_good
from manager.certificates import upkeep
from manager.control.registry.deliveries import due_deliveries
from manager.control.registry.retention import select_expired
from manager.control.storage import cache
from manager.doctor import lapses
from manager.git.previews import end_expired
from manager.scanning.state import is_update_due
from proto.objects import (
    Alert,
    AlertChannel,
    BackupSet,
    CachedImage,
    Delivery,
    ImageTag,
    NodeState,
    RetentionRule,
    Service,
    StackSource,
    UpdateState,
    UpdateStatus,
    VulnDatabase,
)
from proto.objects.certificates import AcmeAccount, AcmeRetry, ManagedCertificate, certificate_id
from tests.unit.backups.conftest import DAY, HOUR
from tests.unit.backups.test_decisions import list_due
from tests.unit.backups.test_retention import NEW_YEAR, take
from worker.replication.owning import _rank_spare

AHEAD = 20 * DAY


@contextlib.contextmanager
def clock_ahead(story):
    """Run a block under a wrong clock."""
    story.now += AHEAD
    yield
    story.now -= AHEAD


def test_backup_and_verification_are_due_once(story):
    """Until then the backup is late."""
    with clock_ahead(story):
        story.add_backup(db := story.deploy_volume("db"))
    assert list_due(story) == [("backup", "db")]
    assert [p.rule for p in find_set_problems(story.view, story.get(db), story.now)] == [
        "backup-late"
    ]
    story.add_backup(db)
    assert list_due(story) == [("verify", "db")]
    story.change(BackupSet, db, verify_attempted_at=story.now)
    assert list_due(story) == []


def test_awaited_restore_is_retried(story):
    """Its services are down meanwhile."""
    story.add_backup(db := story.deploy_volume("db"))
    story.change(
        BackupSet, db, is_awaited=True, destination="w2", failures=1, attempted_at=story.now + AHEAD
    )
    story.run(lambda tx: placement.queue_awaited(tx, [story.get(db)], story.rng))
    assert [job.kind for job in jobs.list_open(story.view)] == ["restore"]


@pytest.mark.parametrize("keep", ["last=1", "last=3", "within=24h", "within=24h,daily=7,weekly=4"])
@pytest.mark.parametrize("flaw", ["", "torn"])
@pytest.mark.parametrize("count", [1, 5])
def test_backups_under_a_wrong_clock_expire_no_real_one(keep, flaw, count):
    """Nor are they the newest afterwards."""
    real = [(NEW_YEAR + 6 * HOUR * step, "") for step in range(50)]
    wrong = [(real[44][0] + AHEAD + 60 * step, flaw) for step in range(count)]
    assert set(take(real[:45], keep)) < set(take([*real[:45], *wrong], keep))
    kept = take([*real[:45], *wrong, *real[45:]], keep)
    times = {entry.taken_at for entry in kept}
    assert times >= {wrong[-1][0], *(entry.taken_at for entry in take(real, keep))}
    assert find_last_good(kept).taken_at == real[-1][0]


@pytest.mark.parametrize("days", [[0, 1, 2, 30, 31, 32], range(0, 70, 7)])
def test_retention_goes_on_after_real_gaps(days):
    """An outage, and a weekly schedule."""
    assert len(take([(NEW_YEAR + day * DAY, "") for day in days], "last=2")) == 2


def test_certificate_is_ordered_again(story):
    """The server's Retry-After keeps its length."""
    key = certificate_id("acme", "shop.test")
    with clock_ahead(story):
        retry = AcmeRetry(retry_at=story.now + 30)
        times = {"not_before": story.now - AHEAD, "not_after": story.now + DAY}
        story.put(
            ManagedCertificate(key, retry=retry, renew_at=story.now, check_at=story.now, **times)
        )
        story.put(AcmeAccount(retry=replace(retry, blocked_until=story.now + HOUR)))
    story.run(lambda tx: [upkeep.correct_times(tx, r) for r in upkeep.list_from_future(tx, tx.now)])
    row, (account,) = story.view.table(ManagedCertificate).get(key), story.view.table(AcmeAccount)
    assert (row.retry, row.check_at, row.renew_at) == (AcmeRetry(), story.now, story.now + 14 * DAY)
    assert account.retry == AcmeRetry(blocked_until=story.now + HOUR)
    assert upkeep.list_from_future(story.view, story.now) == []


def test_tag_from_the_future_displaces_none():
    """The registry and the image store share this rule."""
    times = {"old": -DAY, "wrong": AHEAD, "new": 0}
    tags = [ImageTag(f"web:{name}", pushed_at=NEW_YEAR + at) for name, at in times.items()]
    rules = [RetentionRule(pattern="*", keep_last=1)]
    assert select_expired(tags, rules, NEW_YEAR, lambda tag: tag.tag) == tags[:1]


def test_webhook_advisories_and_cache_use_are_due(story):
    """Each waited for its stored time."""
    with clock_ahead(story):
        story.put(Delivery(id="d", webhook_id="w", due_at=story.now))
        database = VulnDatabase(id="v", interval_seconds=DAY, failed_at=story.now)
        cached = CachedImage(id="web", used_at=story.now)
        assert not is_update_due(database, story.now)
    assert len(due_deliveries(story.view, story.now)) == 1
    assert is_update_due(database, story.now)
    assert cache.is_use_due(story.view, cached, story.now)


def test_preview_does_not_expire(story):
    """That would delete its volumes."""
    story.put(
        StackSource(id="shop"), StackSource(id="pr", parent="shop", pushed_at=story.now + AHEAD)
    )
    story.run(lambda tx: end_expired(tx, "shop"))
    assert not story.view.table(StackSource).get("pr").ending_since


def test_node_that_went_down_alerts(story):
    """A silence of an hour does not last for weeks either."""
    with clock_ahead(story):
        story.set_node("w1", NodeState.DOWN)
        story.run(lambda tx: add_silence(tx, "node/w1", HOUR))
    assert story.wait(HOUR, 60) == ["firing node-down node/w1"]


def test_sampled_condition_alerts(story):
    """Its hold began under the wrong clock."""
    texts = dict.fromkeys(("rule", "identity", "subject", "summary", "affects", "advice"), "x")
    counts = []
    for seconds, error in ((0, AHEAD), (5, 0), (100, 0)):
        now = Moment(story.now + seconds + error, seconds)
        condition = Condition(**texts, hold_seconds=60, observed_at=now.wall)
        counts.append(len(story.tracker.decide([], [], [condition], now)))
    assert counts == [0, 0, 1]


def test_later_problems_are_told(story):
    """An alert from the future does not stand for them, and a channel from the future gets them."""
    future = story.now + AHEAD
    assert list_effects(Alert(id="a", created_at=future), ["web"], story.now) == ()
    channel, alert = AlertChannel(id="c", created_at=future), Alert(id="a", resolved_at=story.now)
    assert len(find_notices(channel, [alert], [], story.now)) == 2


def test_rollback_does_not_alert_for_weeks(story):
    """It would hide the next one."""
    story.deploy("web")
    status = UpdateStatus(
        state=UpdateState.ROLLBACK_COMPLETED, rollback_cause="it failed", started_at=story.now
    )
    story.change(Service, "web", update_status=status)
    assert story.wait(300) == ["firing update-rolled-back service/web"]
    story.change(Service, "web", update_status=replace(status, started_at=story.now + AHEAD))
    assert story.wait(300) == ["resolved update-rolled-back service/web"]


def test_backup_to_a_file_is_late(story):
    """Its timer may wait for the wrong time too."""
    with clock_ahead(story):
        story.run(lambda tx: lapses.record_backup(tx, is_scheduled=True))
    assert "in the future" in str(list(lapses.check_lapses(story.view, story.now)))
    assert story.wait(HOUR, 60) == ["firing backup-late backup"]


def test_full_volume_keeps_the_snapshot_of_its_last_update():
    """The one before has a later time."""
    listed = ["update.900.a", "update.100.b"]
    assert min("sync.1.c", *listed, key=lambda name: _rank_spare(name, listed)) == listed[0]
