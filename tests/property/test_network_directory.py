"""What nodes are told of networks: whoever takes up the updates has the whole truth."""

from __future__ import annotations

import random
from unittest import mock

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from manager.dispatcher.networking import versioned_map as module
from manager.dispatcher.networking.networks import KnownNetworks, NetworkDirectory
from manager.store.tables import View
from manager.store.transaction import Transaction
from proto.ids import NetworkID, NodeID, ServiceID, TaskID
from proto.networking import networkchanges
from proto.networking.networkchanges import KnownNetworkState
from proto.networking.networks import NetworkUpdate
from proto.objects import (
    AttachedContainer,
    AttachmentRequest,
    Network,
    NetworkAddresses,
    NetworkAttachmentConfig,
    NetworkSpec,
    Node,
    NodeDescription,
    NodeState,
    NodeStatus,
    PortConfig,
    PortMode,
    Service,
    ServiceEndpoint,
    ServiceSpec,
    ServiceSpecVersion,
    SubnetConfig,
    Task,
    TaskSpec,
    TaskStatus,
    spec_version_id,
)
from proto.states import TaskState

replace = msgspec.structs.replace
NETWORKS = [NetworkID(f"net{number}") for number in range(3)]
NODES = [NodeID(f"node{number}") for number in range(4)]
STATES = (TaskState.ASSIGNED, TaskState.RUNNING, TaskState.SHUTDOWN)


class Replica:
    """A node that keeps what it is told."""

    def __init__(self, node_id):
        self.node_id = node_id
        self.known = KnownNetworks()
        self.parts = {}

    def follow(self, directory):
        """Take what there is to be told."""
        told = directory.update_for(self.node_id, self.known)
        if told is None:
            return
        self.apply(*told)

    def apply(self, update, known):
        """Take an update."""
        self.known = known
        if update.is_complete:
            self.parts.clear()
        gone = set(update.removed_networks)
        self.parts = {key: part for key, part in self.parts.items() if key[1] not in gone}
        removed = [
            *(("e", *key) for key in update.removed_endpoints),
            *(("s", *key) for key in update.removed_services),
            *(("p", "", key) for key in update.removed_peers),
            *(("m", *key) for key in update.removed_ports),
        ]
        for key in removed:
            self.parts.pop(key, None)
        for row in update.ports:
            self.parts["m", row.published_port, row.protocol] = row
        for row in update.networks:
            self.parts["n", row.id, ""] = row
        for row in update.endpoints:
            self.parts["e", row.network_id, row.id] = row
        for row in update.services:
            self.parts["s", row.network_id, row.id] = row
        for row in update.peers:
            self.parts["p", "", row.node_id] = row


def first_view():
    """Make a cluster with networks, nodes, and a service on each network."""
    tx = Transaction(View.empty(), 1.0)
    for number, network_id in enumerate(NETWORKS):
        subnet = SubnetConfig(subnet=f"10.0.{number}.0/24", gateway=f"10.0.{number}.1")
        tx.create(
            Network(id=network_id, spec=NetworkSpec(name=network_id), subnets=(subnet,), vni=number)
        )
    for number, node_id in enumerate(NODES):
        status = NodeStatus(state=NodeState.READY, addr=f"192.0.2.{number}")
        description = NodeDescription(addresses=(status.addr,))
        tx.create(Node(id=node_id, status=status, description=description))
    for network_id in NETWORKS:
        asked = NetworkAttachmentConfig(target=network_id, aliases=("alias",))
        spec = ServiceSpec(name=f"on-{network_id}", task=TaskSpec(networks=(asked,)))
        service_id = ServiceID(f"s-{network_id}")
        tx.create(Service(id=service_id, spec=spec, spec_version=1))
        row_id = spec_version_id(service_id, 1)
        tx.create(ServiceSpecVersion(id=row_id, service_id=service_id, spec_version=1, spec=spec))
    return tx.to_view()


def attachments(rng, node_id):
    """Return places of a node's stand-alone containers, and a refusal."""
    yield AttachedContainer(request=AttachmentRequest(id="no"), error="network x not found")
    for number, network_id in enumerate(NETWORKS):
        if rng.random() < 0.5:
            request = AttachmentRequest(
                id=f"a{number}",
                container_id=f"{node_id}-c{rng.randrange(2)}",
                names=rng.choice([("one",), ("one", "two")]),
            )
            address = f"10.0.{number}.{rng.randrange(2, 250)}/24"
            yield AttachedContainer(request=request, network_id=network_id, addresses=(address,))


