"""How many bytes a node of a wide cluster is sent."""

import msgspec

from manager.dispatcher.networking.networks import KnownNetworks, NetworkDirectory
from manager.store.transaction import Transaction
from proto.networking.networkchanges import KnownNetworkState
from proto.objects import (
    Node,
    NodeState,
    NodeStatus,
    PortConfig,
    Service,
    ServiceEndpoint,
    Task,
    TaskStatus,
)
from proto.states import TaskState
from tests.unit.dispatcher.test_networks import view_of

RUNNING = TaskState.RUNNING


def wide(count):
    """Return a state with a published service on so many nodes."""
    rows = [Service(id="web", endpoint=ServiceEndpoint(ports=(PortConfig("", "tcp", 80, 80),)))]
    for i in range(count):
        status = NodeStatus(state=NodeState.READY, addr=f"10.0.{i // 250}.{i % 250 + 1}")
        rows.append(Node(id=f"node{i}", status=status))
        running = {"desired_state": RUNNING, "status": TaskStatus(state=RUNNING)}
        rows.append(Task(id=f"t{i}", service_id="web", node_id=f"node{i}", **running))
    return view_of(*rows)


def sizes(count):
    """Return the bytes of the first update, of a lost node's change, and of resuming after it."""
    view = wide(count)
    directory, state, nothing = NetworkDirectory(view), KnownNetworkState(), KnownNetworks()
    first, known = directory.update_for("node0", nothing)
    state.take(first)
    tx = Transaction(view, 2.0)
    tx.delete(Task, "t7")
    tx.delete(Node, "node7")
    directory.apply(tx.to_view(), tx.to_changes())
    change, after = directory.update_for("node0", known)
    other = NetworkDirectory(tx.to_view())
    complete, resumed = other.update_for("node0", nothing)
    updates = (
        first,
        directory.shortened(change, known, after, {}),
        other.shortened(complete, nothing, resumed, state.digests()),
    )
    assert state.take(updates[2]).ports == complete.ports
    return [len(msgspec.msgpack.encode(update)) for update in updates]


def test_a_change_does_not_grow_with_the_cluster_and_resuming_costs_little():
    """The bytes for all nodes together thus grow linearly."""
    (_, small_change, _), (first, change, resuming) = sizes(200), sizes(2000)
    assert change == small_change
    assert resuming < first / 20
