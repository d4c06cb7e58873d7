"""Anonymous volumes and those of images are named, and so kept, whoever sends the spec."""

import pytest
from msgspec.structs import replace

from engine.convert.service import service_spec_of, service_spec_to_json
from manager.control.deployments.drift import history_of
from manager.dispatcher.assignments import complete_assignments
from manager.dispatcher.statuses import write_status
from manager.store.migrations.data import keep_data
from manager.store.volumes.affinity import is_mount_bound
from manager.store.volumes.anonymous import name_mount
from manager.store.volumes.replicated.rows import is_up
from manager.store.volumes.rows import find_spec
from manager.store.volumes.slots import list_task_volumes
from manager.store.volumes.unwritten import list_left
from proto.containers.archives import ARCHIVES_LABEL, Archive, format_archives
from proto.errors import ImageVolumesError, InvalidError
from proto.ids import container_id_of
from proto.objects import (
    Driver,
    GlobalMode,
    Mount,
    NodeState,
    RestartCondition,
    RestartPolicy,
    TaskStatus,
    UpdateConfig,
)
from proto.services.choices import KEEP_VOLUMES
from proto.services.dependencies import DEPENDS_ON, RUNS_ONCE
from proto.sessions.assignments import StatusUpdate
from proto.states import TaskState
from proto.volumes.anonymous import FROM_LABEL, check_image_volumes, parse_adoptions
from tests.unit.access.conftest import SHOP, with_container
from tests.unit.serving.conftest import ServingWorld, app

NEVER = RestartPolicy(condition=RestartCondition.NONE)


class _ImageWorld(ServingWorld):
    """An image with the tag `1-a-b` has the volumes /a and /b; `node` stands for the node's ID."""

    is_old = False  # whether the nodes check only the tasks of projects

    def read_version(self, task):
        return find_spec(self._latest, task).task.container.image.partition(":")[2]

    def _report_tasks(self, tx):
        self._latest = tx
        for task in sorted(tx.tasks, key=lambda task: task.id):
            container = find_spec(tx, task).task.container
            is_due = task.status.state is TaskState.ASSIGNED and is_up(tx, task.node_id)
            paths = container.image.replace("node", task.node_id).split("-")[1:]
            try:
                if is_due and (KEEP_VOLUMES in container.labels or not self.is_old):
                    check_image_volumes(container, paths)
            except ImageVolumesError as error:
                status = TaskStatus(
                    state=TaskState.REJECTED, err=error.message, image_volumes=error.paths
                )
                write_status(tx, task.node_id, StatusUpdate(task.id, status))
        super()._report_tasks(tx)

    def list_volumes(self, name="db"):
        return sorted(
            bound.volume.id
            for task in self.list_tasks(name)
            if task.status.state is TaskState.RUNNING
            for bound in list_task_volumes(self.view, find_spec(self.view, task), task)
        )

    async def fill_volumes(self):
        for place in self.list_volumes():
            await self.fill(*place.split("/"))
        await self.settle()

    def list_mounts(self, name="db"):
        return self.service(name).spec.task.container.mounts


@pytest.fixture
async def world():
    """Three nodes."""
    return await _ImageWorld().start()


def _kept(version, *mounts, name="db", own=None, **rest):
    spec = app(name, version, **rest)
    labels = {KEEP_VOLUMES: "replica", **(own or {})}
    container = replace(spec.task.container, mounts=mounts, labels=labels)
    return replace(spec, task=replace(spec.task, container=container))


@pytest.mark.parametrize("mode", [{"replicas": 3}, {"mode": GlobalMode()}])
async def test_each_replica_keeps_its_volumes(world, mode):
    """Learning them is no update, failure or revision."""
    await world.deploy(first := _kept("1-data", Mount(target="/own"), **mode))
    assert len(set(volumes := world.list_volumes())) == 6
    assert (len(world.view.tasks), world.service("db").update_status) == (3, None)
    assert await world.deploy(first) == ""
    assert world.take_events() == ["start db 1-data"] * 3
    await world.deploy(_kept("2-data", Mount(target="/own"), **mode))
    await world.settle()
    assert len(history_of(world.view, "shop")) == 2
    assert world.list_volumes() == volumes
    await world.roll_back()
    await world.settle()
    await world.lose_tasks("down")
    assert (world.list_volumes(), world.list_running("db")) == (volumes, ["1-data"] * 3)


async def test_task_waits_for_its_node_also_after_a_removal(world):
    """A service without volumes moves."""
    await world.deploy(_kept("1-data", on="w2"))
    await world.fill_volumes()
    volumes = world.list_volumes()
    await world.remove_stack()
    await world.deploy(_kept("1-data"), _kept("1", name="web"))
    assert world.list_volumes() == volumes
    for node in world.locate("db", "web"):
        await world.change_node(node, NodeState.DOWN)
    await world.settle()
    assert "is on node w2" in world.locate("db")[0]
    assert is_up(world.view, world.locate("web")[0])


