"""A few backups of real databases, with one fault."""

import random

from tests.long.restores.databases import Database
from tests.long.restores.faults import run_trial

POSTGRES, SQLITE = DATABASES = Database("postgres", "dump"), Database("sqlite", "pause")


def test_databases_pass_their_checks_after_a_backup_was_interrupted(tmp_path):
    """The backup that follows the interrupted one has to repair the repository."""
    with run_trial(tmp_path, DATABASES, random.Random(1), managers=1) as (_, _, trial):
        trial.back_up(POSTGRES)
        trial.back_up(SQLITE, "worker's daemon killed", seconds_max=0)
        trial.back_up(SQLITE)
        assert trial.restore_all(DATABASES) >= 2
    assert trial.outcomes["no fault", "done"] == 2
