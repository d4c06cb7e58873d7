"""Ranges of ports are one entry in the routing mesh, unless a node would misread that."""

import pytest

from manager.allocator.ports import allocate_ports
from manager.dispatcher.mesh import MeshPorts
from proto.errors import PreconditionError
from proto.levels import PORT_RANGES_LEVEL
from proto.objects import (
    EndpointSpec,
    EngineDescription,
    Node,
    NodeDescription,
    PortConfig,
    Service,
    ServiceEndpoint,
    ServiceSpec,
)
from tests.unit.allocator.test_networks import view_of

PORTS = tuple(PortConfig(published_port=n, target_port=n) for n in (80, 81, *range(1000, 1100)))
WEB = Service(id="web", spec=ServiceSpec(name="web"), endpoint=ServiceEndpoint(ports=PORTS))


def node(level):
    """Return a node with a feature level."""
    return Node(id="n", description=NodeDescription(engine=EngineDescription(feature_level=level)))


def test_each_port_has_an_entry_while_a_node_of_an_earlier_version_is_there():
    """It would ignore the count, and publish only the first port."""
    view = view_of(WEB, node(PORT_RANGES_LEVEL))
    mesh = MeshPorts(view, 1, lambda: None)

    def counts():
        return {number: port.count for (number, _), port in mesh.ports.current.items()}

    assert counts() == {80: 1, 81: 1, 1000: 100}
    mesh.put_node(view, node(PORT_RANGES_LEVEL - 1))
    assert mesh.settle(2)
    assert counts() == {port.published_port: 1 for port in PORTS}
    mesh.put_node(view, node(PORT_RANGES_LEVEL))
    assert mesh.settle(3)
    assert counts() == {80: 1, 81: 1, 1000: 100}
    mesh.put_service(view, WEB, is_gone=True)
    assert mesh.settle(4)
    assert counts() == {}


@pytest.mark.parametrize("numbers", [[1050], range(1099, 1200)])
def test_ports_of_a_range_are_taken_for_other_services(numbers):
    """Although the index has only one key for the range."""
    wanted = EndpointSpec(ports=tuple(PortConfig(published_port=n, target_port=1) for n in numbers))
    with pytest.raises(PreconditionError, match="already in use by service 'web'"):
        allocate_ports(view_of(WEB), "other", wanted)
    assert allocate_ports(view_of(WEB), "web", wanted) == wanted.ports
