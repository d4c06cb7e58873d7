"""Whose logs a service inherits, and how a search is divided."""

from engine.keptlogs.choice import choose_for_removed, choose_for_services, divide_work, find_place
from proto.objects import Ownership, Service, ServiceSpec, TaskSpec
from proto.sessions.keptlogs import LoggedTask
from proto.sessions.logs import TaskOrigin
from tests.unit.access.conftest import SHOP, world

__all__ = ["world"]


def logged(collection, created_at=1e12, size_bytes=0):
    """Return a task of the removed service web."""
    return LoggedTask(
        id=f"{collection} {created_at}",
        service_id="gone",
        service_name="web",
        node_id="n1",
        origin=TaskOrigin(collection=collection, created_at=created_at),
        started_ns=0,
        size_bytes=size_bytes,
    )


def successor(collection):
    """Return a later service web."""
    task = TaskSpec(ownership=Ownership(collection=collection))
    return Service("new", spec=ServiceSpec(name="web", task=task))


async def test_only_the_same_collection_inherits(world):
    """Not one that was created again with its path, nor any if a task's collection is unknown."""
    tasks = own, earlier, _unknown = logged(SHOP), logged(SHOP, -1.0), logged("")
    assert choose_for_services(world.view, tasks, [successor(SHOP)]) == [own]
    for other in ("/", "/Shared"):
        assert choose_for_services(world.view, tasks, [successor(other)]) == []
    assert find_place(world.view, earlier) == "/Shared"
    assert choose_for_removed(world.view, tasks, lambda path: path == SHOP) == [own]


def test_large_search_is_divided_evenly():
    """A small one, and a single log, take one process."""
    tasks = [logged(SHOP, size, size << 20) for size in (100, 200, 300)]
    assert divide_work(tasks) == [[tasks[2]], [tasks[1], tasks[0]]]
    assert divide_work(tasks[:1]) == [tasks[:1]]
    assert divide_work(tasks[2:]) == [tasks[2:]]
