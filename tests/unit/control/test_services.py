"""Services: created, updated, rolled back, removed, counted."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from manager.control import AuthSource, Control, ServiceStatus
from manager.control.specs.service_changes import statuses_of
from manager.store import Store, Transaction
from proto.errors import (
    ConflictError,
    InvalidError,
    NameConflictError,
    NotFoundError,
    NotImplementedYetError,
    PreconditionError,
    SequenceConflictError,
)
from proto.ids import NodeID, ServiceID, TaskID
from proto.objects import (
    Attempts,
    EndpointSpec,
    GlobalJobMode,
    GlobalMode,
    NodeState,
    NodeStatus,
    PortConfig,
    PortMode,
    RegistryAuth,
    ReplicatedJobMode,
    ReplicatedMode,
    ServiceSpec,
    Task,
    TaskStatus,
    UpdateState,
    UpdateStatus,
    spec_version_id,
)
from proto.states import TaskState

replace = msgspec.structs.replace


def port(target: int, published: int = 0, **more: Any) -> PortConfig:
    """Make a published port."""
    return PortConfig(target_port=target, published_port=published, **more)


def with_ports(spec: ServiceSpec, *ports: PortConfig) -> ServiceSpec:
    """Publish other ports."""
    return replace(spec, endpoint=EndpointSpec(ports=ports))


async def test_create_writes_the_service_and_its_spec_version(
    control: Control, store: Store, make_spec: Any
):
    """Both rows come in one transaction, and the service names the row."""
    before = store.view().version
    service_id = await control.services.create(make_spec("web"))
    service = control.services.get("web")
    assert store.view().version == before + 1
    assert service.id == service_id
    assert len(service_id) == 25
    assert service.spec_version == service.version == before + 1
    row = store.view().spec_versions.get(spec_version_id(service_id, service.spec_version))
    assert (row.service_id, row.spec_version, row.spec) == (
        service_id,
        service.spec_version,
        service.spec,
    )


async def test_a_name_is_unique(control: Control, make_spec: Any):
    """A second service with the name is refused, in the words of who typed it."""
    await control.services.create(make_spec("web"))
    with pytest.raises(NameConflictError, match="service Web already exists"):
        await control.services.create(make_spec("Web"))
    assert len(control.services.all()) == 1


async def test_an_update_that_changes_nothing_has_a_version(control: Control, make_spec: Any):
    """Who read the service before must read it again, as with the Engine; tasks are left alone."""
    await control.services.create(make_spec("web"))
    first = control.services.get("web")
    await control.services.update("web", first.version, first.spec)
    second = control.services.get("web")
    assert second.version > first.version
    assert (second.spec_version, second.previous_spec) == (first.spec_version, None)
    with pytest.raises(SequenceConflictError):
        await control.services.update("web", first.version, first.spec)


async def test_what_managers_write_does_not_overtake_a_client(
    control: Control, store: Store, make_spec: Any
):
    """A client may change the service that it read before the state of an update was noted."""
    service_id = await control.services.create(make_spec("web"))
    read = control.services.get("web")
    await note_update(store, service_id)
    assert control.services.get("web").version > read.version
    await control.services.update("web", read.version, replace(read.spec, labels={"a": "1"}))
    with pytest.raises(SequenceConflictError):
        await control.services.update("web", read.version, replace(read.spec, labels={"b": "1"}))


async def test_a_manager_s_roll_back_overtakes_a_client(
    control: Control, store: Store, make_spec: Any
):
    """It changes the spec, and the client would write the failed one again."""
    service_id = await control.services.create(make_spec("web"))
    first = control.services.get("web").spec
    await update(control, "web", labels={"a": "1"})
    read = control.services.get("web")
    await note_update(store, service_id, spec=first)
    with pytest.raises(SequenceConflictError):
        await control.services.update("web", read.version, read.spec)


async def test_nobody_has_read_a_version_that_is_to_come(control: Control, make_spec: Any):
    """A client that names one is mistaken."""
    await control.services.create(make_spec("web"))
    read = control.services.get("web")
    with pytest.raises(SequenceConflictError):
        await control.services.update("web", read.version + 1, read.spec)


async def note_update(store: Store, service_id: ServiceID, **changes: Any) -> None:
    """Write into a service as the orchestrator does, while it is updated."""

    def change(tx: Transaction) -> None:
        service = tx.services.get(service_id)
        assert service is not None
        tx.update(replace(service, update_status=UpdateStatus(UpdateState.UPDATING), **changes))

    await store.update(change)


async def test_ports_without_a_number_get_the_lowest_free(control: Control, make_spec: Any):
    """From 30000 on, each protocol for itself; ports of mode host stay open."""
    await control.services.create(
        make_spec("a", ports=(port(80), port(81), port(53, protocol="udp"), port(82, 30002)))
    )
    host = port(80, publish_mode=PortMode.HOST)
    await control.services.create(make_spec("b", ports=(host, port(80))))
    published = [p.published_port for p in control.services.get("a").endpoint.ports]
    assert published == [30000, 30001, 30000, 30002]
    assert [p.published_port for p in control.services.get("b").endpoint.ports] == [0, 30003]
    assert control.services.get("a").spec.endpoint.ports[0].published_port == 0
    await control.services.remove("a")
    await control.services.create(make_spec("c", ports=(port(80),)))
    assert control.services.get("c").endpoint.ports[0].published_port == 30000


async def test_an_ingress_port_belongs_to_one_service(control: Control, make_spec: Any):
    """The refusal names the port, the service and its ID, as Docker does."""
    owner = await control.services.create(make_spec("web", ports=(port(80, 8080),)))
    sentence = rf"^port '8080' is already in use by service 'web' \({owner}\) as an ingress port$"
    for mode in PortMode:
        with pytest.raises(PreconditionError, match=sentence):
            await control.services.create(
                make_spec("other", ports=(port(90, 8080, publish_mode=mode),))
            )
    await control.services.create(make_spec("udp", ports=(port(80, 8080, protocol="udp"),)))


async def test_host_ports_may_be_shared_but_not_with_ingress(control: Control, make_spec: Any):
    """Two services may have one host port (on different nodes); an ingress port takes it all."""
    host = port(80, 8080, publish_mode=PortMode.HOST)
    await control.services.create(make_spec("a", ports=(host,)))
    await control.services.create(make_spec("b", ports=(host,)))
    with pytest.raises(PreconditionError, match="as a host-published port"):
        await control.services.create(make_spec("c", ports=(port(80, 8080),)))


async def test_an_allocated_port_is_taken_too(control: Control, make_spec: Any):
    """A number that was chosen for one service cannot be named by another."""
    await control.services.create(make_spec("a", ports=(port(80),)))
    with pytest.raises(PreconditionError, match="port '30000' is already in use by service 'a'"):
        await control.services.create(make_spec("b", ports=(port(80, 30000),)))


async def update(control: Control, name: str, **changes: Any) -> None:
    """Change fields of a service's spec."""
    service = control.services.get(name)
    await control.services.update(name, service.version, replace(service.spec, **changes))


