"""A change of access reaches the target without waiting for the night."""

import pytest
from msgspec.structs import replace

from manager.backups import jobs, revocations, waits
from proto.objects import Account, BackupJob, BackupSet, Cluster, Grant
from proto.objects.cluster import RemovedNode
from tests.unit.backups.test_decisions import fail, list_due

STATE = [("backup", "")]
ALICE = Account(id="alice", name="alice", is_admin=True, password_hash="first")


def find_due(story):
    """Let the pause pass, and return what the leader's next round queues."""
    story.now += revocations.PAUSE_SECONDS
    return list_due(story)


def back_up(story):
    """Record a backup of the state, as its job does."""
    story.add_backup("cluster")
    story.change(BackupSet, "cluster", access_digest=revocations.compute_access_digest(story.view))


@pytest.fixture
def saved(story):
    """A cluster with an administrator and a grant, which are in a backup."""
    assert find_due(story) == []
    story.put(ALICE, Grant(id="grant"))
    assert find_due(story) == STATE
    back_up(story)
    assert find_due(story) == []
    return story


@pytest.mark.parametrize(
    "revoke",
    [
        lambda story: story.run(lambda tx: tx.delete(Account, "alice")),
        lambda story: story.run(lambda tx: tx.delete(Grant, "grant")),
        lambda story: story.put(replace(ALICE, is_admin=False)),
        lambda story: story.put(replace(ALICE, is_disabled=True)),
        lambda story: story.put(replace(ALICE, password_hash="second")),
        lambda story: story.change(Cluster, "c1", removed_nodes=(RemovedNode("w9"),)),
    ],
    ids=["user", "grant", "administrator", "disabled", "password", "node"],
)
def test_a_revocation_makes_one_backup_of_the_state_due(saved, revoke):
    """A removed node would be a member again too."""
    revoke(saved)
    assert find_due(saved) == STATE
    back_up(saved)
    assert find_due(saved) == []


def test_a_sign_in_makes_nothing_due(saved):
    """It changes the account's row."""
    saved.put(replace(ALICE, totp_step=7, verified_until=saved.now))
    assert find_due(saved) == []


def test_such_a_backup_is_retried_if_it_fails(saved):
    """It pauses like any other."""
    saved.put(replace(ALICE, is_disabled=True))
    assert find_due(saved) == STATE
    fail(saved, "cluster", "backup", "the target does not answer")
    assert find_due(saved) == []
    saved.now += 3600
    assert find_due(saved) == STATE


def test_a_prune_that_waits_gives_way(saved):
    """On a target that cannot sync, it waits for a minute after each backup."""
    prune = BackupJob(id="prune", kind="prune", state="running")
    prune = saved.run(lambda tx: jobs.queue_job(tx, saved.get("cluster"), prune))
    saved.put(replace(ALICE, is_disabled=True))
    assert find_due(saved) == STATE
    saved.run(lambda tx: jobs.queue_job(tx, saved.get("cluster"), BackupJob(id="b", kind="backup")))
    assert find_due(saved) == []
    assert waits.delays_request(saved.view, prune, [prune])
    saved.run(lambda tx: waits.requeue_job(tx, "prune"))
    assert [job.id for job in jobs.choose_runnable(saved.view, [])] == ["b"]
