"""Ranges of ports are one entry in the routing mesh, unless a node would misread that."""

import pytest

from manager.allocator.ports import allocate_ports
from manager.dispatcher.networking.mesh import MeshPorts
from proto.errors import PreconditionError
from proto.objects import (
    EndpointSpec,
    PortConfig,
    Service,
    ServiceEndpoint,
    ServiceSpec,
)
from tests.unit.allocator.test_networks import view_of

PORTS = tuple(PortConfig(published_port=n, target_port=n) for n in (80, 81, *range(1000, 1100)))
WEB = Service(id="web", spec=ServiceSpec(name="web"), endpoint=ServiceEndpoint(ports=PORTS))


def test_consecutive_ports_are_one_entry():
    """Two are too few for that."""
    view = view_of(WEB)
    mesh = MeshPorts(view, 1, lambda: None)

    def counts():
        return {number: port.count for (number, _), port in mesh.ports.current.items()}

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
