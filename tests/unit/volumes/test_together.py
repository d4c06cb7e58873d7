"""Services stay on the node with the paths that they write to."""

import pytest
from msgspec.structs import replace

from engine.convert.service import service_spec_of, service_spec_to_json
from manager.control.nodes.evictions import warn_of_removal
from manager.control.services.submission import Creation
from manager.control.specs.together import find_untied_node, tie_service
from manager.doctor.volumes import check_paths
from proto.objects import Mount, NodeState, Placement, StackProject
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.choices import KEEP_VOLUMES
from proto.services.consequences import Harm
from proto.volumes.hostpaths import PathReport, PathState
from tests.unit.access.conftest import with_container
from tests.unit.volumes.conftest import service
from tests.unit.volumes.test_consequences import (
    PGDATA,
    accepting,
    deploy,
    refused,
    update,
    world,  # noqa: F401 -- a fixture
)

# ruff: noqa: F811 -- the same

PATH, NODES = "/srv/db", ("m1", "w1", "w2")


def mounting(name, path=PATH, *, read_only=False, **options):
    """Return a service with a bind mount."""
    mount = Mount(type="bind", source=path, target="/data", read_only=read_only)
    return with_container(mounts=(mount,))(service(name, **options))


def up(world, *specs, nodes=NODES, paths=None, **fields):
    """Deploy a project; `paths` has the state of `PATH` on the nodes that have it."""
    found = {node: {PATH: PathReport(*(paths or {}).get(node, ()))} for node in nodes}
    return deploy(world, *specs, project=StackProject(), paths=found, is_confirmed=True, **fields)


async def test_services_go_to_their_data_and_stay(world):
    """Also a reader of a parent, and a renamed writer. The path is never created again."""
    paths = {"m1": (PathState.EMPTY,), "w2": (PathState.DATA, 2.0)}
    reader = mounting("copy", "/srv", read_only=True)
    outcome = await up(world, mounting("db"), reader, service("web"), paths=paths)
    assert world.locate("db", "copy") == ["w2", "w2"]
    outcome = await up(world, mounting("pg"), paths={"w1": (PathState.DATA, 3.0)})
    assert world.locate("pg") == ["w2"]
    assert not outcome.missing_paths
    assert "/srv/db is gone from node w2" in outcome.warnings[0]


def stack_deploy(world, *specs, state=PathState.DATA):
    """Deploy a stack whose path all nodes have."""
    return deploy(world, *specs, paths={node: {PATH: PathReport(state)} for node in NODES})


async def test_single_service_stays_with_its_path_and_shows_no_constraint(world):
    """Sending its spec again changes nothing."""
    spec = mounting("db")
    paths = {"w1": {PATH: PathReport(PathState.DATA)}, "m1": {PATH: PathReport(PathState.EMPTY)}}
    await world.control.services.submit(Creation(spec, paths=paths))
    await world.settle()
    row = world.service("db")
    body = service_spec_to_json(spec)
    assert service_spec_to_json(row.spec) == body
    await world.control.services.update(row.id, row.version, service_spec_of(body))
    assert (world.locate("db"), world.service("db").spec_version) == (["w1"], row.spec_version)
    await world.change_node("w1", NodeState.DOWN)
    await world.settle()
    assert "its data in /srv/db is on node w1" in world.locate("db")[0]


async def test_empty_path_ties_nothing_until_it_has_data(world):
    """That replaces no task, and neither does the next deployment."""
    await stack_deploy(world, mounting("db"), state=PathState.EMPTY)
    (first,) = world.locate("db")
    await world.change_node(first, NodeState.DOWN)
    await world.settle()
    (task,), row = world.list_tasks("db"), world.service("db")
    assert find_untied_node(world.view, row) == task.node_id != first
    await world.store.update(lambda tx: tie_service(tx, row.id, task.node_id))
    await stack_deploy(world, mounting("db"))
    assert (world.list_tasks("db"), world.service("db").spec_version) == ([task], row.spec_version)
    await world.change_node(task.node_id, NodeState.DOWN)
    await world.settle()
    assert set(world.locate("db")).isdisjoint(NODES)


