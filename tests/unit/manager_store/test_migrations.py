"""The state of an earlier release is converted before a leader does anything else."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.store import Store, Transaction, View
from manager.store import store as store_module
from manager.store.migrations import table
from manager.store.migrations.table import convert_state
from manager.store.volumes.locations import homes_of
from proto.errors import NotLeaderError, ResourceExhaustedError, UnavailableError
from proto.levels import FEATURE_LEVEL, PREVIOUS_LEVEL
from proto.objects import (
    Cluster,
    ContainerSpec,
    FailureCause,
    FileSpec,
    FileVersion,
    LeftData,
    LocalVolume,
    Mount,
    Node,
    ReplicatedMode,
    Role,
    Secret,
    Service,
    ServiceSpec,
    ServiceSpecVersion,
    Task,
    TaskSpec,
    TaskStatus,
    UpdateCause,
    UpdateState,
    UpdateStatus,
    WaitKind,
    file_version_id,
    spec_version_id,
)
from proto.states import MEMORY_LIMIT_REACHED, TaskState

MOUNT = Mount(type="volume", source="data-{{.Task.Slot}}", target="/data")
SPEC = ServiceSpec(
    name="db",
    task=TaskSpec(container=ContainerSpec(image="db", mounts=(MOUNT,))),
    mode=ReplicatedMode(replicas=2),
)


def write_old_state(tx, level=13):
    """Slot 1 runs on a, slot 2 waits for b, and the removed slot 3 was on c."""
    left = LeftData(name="gone", service_id="g", volumes=("logs",), homes={1: "b"})
    tx.create(Cluster(id="c", feature_level=level, left_data=(left,) if level < 14 else ()))
    update = UpdateStatus(UpdateState.COMPLETED, message="update completed")
    waiting = TaskStatus(state=TaskState.PENDING, err="no suitable node (it is down)")
    killed = TaskStatus(state=TaskState.FAILED, err=f"exit 137: {MEMORY_LIMIT_REACHED}")
    task = Task(id="1", service_id="db", spec_version=1, slot=1, node_id="a")
    for row in (
        *(Node(id=name) for name in "abc"),
        Role("cleaner", name="cleaner", actions=("volume.remove",)),
        Service(id="db", spec=SPEC, spec_version=1, homes={3: "c"}, update_status=update),
        ServiceSpecVersion(id=spec_version_id("db", 1), service_id="db", spec_version=1, spec=SPEC),
        replace(task, status=TaskStatus(state=TaskState.RUNNING, running_at=5.0)),
        replace(task, id="2", slot=2, node_id="", home="b", status=waiting),
        replace(task, id="0", desired_state=TaskState.SHUTDOWN, status=killed),
    ):
        tx.restore(replace(row, version=1))


def convert(view, level=PREVIOUS_LEVEL):
    """Return the transaction that converts a state."""
    convert_state(tx := Transaction(view, 10.0), level)
    return tx


def build_old_state(level=13):
    """Return the state of `write_old_state`."""
    write_old_state(tx := Transaction(View.empty(), 1.0), level)
    return tx.to_view()


def test_state_of_0_2_keeps_its_data_and_its_tasks():
    """Waiting and removed slots are bound to their nodes too, and so is a removed service."""
    old = build_old_state()
    view = convert(old).to_view()
    service = view.services.get("db")
    assert (view.feature_level, view.cluster.left_data, service.homes) == (PREVIOUS_LEVEL, (), {})
    assert homes_of(view, service) == {1: "a", 2: "b", 3: "c"}
    assert {(row.node_id, row.name) for row in view.table(LocalVolume)} == {
        *(("a", "data-1"), ("b", "data-2"), ("c", "data-3"), ("b", "logs"))
    }
    assert view.roles.get("cleaner").actions == ("volume.purge", "volume.remove")
    assert view.tasks.get("0").status.failure is FailureCause.MEMORY_LIMIT
    assert view.tasks.get("2").status.wait is WaitKind.NODE
    assert service.update_status.report.cause is UpdateCause.COMPLETED
    assert (service.spec, view.tasks.get("1")) == (SPEC, old.tasks.get("1"))


def test_conversion_is_repeatable():
    """Each leader of a mixed cluster runs it, and the rise of the level once more."""
    view = convert(build_old_state()).to_view()
    assert view.services.get("db").asked_version
    assert convert(view).change_count == 0
    raised = convert(view, FEATURE_LEVEL)
    assert (view.refuses_harm, raised.refuses_harm) == (False, True)
    assert (raised.change_count, raised.feature_level) == (2, FEATURE_LEVEL)
    assert raised.services.get("db").hostnames


def test_state_of_the_previous_release_gets_no_new_permission():
    """An administrator may have taken it away since."""
    view = convert(build_old_state(PREVIOUS_LEVEL)).to_view()
    assert view.roles.get("cleaner").actions == ("volume.remove",)
    assert homes_of(view, view.services.get("db"))[3] == "c"


@pytest.fixture
async def old_log(log, clock):
    """A log with an old state, which commits only when told."""
    await Store.open(log, clock).update(write_old_state)
    log.is_automatic = False
    return log


async def test_leader_accepts_nothing_until_the_conversion_is_committed(old_log, clock):
    """If it crashes before, the next start converts the state."""
    crashed = Store.open(old_log, clock)
    await crashed.wait_for_conversion(0.01)
    assert (crashed.term, crashed.view().feature_level) == (0, 13)
    old_log.refusal = lambda: NotLeaderError("")
    with pytest.raises(NotLeaderError):
        await crashed.update(lambda tx: tx.delete(Node, "a"))
    old_log.refuse(NotLeaderError(""))
    crashed.follow()
    old_log.is_automatic = True
    store = Store.open(old_log, clock)
    assert await store.role_changed(0) == 1
    assert (store.view().feature_level, crashed.term) == (PREVIOUS_LEVEL, 0)


async def test_conversion_waits_for_room_on_the_disk(old_log, clock, monkeypatch):
    """It is tried again."""
    monkeypatch.setattr(store_module, "_CONVERSION_RETRY_SECONDS", 0)
    old_log.is_automatic, old_log.proposal_error = True, ResourceExhaustedError("the disk is full")
    store = Store.open(old_log, clock)
    await store.wait_for_conversion(0.01)
    assert store.term == 0
    old_log.proposal_error = None
    await store.role_changed(0)
    assert store.view().feature_level == PREVIOUS_LEVEL


async def test_failing_migration_stops_the_manager_and_changes_nothing(old_log, clock, monkeypatch):
    """It must not lead for ever without serving."""
    monkeypatch.setattr(table, "MIGRATIONS", ((FEATURE_LEVEL, lambda _: 1 / 0),))
    store = Store.open(old_log, clock)
    await asyncio.wait_for(store.broken.wait(), 5)
    assert isinstance(store.refusal(), UnavailableError)
    assert (store.view().feature_level, old_log.waiting) == (13, [])


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_secrets_of_routes_become_utf_8(encoding):
    """Former contents too. A secret that no route names keeps its bytes."""
    text = "# Zürich\r\nada:hash\r\n"
    write_old_state(tx := Transaction(View.empty(), 1.0), PREVIOUS_LEVEL)
    labels = {"swarm.route": "a.test:80,auth=users,cert=pem"}
    tx.create(Service(id="web", spec=replace(SPEC, name="web", labels=labels)))
    for name in ("users", "pem", "other"):
        tx.create(Secret(id=name, spec=FileSpec(name=name), content=2))
        for number in (1, 2):
            row = FileVersion(id=file_version_id(name, number), file_id=name, number=number)
            tx.create(replace(row, data=text.encode(encoding)))
    view = convert(tx.to_view()).to_view()
    assert {(row.file_id, row.data) for row in view.file_versions} == {
        ("users", text.encode()),
        ("pem", text.encode()),
        ("other", text.encode(encoding)),
    }
    assert convert(view).change_count == 0
