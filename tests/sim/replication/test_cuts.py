"""Whenever the owner dies, a standby's whole cut is a state that a power cut could have left.

The rounds, the capture and the standby's confirmation are real; disks and links are models.
"""

import asyncio
import random
from collections import Counter
from types import SimpleNamespace

import pytest

from disk import jobthread
from proto.objects import ReplicatedVolume, VolumeStandby
from proto.system.waiting import until_first
from proto.volumes.replication.cuts import find_whole_cut
from tests.support.repetitions import choose_seeds
from worker.replication import capturing, groups
from worker.replication import copy as copies
from worker.replication.btrfs import syscalls
from worker.replication.image import CopyRecord, Moment
from worker.replication.messages import Confirm
from worker.replication.receiving import Standby

SEEDS = choose_seeds(10)
NAMES, STANDBYS = ("data", "wal", "index"), ("n2", "n3")
CONFIRMATIONS = 150


class Disk:
    """An image whose content is the number of its writes."""

    root = None

    def __init__(self):
        self.live, self.contents = 0, {}

    def take_snapshot(self, name):
        """Keep the content."""
        self.contents[name] = self.live

    def find_unchanged(self, names):
        """Return a snapshot with the present content."""
        return next((name for name in names if self.contents[name] == self.live), "")

    def delete(self, *names):
        """Drop snapshots."""
        for name in names:
            del self.contents[name]

    def write_record(self, _record):
        """Keep nothing, since no daemon restarts."""


class World:
    """An owner whose task writes to three volumes, and two standbys."""

    def __init__(self, seed, monkeypatch):
        self.rng, self.pausing, self.groups = random.Random(seed), asyncio.Lock(), groups.Groups()
        self.groups.members = (NAMES,)
        self.groups.copies = self.owned = self._create_copies()
        self.held = {node: self._create_copies() for node in STANDBYS}
        self.states, self.whole, self.confirmations = {(0, 0, 0)}, set(), 0
        monkeypatch.setattr(
            jobthread, "begin", lambda work: asyncio.create_task(self._run_late(work))
        )
        monkeypatch.setattr(syscalls, "sync", lambda _: None)
        monkeypatch.setattr(copies, "write_parts", lambda *_: None)
        monkeypatch.setattr(capturing, "_pause_tasks", lambda _: self.pausing)
        monkeypatch.setattr(groups, "_RECHECK_SECONDS", 0)

    def _create_copies(self):
        clock = SimpleNamespace(wall=float, monotonic=float)
        host = SimpleNamespace(clock=clock, boot_id="", changed=lambda: None)
        standbys = tuple(map(VolumeStandby, STANDBYS))
        rows = (ReplicatedVolume(id=name, owner="n1", standbys=standbys) for name in NAMES)
        return {row.id: copies.Copy(host, Disk(), CopyRecord(row=row)) for row in rows}

    async def _wait(self, turns_max):
        for _ in range(self.rng.randint(1, turns_max)):
            await asyncio.sleep(0)

    async def _run_late(self, work):
        await self._wait(5)
        return work()

    async def _write(self):
        while True:
            busy = self.rng.sample(NAMES, self.rng.choice((1, 1, 2, 3)))
            for _ in range(40):
                await self._wait(10)
                async with self.pausing:
                    self.owned[self.rng.choice(busy)].image.live += 1
                self.states.add(tuple(copy.image.live for copy in self.owned.values()))

    async def _send(self, name, node):
        own, theirs = self.owned[name], self.held[node][name]
        with self.groups.register_link(own, node, asyncio.Event()):
            while True:
                head, *cuts = await self.groups.begin_round(
                    own, node, [p.cut for p in theirs.parts]
                )
                own.pins -= Counter([head])
                await self._wait(60)
                if self.rng.random() < 0.8:
                    theirs.image.contents[head] = own.image.contents[head]
                    theirs.snapshots.add(head)
                    await Standby(theirs)._confirm(Confirm(head, (), *cuts), 1, Moment())
                    self.confirmations += 1

    async def _reconnect(self, name, node):
        while True:
            await until_first(self._send(name, node), self._wait(3000))

    async def _check(self):
        while self.confirmations < CONFIRMATIONS:
            await asyncio.sleep(0)
            for node, held in self.held.items():
                parts = [
                    {p.cut: c.image.contents[p.snapshot] for p in c.parts} for c in held.values()
                ]
                if cut := find_whole_cut([list(own) for own in parts]):
                    assert tuple(own[cut] for own in parts) in self.states, "different moments"
                    self.whole.add(node)
                assert cut or node not in self.whole, "no whole cut"

    async def run(self):
        """Check each turn of the loop, while transfers fail and links are cancelled."""
        links = (self._reconnect(name, node) for name in NAMES for node in STANDBYS)
        async with asyncio.timeout(120):
            await until_first(self._check(), self._write(), *links)
        assert self.whole == set(STANDBYS)
        assert not any(copy.pins.total() for copy in self.owned.values())


async def run_seeds(monkeypatch):
    """Run a world for each seed."""
    for seed in SEEDS:
        await World(seed, monkeypatch).run()


@pytest.mark.repeated
async def test_standby_always_has_a_whole_cut_from_one_moment(monkeypatch):
    """No snapshot stays pinned afterwards."""
    await run_seeds(monkeypatch)


async def test_snapshot_of_another_capture_does_not_pass_for_an_idle_volume(monkeypatch):
    """During a capture both are written, and the second is captured for another standby."""
    data, wal, _ = World(0, monkeypatch).owned.values()
    async with capturing.capture_together([data, wal]):
        capture = wal.capture

        async def write_and_capture(**options):
            monkeypatch.setattr(wal, "capture", capture)
            data.image.live = wal.image.live = 1
            await capture()
            return await capture(**options)

        monkeypatch.setattr(wal, "capture", write_and_capture)
        async with capturing.capture_together([data, wal]) as snapshots:
            assert [copy.image.contents[name] for copy, name in snapshots.items()] == [1, 1]


@pytest.mark.parametrize(
    ("mistake", "broken"),
    [
        ((groups, "find_whole_cut", lambda held: "".join(held[0][:1])), "no whole cut"),
        (
            (capturing._Capture, "_is_unchanged", lambda *_: asyncio.sleep(0, result=True)),
            "different moments",
        ),
    ],
)
async def test_planted_mistake_is_noticed(monkeypatch, mistake, broken):
    """Keeping just the previous cut is not enough, and an idle volume may begin to change."""
    monkeypatch.setattr(*mistake)
    with pytest.raises(AssertionError, match=broken):
        await run_seeds(monkeypatch)
