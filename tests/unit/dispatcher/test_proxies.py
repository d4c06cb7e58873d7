"""What the HTTPS proxies are sent, and when a routed task may stop."""

import random

import pytest
from msgspec.structs import replace

from manager.allocator import targets
from manager.allocator.ports import allocate_ports, check_proxy_ports
from manager.certificates import hosts as certificates
from manager.dispatcher.events import NetworksApplied, Registration, StandInReported, TimerExpired
from manager.dispatcher.machine import DispatcherMachine
from manager.dispatcher.networking import proxies
from manager.dispatcher.networking.networks import PROXY_KINDS
from manager.proxy import table
from proto.errors import PreconditionError
from proto.levels import FEATURE_LEVEL
from proto.networking.networks import NetworkUpdate, PartsReader, merged
from proto.objects import (
    Departure,
    EndpointSpec,
    EngineDescription,
    ManagedCertificate,
    Network,
    NetworkAddresses,
    NetworkSpec,
    Node,
    NodeDescription,
    NodeSpec,
    PortConfig,
    PortMode,
    ProxySettings,
    ProxyStatus,
    ProxyTargets,
    Service,
    ServiceEndpoint,
    ServiceSpec,
    Task,
    TaskStatus,
)
from proto.objects.absence import RESTART_SECONDS
from proto.objects.certificates import certificate_id
from proto.routing import proxy
from proto.routing.proxy import ProxyState
from proto.sessions.assignments import AgentState
from proto.states import TaskState
from tests.unit.dispatcher import driver
from worker.proxy.proxying import updated

NODES = ("n1", "n2", "n3")
RUNNING, SHUTDOWN = TaskState.RUNNING, TaskState.SHUTDOWN


class Reader(driver.Reader):
    """A node that also keeps the updates of networks."""

    def __init__(self):
        super().__init__()
        self.updates, self.messages, self._parts = [], 0, PartsReader()

    def take(self, message):
        """Take a message."""
        if not isinstance(message, NetworkUpdate):
            super().take(message)
            return
        self.is_ready = False
        self.messages += 1
        self.updates += filter(None, [self._parts.take(message)])

    @property
    def whole(self):
        """All updates as one."""
        found = self.updates[0]
        for update in self.updates[1:]:
            found = merged(found, update)
        return found

    @property
    def state(self):
        """What its proxy serves; None if it runs none."""
        return self.whole.proxy and updated(ProxyState(), self.whole.proxy)


class Cluster(driver.Driver):
    """Three nodes with sessions, of which n1 and n2 run proxies, and the routed service `svc`."""

    def __init__(self):
        labels = {"n1": {"edge": ""}, "n2": {"edge": ""}, "n3": {}}
        super().__init__(
            *(
                Node(
                    id=name, mesh_address=f"198.18.0.{name[1]}", spec=NodeSpec(labels=labels[name])
                )
                for name in NODES
            )
        )
        for name in NODES:
            self.connect(name)
        spec = ServiceSpec(name="web", labels={"swarm.route": "a.test:80"})
        self.create(Service(id="svc", spec=spec, spec_version=1), ProxySettings(node_label="edge"))

    def connect(self, name, status=None):
        """Open a session."""
        description = NodeDescription(
            hostname=name, engine=EngineDescription(feature_level=FEATURE_LEVEL), proxy=status
        )
        self.ask(Registration(node_id=name, description=description, address=f"192.0.2.{name[1]}"))
        self.store_all()

    def create(self, *rows):
        """Store new rows."""
        self.change(lambda tx: [tx.create(row) for row in rows])

    def update(self, row, **fields):
        """Change a row."""
        self.change(lambda tx: tx.update(replace(row, **fields)))

    def run(self, task_id, node_id, **fields):
        """Have a task of the service run."""
        status = TaskStatus(state=RUNNING)
        self.create(
            Task(
                task_id, service_id="svc", spec_version=1, node_id=node_id, status=status, **fields
            )
        )

    def label(self, **labels):
        """Replace the service's labels."""
        service = self.view.services.get("svc")
        self.update(service, spec=replace(service.spec, labels=labels))

    def at(self, name):
        """Return what a node knows, when all is stored and sent."""
        self.store_all()
        self.pass_time(0.03)
        for node_id in self.sessions:
            self.read(node_id)
        return self.readers[self.sessions[name]]

    def confirm(self, name, *busy):
        """Let a node confirm its last update."""
        version = self.at(name).updates[-1].version
        self.do(NetworksApplied(self.sessions[name], version, frozenset(busy)))

    def wait(self, seconds, *, but=""):
        """Let time pass, in which the nodes are heard."""
        for _ in range(int(seconds * 2)):
            self.pass_time(0.5)
            for name in set(self.sessions) - {but}:
                self.heartbeat(name)

    def stop(self, task_id):
        """Want a task to stop, after all nodes have confirmed it."""
        for name in self.sessions:
            self.confirm(name)
        self.update(self.view.tasks.get(task_id), desired_state=SHUTDOWN)

    def fail_over(self):
        """Begin another leadership, without sessions."""
        self.sessions, self.readers, self.wake_at = {}, {}, None
        self.machine = DispatcherMachine(self.facts(), self.now, random.Random(2))
        self.do(TimerExpired(self.facts()))


