"""Which stand-alone containers get which places on the cluster's networks."""

from __future__ import annotations

import msgspec
import pytest

from manager.allocator.attachments import attach_containers
from manager.allocator.keeper import removable
from manager.dispatcher.networking.networks import KnownNetworks, NetworkDirectory
from manager.store.transaction import Transaction
from proto.ids import NetworkID, NodeID
from proto.objects import AttachmentRequest, Node

from .test_networks import network, view_of

NODE = Node(id=NodeID("n"))


def attachable(name, *subnets, **options):
    """Make a network that containers may join."""
    made = network(name, *subnets, **options)
    return msgspec.structs.replace(
        made, spec=msgspec.structs.replace(made.spec, is_attachable=True)
    )


def request(number, name="app", *addresses):
    """Make a container's request."""
    return AttachmentRequest(
        id=f"r{number}", container_id=f"c{number}", network=name, addresses=addresses
    )


def attached(view, *wanted):
    """Return a view in which the node has what it wants."""
    tx = Transaction(view, 1.0)
    attach_containers(tx, NodeID("n"), wanted)
    view = tx.to_view()
    view.check()
    return view, view.nodes.get("n").attachments


def test_each_container_has_an_address_of_its_own():
    """Others' too, and it keeps it whatever joins or leaves beside it."""
    view = view_of(attachable("app", "10.0.1.0/29", "fd00:1::/64"), NODE)
    view, found = attached(view, *map(request, range(5)))
    assert len({one.addresses[0] for one in found}) == 5
    assert all(len(one.addresses) == 2 for one in found)
    view, later = attached(view, *map(request, (1, 3, 6)))
    assert later[:2] == (found[1], found[3])
    assert later[2].addresses
    view, full = attached(view, *map(request, range(10, 16)))
    assert [bool(one.network_id) for one in full] == [True] * 3 + [False] * 3 or not full[
        -1
    ].addresses
    assert "has no free IP address" in full[-1].error


def test_a_container_keeps_the_address_that_it_has_said():
    """A manager that was put back to an older state learns it from the node."""
    view = view_of(attachable("app", "10.0.1.0/24"), NODE)
    view, found = attached(view, request(1, "app", "10.0.1.77"))
    assert found[0].addresses == ("10.0.1.77/24",)
    view, found = attached(view, *found[0:0], request(1, "app"), request(2, "app", "10.0.1.77"))
    assert found[0].addresses == ("10.0.1.77/24",)
    assert found[1].error == (
        "Address already in use: 10.0.1.77, by a standalone container on node n"
    )


@pytest.mark.parametrize(
    ("name", "address", "reason"),
    [
        ("closed", "", "--attachable"),
        ("nothing", "", "network nothing not found"),
        ("host", "", "cannot join network host"),
        ("app", "10.0.2.1", "is not in the subnet 10.0.1.0/24"),
        ("app", "10.0.1.1", "already in use"),
        ("app", "x", "invalid IP address: x"),
        ("gone", "", "network gone not found"),
    ],
)
def test_a_refusal_says_why(name, address, reason):
    """And the others get their places."""
    view = view_of(
        attachable("app", "10.0.1.0/24"),
        network("closed", "10.0.3.0/24"),
        attachable("gone", "10.0.4.0/24", removed_at=1.0),
        NODE,
    )
    addresses = (address,) if address else ()
    view, found = attached(view, request(1, name, *addresses), request(2))
    assert reason in found[0].error
    assert found[0].network_id == ""
    assert found[1].addresses


def test_a_removed_network_stays_until_its_containers_have_left():
    """Its addresses and its VNI are not given to others before."""
    gone = attachable("gone", "10.0.4.0/24")
    view, _ = attached(view_of(gone, NODE), request(1, "gone"))
    tx = Transaction(view, 2.0)
    tx.update(msgspec.structs.replace(view.networks.get("gone"), removed_at=1.0))
    view = tx.to_view()
    assert removable(view) == []
    view, _ = attached(view)
    assert [one.id for one in removable(view)] == [NetworkID("gone")]


def test_a_mac_address_belongs_to_one_container():
    """Those that follow from IP addresses belong to whoever has these."""
    view = view_of(attachable("app", "10.0.1.0/24"), NODE)
    chosen, mine = "02:42:ac:11:65:43", "02:42:0a:00:01:09"

    def asking(number, mac, *addresses):
        return msgspec.structs.replace(request(number, "app", *addresses), mac=mac)

    wanted = [asking(1, chosen), asking(2, chosen), asking(3, mine), asking(4, mine, "10.0.1.9")]
    view, found = attached(view, *wanted)
    assert [bool(one.network_id) for one in found] == [True, False, False, True]
    assert "is in use on network app" in found[1].error
    assert "belongs to address 10.0.1.9" in found[2].error
    directory = NetworkDirectory(view)
    told, _ = directory.update_for(NodeID("n"), KnownNetworks())
    assert sorted(one.mac for one in told.endpoints) == [mine, chosen]
    view, later = attached(view, asking(1, mine), asking(5, chosen))
    assert later[0].request.mac == chosen
    assert "is in use" in later[1].error
