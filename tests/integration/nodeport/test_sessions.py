"""Sessions over real gRPC and TLS."""

import asyncio
import time
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from manager.dispatcher.loop import OpenSession
from nodeport.sessions import client as clients
from nodeport.streams import admit
from proto.errors import DeniedError, ResourceExhaustedError, UnavailableError
from proto.monitoring.usage import TaskUsage
from proto.objects import (
    Node,
    NodeDescription,
    NodeState,
    Service,
    ServiceSpec,
    ServiceSpecVersion,
    Task,
    TaskStatus,
)
from proto.services.autoscaling import AUTOSCALE
from proto.sessions.assignments import AssignmentChanges, CompleteAssignments, StatusUpdate
from proto.sessions.managers import ManagerPeer
from proto.states import TaskState

pytestmark = pytest.mark.integration


def create_task(tx, name, node_id):
    """Assign a task."""
    if "svc.1" not in tx.spec_versions:
        spec = ServiceSpec(name="web")
        tx.create(ServiceSpecVersion(id="svc.1", service_id="svc", spec_version=1, spec=spec))
    tx.create(
        Task(
            id=name,
            service_id="svc",
            spec_version=1,
            node_id=node_id,
            status=TaskStatus(state=TaskState.ASSIGNED),
        )
    )


async def test_a_node_registers_and_is_ready(manager, client):
    """A hello makes the node READY with its description and the address it came from."""
    told = []
    node = await client("w1", manager, told=told).register("w1", NodeDescription(hostname="h"))

    assert node.status.state is NodeState.READY
    stored = manager.store.view().nodes.get("w1")
    assert (stored.description.hostname, stored.status.addr) == ("h", "127.0.0.1")
    assert [peer.address for peer in told[0].managers] == [manager.address]


async def test_tasks_come_and_statuses_go(manager, client):
    """Everything first, then what changes; a status is stored when the report returns."""
    one = client("w1", manager)
    await manager.store.update(lambda tx: create_task(tx, "t1", "w1"))
    await one.register("w1", NodeDescription())
    messages = one.assignments("w1")

    first = await anext(messages)
    await manager.store.update(lambda tx: create_task(tx, "t2", "w1"))
    await manager.store.update(lambda tx: create_task(tx, "t3", "w2"))
    second = await anext(messages)
    running = TaskStatus(state=TaskState.RUNNING, timestamp=5.0)
    await one.update_statuses("w1", [StatusUpdate("t1", running), StatusUpdate("t3", running)])

    assert isinstance(first, CompleteAssignments)
    assert [a.task.id for a in first.assignments] == ["t1"]
    assert isinstance(second, AssignmentChanges)
    assert [(a.task.id, a.spec.name) for a in second.updated] == [("t2", "web")]
    tasks = manager.store.view().tasks
    assert tasks.get("t1").status.state is TaskState.RUNNING
    assert tasks.get("t3").status.state is TaskState.ASSIGNED
    await messages.aclose()


async def test_a_follower_names_the_leader(start_manager, follower, client, monkeypatch):
    """The agent that asks the wrong manager is with the right one without a pause."""
    monkeypatch.setattr(clients, "REGISTER_SECONDS", 30.0)
    pause = AsyncMock(return_value=False)
    monkeypatch.setattr(clients, "is_cut_off", pause)
    leader = await start_manager("a")
    other = await start_manager("b", kind=follower)
    other.leader = leader.address
    one = client("w1", other)
    await one.register("w1", NodeDescription())
    pause.assert_not_awaited()
    assert leader.state("w1") is NodeState.READY
    assert other.state("w1") is NodeState.UNKNOWN


async def test_a_leader_that_is_not_known_is_said(start_manager, follower, client):
    """Nobody leads: the agent waits and tries again."""
    other = await start_manager(kind=follower)
    one = client("w1", other)
    with pytest.raises(UnavailableError, match="no manager accepts this node"):
        await one.register("w1", NodeDescription())


async def test_a_session_moves_with_the_leadership(manager, client):
    """When the leader steps down its sessions end; the agent hears who leads."""
    one = client("w1", manager)
    await one.register("w1", NodeDescription())
    messages = one.assignments("w1")
    await anext(messages)
    manager.leader = "127.0.0.1:1"
    manager.store.follow()
    with pytest.raises(UnavailableError, match="not the leader"):
        await anext(messages)