async def test_spread_service_has_to_choose_before_it_gets_storage(world):
    """Afterwards it stays spread."""
    await deploy(world, service("web", replicas=3))
    harms, text = await refused(deploy(world, service("web", "files", replicas=3)))
    assert (harms, "would gather on one to share files" in text) == ({Harm.STOP_TASKS}, True)
    assert (await refused(stack_deploy(world, mounting("web", replicas=3))))[0] == {Harm.STOP_TASKS}
    await stack_deploy(world, mounting("web", replicas=3, per_node=1))
    await stack_deploy(world, mounting("web", replicas=3, version=1))
    assert sorted(world.locate("web")) == sorted(NODES)
    assert not find_untied_node(world.view, world.service("web"))


async def test_services_on_their_own_nodes_may_use_the_same_path(world):
    """Each has its own files."""
    await stack_deploy(world, mounting("a", on="w1"))
    await stack_deploy(world, mounting("a", on="w1"), mounting("b", on="w2"))
    assert world.locate("a", "b") == ["w1", "w2"]


async def test_missing_path_is_created_only_if_no_node_can_have_it(world):
    """A node that is silent or excluded may have the data."""
    outcome = await up(world, mounting("db", on="w1"), is_dry_run=True)
    assert outcome.missing_paths == (("w1", (PATH,)),)
    for change in (
        up(world, mounting("db"), nodes=("m1", "w1")),
        up(world, mounting("db", on="w1"), paths={"w2": (PathState.DATA,)}),
    ):
        assert (await refused(change))[0] == {Harm.LEAVE_DATA}


async def test_group_moves_only_to_a_copy_of_its_data(world):
    """After a constraint or the removal of its node; a node that is down keeps it."""
    had = {"w1": (PathState.DATA,)}
    await up(world, mounting("db"), paths=had)
    assert (
        "copy it there first" in (await refused(up(world, mounting("db", on="w2"), paths=had)))[1]
    )
    await up(world, mounting("db", on="w2"), paths=had | {"w2": (PathState.DATA,)})
    assert world.locate("db") == ["w2"]
    await world.change_node("w2", NodeState.DOWN)
    await up(world, mounting("db", version=1), nodes=("m1", "w1"), paths=had)
    assert "w1" not in world.locate("db")
    await world.control.nodes.remove("w2", force=True)
    await refused(up(world, mounting("db"), nodes=("m1", "w1")))
    consent = accepting(Harm.LEAVE_DATA)
    assert (await up(world, mounting("db"), nodes=("m1", "w1"), consent=consent)).missing_paths


@pytest.mark.parametrize(
    "spec", [mounting("a", "/etc/localtime"), mounting("a", read_only=True), mounting("a")]
)
async def test_system_paths_readers_and_network_file_systems_bind_nothing(world, spec):
    """The task can run on any node."""
    state = PathState.SHARED if spec == mounting("a") else PathState.DATA
    await up(world, spec, paths={"w1": (state,)})
    assert not world.service("a").spec.task.placement.constraints


async def test_earlier_stack_keeps_its_tasks(world):
    """One on a single node is pinned there, also by a rollback, and one that is spread stays so."""
    specs = mounting("db"), mounting("web", "/srv/web", replicas=3)
    await deploy(world, *specs)
    before = {task.id: task.node_id for task in world.view.tasks}
    outcome = await up(world, *specs)
    assert {task.id: task.node_id for task in world.view.tasks} == before
    assert world.service("db").spec.task.placement.constraints == (
        f"node.hostname=={world.locate('db')[0]}",
    )
    assert any("the tasks of web run on several nodes" in text for text in outcome.warnings)


async def test_reader_of_dockers_socket_runs_with_its_project(world):
    """A service with constraints of its own stays where it is told."""
    proxy = mounting("proxy", "/var/run/docker.sock", read_only=True)
    await up(world, proxy, service("a", replicas=2), service("b"), service("far", on="m1"))
    assert len(set(world.locate("proxy", "a", "b"))) == 1
    assert world.service("far").spec.task.placement.constraints == ("node.id==m1",)


async def test_replicas_share_their_volume_unless_they_are_spread(world):
    """Also those that are added later."""
    keeping = with_container(labels={KEEP_VOLUMES: "replica"})
    apart = keeping(
        service("cdn", "copies", replicas=3, placement=Placement(max_replicas_per_node=1))
    )
    outcome = await up(world, keeping(service("web", "uploads", replicas=3)), apart)
    assert not any("uploads" in text for text in outcome.warnings)
    await up(world, keeping(service("web", "uploads", replicas=5)), apart)
    nodes = world.locate("web")
    assert (len(nodes), len(set(nodes)), nodes[0] in NODES) == (5, 1, True)
    assert sorted(world.locate("cdn")) == list(NODES)


