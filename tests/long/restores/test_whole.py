"""Many backups under faults, of which every good one is restored."""

import os
import random
from itertools import cycle, product

from tests.long.restores.databases import Database
from tests.long.restores.faults import run_trial

COUNT, SEED = int(os.environ.get("SWARM_BACKUPS", "200")), int(os.environ.get("SWARM_SEED", "1"))
DATABASES = [
    Database(kind, method)
    for method, kind in product(("pause", "stop", "dump"), ("postgres", "mariadb", "sqlite"))
]


def test_every_backup_that_is_listed_as_good_passes_the_check_of_its_database(tmp_path):
    """Every other one meets a fault. In 126 backups each database meets each, and then none."""
    rng = random.Random(SEED)
    databases = cycle(rng.sample(DATABASES, len(DATABASES)))
    with run_trial(tmp_path, DATABASES, rng) as (cluster, stack, trial):
        faults = cycle(word for fault in trial.faults for word in ("", fault))
        for _ in range(COUNT):
            trial.back_up(next(databases), next(faults))
        restored = trial.restore_all(DATABASES)
        cluster.swarm("m1", "backup-target", "verify")
        stack.wait_until_writing()
    for (fault, state), count in sorted(trial.outcomes.items()):
        print(f"{fault}: {count} {state}")
    print(f"{COUNT} backups were begun; {restored} are listed as good, and passed the check")
    assert trial.outcomes["no fault", "failed"] == 0
    assert restored >= COUNT / 2
