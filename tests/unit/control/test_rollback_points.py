"""`stack rollback --volumes` returns to the data from just before the change that it undoes."""

import pytest
from msgspec.structs import replace

from manager.control.deployments.request import Deployment
from manager.control.stacks.revisions import Origin
from manager.store.volumes.replicated.rows import find_volume, store_volume
from proto.errors import PreconditionError
from proto.levels import FEATURE_LEVEL
from proto.objects import Driver, Mount, NodeAvailability, ReplicatedVolume, Task, TaskStatus
from proto.objects.replication import TAKEN
from proto.states import TaskState
from proto.volumes.replication.snapshots import get_time
from tests.unit.control.conftest import StandingClock
from tests.unit.control.test_stacks import service

DRIVER = Driver(name="replicated", options={"size": "1G"})
MOUNTS = tuple(Mount(source=n, target=f"/{n}", volume_driver=DRIVER) for n in ("data", "wal"))


class Shop:
    """A stack with two volumes. Each change returns its time."""

    def __init__(self, control, store):
        self.control, self.store, self.now = control, store, 1_000_000

    async def edit_snapshots(self, edit, names=("data", "wal")):
        """Give volumes an owner, and change their snapshots."""

        def change(tx):
            for row in (find_volume(tx, name) for name in names):
                owner, snapshots = next(iter(tx.nodes)).id, tuple(edit(row.snapshots))
                store_volume(tx, replace(row, owner=owner, origin=None, snapshots=snapshots))

        await self.store.update(change)

    async def _finish(self):
        await self.edit_snapshots(lambda found: (replace(s, state=TAKEN) for s in found))
        self.now += 100
        return self.now - 100

    async def deploy(self, image):
        """Deploy a version of the database."""
        services = (service("db", image, mounts=MOUNTS), service("app"))
        await self.control.stacks.deploy(Deployment(stack="shop", services=services), Origin())
        return await self._finish()

    async def update(self, name, *, rollback="", **container):
        """Restart, change or roll back a service outside a deployment."""
        found = self.control.services.get(name)
        task = found.spec.task
        task = replace(
            task, force_update=task.force_update + 1, container=replace(task.container, **container)
        )
        await self.control.services.update(
            name, found.version, replace(found.spec, task=task), rollback=rollback
        )
        return await self._finish()

    async def find_point(self, number=0):
        """Return the time of the data that a rollback would give all volumes."""
        outcome = await self.control.stacks.roll_back(
            "shop", number, {}, Origin(), is_dry_run=True, restores_volumes=True
        )
        (snapshot,) = {row.restoring for row in outcome.new_view.table(ReplicatedVolume)}
        return get_time(snapshot)


@pytest.fixture
async def shop(control, store, monkeypatch):
    """Revision 1, whose database was restarted once."""
    found = Shop(control, store)
    monkeypatch.setattr(StandingClock, "wall", lambda _: float(found.now))
    await store.update(lambda tx: tx.update(replace(tx.cluster, feature_level=FEATURE_LEVEL)))
    await found.deploy("web:1")
    await found.update("db")
    return found


async def test_restarts_do_not_count(shop):
    """Neither before nor after a deployment."""
    second = await shop.deploy("web:2")
    await shop.update("db")
    assert await shop.find_point() == second
    third = await shop.deploy("web:3")
    assert (await shop.find_point(), await shop.find_point(1)) == (third, second)


async def test_first_change_outside_a_deployment_ends_the_revision(shop):
    """A service without volumes can migrate the data too."""
    changed = await shop.update("app", image="web:2")
    await shop.update("db", image="web:2")
    assert await shop.find_point() == changed
    deployed = await shop.deploy("web:3")
    assert (await shop.find_point(), await shop.find_point(1)) == (deployed, changed)


async def test_writes_after_a_failed_deployment_are_kept(shop):
    """The former revision has served on."""
    failed = await shop.deploy("web:2")
    await shop.update("db", rollback="previous")
    assert await shop.find_point() == failed
    deployed = await shop.deploy("web:3")
    assert await shop.find_point() == deployed


async def test_mark_that_level_13_gave_to_a_restart_is_ignored(shop):
    """The deployment's snapshot is found by its time."""
    deployed = await shop.deploy("web:2")
    await shop.edit_snapshots(
        lambda s: (replace(s[0], stack="shop", revision=1), replace(s[1], stack="", revision=0))
    )
    assert await shop.find_point() == deployed


async def test_missing_snapshot_is_not_replaced_by_an_older_one(shop):
    """One volume has lost it."""
    await shop.deploy("web:2")
    await shop.edit_snapshots(lambda found: found[:-1], ["wal"])
    with pytest.raises(PreconditionError, match="volume wal has no snapshot"):
        await shop.find_point()


async def test_running_task_is_not_stopped_if_no_node_takes_its_successor(shop):
    """The data would go back, and the database stay down."""
    await shop.deploy("web:2")

    def change(tx):
        db, status = shop.control.services.get("db"), TaskStatus(state=TaskState.RUNNING)
        for node in list(tx.nodes):
            tx.update(replace(node, spec=replace(node.spec, availability=NodeAvailability.PAUSE)))
        task = Task(id="t", service_id=db.id, spec_version=db.spec_version, slot=1, status=status)
        tx.create(replace(task, node_id=node.id))

    await shop.store.update(change)
    with pytest.raises(PreconditionError, match="cannot run service db"):
        await shop.find_point()