def postgres(name, path=PATH, stack="shop", *, args=(), **options):
    """Return a database with a bind mount."""
    mounts = (Mount(type="bind", source=path, target=PGDATA),)
    spec = with_container(mounts=mounts, args=args)(service(name, **options))
    return replace(spec, labels={NAMESPACE_LABEL: stack})


@pytest.mark.parametrize("path", [PATH, "/srv//db/", "/srv", "/srv/db/17"])
async def test_second_database_on_a_path_is_refused(world, path):
    """A sidecar, a neighbouring path and another node are not. An accepted pair can be updated."""
    first = postgres("a", on="w1")
    assert (await refused(deploy(world, first, postgres("b", path))))[0] == {Harm.TWO_WRITERS}
    others = postgres("far", on="w2"), postgres("next", "/srv/db2", on="m1")
    await deploy(world, first, postgres("dump", args=("dump",), on="w1"), *others)
    second = postgres("b", path, "blog", args=("-c", "fsync=on"), on="w1")
    harms, text = await refused(world.control.services.submit(Creation(second)))
    assert (harms, "with that of service a in /srv/db" in text) == ({Harm.TWO_WRITERS}, True)
    await world.control.services.submit(Creation(second), consent=accepting(Harm.TWO_WRITERS))
    await update(world, with_container(env=("A=1",))(second))
    await update(world, with_container(env=("A=1",))(first))


COPIES = {"w1": (PathState.DATA, 1.0), "w2": (PathState.DATA, 2.0)}


@pytest.mark.parametrize("is_removed", [True, False])
async def test_service_returns_to_the_node_that_had_its_path(world, is_removed):
    """Another node's copy is newer by its times. A node that is down is waited for."""

    async def leave():
        consent = accepting(Harm.LEAVE_DATA)
        await (world.remove_stack() if is_removed else up(world, service("db"), consent=consent))

    await up(world, mounting("db"), paths={"w1": COPIES["w1"]})
    await leave()
    await up(world, mounting("db"), paths=COPIES)
    assert world.locate("db") == ["w1"]
    await leave()
    await world.change_node("w1", NodeState.DOWN)
    await up(world, mounting("db"), nodes=("m1", "w2"), paths=COPIES)
    assert "its data in /srv/db is on node w1" in world.locate("db")[0]


async def test_copy_of_a_path_is_chosen_by_a_user(world):
    """A new service has no node, and one whose node was removed has lost it."""
    harms, text = await refused(up(world, mounting("db"), paths=COPIES))
    assert (harms, "other data in it on w1" in text) == ({Harm.LEAVE_DATA}, True)
    await up(world, mounting("db", on="w1"), paths=COPIES)
    await world.remove_stack()
    await world.change_node("w1", NodeState.DOWN)
    await world.control.nodes.remove("w1", force=True)
    rest = {"nodes": ("m1", "w2"), "paths": COPIES}
    assert "may be outdated" in (await refused(up(world, mounting("db"), **rest)))[1]
    await up(world, mounting("db", on="w2"), **rest)
    assert world.locate("db") == ["w2"]


async def test_path_that_was_deleted_with_its_service_begins_anew(world):
    """Unless another node has data in it."""
    await up(world, mounting("db"), paths={"w1": COPIES["w1"]})
    await world.remove_stack()
    _, text = await refused(up(world, mounting("db"), paths={"w2": COPIES["w2"]}))
    assert "without the data that node w2 has" in text
    assert (await up(world, mounting("db"))).missing_paths


async def test_removal_of_a_node_names_its_paths_and_the_remedies(world):
    """So do the waiting task and the doctor."""
    await up(world, mounting("db"), paths={"w1": COPIES["w1"]})
    (warning,) = warn_of_removal(world.view, world.view.nodes.get("w1"))
    assert "tasks of service db wait for their data in /srv/db" in warning
    await world.change_node("w1", NodeState.DOWN)
    await world.settle()
    assert not list(check_paths(world.view))
    await world.control.nodes.remove("w1", force=True)
    await world.settle()
    (reason,), (check,) = world.locate("db"), check_paths(world.view)
    assert "/srv/db, whose node w1 has been removed: no backup is known" in reason
    assert reason in check.what