@pytest.mark.parametrize(
    ("path", "env", "stays"),
    [
        ("/var/lib/postgresql/data", (), True),
        ("/var/lib/postgresql/data", ("PGDATA=/var/lib/postgresql/data/own",), True),
        ("/var/lib/postgresql/data", ("PGDATA=/var/lib/postgresql/own",), False),
        ("/var/cache", (), False),
    ],
)
async def test_images_volume_inside_a_replicated_one_prevents_a_failover(world, path, env, stays):
    """It has the data that the user meant to replicate, so a copy would start empty."""
    mount = Mount(source="rows", target="/var/lib/postgresql", volume_driver=Driver("replicated"))
    spec = _kept("1", mount)
    spec = replace(spec, task=replace(spec.task, container=replace(spec.task.container, env=env)))
    named = name_mount(world.view, spec, Mount(target=path), "image")
    assert is_mount_bound(named) is stays


async def test_an_images_volume_without_data_holds_no_task_back(world):
    """Data that its node reports later is left behind, and data that comes in time is awaited."""
    await world.deploy(spec := _kept("1-cache"))
    (first,) = world.list_volumes()
    await world.change_node(first.split("/")[0], NodeState.DOWN)
    await world.settle()
    (second,) = set(world.list_volumes()) - {first}
    await world.change_node(first.split("/")[0], NodeState.READY)
    await world.settle()
    assert world.list_volumes() == [second] != [first]
    await world.fill(*first.split("/"))
    assert [row.id for row, _ in list_left(world.view, world.service("db"))] == [first]
    world.take_events()
    await world.fill_volumes()
    assert (await world.deploy(spec), world.take_events()) == ("", [])
    await world.change_node(second.split("/")[0], NodeState.DOWN)
    await world.settle()
    assert "is on node" in world.locate("db")[0]


async def test_updates_follow_the_image_with_one_writer(world):
    """A volume that an image drops returns with a rollback."""
    update = UpdateConfig(order="start-first")
    await world.deploy(_kept("1-a-b", update=update))
    await world.fill_volumes()
    volumes = world.list_volumes()
    await world.deploy(_kept("2-b-c", update=update))
    assert world.take_events() == ["start db 1-a-b", "stop db 1-a-b", "start db 2-b-c"]
    assert [mount.target for mount in world.list_mounts()] == ["/b", "/c"]
    assert world.read_status("db") == "update completed"
    await world.roll_back()
    assert world.list_volumes() == volumes


async def test_nodes_with_different_images_settle(world):
    """The spec gets the volumes of all."""
    await world.deploy(_kept("1-node", mode=GlobalMode()))
    assert len(world.list_volumes()) == 9


async def test_too_many_volumes_reject_the_task(world):
    """The error has the remedy."""
    await world.deploy(_kept("-".join(map(str, range(40))), restart=NEVER))
    assert ["list them under volumes" in task.status.err for task in world.view.tasks] == [True]


async def test_project_files_replace_a_volume_of_the_image(world):
    """They are no mount of the spec."""
    await world.deploy(_kept("1-etc"))
    await world.deploy(_kept("1-etc", own={ARCHIVES_LABEL: format_archives([Archive("/etc", ())])}))
    assert (world.list_mounts(), world.read_status("db")) == ((), "update completed")


async def test_volumes_from_shares_those_of_the_image(world):
    """The borrower starts once, on the same node."""
    lender = _kept("1-www", Mount(target="/own"), own={KEEP_VOLUMES: "shared"}, on="w2")
    web = _kept("1", name="web", own={FROM_LABEL: "db:ro"}, labels={DEPENDS_ON: "db=started"})
    await world.deploy(web, lender)
    await world.deploy(web, lender)
    assert world.list_volumes("web") == world.list_volumes()
    assert [mount.read_only for mount in world.list_mounts("web")] == [True, True]
    assert world.take_events() == ["start db 1-www", "start web 1"]


async def test_naming_a_volume_is_refused_with_a_working_remedy(world):
    """Giving it up without a replacement gets a warning."""
    await world.deploy(_kept("1", Mount(target="/data"), replicas=2))
    volumes = world.list_volumes()
    with pytest.raises(InvalidError, match="would replace it") as caught:
        await world.deploy(_kept("1", Mount(source="data", target="/data/"), replicas=2))
    name = caught.value.message.split('"')[1]
    await world.deploy(_kept("1", Mount(source=name, target="/data"), replicas=2))
    assert world.list_volumes() == volumes
    await world.roll_back()
    assert "is left behind" in await world.deploy(_kept("1", replicas=2))


def _plain(version, *mounts, **rest):
    return with_container(mounts=mounts)(app("db", version, **rest))


def _read_back(world):
    return service_spec_to_json(world.service("db").spec)


async def _send(world, body):
    row = world.service("db")
    await world.control.services.update(row.id, row.version, service_spec_of(body))
    await world.settle()


