"""A node joins only if its containers can reach those of the others."""

import pytest

from manager.authority.families import check_family
from manager.doctor.cluster import check_families
from proto.errors import InvalidError
from proto.objects import EngineDescription, Node, NodeDescription, NodeRole, NodeSpec, NodeStatus

V4, V6 = "192.0.2.1", "2001:db8::1"
MANAGER, WORKER = NodeRole.MANAGER, NodeRole.WORKER


def create_manager(address, data_path="", name="m1"):
    """Return a manager that has described itself."""
    engine = EngineDescription(version="1")
    description = NodeDescription(hostname=name, engine=engine, data_path_address=data_path)
    status = NodeStatus(addr=address)
    return Node(id=name, spec=NodeSpec(), role=MANAGER, description=description, status=status)


@pytest.mark.parametrize(
    ("manager", "accepted", "rejected", "remedy"),
    [
        ((V6,), (WORKER, V4, ""), (WORKER, V6, V4), "--data-path-addr and an IPv6"),
        ((V4,), (MANAGER, V4, ""), (MANAGER, V6, ""), "--advertise-addr and an IPv4"),
        ((V4, V6), (WORKER, V4, V6), (WORKER, V6, ""), "--data-path-addr and an IPv6"),
    ],
)
def test_other_family_is_rejected(manager, accepted, rejected, remedy):
    """Without a data path address, a worker uses the family of the managers."""
    nodes = [create_manager(*manager)]
    check_family(nodes, *accepted)
    with pytest.raises(InvalidError, match=remedy):
        check_family(nodes, *rejected)


def test_doctor_names_the_minority():
    """An earlier version admitted such nodes."""
    nodes = [create_manager(V6), create_manager(V6, name="m2"), create_manager(V6, V4, "m3")]
    assert list(check_families(nodes[:2])) == []
    assert [(check.grade, check.nodes) for check in check_families(nodes)] == [("failure", ("m3",))]
