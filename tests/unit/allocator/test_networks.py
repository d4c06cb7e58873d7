"""Subnets, VXLAN identifiers and addresses, as functions of a view."""

from __future__ import annotations

import ipaddress

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from manager.allocator.addresses import AddressAllocator
from manager.allocator.collisions import TaskCollisions, with_collisions
from manager.allocator.keeper import missing_mesh_addresses
from manager.allocator.subnets import (
    VNI_MIN,
    allocate_subnets,
    allocate_vni,
    is_waiting_for_removal,
    parse_subnet,
)
from manager.store.tables import TABLES, TableView, View
from proto.errors import ConflictError, InvalidError, ResourceExhaustedError
from proto.ids import ClusterID, NetworkID, NodeID, ServiceID, TaskID
from proto.networking.networks import mesh_network
from proto.objects import (
    Cluster,
    Network,
    NetworkAddresses,
    NetworkSpec,
    Node,
    NodeDescription,
    NodeState,
    NodeStatus,
    Service,
    ServiceEndpoint,
    SubnetConfig,
    Task,
    TaskStatus,
)
from proto.states import TaskState

CLUSTER = Cluster(id=ClusterID("c"), default_address_pool=("10.0.0.0/8",), subnet_size=24)
FULL_CLUSTER = Cluster(id=ClusterID("c"), default_address_pool=("10.0.1.0/29",), subnet_size=29)


def view_of(*rows):
    """Build a view of these rows."""
    rows = rows if any(type(row) is Cluster for row in rows) else (*rows, FULL_CLUSTER)
    tables = [
        TableView.load(spec, {row.id: row for row in rows if type(row) is spec.kind})
        for spec in TABLES
    ]
    return View(1, tuple(tables))


def configured(text):
    """Make a subnet with its gateway."""
    return SubnetConfig(subnet=text, gateway=str(ipaddress.ip_network(text)[1]))


def network(name, *subnets, vni=VNI_MIN, removed_at=0.0):
    """Make a network that exists."""
    return Network(
        id=NetworkID(name),
        spec=NetworkSpec(name=name),
        subnets=tuple(
            SubnetConfig(subnet=text, gateway=str(ipaddress.ip_network(text)[1]))
            for text in subnets
        ),
        vni=vni,
        removed_at=removed_at,
    )


def subnets(view, cluster=CLUSTER, **spec):
    """Return what a network gets."""
    spec.setdefault("name", "new")
    return [(c.subnet, c.gateway) for c in allocate_subnets(view, cluster, NetworkSpec(**spec))]


def test_open_subnets_are_the_lowest_free_part_of_the_pool():
    """What other networks have, larger or smaller, is left out; one being removed counts."""
    assert subnets(view_of()) == [("10.0.0.0/24", "10.0.0.1")]
    taken = (network("a", "10.0.0.0/24"), network("b", "10.0.1.128/25", removed_at=5.0))
    assert subnets(view_of(*taken)) == [("10.0.2.0/24", "10.0.2.1")]
    wide = (network("a", "10.0.0.0/15"),)
    assert subnets(view_of(*wide)) == [("10.2.0.0/24", "10.2.0.1")]


def test_the_network_between_the_nodes_is_left_out():
    """A node's address is in no subnet that is chosen or named."""
    view = view_of(Node(id=NodeID("n"), status=NodeStatus(addr="10.0.0.7")))
    assert subnets(view) == [("10.0.1.0/24", "10.0.1.1")]
    with pytest.raises(ConflictError, match=r"overlaps with 10\.0\.0\.7/32 of node n"):
        subnets(view, subnets=(SubnetConfig(subnet="10.0.0.0/24"),))


def test_what_nodes_have_routes_to_is_avoided():
    """By all that managers choose, as long as the pool has anything else."""
    there = NodeDescription(hostname="w1", occupied=("10.0.0.0/23", "172.18.0.0/16"))
    view = view_of(Node(id=NodeID("n"), description=there))
    assert subnets(view) == [("10.0.2.0/24", "10.0.2.1")]
    named = (SubnetConfig(subnet="10.0.1.0/24"),)
    assert subnets(view, subnets=named) == [("10.0.1.0/24", "10.0.1.1")]
    everywhere = Node(id=NodeID("n"), description=NodeDescription(occupied=("10.0.0.0/8",)))
    assert subnets(view_of(everywhere)) == [("10.0.0.0/24", "10.0.0.1")]


def test_a_pool_in_the_private_range_of_a_node_is_used_last():
    """The node may have joined after the pools were chosen."""
    pools = ("10.80.0.0/12", "10.48.0.0/24")
    cluster = msgspec.structs.replace(CLUSTER, default_address_pool=pools)
    node = Node(id=NodeID("n"), description=NodeDescription(addresses=("10.80.7.5", "fd00::1")))
    assert subnets(view_of(), cluster)[0][0] == "10.80.0.0/24"
    assert subnets(view_of(node), cluster)[0][0] == "10.48.0.0/24"
    assert subnets(view_of(node, network("a", pools[1])), cluster)[0][0] == "10.80.0.0/24"