async def test_the_newest_session_of_a_node_counts(manager, client):
    """A copy of a node takes its place, and the older one is told."""
    first, second = client("w1", manager), client("w1", manager)
    await first.register("w1", NodeDescription())
    messages = first.assignments("w1")
    await anext(messages)
    await second.register("w1", NodeDescription())
    with pytest.raises(UnavailableError, match="node w1 has opened another session"):
        await anext(messages)


async def test_heartbeats_keep_a_node_alive_and_silence_kills_it(manager, client, eventually):
    """READY while it beats, also without a word otherwise; DOWN three periods after it is gone."""
    one = client("w1", manager)
    await one.register("w1", NodeDescription())
    messages = one.assignments("w1")
    await anext(messages)
    waiting = asyncio.create_task(anext(messages))
    await asyncio.sleep(4)
    assert manager.state("w1") is NodeState.READY
    waiting.cancel()
    await asyncio.gather(waiting, return_exceptions=True)
    closed = time.monotonic()
    await one.close()
    await eventually(lambda: manager.state("w1") is NodeState.DOWN)
    # The last heartbeat was one period ago at most.
    assert time.monotonic() - closed > 1.5


async def test_a_goodbye_is_heard(start_manager, client, eventually, monkeypatch):
    """A node that leaves is DOWN, though its silence would be noticed after hours only."""
    monkeypatch.setattr(clients, "GOODBYE_SECONDS_MAX", 30.0)
    manager = await start_manager(dispatcher_heartbeat_ns=3600 * 10**9)
    one = client("w1", manager)
    await one.register("w1", NodeDescription())
    await one.close(is_goodbye=True)
    await eventually(lambda: manager.state("w1") is NodeState.DOWN)


async def test_a_shorter_period_holds_at_once(start_manager, client, eventually):
    """Nobody waits for the next heartbeat of the former period, here an hour."""
    manager = await start_manager(dispatcher_heartbeat_ns=3600 * 10**9)
    one = client("w1", manager)
    await one.register("w1", NodeDescription())
    (cluster,) = manager.store.view().clusters
    spec = msgspec.structs.replace(cluster.spec, dispatcher_heartbeat_ns=10**9)
    await manager.store.update(lambda tx: tx.update(msgspec.structs.replace(cluster, spec=spec)))
    await asyncio.sleep(1)  # for the message and its answer
    await one.close()
    await eventually(lambda: manager.state("w1") is NodeState.DOWN)


async def test_what_changes_about_a_node_is_told(manager, client, eventually):
    """Labels, and the request for a new certificate, over the wire."""
    told = []
    one = client("w1", manager, told=told)
    await one.register("w1", NodeDescription())
    node = manager.store.view().nodes.get("w1")
    spec = msgspec.structs.replace(node.spec, labels={"zone": "b"})
    await manager.store.update(lambda tx: tx.update(msgspec.structs.replace(node, spec=spec)))
    await eventually(lambda: told[-1].node.spec.labels == {"zone": "b"})
    manager.renewing.add("w1")
    await eventually(lambda: told[-1].renew_certificate)


async def test_a_changed_description_is_sent_again(manager, client, eventually, monkeypatch):
    """What the node says of itself is looked at now and then."""
    from nodeport.sessions import describing as module  # noqa: PLC0415 -- only here

    monkeypatch.setattr(module, "DESCRIBE_SECONDS", 0.05)
    now = [NodeDescription(hostname="a")]
    one = client("w1", manager, describe=lambda: now[0])
    await one.register("w1", now[0])
    entries = manager.log.last_index
    await asyncio.sleep(0.3)
    assert entries == manager.log.last_index
    now[0] = NodeDescription(hostname="b")
    await eventually(lambda: manager.store.view().nodes.get("w1").description.hostname == "b")


async def test_agents_come_back_to_a_manager_that_was_restarted(start_manager, client, tmp_path):
    """Nothing is written for a node that returns as it was, and none is taken for dead."""
    manager = await start_manager()
    one = client("w1", manager)
    await one.register("w1", NodeDescription(hostname="w1"))
    messages = one.assignments("w1")
    await anext(messages)
    port = manager.port
    await manager.stop()
    with pytest.raises(UnavailableError):
        await anext(messages)
    with pytest.raises(UnavailableError):
        await one.register("w1", NodeDescription(hostname="w1"))
    again = await start_manager(port=port)
    assert again.directory == tmp_path / "a"
    entries = again.log.last_index
    await one.register("w1", NodeDescription(hostname="w1"))
    assert again.state("w1") is NodeState.READY
    assert entries == again.log.last_index
    await asyncio.sleep(4)
    assert again.state("w1") is NodeState.READY


