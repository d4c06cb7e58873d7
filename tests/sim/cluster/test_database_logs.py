"""A database's log is shipped through kills, outages and restores."""

import asyncio
import itertools
import json
import re
from datetime import UTC, datetime

import pytest

from manager.controllers.backups import shipping
from manager.controllers.backups.logstore import LogStore

from .cluster import open_cluster
from .data.postgres import DATA_PATH, Postgres, read_rows
from .play import Player

_STEPS = ("query", "hold", "AskDatabase", "ReadLog", "write", "record")
_NAME = "shop_db"


class Story:
    """Three managers, and the database on the worker n4."""

    def __init__(self, cluster, interval="10s"):
        Player(cluster).perform("cluster 3 1 backup")
        self.cluster, self.postgres, self._copies = cluster, Postgres(cluster), itertools.count()
        self.target = cluster.features["backup"].target
        self.run("stack rm backup")
        service = {
            "image": "web:1",
            "volumes": [f"db:{DATA_PATH}"],
            "deploy": {"placement": {"constraints": ["node.hostname == n4"]}},
        }
        volume = {"labels": {"swarm.backup.continuous": interval}}
        file = cluster.root / "shop.yml"
        file.write_text(json.dumps({"services": {"db": service}, "volumes": {"db": volume}}))
        self.deploy()
        cluster.wait(60)

    def deploy(self):
        """Deploy the database."""
        self.run(f"stack deploy -d --resolve-image never -c {self.cluster.root / 'shop.yml'} shop")

    @property
    def now(self):
        """The time of the database's node."""
        return round(self.cluster.hosts["n4"].clock.wall(), 3)

    def run(self, line):
        """Return the output of a command that has to succeed."""
        return self.cluster.require(self.cluster.find_leader().name, line)

    def list_periods(self):
        """Return what can be restored, as the command prints it."""
        return re.findall(r"from (\S+) to (\S+) can", self.run(f"volume backups {_NAME}"))

    def read_volume(self, name):
        """Return the commits in a volume of the worker."""
        return read_rows(self.cluster.hosts["n4"].config.worker_dir / "volumes" / name / "_data")

    def restore(self, moment, *flags):
        """Return the command's outcome."""
        line = f"volume restore --at {datetime.fromtimestamp(moment, UTC).isoformat()}"
        return self.cluster.run(self.cluster.find_leader().name, " ".join((line, *flags, _NAME)))

    def check_moment(self, moment, undone=(0, 0)):
        """A copy of a moment has exactly its commits, without those of a range of time."""
        outcome = self.restore(moment, "--to", copy := f"copy{next(self._copies)}")
        assert not outcome.code, outcome.errors
        times = self.postgres.commits.items()
        wanted = [n for n, time in times if time <= moment and not undone[0] < time < undone[1]]
        assert self.read_volume(copy) == wanted

    def kill(self, victim):
        """Kill the task, its daemon or the leader."""
        if victim == "task":
            for host, config in self.cluster.list_running(_NAME):
                host.machine.runtime.end(config.id, 137)
            return
        host = self.cluster.find_leader() if victim == "leader" else self.cluster.hosts["n4"]
        with self.cluster.disturb("kill", [host]):
            host.kill()
        self.cluster.loop.after(1, host.start)


@pytest.fixture
def story():
    """A database whose log has a backup."""
    with open_cluster(3) as cluster:
        yield Story(cluster)


@pytest.mark.parametrize("victim", ["task", "daemon", "leader"])
def test_kill_after_each_step_of_a_round_leaves_one_whole_chain(story, monkeypatch, victim):
    """The moment of each kill is restored exactly."""
    armed, moments = set(), []

    def reach(step):
        if step in armed:
            armed.clear()
            moments.append(story.now)
            story.cluster.loop.after(0, story.kill, victim)

    def follow(owner, name, find_step):
        original = getattr(owner, name)

        async def run(*arguments, **options):
            result = await original(*arguments, **options)
            reach(find_step(arguments))
            await asyncio.sleep(0.01)
            return result

        monkeypatch.setattr(owner, name, run)

    story.postgres.on_command = reach
    follow(shipping, "send_order", lambda arguments: type(arguments[2]).__name__)
    follow(LogStore, "write", lambda _: "write")
    follow(shipping._Round, "record", lambda _: "record")
    ((start, _),) = story.list_periods()
    for step in _STEPS:
        armed.add(step)
        story.cluster.wait(35)
    assert len(moments) == len(_STEPS)
    assert [first for first, _ in story.list_periods()] == [start]
    for moment in (*moments, story.now):
        story.check_moment(moment)


def test_outage_of_the_target_opens_an_alert_and_the_log_catches_up(story):
    """No moment of the outage is lost."""
    story.target.outage.begin("fails", 800)
    story.cluster.wait(20)
    story.postgres.is_writing, during = False, story.now - 5
    story.cluster.wait(760)
    assert re.search(r"log of volume shop_db on n4 lags by 1\d minutes", story.run("doctor"))
    assert "lags by" in story.run("alert ls --format json")
    story.cluster.wait(300)
    assert "lags by" not in story.run("alert ls --format json")
    story.check_moment(during)


def test_restore_in_place_begins_a_chain_and_keeps_the_former(story):
    """A gap then fails a restore, which changes nothing, until a verification has found it."""
    good = story.now
    story.cluster.wait(20)
    undone = story.now
    outcome = story.restore(good)
    assert not outcome.code, outcome.errors
    first = min(
        set(story.read_volume(_NAME)) - {n for n, t in story.postgres.commits.items() if t <= good}
    )
    story.cluster.wait(50)
    assert len(story.list_periods()) == 2
    story.check_moment(undone)
    story.check_moment(story.now, undone=(good, story.postgres.commits[first]))
    story.target.delete(sorted(story.target.read_files("^logs/"), key=lambda n: n[-13:])[-2])
    before = story.read_volume(_NAME)
    assert "has a gap" in story.restore(story.now).errors
    assert story.read_volume(_NAME)[: len(before)] == before
    assert "its log has a gap" in story.cluster.run("n1", "backup-target verify").errors
    story.cluster.wait(50)
    story.check_moment(story.now, undone=(good, story.postgres.commits[first]))


@pytest.mark.parametrize("command", [f"volume restore {_NAME}", "stack rm shop"])
def test_last_commits_reach_the_target_when_a_database_is_replaced_or_removed(command):
    """No regular round is due."""
    with open_cluster(3) as cluster:
        story = Story(cluster, "1h")
        story.run(f"volume backup {_NAME}")
        cluster.wait(30)
        stopped = []
        cluster.repeat(0.05, lambda: cluster.list_running(_NAME) or stopped.append(story.now))
        story.run(command)
        cluster.wait(30)
        last = max(time for time in story.postgres.commits.values() if time < stopped[0])
        (_, end), *_ = story.list_periods()
        assert datetime.fromisoformat(end).timestamp() >= int(last)
        story.deploy()
        story.check_moment(round(last + 0.001, 3))


def test_restore_says_that_the_target_is_away_or_takes_no_log(story):
    """An earlier moment would lose commits."""
    story.target.capacity_bytes = 0
    story.cluster.wait(20)
    moment = story.now - 1
    assert re.search("could not be stored: .*no space left", story.restore(moment).errors)
    story.target.capacity_bytes = None
    with story.target.unmount():
        errors = story.restore(moment).errors
    assert ("the backup target is empty or missing" in errors, "--at" in errors) == (True, False)
    story.check_moment(moment)