def test_a_network_that_collides_with_a_node_is_named():
    """In the node's status and in those of its tasks that run."""
    there = NodeDescription(hostname="w1", occupied=("10.0.0.0/16",))
    node = Node(id=NodeID("n"), description=there, status=NodeStatus(message="slow disk"))
    networks = [network("app", "10.0.5.0/24"), network("far", "10.9.0.0/24")]
    message = with_collisions(node, networks).status.message
    assert message.startswith("slow disk; network app (10.0.5.0/24) overlaps with 10.0.0.0/16")
    assert "far" not in message

    places = tuple(NetworkAddresses(network_id=one.id) for one in networks)
    task = Task(id=TaskID("t"), service_id=ServiceID("s"), node_id=node.id, networks=places)
    states = (TaskState.RUNNING, TaskState.SHUTDOWN)
    running, ended = (
        msgspec.structs.replace(task, status=TaskStatus(state=state)) for state in states
    )
    collisions = TaskCollisions([node], networks)
    assert collisions.shown(running).status.message.startswith("network app (10.0.5.0/24)")
    assert collisions.shown(ended) == ended


def test_a_named_subnet_is_taken_or_refused():
    """With the gateway that was named, or the first address; what has it is named."""
    config = SubnetConfig(subnet="10.9.0.0/24", gateway="10.9.0.254")
    assert subnets(view_of(), subnets=(config,)) == [("10.9.0.0/24", "10.9.0.254")]
    with pytest.raises(ConflictError, match="of network old"):
        subnets(view_of(network("old", "10.9.0.0/16")), subnets=(config,))
    with pytest.raises(ConflictError, match=r"overlaps with 198.18.0.0/15 of the routing mesh"):
        subnets(view_of(), subnets=(SubnetConfig(subnet="198.19.0.0/24"),))
    for gateway in ("10.9.0.0", "10.9.0.255"):
        with pytest.raises(InvalidError, match="is not a host address"):
            subnets(view_of(), subnets=(SubnetConfig(subnet="10.9.0.0/24", gateway=gateway),))


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("10.1.2.3/24", "did you mean 10.1.2.0/24"),
        ("10.1.2.0", "did you mean 10.1.2.0/32"),
        ("10.1.2.0/31", "too small"),
        ("fd00::/127", "too small"),
        ("ten", "use CIDR notation"),
        ("127.9.0.0/16", "127.0.0.0/8 is the loopback range"),
        ("0.0.0.0/0", "cannot be used"),
        ("ff05::/64", "is the multicast range"),
    ],
)
def test_bad_subnets_are_refused_with_the_remedy(text, said):
    """What a person mistypes."""
    with pytest.raises(InvalidError, match=said):
        parse_subnet(text)


@pytest.mark.parametrize(
    ("rows", "subnet", "is_waiting"),
    [
        ([network("old", "10.1.0.0/24", removed_at=1.0)], "10.1.0.0/16", True),
        ([network("old", "10.1.0.0/24")], "10.1.0.0/16", False),
        ([network("old", "10.1.0.0/24", removed_at=1.0)], "10.2.0.0/16", False),
        (
            [network("old", "10.1.0.0/24", removed_at=1.0), network("new", "10.1.1.0/24")],
            *("10.1.0.0/16", False),
        ),
        ([network("old", "10.0.0.0/8", removed_at=1.0)], "", True),
        ([network("old", "10.0.0.0/8")], "", False),
    ],
)
def test_a_network_may_wait_for_removed_ones(rows, subnet, is_waiting):
    """Only if nothing else is in its way: whatever stays in use is refused at once."""
    spec = NetworkSpec(name="app", subnets=(SubnetConfig(subnet=subnet),))
    assert is_waiting_for_removal(view_of(*rows), CLUSTER, spec) is is_waiting


def test_a_network_waits_for_no_node_that_is_down():
    """Nobody knows when it comes back; the reason names it."""
    old = network("old", "10.1.0.0/24", removed_at=1.0)
    task = Task(
        id=TaskID("t"),
        node_id=NodeID("n"),
        status=TaskStatus(state=TaskState.RUNNING),
        networks=(NetworkAddresses(network_id=old.id, addresses=("10.1.0.9/24",)),),
    )
    spec = NetworkSpec(name="app", subnets=(SubnetConfig(subnet="10.1.0.0/24"),))
    for state, is_waiting, reason in (
        (NodeState.READY, True, "which nodes are still removing"),
        (NodeState.DOWN, False, "still on w1, which is down: remove the node if it does not come"),
    ):
        node = Node(
            id=NodeID("n"),
            description=NodeDescription(hostname="w1"),
            status=NodeStatus(state=state),
        )
        view = view_of(old, task, node)
        assert is_waiting_for_removal(view, CLUSTER, spec) is is_waiting
        with pytest.raises(ConflictError, match=reason):
            allocate_subnets(view, CLUSTER, spec)