class Proxy:
    """Passes bytes between an agent and a manager until it is cut; then not even their end."""

    def __init__(self, port):
        self.node_id = "manager"
        self.is_cut = False
        self._target = port
        self._tasks = []
        self._writers = []

    async def start(self):
        """Listen."""
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.address = f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def _serve(self, reader, writer):
        there, back = await asyncio.open_connection("127.0.0.1", self._target)
        self._writers += [writer, back]
        self._tasks += [
            asyncio.create_task(self._pass(reader, back)),
            asyncio.create_task(self._pass(there, writer)),
        ]

    async def _pass(self, reader, writer):
        try:
            while data := await reader.read(65_536):
                if not self.is_cut:
                    writer.write(data)
        finally:
            if not self.is_cut:
                writer.close()

    async def stop(self):
        """End."""
        for writer in self._writers:
            writer.close()
        self._server.close()
        await self._server.wait_closed()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


@pytest.fixture
async def proxy(manager):
    """Give a proxy to the manager."""
    made = await Proxy(manager.port).start()
    yield made
    await made.stop()


async def test_a_silent_manager_is_noticed(proxy, client):
    """A manager from which nothing comes any more is left.

    Only our own limits find out: the connection stands, and its kernel takes what is sent.
    """
    one = client("w1", proxy)
    await one.register("w1", NodeDescription())
    messages = one.assignments("w1")
    await anext(messages)
    await asyncio.sleep(1)
    proxy.is_cut = True
    async with asyncio.timeout(120):
        with pytest.raises(UnavailableError):
            await anext(messages)


async def test_a_report_that_is_not_stored_is_not_confirmed(manager, client, monkeypatch):
    """The agent hears nothing, and sends it again."""

    async def full(_session, _updates):
        raise ResourceExhaustedError("the disk is full")

    monkeypatch.setattr(clients, "ACK_SECONDS_MAX", 0.3)
    one = client("w1", manager)
    await one.register("w1", NodeDescription())
    with monkeypatch.context() as patch:
        patch.setattr(OpenSession, "update_statuses", full)
        with pytest.raises(UnavailableError, match="did not confirm"):
            await one.update_statuses("w1", [])
    monkeypatch.setattr(clients, "ACK_SECONDS_MAX", 30.0)
    await one.update_statuses("w1", [])


async def test_a_client_without_a_session_says_so(manager, client):
    """Nothing is sent into the void."""
    one = client("w1", manager)
    with pytest.raises(UnavailableError):
        await one.update_statuses("w1", [])
    with pytest.raises(UnavailableError):
        await anext(one.assignments("w1"))
    nobody = client("w1")
    with pytest.raises(UnavailableError, match="has no manager addresses"):
        await nobody.register("w1", NodeDescription())


async def test_an_interrupted_session_ends(manager, client):
    """The agent is made to look for another manager, or to show a new certificate."""
    one = client("w1", manager)
    await one.register("w1", NodeDescription())
    messages = one.assignments("w1")
    await anext(messages)
    one.interrupt("the certificate changed")
    with pytest.raises(UnavailableError, match="the certificate changed"):
        await anext(messages)
    await one.register("w1", NodeDescription())


async def test_a_denied_node_hears_why(manager, client):
    """A node that is not in the cluster is not merely unreachable."""
    one = client("stranger", manager)
    with pytest.raises(DeniedError, match="stranger is not in this cluster"):
        await one.register("stranger", NodeDescription())
    assert isinstance(manager.store.view().nodes.get("w1"), Node)


