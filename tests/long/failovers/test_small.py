"""A move, a failure and a restart under PostgreSQL."""

import random

import pytest

from tests.long.failovers.client import Commit, check_one_writer, measure_loss
from tests.long.failovers.trial import run_trial


@pytest.fixture
def trial(tmp_path):
    """The cluster; as a fixture it lasts until SWARM_TEST_LOGS has its logs."""
    with run_trial(tmp_path, random.Random(1), workers=0) as found:
        yield found


def test_database_loses_only_its_last_commits_and_only_in_a_failure(trial):
    """The owner that is cut off still has its client, so only its fence stops it."""
    trial.move("drain")
    trial.fail("owner cut off from all")
    trial.disturb("owner's daemon restarted", seconds=0)


def test_checks_notice_a_second_writer_and_a_gap():
    """They are given made-up commits."""
    commits = [Commit(float(at), "w1", task, str(at)) for at, task in enumerate("aaaba")]
    with pytest.raises(AssertionError, match="two tasks"):
        check_one_writer(commits)
    with pytest.raises(AssertionError, match="not the last"):
        measure_loss(commits[:4], commits[1:2])
    assert measure_loss(commits[:4], commits[1:3]) == 1.0