async def test_an_update_keeps_the_previous_spec(control: Control, store: Store, make_spec: Any):
    """A new template gets a new spec version and row; the old row stays for its tasks."""
    await control.services.create(make_spec("web"))
    old = control.services.get("web")
    await update(control, "web", task=make_spec("web", image="nginx:1.28").task)
    new = control.services.get("web")
    assert new.spec.task.container.image == "nginx:1.28"
    assert (new.previous_spec, new.previous_spec_version) == (old.spec, old.spec_version)
    assert new.spec_version == new.version > old.spec_version
    assert len(store.view().spec_versions) == 2


@pytest.mark.parametrize(
    "changes",
    [
        {"mode": ReplicatedMode(replicas=9)},
        {"labels": {"a": "b"}},
        {"endpoint": EndpointSpec(ports=(port(80, 8080), port(81)))},
    ],
)
async def test_a_change_that_spares_the_tasks_keeps_the_spec_version(
    control: Control, store: Store, make_spec: Any, changes: dict[str, Any]
):
    """Scaling, labels and the same ports in another order do not make tasks dirty."""
    await control.services.create(make_spec("web", ports=(port(81), port(80, 8080))))
    old = control.services.get("web")
    await update(control, "web", **changes)
    new = control.services.get("web")
    assert new.version > old.version
    assert new.spec != old.spec
    assert new.spec_version == new.previous_spec_version == old.spec_version
    assert set(new.endpoint.ports) == set(old.endpoint.ports)
    assert len(store.view().spec_versions) == 1