@pytest.fixture
def cluster(monkeypatch):
    """The cluster, with the task t1 on n1."""
    monkeypatch.setattr(driver, "Reader", Reader)
    found = Cluster()
    found.run("t1", "n1")
    return found


def servers(cluster, name="n2"):
    """Return the addresses to which a node's proxy sends the route's requests, by task."""
    found = cluster.at(name).state.servers.get(("svc", 80), ())
    return {server.task_id: (server.address, server.port) for server in found}


def test_dispatcher_watches_all_rows_that_proxies_depend_on():
    """It names them itself, so that it need not load these modules."""
    assert {*table.KINDS, *certificates.KINDS} <= {*PROXY_KINDS, Service}


def test_server_has_the_number_of_its_target_and_keeps_it_with_another_leader(cluster):
    """A task's node knows of the target before the number is stored."""
    cluster.at("n3")
    cluster.run("t2", "n3")
    cluster.read("n3")
    (target,) = cluster.readers[cluster.sessions["n3"]].whole.proxy_access.targets
    assert (target.port, target.number) == (80, 0)

    (target,) = cluster.at("n3").whole.proxy_access.targets
    before = servers(cluster)
    assert before["t2"] == ("253.0.0.3", target.number)
    cluster.fail_over()
    cluster.connect("n2")
    assert servers(cluster) == before


def test_numbers_are_stored_again_after_a_failure(cluster):
    """No other change is needed for that."""
    cluster.store(is_refused=True)
    assert servers(cluster) == {}
    cluster.wait(1.5)
    assert list(servers(cluster)) == ["t1"]


def test_numbers_are_given_in_turn_and_go_with_their_node(cluster):
    """They wrap around, past those in use."""
    cluster.create(ProxyTargets("n3", numbers={"a:1": 1024, "b:1": 65_535}, last=65_534))
    cluster.change(lambda tx: targets.allocate_targets(tx, "n3", ["a:1", "c:1"]))
    assert cluster.view.table(ProxyTargets).get("n3").numbers == {"a:1": 1024, "c:1": 1025}
    cluster.change(lambda tx: tx.delete(Node, "n3"))
    cluster.store_all()
    assert "n3" not in cluster.view.table(ProxyTargets)


def test_keys_go_only_to_nodes_that_run_a_proxy(cluster):
    """A node without the label gets none; losing it ends the proxy."""
    row = ManagedCertificate(certificate_id("cluster", "a.test"), chain_pem="C", key_pem="SECRET")
    cluster.create(row)
    cluster.update(cluster.view.nodes.get("n2"), spec=NodeSpec())
    cluster.end("n2")
    cluster.connect("n2")
    assert cluster.at("n1").state.certificates["a.test"].key_pem == "SECRET"
    assert "SECRET" not in repr(cluster.at("n1").updates)
    assert not any(update.proxy for name in ("n2", "n3") for update in cluster.at(name).updates)
    assert [p.node_id for p in cluster.at("n3").whole.peers if p.is_proxy] == ["n1"]

    cluster.update(cluster.view.nodes.get("n1"), spec=NodeSpec())
    last = cluster.at("n1").updates[-1]
    assert (last.is_complete, last.proxy, len(last.proxy_access.targets)) == (True, None, 1)


def test_node_that_missed_the_end_of_the_proxy_is_told(cluster):
    """Also in a cluster without any network."""
    assert cluster.at("n1").state is not None
    cluster.end("n2")
    cluster.change(lambda tx: tx.delete(ProxySettings, "proxy"))
    cluster.connect("n2", status=ProxyStatus(is_running=True))
    for name in ("n1", "n2"):
        last = cluster.at(name).updates[-1]
        assert (last.is_complete, last.proxy, last.proxy_access) == (True, None, None)


def test_change_of_a_task_neither_reads_nor_sends_the_routes(cluster, monkeypatch):
    """Many routes come in several messages, once."""
    monkeypatch.setattr(proxy, "PART_BYTES", 10_000)
    before = cluster.at("n2").messages
    cluster.label(**{"swarm.route": ",".join(f"h{i}.test:80" for i in range(1000))})
    reader = cluster.at("n2")
    assert len(reader.state.routes) == 1000
    assert reader.messages - before > 10

    monkeypatch.delattr(proxies, "route_table")
    cluster.run("t2", "n3")
    last = cluster.at("n2").updates[-1].proxy
    assert (len(last.servers), last.routes, last.certificates) == (1, (), ())


def test_task_on_an_encrypted_network_has_an_address_on_the_encrypted_link(cluster):
    """Proxies need that link, and nodes without such tasks do not."""
    cluster.create(Network(id="net", spec=NetworkSpec(name="n", options={"encrypted": ""})))
    cluster.run("t2", "n1", networks=(NetworkAddresses("net", ("10.0.1.5/24",)),))
    assert servers(cluster)["t2"][0] == "253.1.0.1"
    needs = [cluster.at(name).whole.proxy_access.needs_encryption for name in NODES]
    assert needs == [True, True, False]


