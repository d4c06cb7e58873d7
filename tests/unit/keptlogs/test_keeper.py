"""Which logs a node keeps, and for how long."""

import asyncio
from unittest import mock

import msgspec
import pytest

from proto.sessions.logs import TaskOrigin
from worker import diskspace
from worker.keptlogs import budget, keeper, store
from worker.keptlogs.budget import KEPT_SECONDS, Entry, choose_deleted
from worker.runtime.api import ContainerConfig, LogConfig
from worker.runtime.directory import ContainerDirectory
from worker.task.container import ORIGIN_LABEL, PREPARED_LABEL

ORIGIN = TaskOrigin(collection="/Shared/shop", stack="shop", slot=2)


class _Node:
    """The directories of a node, and its clock."""

    def __init__(self, path):
        self.now, self.root, self.containers = 1_800_000_000.0, path / "kept", path / "containers"
        self.logs = keeper.KeptLogs(self.root, self.containers, self)

    def wall(self):
        return self.now

    monotonic = wall

    def remove(self, task, log=LogConfig(), without=""):  # noqa: B008 -- frozen
        names = {"task.id": task, "service.id": "s1", "service.name": "web", "node.id": "n1"}
        labels = {f"com.docker.swarm.{key}": value for key, value in names.items()}
        labels |= {PREPARED_LABEL: "{}", ORIGIN_LABEL: msgspec.json.encode(ORIGIN).decode()}
        labels.pop(without, None)
        config = ContainerConfig(task, name=f"web.3.{task}", labels=labels, log=log)
        (path := self.containers / f".{task}").mkdir(parents=True, exist_ok=True)
        (path / "container.json").write_bytes(msgspec.json.encode(config))
        (path / "log").write_bytes(b"x" * 100_000)
        self.now += 1
        self.logs.keep(ContainerDirectory(path, path))

    def list_kept(self, service="web", stack=""):
        tasks = store.list_tasks(self.root, self.containers, service, stack)
        return {task.id: task.origin for task in tasks}

    async def run_until(self, kept):
        running = asyncio.create_task(self.logs.run())
        try:
            async with asyncio.timeout(30):
                while not self.logs._size_bytes or set(self.list_kept()) != kept:  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
        finally:
            running.cancel()
            await asyncio.wait([running])


@pytest.fixture
def node(tmp_path, monkeypatch):
    """Its disk has room."""
    monkeypatch.setattr(keeper, "measure_log_shortage", lambda _: 0)
    return _Node(tmp_path)


def test_only_tasks_with_a_log_are_kept(node):
    """A repeated removal adds no second task."""
    node.remove("plain")
    node.remove("plain")
    node.remove("earlier", without=ORIGIN_LABEL)
    node.remove("standalone", without=PREPARED_LABEL)
    node.remove("silent", LogConfig(driver="none"))
    node.remove("uncached", LogConfig(driver="syslog", options={"cache-disabled": "true"}))
    assert node.list_kept() == {"plain": ORIGIN, "earlier": TaskOrigin(slot=3)}
    assert node.list_kept("s1") == node.list_kept()
    assert node.list_kept("other") == node.list_kept("", "bank") == {}
    assert node.root.stat().st_mode & 0o777 == 0o700


def test_failure_does_not_stop_a_removal(node):
    """The directory for logs cannot be created."""
    node.root.write_text("")
    node.remove("lost")
    assert node.list_kept() == {}


def test_logs_expire_and_give_way(node, monkeypatch):
    """A request that would not fit anyway deletes nothing."""

    async def run():
        node.remove("expired")
        node.now += KEPT_SECONDS
        for name in "abcd":
            node.remove(name)
        await node.run_until(set("abcd"))
        await node.logs.make_room(node.root, 10**9, 0)
        assert set(node.list_kept()) == set("abcd")
        await node.logs.make_room(node.root, 1000, 0)
        assert set(node.list_kept()) == set("bcd")
        monkeypatch.setattr(keeper, "measure_log_shortage", lambda _: 150_000)
        await node.logs.give_way()
        assert set(node.list_kept()) == {"d"}
        await node.logs.clear()
        assert not node.root.exists()

    asyncio.run(run())


def test_logs_give_way_before_images_and_the_trash(tmp_path):
    """Their threshold is the highest."""
    order = (diskspace._KEPT_LOGS_RESERVES, diskspace.PRESSURE_RESERVES, diskspace.TRASH_RESERVES)
    assert sorted(order, reverse=True) == list(order)
    assert diskspace.measure_log_shortage(tmp_path) >= diskspace.measure_shortage(tmp_path)


def test_flood_does_not_displace_other_services(monkeypatch):
    """That holds for bytes and for the number of tasks."""
    quiet = [Entry(0, "quiet", "q", 10)]
    flood = [Entry(moment, "flood", f"f{moment}", 100) for moment in range(1, 6)]
    assert choose_deleted(quiet + flood, 10, 510) == []
    assert choose_deleted(quiet + flood, 10, 250) == flood[:3]
    assert choose_deleted(quiet + flood, 10, -5) == quiet + flood
    monkeypatch.setattr(budget, "TASKS_MAX", 3)
    assert choose_deleted(quiet + flood, 10, 10**9) == flood[:3]


def test_list_reads_no_logs_of_other_services(node, monkeypatch):
    """Their configuration tells that they are not wanted."""
    node.remove("present")
    path = node.containers / "present"
    (node.containers / ".present").rename(path)
    (path / "log").write_text("line")
    describe = mock.Mock(wraps=store._describe)
    monkeypatch.setattr(store, "_describe", describe)
    assert node.list_kept("other") == node.list_kept("", "bank") == {}
    assert describe.call_count == 0
    assert node.list_kept() == node.list_kept("", ORIGIN.stack) == {"present": ORIGIN}
    assert describe.call_count == 2
