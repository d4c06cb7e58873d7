"""The network of nodes' addresses on the routing mesh."""

from __future__ import annotations

from itertools import pairwise

from proto.networking.networks import mesh_network
from proto.objects import DATA_PATH_PORT


def test_each_data_path_port_has_a_network_of_its_own():
    """All are apart, whatever port a cluster may have."""
    ports = range(1024, 49152)
    networks = sorted(mesh_network(port) for port in ports)
    assert not any(one.overlaps(following) for one, following in pairwise(networks))
    assert str(mesh_network(DATA_PATH_PORT)) == "198.18.0.0/15"