def test_task_waits_for_its_own_node_and_for_requests_in_flight(cluster):
    """Its target stays meanwhile."""
    cluster.stop("t1")
    assert servers(cluster) == {}
    cluster.confirm("n2")
    assert cluster.at("n1").tasks == {"t1": RUNNING}
    cluster.confirm("n1", "t1")
    cluster.wait(9)
    assert cluster.at("n1").tasks == {"t1": RUNNING}
    cluster.confirm("n1")
    assert cluster.at("n1").tasks == {"t1": SHUTDOWN}
    assert len(cluster.at("n1").whole.proxy_access.targets) == 1


@pytest.mark.parametrize(("has_peer", "delay"), [(False, 0), (True, 0), (False, 30)])
def test_last_task_is_signalled_at_once_if_its_successor_waits(cluster, has_peer, delay):
    """Its proxies then close its streams, also those of the next leader."""
    if has_peer:
        cluster.run("t2", "n2", slot=2)
    cluster.update(cluster.view.tasks.get("t1"), drain_seconds=delay)
    cluster.create(Task("next", service_id="svc", spec_version=1, desired_state=TaskState.READY))
    cluster.stop("t1")
    is_awaited = not has_peer and not delay
    assert cluster.at("n1").tasks["t1"] == (SHUTDOWN if is_awaited else RUNNING)
    assert cluster.at("n2").updates[-1].proxy.awaited == ({"t1"} if is_awaited else set())
    cluster.fail_over()
    cluster.connect("n1")
    assert cluster.at("n1").tasks["t1"] == (SHUTDOWN if is_awaited else RUNNING)


@pytest.mark.parametrize(("busy", "seconds"), [(None, 5), ("t1", 10)])
def test_task_does_not_wait_without_end(cluster, busy, seconds):
    """Neither for a confirmation nor for a request."""
    cluster.stop("t1")
    cluster.confirm("n1")
    if busy:
        cluster.confirm("n2", busy)
    cluster.wait(seconds - 1)
    assert cluster.at("n1").tasks == {"t1": RUNNING}
    cluster.wait(1)
    assert cluster.at("n1").tasks == {"t1": SHUTDOWN}


def test_task_waits_for_a_proxy_without_a_session_until_that_node_is_down(cluster):
    """Its HAProxy may still be serving."""
    cluster.stop("t1")
    cluster.end("n2")
    cluster.confirm("n1")
    assert cluster.at("n1").tasks == {"t1": RUNNING}
    cluster.wait(20)
    assert cluster.at("n1").tasks == {"t1": SHUTDOWN}


def test_task_waits_for_a_proxy_as_long_as_its_daemon_may_restart(cluster):
    """That proxy knows no other task."""
    cluster.open("n2", state=AgentState(departure=Departure.RESTART))
    cluster.stop("t1")
    cluster.end("n2")
    cluster.confirm("n1")
    for _ in range(int(RESTART_SECONDS) - 1):
        cluster.do(StandInReported("n2", frozenset()))
        cluster.wait(1)
    assert cluster.at("n1").tasks == {"t1": RUNNING}
    cluster.wait(20)
    assert cluster.at("n1").tasks == {"t1": SHUTDOWN}


def test_new_leader_resumes_the_drain(cluster):
    """The first message of the node's new session does not stop the task."""
    cluster.stop("t1")
    cluster.fail_over()
    cluster.connect("n1")
    cluster.confirm("n1")
    assert cluster.at("n1").tasks == {"t1": RUNNING}
    cluster.connect("n2")
    cluster.confirm("n2")
    assert cluster.at("n1").tasks == {"t1": SHUTDOWN}


@pytest.mark.parametrize("mode", PortMode)
def test_ports_of_the_proxy_and_of_services_exclude_each_other(cluster, mode):
    """UDP is free, for example for a program that serves HTTP/3."""
    port = PortConfig(protocol="tcp", target_port=80, published_port=443, publish_mode=mode)
    spec = EndpointSpec(ports=(port,))
    if mode is PortMode.HOST:
        # The proxy runs only on labelled nodes.
        assert allocate_ports(cluster.view, "new", spec) == (port,)
    else:
        with pytest.raises(PreconditionError, match="443/tcp is in use by the cluster's HTTPS"):
            allocate_ports(cluster.view, "new", spec)
    udp = (replace(port, protocol="udp"),)
    assert allocate_ports(cluster.view, "new", EndpointSpec(ports=udp)) == udp

    endpoint = ServiceEndpoint(ports=(replace(port, published_port=8443),))
    cluster.create(Service(id="old", spec=ServiceSpec(name="old"), endpoint=endpoint))
    with pytest.raises(PreconditionError, match=r"published by service old: .* --https-port"):
        check_proxy_ports(cluster.view, ProxySettings(https_port=8443))
