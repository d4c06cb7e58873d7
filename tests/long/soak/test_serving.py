"""What served keeps serving, each outage gives one alert, and planned work none."""

import itertools
import os
import random
import time

import pytest

from tests.long.soak import steps
from tests.long.soak.hosting import run_hosting
from tests.long.soak.outages import ALERTED_SECONDS, read_messages
from tests.long.soak.test_everything import MINUTES, SEED

PLANNED_MINUTES = float(os.environ.get("SWARM_PLANNED_MINUTES") or 6 * MINUTES)
DELAY_SECONDS = (0, 4, 8, 20)
"""Work begins before a commit is fetched, during its build or its rollout, or after those."""


@pytest.fixture
def hosting(tmp_path):
    """The cluster; as a fixture it lasts until SWARM_TEST_LOGS has its logs."""
    with run_hosting(tmp_path) as found:
        yield found


def announce(text):
    """Print a step with its time, as the daemons' logs have it."""
    print(time.strftime("%T", time.gmtime()), text, flush=True)


def run_pair(hosting, change, work, delay):
    """Begin work some seconds after a change, and wait until the sites have settled."""
    announce(f"{change.__name__}, and after {delay} s {work.__name__}")
    with change(hosting):
        time.sleep(delay)
        work(hosting)
    hosting.settle()


def overlap(hosting, changes, minutes):
    """Do work during changes: each kind of both once, and more pairs until the time is over."""
    rng, deadline = random.Random(SEED), time.monotonic() + 60 * minutes

    def deal(kinds):
        while True:
            yield from rng.sample(kinds, len(kinds))

    for number, change, work in zip(itertools.count(), deal(changes), deal(steps.WORK)):
        if number >= max(len(changes), len(steps.WORK)) and time.monotonic() > deadline:
            return
        run_pair(hosting, change, work, rng.choice(DELAY_SECONDS))


def list_alerts(hosting, since=0.0):
    """Return the messages that have announced an alert."""
    messages = read_messages(hosting.receiver)
    return [row for row in messages if row.status == "firing" and row.time >= since]


def test_working_version_serves_through_faults(hosting):
    """Broken commits, failing migrations, renames and full disks meet reboots, backups, drains."""
    for change in (steps.push_crash, steps.fail_migration):
        # With any seed, the only working task is lost behind a paused update.
        run_pair(hosting, change, steps.reboot_worker, 30)
    overlap(hosting, steps.RISKY_CHANGES, MINUTES)
    assert hosting.list_problems() == []


def test_each_long_outage_gives_one_alert(hosting):
    """The alert names the site, arrives while that is down, and is resolved afterwards."""
    problems = []
    for cause in random.Random(SEED).sample(steps.OUTAGES, len(steps.OUTAGES)):
        announce(cause.__name__)
        start = time.time()
        with cause(hosting) as site:
            hosting.control.wait_for(lambda: hosting.clients.latest[site] is None)
            time.sleep(ALERTED_SECONDS + 10)
        hosting.settle()
        hosting.control.wait_for(
            lambda: set(dict(hosting.cluster.list_alerts())) <= {"backup-same-disk"}
        )
        long = [o for o in hosting.clients.outages if o.end - o.start > ALERTED_SECONDS]
        (outage,) = (o for o in long if o.end > start)
        alerts = list_alerts(hosting, start)
        if [site in row.text and row.time < outage.end for row in alerts] != [True]:
            problems.append(f"{outage}, with the alerts {[row.text for row in alerts]}")
    assert problems + hosting.list_problems() == []


def test_planned_work_gives_no_alert(hosting):
    """Updates and renames meet reboots, backups and drains, by default for an hour."""
    overlap(hosting, steps.PLANNED_CHANGES, PLANNED_MINUTES)
    time.sleep(ALERTED_SECONDS)
    assert [row.text for row in list_alerts(hosting)] + hosting.list_problems() == []