def test_dual_stack_gets_a_local_prefix():
    """It is the cluster's own, so two clusters do not meet; and differs for each network."""
    view = view_of()
    (four, six) = subnets(view, has_ipv6=True)
    assert four[0] == "10.0.0.0/24"
    assert ipaddress.ip_network(six[0]).subnet_of(ipaddress.ip_network("fd00::/8"))
    assert six != subnets(view, name="other", has_ipv6=True)[1]
    assert len(subnets(view, has_ipv6=True, has_ipv4=False)) == 1


def test_a_full_pool_is_said():
    """With what can be done."""
    small = Cluster(id=ClusterID("c"), default_address_pool=("10.0.0.0/24",), subnet_size=25)
    rows = (network("a", "10.0.0.0/25"), network("b", "10.0.0.128/25"))
    with pytest.raises(ResourceExhaustedError, match="no free /25 left"):
        subnets(view_of(*rows), small)


def test_identifiers_are_not_shared():
    """One that is being removed has its own still."""
    assert allocate_vni(view_of()) == VNI_MIN
    rows = (network("a", vni=VNI_MIN), network("b", vni=VNI_MIN + 1, removed_at=1.0))
    assert allocate_vni(view_of(*rows)) == VNI_MIN + 2


def test_a_small_network_fills_and_empties():
    """A /29 has five addresses for tasks and services; the sixth is told who has them."""
    small = network("app", "10.0.5.0/29")
    vip = NetworkAddresses(network_id=small.id, addresses=("10.0.5.2/29",))
    service = Service(id=ServiceID("s"), endpoint=ServiceEndpoint(virtual=(vip,)))
    allocator = AddressAllocator(view_of(small, service))
    given = [allocator.allocate(small, f"t{number}") for number in range(4)]
    assert {one.addresses[0] for one in given} == {f"10.0.5.{last}/29" for last in (3, 4, 5, 6)}
    with pytest.raises(ResourceExhaustedError, match="all 5 are used"):
        allocator.allocate(small, "t5")

    def tasks(state):
        return [
            Task(id=TaskID(f"t{n}"), networks=(one,), status=TaskStatus(state=state))
            for n, one in enumerate(given)
        ]

    with pytest.raises(ResourceExhaustedError, match="by 4 tasks and 1 service "):
        AddressAllocator(view_of(small, service, *tasks(TaskState.RUNNING))).allocate(small, "t5")
    ended = view_of(small, service, *tasks(TaskState.SHUTDOWN))
    assert AddressAllocator(ended).allocate(small, "t5").addresses


@given(st.lists(st.text(max_size=5), unique=True, max_size=13), st.integers(0, 3))
def test_no_address_is_given_twice_or_outside_the_range(owners, reserved):
    """Whoever asks in whatever order; neither the gateway nor a reserved address is given."""
    config = SubnetConfig(
        subnet="10.0.0.0/24",
        ip_range="10.0.0.16/28",
        gateway="10.0.0.17",
        reserved={str(number): f"10.0.0.{18 + number}" for number in range(reserved)},
    )
    one = Network(id=NetworkID("n"), spec=NetworkSpec(name="n"), subnets=(config,))
    allocator = AddressAllocator(view_of(one))
    found = [allocator.allocate(one, owner).addresses[0] for owner in owners[: 15 - reserved]]
    assert len(set(found)) == len(found)
    kept = {"10.0.0.17", *config.reserved.values()}
    bare = {address.removesuffix("/24") for address in found}
    assert bare <= {f"10.0.0.{last}" for last in range(16, 32)} - kept


def test_nodes_get_mesh_addresses_of_the_clusters_network():
    """The lowest free ones; a node keeps its own, unless the cluster has another port now."""
    nodes = [
        Node(id=NodeID(name), status=NodeStatus(), mesh_address=address)
        for name, address in (("a", ""), ("b", "198.18.0.1"), ("c", ""))
    ]
    assert missing_mesh_addresses(view_of(CLUSTER, *nodes)) == [
        ("a", "198.18.0.2"),
        ("c", "198.18.0.3"),
    ]
    moved = msgspec.structs.replace(CLUSTER, data_path_port=7789)
    first = mesh_network(7789)[1]
    assert missing_mesh_addresses(view_of(moved, *nodes)) == [
        (name, str(first + number)) for number, name in enumerate("abc")
    ]