async def test_other_ports_leave_the_tasks_alone(control: Control, make_spec: Any):
    """Unless they are ports of a task's node alone; ports that stay keep their numbers."""
    await control.services.create(make_spec("web", ports=(port(80), port(81))))
    old = control.services.get("web")
    await update(control, "web", endpoint=EndpointSpec(ports=(port(82), port(81))))
    new = control.services.get("web")
    assert new.spec_version == old.spec_version
    published = {p.target_port: p.published_port for p in new.endpoint.ports}
    assert published == {81: 30001, 82: 30000}
    assert old.endpoint.ports[1] == new.endpoint.ports[1]

    await update(
        control, "web", endpoint=EndpointSpec(ports=(port(81, 81, publish_mode=PortMode.HOST),))
    )
    newest = control.services.get("web")
    assert newest.spec_version == newest.version


async def test_a_named_number_is_not_kept_for_an_open_port(control: Control, make_spec: Any):
    """Naming the number that an open port had moves the open one."""
    await control.services.create(make_spec("web", ports=(port(80),)))
    await update(control, "web", endpoint=EndpointSpec(ports=(port(80), port(81, 30000))))
    ports = control.services.get("web").endpoint.ports
    assert [p.published_port for p in ports] == [30001, 30000]


async def test_updates_that_are_refused(control: Control, make_spec: Any):
    """No rename, no change of mode, no old version; nothing changes."""
    await control.services.create(make_spec("web"))
    service = control.services.get("web")
    for changed, error, sentence in (
        (make_spec("web2"), NotImplementedYetError, "renaming services is not supported"),
        (
            replace(service.spec, mode=GlobalMode()),
            NotImplementedYetError,
            "service mode change is not allowed",
        ),
        (make_spec("web", image=""), InvalidError, "image reference must be provided"),
    ):
        with pytest.raises(error, match=sentence):
            await control.services.update("web", service.version, changed)
    with pytest.raises(SequenceConflictError, match="update out of sequence"):
        await control.services.update("web", service.version - 1, service.spec)
    with pytest.raises(NotFoundError, match="service nothing not found"):
        await control.services.update("nothing", 1, service.spec)
    assert control.services.get("web") == service


async def test_rollback_swaps_the_two_specs(control: Control, store: Store, make_spec: Any):
    """Back and forth: spec, spec version and ports; the state says that a person asked for it."""
    await control.services.create(make_spec("web", ports=(port(80),)))
    first = control.services.get("web")
    with pytest.raises(ConflictError, match="service web does not have a previous spec"):
        await control.services.update("web", first.version, ServiceSpec(), rollback="previous")
    await update(control, "web", task=make_spec("web", image="nginx:1.28").task)
    second = control.services.get("web")
    await store.update(
        lambda tx: tx.delete("spec_versions", spec_version_id(first.id, first.spec_version))
    )
    await control.services.update("web", second.version, ServiceSpec(), rollback="previous")
    back = control.services.get("web")
    assert (back.spec, back.spec_version) == (first.spec, first.spec_version)
    assert (back.previous_spec, back.previous_spec_version) == (second.spec, second.spec_version)
    assert back.endpoint == first.endpoint
    assert back.update_status.state == "rollback_started"
    assert back.update_status.message == "manually requested rollback"
    # The row was pruned meanwhile, and is there again for the new tasks.
    row = store.view().spec_versions.get(spec_version_id(back.id, back.spec_version))
    assert row.spec == back.spec
    await control.services.update("web", back.version, ServiceSpec(), rollback=True)
    assert control.services.get("web").spec == second.spec


async def test_a_rollback_needs_the_version_and_a_known_word(control: Control, make_spec: Any):
    """An old version is refused, as is anything but "previous"."""
    await control.services.create(make_spec("web"))
    await update(control, "web", labels={"a": "b"})
    version = control.services.get("web").version
    with pytest.raises(SequenceConflictError):
        await control.services.update("web", version - 1, ServiceSpec(), rollback="previous")
    word: Any = "first"
    with pytest.raises(InvalidError, match="unrecognized rollback option 'first'"):
        await control.services.update("web", version, ServiceSpec(), rollback=word)


