"""Many moves and failures under PostgreSQL."""

import os
import random

import pytest

from tests.long.failovers.trial import run_trial

COUNT = int(os.environ.get("SWARM_FAILOVERS", "100"))
SEED = int(os.environ.get("SWARM_SEED", "1"))


def deal(rng, names):
    """Yield all names in a random order, again and again."""
    while True:
        yield from rng.sample(sorted(names), len(names))


@pytest.fixture
def trial(tmp_path):
    """The cluster; as a fixture it lasts until SWARM_TEST_LOGS has its logs."""
    with run_trial(tmp_path, random.Random(SEED), workers=2) as found:
        yield found


def test_database_loses_only_its_last_commits_and_only_in_a_failure(trial):
    """Some failures need further moves first. Every third round also has a disturbance."""
    rng = random.Random(SEED)
    moves, failures = deal(rng, trial.moves), deal(rng, trial.failures)
    disturbances = deal(rng, trial.disturbances)
    for number in range(COUNT):
        print(f"round {number + 1}")
        trial.move(next(moves))
        trial.fail(next(failures))
        if number % 3 == 0:
            trial.disturb(next(disturbances))
