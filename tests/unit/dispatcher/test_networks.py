"""What managers know of networks, when several changes come together."""

import msgspec

from manager.dispatcher.networking.networks import KnownNetworks, NetworkDirectory
from manager.store import Deleted, Updated
from manager.store.tables import View
from manager.store.transaction import Transaction
from proto.objects import (
    Network,
    NetworkAddresses,
    Node,
    NodeStatus,
    ServiceSpec,
    ServiceSpecVersion,
    Task,
    TaskStatus,
)
from proto.states import TaskState

PLACES = (NetworkAddresses(network_id="net", addresses=("10.0.1.5/24",)),)
RUNNING = Task(
    id="t",
    service_id="svc",
    spec_version=1,
    node_id="n1",
    networks=PLACES,
    status=TaskStatus(state=TaskState.RUNNING),
    desired_state=TaskState.RUNNING,
)
ENDED = msgspec.structs.replace(RUNNING, status=TaskStatus(state=TaskState.SHUTDOWN))


def view_of(*rows):
    """Make a state with a node, a spec and these rows."""
    tx = Transaction(View.empty(), 1.0)
    tx.create(Node(id="n1", status=NodeStatus(addr="192.0.2.1")))
    spec = ServiceSpec(name="web")
    tx.create(ServiceSpecVersion(id="svc.1", service_id="svc", spec_version=1, spec=spec))
    for row in rows:
        tx.create(row)
    return tx.to_view()


def test_a_network_is_removed_together_with_its_last_task():
    """The task's node is told, and nothing is left of the network, whatever comes later."""
    network = Network(id="net")
    directory = NetworkDirectory(view_of(network, RUNNING))
    assert directory.nodes_routing_to(RUNNING) == {"n1"}

    together = (Updated(old=RUNNING, new=ENDED), Deleted(old=network))
    assert directory.apply(view_of(ENDED), together) == {"n1"}
    directory.apply(view_of(), (Deleted(old=ENDED),))
    assert directory._contents == {}


def test_nodes_share_what_is_kept_about_their_peers():
    """A copy for each would grow with the square of their number."""
    other = msgspec.structs.replace(RUNNING, id="u", node_id="n2")
    node = Node(id="n2", status=NodeStatus(addr="192.0.2.2"))
    directory = NetworkDirectory(view_of(Network(id="net"), node, RUNNING, other))
    first, second = (directory.update_for(one, KnownNetworks())[1] for one in ("n1", "n2"))
    assert len(first.peers) == 2
    assert first.peers is second.peers