def change(tx, rng):
    """Do something that clusters do."""
    kind = rng.random()
    network_id = rng.choice(NETWORKS)
    if kind < 0.4:
        address = f"10.0.{NETWORKS.index(network_id)}.{rng.randrange(2, 250)}"
        place = NetworkAddresses(network_id=network_id, addresses=(address,))
        tx.create(
            Task(
                id=TaskID(f"t{rng.getrandbits(40)}"),
                service_id=ServiceID(f"s-{network_id}"),
                spec_version=1,
                node_id=rng.choice(NODES),
                networks=(place,),
                status=TaskStatus(state=TaskState.ASSIGNED),
            )
        )
    elif kind < 0.8 and len(tx.tasks):
        task = rng.choice(sorted(tx.tasks, key=lambda row: row.id))
        state = rng.choice(STATES)
        if rng.random() < 0.3:
            tx.delete(Task, task.id)
        else:
            tx.update(replace(task, status=replace(task.status, state=state)))
    elif kind < 0.85:
        node = tx.nodes.get(rng.choice(NODES))
        tx.update(replace(node, attachments=tuple(attachments(rng, node.id))))
    elif kind < 0.93:
        node = tx.nodes.get(rng.choice(NODES))
        state = rng.choice((NodeState.READY, NodeState.DOWN))
        address = f"192.0.2.{rng.randrange(5)}"
        tx.update(replace(node, status=replace(node.status, state=state, addr=address)))
    else:
        service = tx.services.get(f"s-{network_id}")
        virtual = NetworkAddresses(network_id=network_id, addresses=(f"10.0.9.{rng.randrange(9)}",))
        number = 8000 + 10 * NETWORKS.index(network_id)  # no two services may have one port
        ports = tuple(
            PortConfig(published_port=number + more, target_port=80, publish_mode=mode)
            for more, mode in enumerate((PortMode.INGRESS, PortMode.INGRESS, PortMode.HOST))
            if rng.random() < 0.4
        )
        tx.update(replace(service, endpoint=ServiceEndpoint(virtual=(virtual,), ports=ports)))


@given(st.integers(0, 2**32), st.booleans())
def test_a_node_that_follows_knows_what_one_that_begins_is_told(seed, forgets):
    """Whatever changed, however late it asks, and though removals are forgotten."""
    rng = random.Random(seed)
    kept = module.CHANGES_KEPT_MIN
    module.CHANGES_KEPT_MIN = 0 if forgets else kept
    try:
        view = first_view()
        directory = NetworkDirectory(view)
        replicas = [Replica(node_id) for node_id in NODES]
        for _ in range(25):
            tx = Transaction(view, 2.0)
            for _ in range(rng.randrange(1, 4)):
                change(tx, rng)
            view = tx.to_view()
            directory.apply(view, tx.to_changes())
            for replica in replicas:
                if rng.random() < 0.5:
                    replica.follow(directory)
                    new = Replica(replica.node_id)
                    new.follow(directory)
                    assert replica.parts == new.parts
        fresh = NetworkDirectory(view)
        for replica in replicas:
            replica.follow(directory)
            other = Replica(replica.node_id)
            other.follow(fresh)
            assert replica.parts == other.parts
    finally:
        module.CHANGES_KEPT_MIN = kept


class ShortenedReplica(Replica):
    """A node that is sent shortened updates, and restores them."""

    def __init__(self, node_id):
        super().__init__(node_id)
        self.state = KnownNetworkState()
        self.digests = {}

    def reconnect(self):
        """Begin a session."""
        self.known, self.digests = KnownNetworks(), self.state.digests()

    def follow(self, directory):
        """Take what there is to be told, as it comes off the wire."""
        told = directory.update_for(self.node_id, self.known)
        if told is not None:
            digests, self.digests = self.digests, {}
            sent = msgspec.msgpack.encode(
                directory.shortened(told[0], self.known, told[1], digests)
            )
            self.apply(self.state.take(msgspec.msgpack.decode(sent, type=NetworkUpdate)), told[1])


@given(st.integers(0, 2**32), st.booleans())
def test_shortened_updates_say_the_same(seed, forgets):
    """Nodes move between two managers, which have read the changes in different batches."""
    rng = random.Random(seed)
    with (
        mock.patch.object(module, "CHANGES_KEPT_MIN", 0 if forgets else 1000),
        mock.patch.object(networkchanges, "ITEMS_MIN", 1),
        mock.patch.object(networkchanges, "BUCKETS", 3),
    ):
        view = first_view()
        directories, unread = (NetworkDirectory(view), NetworkDirectory(view)), ([], [])
        places = {ShortenedReplica(node_id): 0 for node_id in NODES}
        for _ in range(25):
            tx = Transaction(view, 2.0)
            change(tx, rng)
            view = tx.to_view()
            for changes in unread:
                changes.extend(tx.to_changes())
            manager = rng.randrange(2)
            directories[manager].apply(view, unread[manager])
            unread[manager].clear()
            for replica in rng.sample(list(places), 2):
                if places[replica] != manager:
                    places[replica] = manager
                    replica.reconnect()
                replica.follow(directories[manager])
                new = Replica(replica.node_id)
                new.follow(directories[manager])
                assert replica.parts == new.parts or not replica.known.version


@given(st.integers(0, 2**32))
def test_whoever_has_news_is_named(seed):
    """`apply` names each node that would be told something else than before."""
    rng = random.Random(seed)
    view = first_view()
    directory = NetworkDirectory(view)
    replicas = {node_id: Replica(node_id) for node_id in NODES}
    for replica in replicas.values():
        replica.follow(directory)
    for _ in range(20):
        tx = Transaction(view, 2.0)
        change(tx, rng)
        view = tx.to_view()
        named = directory.apply(view, tx.to_changes())
        for node_id, replica in replicas.items():
            before = dict(replica.parts)
            replica.follow(directory)
            assert node_id in named or replica.parts == before
