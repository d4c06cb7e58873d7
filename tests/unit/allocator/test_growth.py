"""When a full network gains a subnet, and which services fit on their networks."""

import pytest

from manager.allocator.addresses import AddressAllocator
from manager.allocator.growth import check_capacity, obstacle
from manager.allocator.networks import create_network
from manager.store.transaction import Transaction
from proto.errors import ResourceExhaustedError
from proto.ids import NetworkID, NodeID
from proto.levels import FEATURE_LEVEL
from proto.objects import (
    Cluster,
    EngineDescription,
    NetworkAttachmentConfig,
    NetworkSpec,
    Node,
    NodeDescription,
    ReplicatedMode,
    Service,
    ServiceSpec,
    SubnetConfig,
    TaskSpec,
)

from .test_networks import view_of


def cluster_with(*, subnet="", pool="10.9.0.0/24"):
    """Return a transaction with the network "app", whose /29 has five addresses."""
    cluster = Cluster(
        id="c", feature_level=FEATURE_LEVEL, default_address_pool=(pool,), subnet_size=29
    )
    engine = EngineDescription(feature_level=FEATURE_LEVEL)
    node = Node(id=NodeID("n"), description=NodeDescription(hostname="n", engine=engine))
    tx = Transaction(view_of(cluster, node), 1.0)
    chosen = (SubnetConfig(subnet=subnet),) if subnet else ()
    create_network(tx, NetworkID("app"), NetworkSpec(name="app", subnets=chosen))
    return tx


def spec(name, replicas):
    """Return a service on "app"."""
    task = TaskSpec(networks=(NetworkAttachmentConfig(target="app"),))
    return ServiceSpec(name=name, task=task, mode=ReplicatedMode(replicas=replicas))


def allocate(view, count):
    """Allocate addresses on "app"."""
    allocator, network = AddressAllocator(view), view.networks.get("app")
    return [allocator.allocate(network, f"owner{n}").addresses for n in range(count)]


def test_a_transaction_grows_the_network_as_often_as_needed():
    """Each owner still has one address."""
    tx = cluster_with()
    found = allocate(tx, 11)
    assert len(set(found)) == 11
    assert {len(addresses) for addresses in found} == {1}
    subnets = [config.subnet for config in tx.networks.get("app").subnets]
    assert subnets == ["10.9.0.0/29", "10.9.0.8/29", "10.9.0.16/29"]


@pytest.mark.parametrize(
    ("settings", "remedy"),
    [
        ({"subnet": "10.8.0.0/29"}, "larger --subnet"),
        ({"pool": "10.9.0.0/29"}, "pool has no free subnet"),
    ],
)
def test_networks_that_cannot_grow_say_why(settings, remedy):
    """To a task that has no address, and to a stack that would not fit."""
    tx = cluster_with(**settings)
    assert remedy in obstacle(tx, tx.networks.get("app"))
    check_capacity(tx, [spec("web", 4)])
    with pytest.raises(ResourceExhaustedError, match=f"has 5 IP addresses.* need 6.*{remedy}"):
        check_capacity(tx, [spec("web", 5)])
    with pytest.raises(ResourceExhaustedError, match=f"all 5 are used.*{remedy}"):
        allocate(tx, 6)


def test_capacity_counts_growth_up_to_the_end_of_the_pool():
    """Four subnets have twenty addresses."""
    tx = cluster_with(pool="10.9.0.0/27")
    check_capacity(tx, [spec("a", 9), spec("b", 9)])
    with pytest.raises(ResourceExhaustedError, match=r"has 20 IP addresses.* need 21"):
        check_capacity(tx, [spec("a", 9), spec("b", 10)])


def test_capacity_counts_services_that_stay_and_never_refuses_a_smaller_demand():
    """A service that is already too large can still be updated or scaled down."""
    tx = cluster_with(subnet="10.8.0.0/29")
    tx.create(Service(id="big", spec=spec("big", 9)))
    check_capacity(tx, [spec("big", 8)])
    check_capacity(tx, [spec("other", 4)], removed=["big"])
    with pytest.raises(ResourceExhaustedError, match="need 12"):
        check_capacity(tx, [spec("other", 1)])