async def test_client_sees_its_own_spec_and_can_send_it_again(world):
    """The volumes stay through an update and a rollback of the service."""
    spec = _plain("1-data", Mount(target="/own", volume_labels={"a": "b"}))
    await world.control.services.create(spec)
    await world.settle()
    await world.fill_volumes()
    volumes, body = world.list_volumes(), _read_back(world)
    assert (len(volumes), body) == (2, service_spec_to_json(spec))
    await _send(world, body)
    assert world.take_events() == ["start db 1-data"]
    body["TaskTemplate"]["ContainerSpec"]["Image"] = spec.task.container.image.replace("1-", "2-")
    await _send(world, body)
    assert (world.list_running("db"), world.list_volumes()) == (["2-data"], volumes)
    row = world.service("db")
    await world.control.services.update(row.id, row.version, row.spec, rollback=True)
    await world.settle()
    assert (world.list_running("db"), world.list_volumes()) == (["1-data"], volumes)
    body["TaskTemplate"]["ContainerSpec"]["Mounts"] += [{"Source": "new", "Target": "/data"}]
    with pytest.raises(InvalidError, match="would replace it"):
        await _send(world, body)


async def _run_unnamed(world):
    world.is_old = True
    await world.deploy(app("db", "1-data", on="w2"))
    await world.deploy(app("db", "1-data"))
    (task,) = world.list_tasks("db")
    await world.fill("w2", "a" * 64, target="/data", task_id=task.id)
    await world.settle()
    return task


def _read_hostname(world):
    (task,) = world.list_tasks("db")
    found = complete_assignments(world.view, task.node_id).assignments
    return next(one.spec.task.container.hostname for one in found if one.task.id == task.id)


async def test_volume_of_a_running_container_is_adopted_without_a_restart(world):
    """The next tasks get it with the host name, also after a failed update or a removal."""
    first = await _run_unnamed(world)
    (volume,), (mount,) = world.list_volumes(), world.list_mounts()
    assert parse_adoptions(mount.volume_labels) == {volume.removeprefix("w2/"): "a" * 64}
    assert not mount.is_unwritten
    await world.deploy(app("db", "1-data"))
    assert world.take_events() == ["start db 1-data"]
    with pytest.raises(InvalidError, match="would replace it"):
        await world.deploy(_kept("1-data", Mount(source="data", target="/data")))
    await world.deploy(_kept("crashes-data", update=UpdateConfig(failure_action="rollback")))
    assert (world.list_running("db"), world.list_volumes()) == (["1-data"], [volume])
    assert _read_hostname(world) == container_id_of(first.id)[:12]
    world.is_old = False
    await world.remove_stack()
    await world.deploy(app("db", "1-data"))
    assert (world.list_volumes(), _read_hostname(world)) == (
        [volume],
        container_id_of(first.id)[:12],
    )


async def test_host_name_outlasts_tasks_and_a_rename(world):
    """A service without data has Docker's, and the upgrade keeps that of a running task."""
    await world.deploy(app("db", "1"))
    assert _read_hostname(world) == ""
    data = Mount(source="data", target="/var/lib/rabbitmq")
    await world.deploy(_plain("1", data))
    derived = _read_hostname(world)
    await world.lose_tasks()
    assert _read_hostname(world) == derived != ""
    own = container_id_of(world.list_tasks("db")[0].id)[:12]
    await world.store.update(keep_data)
    await world.deploy(_plain("2", data))
    assert _read_hostname(world) == own
    await world.deploy(replace(_plain("2", data), name="queue"))
    assert world.service("queue").hostnames == {"1": own}


async def test_restricted_user_keeps_volumes(world):
    """The next deployment restarts nothing."""
    await world.collection(SHOP)
    await world.user("alice", default_collection=SHOP)
    await world.grant("alice", "restricted-control", SHOP)
    for _ in range(2):
        await world.deploy(_kept("1-data", Mount(target="/own")), by="alice")
    assert (len(world.list_volumes()), world.take_events()) == (2, ["start db 1-data"])


def _once(version):
    return _kept(version, restart=NEVER, labels={RUNS_ONCE: "true"})


async def test_one_off_runs_with_each_deployment_only(world):
    """Its image's volume costs it no attempt, and services that depend on it are updated."""
    for version in "112":
        await world.deploy(
            _once("exits-data"), app("web", version, labels={DEPENDS_ON: "db=started"})
        )
        assert world.take_events().count("start db exits-data") == 1
        assert world.list_running("web") == [version]
    assert len(history_of(world.view, "shop")) == 2
    await world.lose_tasks("down")
    assert world.list_running("web") == ["2"]
    await world.roll_back()
    assert world.list_running("web") == ["1"]
    assert "start db exits-data" not in world.take_events()


async def test_one_off_server_survives_deployments_and_rollbacks(world):
    """After a crash, the next deployment starts it."""
    await world.deploy(_once("1"))
    await world.deploy(_once("1"))
    assert world.take_events() == ["start db 1"]
    await world.deploy(_once("crashes"))
    await world.roll_back()
    assert world.list_running("db") == ["1"]
    await world.lose_tasks()
    assert world.list_running("db") == []
    await world.deploy(_once("1"))
    assert world.list_running("db") == ["1"]