async def test_an_update_clears_the_state_of_the_last_one(control: Control, make_spec: Any):
    """After a rollback, a new spec starts afresh."""
    await control.services.create(make_spec("web"))
    await update(control, "web", task=make_spec("web", image="a").task)
    service = control.services.get("web")
    await control.services.update("web", service.version, ServiceSpec(), rollback="previous")
    await update(control, "web", task=make_spec("web", image="b").task)
    assert control.services.get("web").update_status is None


@pytest.mark.parametrize("state", ["updating", "paused", "rollback_started", "rollback_paused"])
async def test_a_change_that_spares_the_tasks_leaves_an_update_as_it_is(
    control: Control, store: Store, make_spec: Any, state: str
):
    """Its state stays, and the way back leads to the former image with what was changed since."""
    await control.services.create(make_spec("web", image="good"))
    await update(control, "web", task=make_spec("web", image="bad").task, labels={"a": "1"})
    status = UpdateStatus(state=UpdateState(state), started_at=1.0, message="why")
    running = replace(control.services.get("web"), update_status=status)
    await store.update(lambda tx: tx.update(running))

    await update(control, "web", mode=ReplicatedMode(replicas=7))
    await update(control, "web")

    service = control.services.get("web")
    assert service.update_status == status
    assert service.spec_version == running.spec_version
    previous = replace(running.previous_spec, mode=ReplicatedMode(replicas=7))
    assert (service.previous_spec, service.previous_spec_version) == (
        previous,
        running.previous_spec_version,
    )


async def test_the_way_back_leads_past_a_version_that_failed(
    control: Control, store: Store, make_spec: Any
):
    """After a paused update another attempt goes back to the last version that worked."""
    await control.services.create(make_spec("web", image="good"))
    good = control.services.get("web")
    await update(control, "web", task=make_spec("web", image="bad").task)
    status = UpdateStatus(state=UpdateState.PAUSED, started_at=1.0)
    paused = replace(control.services.get("web"), update_status=status)
    await store.update(lambda tx: tx.update(paused))

    await update(control, "web", task=make_spec("web", image="worse").task)

    service = control.services.get("web")
    assert service.update_status is None
    assert (service.previous_spec, service.previous_spec_version) == (good.spec, good.spec_version)


async def test_an_update_that_is_about_to_begin_keeps_its_way_back(
    control: Control, store: Store, make_spec: Any
):
    """A task of the former version says that the orchestrator has yet to look at the service."""
    service_id = await control.services.create(make_spec("web", image="good"))
    old = control.services.get("web")
    task = Task(id=TaskID("t1"), service_id=service_id, spec_version=old.spec_version, slot=1)
    await store.update(lambda tx: tx.create(task))
    await update(control, "web", task=make_spec("web", image="bad").task)

    await update(control, "web", mode=ReplicatedMode(replicas=7))

    previous = control.services.get("web").previous_spec
    assert previous is not None
    assert previous.task.container.image == "good"


async def test_scaling_a_settled_service_can_be_undone(control: Control, make_spec: Any):
    """Without an update under way the former number is what a roll-back brings."""
    await control.services.create(make_spec("web"))
    before = control.services.get("web").spec
    await update(control, "web", mode=ReplicatedMode(replicas=7))
    await update(control, "web")  # changes nothing, hence not the way back either
    assert control.services.get("web").previous_spec == before


def auth_of(password: str) -> RegistryAuth:
    """Make credentials."""
    return RegistryAuth(username="u", password=password)


async def update_auth(control: Control, spec: ServiceSpec, *auth: Any) -> Any:
    """Update the service, with credentials if there are any; return it."""
    given = {"registry_auth": auth[0]} if auth else {}
    service = control.services.get(spec.name)
    await control.services.update(spec.name, service.version, spec, **given)
    return control.services.get(spec.name)