async def test_usage_comes_with_heartbeats_while_a_service_is_scaled_by_it(
    manager, client, eventually
):
    """The node is told that it is wanted; what it says of another node's task is ignored."""
    told = []
    one = client("w1", manager, told=told)
    for name, node_id in (("t1", "w1"), ("t2", "w2")):
        await manager.store.update(lambda tx, n=name, at=node_id: create_task(tx, n, at))
    await one.register("w1", NodeDescription())
    assert not told[-1].measures_usage
    spec = ServiceSpec(name="web", labels={AUTOSCALE: "max=3,cpu=50%"})
    await manager.store.update(lambda tx: tx.create(Service(id="svc", spec=spec)))
    await eventually(lambda: told[-1].measures_usage, what="the node is told")

    index = manager.log.last_index
    usages = [TaskUsage(name, nano_cpus=5, memory_bytes=6) for name in ("t1", "t2")]
    await one.report_usage("w1", usages)
    latest, now = manager.dispatcher._usage, time.monotonic
    await eventually(lambda: latest.of("t1", now()) == usages[0], what="the leader knows")
    assert latest.of("t2", now()) is None
    assert manager.log.last_index == index


async def test_a_node_of_a_large_cluster_returns_to_its_leader_without_waiting_for_its_turn(
    manager, client, monkeypatch
):
    """As after a new certificate: it would be taken for dead meanwhile."""
    monkeypatch.setattr("manager.dispatcher.machine.spread_seconds", lambda _nodes: 1e6)
    told = []
    one = client("w1", manager, told=told)
    async with asyncio.timeout(60):
        for _ in range(2):
            await one.register("w1", NodeDescription())
    assert len({info.session_id for info in told}) == 2


@pytest.mark.parametrize(
    "case",
    [
        (0.0, 0.0, 60, [10.0, 1.0]),
        (3.0, 3.0, 60, [10.0, 1.5]),
        (10.0, 10.0, 60, [10.0]),
        (None, 3.0, 60, [10.0, 1.0]),
        (None, 10.0, 60, [10.0, 1.0, 5.0]),
        (None, 10.0, 0, [10.0, 1.0]),
    ],
)
async def test_a_node_of_a_large_cluster_pings_rarely(manager, client, monkeypatch, case):
    """It keeps its first connection. A manager of 0.2 names the size only in the session."""
    named, spread, busy_seconds, pings = case
    monkeypatch.setattr("nodeport.sessions.service.admit", lambda call, _: admit(call, named))
    monkeypatch.setattr(clients, "REGISTER_SECONDS", 60.0)
    monkeypatch.setattr(clients, "BUSY_SECONDS_MIN", busy_seconds)
    monkeypatch.setattr("manager.dispatcher.machine.spread_seconds", lambda _nodes: spread)
    opening = Mock(wraps=clients.open_channel)
    monkeypatch.setattr(clients, "open_channel", opening)
    one = client("w1", manager)

    await one.register("w1", NodeDescription())

    assert pings == [call.args[-1].silence_seconds for call in opening.call_args_list]
    messages = one.assignments("w1")
    assert isinstance(await anext(messages), CompleteAssignments)
    await messages.aclose()


async def test_a_report_takes_the_place_of_a_heartbeat(manager, client):
    """The next one is due a whole period after it."""
    one = client("w1", manager)
    await one.register("w1", NodeDescription())
    await asyncio.sleep(0.1)
    session, before = one._session, asyncio.get_running_loop().time()

    await one.update_statuses("w1", [])

    assert session._next_beat.when() >= before + session._heartbeat_seconds


@pytest.mark.parametrize("is_storm", [False, True])
async def test_a_node_that_is_cut_from_its_manager_asks_another_before_its_turn(
    start_manager, client, monkeypatch, is_storm
):
    """If many do so, they are refused, and wait for their turns."""
    monkeypatch.setattr("manager.dispatcher.machine.spread_seconds", lambda _nodes: 1e6)
    monkeypatch.setattr(clients, "EARLY_SECONDS_MAX", clients.PROBE_SECONDS)
    monkeypatch.setattr(clients, "REGISTER_SECONDS", 60.0)
    if is_storm:
        used_up = Mock(take=Mock(return_value=1.0))
        monkeypatch.setattr("nodeport.sessions.service.Allowance", lambda _rate: used_up)
    first, second = await start_manager("a"), await start_manager("b")
    one = client("w1", first)
    await one.register("w1", NodeDescription())
    one._remotes.replace([ManagerPeer(m.node_id, m.address) for m in (first, second)])

    found = await one._ask_another(one._leader, NodeDescription(), 1e6)

    assert (found is None) is is_storm
    assert second.state("w1") is (NodeState.UNKNOWN if is_storm else NodeState.READY)