async def test_credentials_stay_with_the_service(control: Control, make_spec: Any):
    """Until others are given; they come back with the spec that they belong to."""
    one, two = (make_spec("web", image=f"reg.example/web:{number}") for number in (1, 2))
    await control.services.create(one, registry_auth=auth_of("a"))
    assert (await update_auth(control, two)).registry_auth == auth_of("a")
    changed = await update_auth(control, one, auth_of("b"))
    assert (changed.registry_auth, changed.previous_registry_auth) == (auth_of("b"), auth_of("a"))
    kept = await update_auth(control, two, AuthSource.PREVIOUS_SPEC)
    assert (kept.registry_auth, kept.previous_registry_auth) == (auth_of("a"), auth_of("b"))
    await control.services.update("web", kept.version, ServiceSpec(), rollback="previous")
    back = control.services.get("web")
    assert (back.registry_auth, back.previous_registry_auth) == (auth_of("b"), auth_of("a"))
    assert "password" not in repr(back)
    assert (await update_auth(control, one, None)).registry_auth is None


async def test_no_registry_gets_the_credentials_for_another(control: Control, make_spec: Any):
    """An image from elsewhere begins without; without a previous spec there are none of it."""
    one = make_spec("web", image="reg.example/web")
    await control.services.create(one, registry_auth=auth_of("a"))
    with pytest.raises(PreconditionError, match="service web does not have a previous spec"):
        await update_auth(control, one, AuthSource.PREVIOUS_SPEC)
    moved = await update_auth(control, make_spec("web", image="other.example/web"))
    assert (moved.registry_auth, moved.previous_registry_auth) == (None, auth_of("a"))


async def test_new_credentials_give_an_update_another_chance(
    control: Control, store: Store, make_spec: Any
):
    """A paused one may have failed for want of them; one that is in progress just goes on."""
    good, new = (make_spec("web", image=f"reg.example/web:{number}") for number in (1, 2))
    await control.services.create(good)
    await update_auth(control, new)

    async def renewed(state: UpdateState, auth: RegistryAuth) -> Any:
        status = UpdateStatus(state=state, started_at=1.0)
        before = replace(control.services.get("web"), update_status=status)
        await store.update(lambda tx: tx.update(before))
        service = await update_auth(control, new, auth)
        assert service.previous_spec == good
        return service.update_status, service.spec_version > before.spec_version

    assert await renewed(UpdateState.PAUSED, auth_of("a")) == (None, True)
    status, is_new = await renewed(UpdateState.UPDATING, auth_of("b"))
    assert (status.state, is_new) == (UpdateState.UPDATING, False)
    assert control.services.get("web").previous_registry_auth == auth_of("b")


async def test_remove_takes_only_the_service(control: Control, store: Store, make_spec: Any):
    """Its tasks and spec versions are for the orchestrator to take down and prune."""
    service_id = await control.services.create(make_spec("web"))
    await store.update(lambda tx: tx.create(Task(id=TaskID("t1"), service_id=service_id)))
    await control.services.remove("web")
    assert control.services.all() == []
    assert len(store.view().tasks) == len(store.view().spec_versions) == 1
    with pytest.raises(NotFoundError, match="service web not found"):
        await control.services.remove("web")


async def test_references_in_their_order(control: Control, make_spec: Any):
    """A full ID wins over a name, a name over the beginning of an ID, in any case."""
    first = await control.services.create(make_spec("web"))
    second = await control.services.create(make_spec("db"))
    assert (
        control.services.get(first).id
        == control.services.get("web").id
        == control.services.get("WEB").id
    )
    assert control.services.get(second[:10]).id == second
    await control.services.create(make_spec(second[:10]))
    assert control.services.get(second[:10]).spec.name == second[:10]
    await control.services.create(make_spec(first))
    assert control.services.get(first).spec.name == "web"
    with pytest.raises(InvalidError, match="no service specified"):
        control.services.get("")
    with pytest.raises(NotFoundError, match=r"^service zz not found$"):
        control.services.get("zz")


async def test_an_ambiguous_beginning_is_refused(control: Control, store: Store):
    """Nodes and tasks alike."""
    assert control.nodes.get("node1a").id == "node1a"
    assert control.nodes.get("db").id == "node2"
    assert control.nodes.get("HOST-node1b").id == "node1b"
    assert control.nodes.get("node2").id == "node2"
    with pytest.raises(InvalidError, match=r"^node node1 is ambiguous \(2 matches found\)$"):
        control.nodes.get("node1")
    with pytest.raises(NotFoundError, match="node host-node2 not found"):
        control.nodes.get("host-node2")
    for task_id in ("task1", "task2"):
        await store.update(lambda tx, t=task_id: tx.create(Task(id=TaskID(t))))
    with pytest.raises(InvalidError, match=r"task task is ambiguous \(2 matches found\)"):
        control.tasks.get("task")
    assert control.tasks.get("task1").id == "task1"


async def test_tasks_have_names_and_specs(control: Control, store: Store, make_spec: Any):
    """Found by slot while there is one task in it; the spec is that of the task's version."""
    service_id = await control.services.create(make_spec("web"))
    version = control.services.get("web").spec_version
    for task_id, slot in (("t1", 1), ("t2", 2), ("t3", 2)):
        task = Task(id=TaskID(task_id), service_id=service_id, slot=slot, spec_version=version)
        await store.update(lambda tx, task=task: tx.create(task))
    first = control.tasks.get("web.1")
    assert first.id == "t1"
    assert control.tasks.get("web.2.t3").id == "t3"
    with pytest.raises(InvalidError, match=r"task web\.2 is ambiguous \(2 matches found\)"):
        control.tasks.get("web.2")
    await update(control, "web", task=make_spec("web", image="nginx:2").task)
    assert control.tasks.spec_of(first).task.container.image == "nginx:1.27"
    assert control.tasks.name(first) == "web.1.t1"
    await control.services.remove("web")
    assert control.tasks.name(first) == "web.1.t1"
    await store.update(lambda tx: tx.delete("spec_versions", spec_version_id(service_id, version)))
    assert control.tasks.name(first) == f"{service_id}.1.t1"
    with pytest.raises(NotFoundError, match="spec version"):
        control.tasks.spec_of(first)
    assert [task.id for task in control.tasks.all()] == ["t1", "t2", "t3"]


async def test_tasks_of_a_global_service_are_found_by_their_node(
    control: Control, store: Store, make_spec: Any
):
    """By the name that `service ps` and the logs show."""
    spec = replace(make_spec("agent"), mode=GlobalMode())
    service_id = await control.services.create(spec)
    for task_id, node_id in (("t1", "node1a"), ("t2", "node1b")):
        task = Task(id=TaskID(task_id), service_id=service_id, node_id=NodeID(node_id))
        await store.update(lambda tx, task=task: tx.create(task))

    assert control.tasks.get("agent.node1b").id == "t2"
    assert control.tasks.get(control.tasks.name(control.tasks.get("t1"))).id == "t1"
    for ref in ("agent.0", "agent.node2", "agent.node1a.t2", "agent."):
        with pytest.raises(NotFoundError):
            control.tasks.get(ref)


async def test_status_counts_what_runs_and_is_wanted(
    control: Control, store: Store, make_spec: Any
):
    """Tasks that are to stop, or whose node is down or gone, do not count as running."""
    service_id = await control.services.create(
        replace(make_spec("web"), mode=ReplicatedMode(replicas=3))
    )
    running = TaskStatus(state=TaskState.RUNNING)
    down = replace(control.nodes.get("node2"), status=NodeStatus(state=NodeState.DOWN))
    await store.update(lambda tx: tx.update(down))
    for task_id, node_id, state, desired in (
        ("t1", "node1a", TaskState.RUNNING, TaskState.RUNNING),
        ("t2", "node1a", TaskState.RUNNING, TaskState.SHUTDOWN),
        ("t3", "node2", TaskState.RUNNING, TaskState.RUNNING),
        ("t4", "gone", TaskState.RUNNING, TaskState.RUNNING),
        ("t5", "node1b", TaskState.STARTING, TaskState.RUNNING),
    ):
        task = Task(
            id=TaskID(task_id),
            service_id=service_id,
            node_id=NodeID(node_id),
            desired_state=desired,
            status=replace(running, state=state),
        )
        await store.update(lambda tx, task=task: tx.create(task))
    status = control.services.status(control.services.get("web"))
    assert status == ServiceStatus(running_tasks=1, desired_tasks=3, completed_tasks=0)
    waiting = Task(
        id=TaskID("t6"),
        service_id=service_id,
        desired_state=TaskState.READY,
        not_before=7.5,
        attempts=Attempts(failures=2),
    )
    await store.update(lambda tx: tx.create(waiting))
    assert control.services.status(control.services.get("web")).retry_at == 7.5
    await control.services.create(replace(make_spec("everywhere"), mode=GlobalMode()))
    found = {service.spec.name: one for service, one in statuses_of(store.view())}
    assert found == {one.spec.name: control.services.status(one) for one in control.services.all()}


@pytest.mark.parametrize("mode", [ReplicatedMode(replicas=1), ReplicatedJobMode()])
async def test_status_has_the_next_try_after_a_task_that_never_ran(
    control: Control, store: Store, make_spec: Any, mode: Any
):
    """Its image or its command is missing, and no successor waits that would tell the time."""
    service_id = await control.services.create(replace(make_spec("web"), mode=mode))
    rejected = Task(
        id=TaskID("t1"),
        service_id=service_id,
        slot=1,
        desired_state=TaskState.SHUTDOWN,
        status=TaskStatus(state=TaskState.REJECTED, timestamp=100.0),
    )
    await store.update(lambda tx: tx.create(rejected))
    ((service, status),) = statuses_of(store.view())
    assert (status.retry_at, status) == (105.0, control.services.status(service))


async def test_clients_do_not_wait_for_a_global_task_on_a_node_that_is_down(
    control: Control, store: Store, make_spec: Any
):
    """They wait for each node with a task that is up to date, and would do so for ever."""
    service_id = await control.services.create(replace(make_spec("web"), mode=GlobalMode()))
    stopped = Task(
        id=TaskID("t1"),
        service_id=service_id,
        spec_version=control.services.get("web").spec_version,
        node_id=NodeID("node2"),
        desired_state=TaskState.SHUTDOWN,
    )
    for state in (NodeState.READY, NodeState.DOWN):
        node = replace(control.nodes.get("node2"), status=NodeStatus(state=state))
        await store.update(lambda tx, node=node: tx.update(node))
        assert control.tasks.is_up_to_date(stopped) is (state is NodeState.READY)


async def test_status_of_the_other_modes(control: Control, store: Store, make_spec: Any):
    """Global services want what is desired, jobs count what is complete."""
    states = (
        (TaskState.COMPLETE, TaskState.SHUTDOWN),
        (TaskState.RUNNING, TaskState.RUNNING),
        (TaskState.RUNNING, TaskState.RUNNING),
    )
    for i, (state, desired) in enumerate(states):
        task = Task(
            id=TaskID(f"t{i}"),
            service_id=ServiceID("s1"),
            node_id=NodeID("node1a"),
            spec_version=7,
            desired_state=desired,
            status=TaskStatus(state=state),
        )
        await store.update(lambda tx, task=task: tx.create(task))
    await control.services.create(make_spec("web"))
    for mode, desired_count, completed in (
        (GlobalMode(), 2, 0),
        (ReplicatedJobMode(total_completions=4, max_concurrent=2), 2, 1),
        (ReplicatedJobMode(total_completions=1, max_concurrent=2), 0, 1),
        (GlobalJobMode(), 2, 1),
    ):
        spec = replace(make_spec("web"), mode=mode)
        found = control.services.get("web")
        service = replace(found, id=ServiceID("s1"), spec=spec, spec_version=7)
        assert control.services.status(service) == ServiceStatus(
            running_tasks=2, desired_tasks=desired_count, completed_tasks=completed
        )


async def test_a_second_attempt_finds_the_service_of_the_first(
    control: Control, store: Store, make_spec: Callable[..., ServiceSpec]
):
    """With the same ID it is made once; while the first is on its way, the second one waits."""
    first = asyncio.ensure_future(control.services.create(make_spec(), service_id="chosen"))
    await asyncio.sleep(0)
    assert "chosen" in store.head().services
    assert "chosen" not in store.view().services
    assert await control.services.create(make_spec(), service_id="chosen") == "chosen"
    assert "chosen" in store.view().services
    assert await first == "chosen"
    version = store.view().version
    assert await control.services.create(make_spec(), service_id="chosen") == "chosen"
    assert store.view().version == version


@pytest.mark.parametrize(("stored", "sent"), [("", "default"), ("default", "")])
async def test_the_two_spellings_of_the_default_isolation_replace_no_task(
    control, make_spec, stored, sent
):
    """Clients send back what the API shows."""
    await control.services.create(make_spec(isolation=stored))
    before = control.services.get("web")
    await control.services.update("web", before.version, make_spec(isolation=sent))
    assert control.services.get("web").spec_version == before.spec_version
