"""The address pools of a new cluster."""

import pytest

from engine.interfaces.backend import InitRequest
from node.host.addresses import InterfaceAddress
from node.host.machine import Machine
from node.managers.founding import new_cluster
from proto.networking.subnets import DEFAULT_ADDRESS_POOLS

FIRST, SECOND, THIRD, FOURTH = DEFAULT_ADDRESS_POOLS


def choose_pools(advertised, *addresses, given=()):
    """Return the pools of a cluster that a machine with these addresses creates."""
    machine = Machine(
        **dict.fromkeys(("id", "hostname", "kernel", "architecture", "operating_system"), "x"),
        cpus=1,
        memory_bytes=1,
        version="1",
        addresses=lambda: tuple(InterfaceAddress("eth0", address) for address in addresses),
    )
    request = InitRequest(default_addr_pool=given)
    return new_cluster(request, f"{advertised}:2377", machine, 4789).default_address_pool


@pytest.mark.parametrize(
    ("addresses", "pools"),
    [
        (["10.0.0.5"], DEFAULT_ADDRESS_POOLS),
        (["172.31.4.9"], DEFAULT_ADDRESS_POOLS),
        (["[2001:db8::1]", "2001:db8::1"], DEFAULT_ADDRESS_POOLS),
        (["10.128.0.2"], (FIRST, SECOND)),
        (["10.80.3.1"], (SECOND, THIRD, FOURTH)),
        (["203.0.113.7", "203.0.113.7", "10.48.0.5", "10.114.0.2"], (FIRST, THIRD, FOURTH)),
        (["10.80.0.1", "10.48.0.1", "10.200.0.1"], DEFAULT_ADDRESS_POOLS),
    ],
)
def test_default_pools_avoid_the_private_ranges_of_all_addresses(addresses, pools):
    """If none is clear, the allocator chooses among all."""
    assert choose_pools(*addresses) == pools


def test_given_pool_is_kept():
    """Also if the node is in it."""
    assert choose_pools("10.0.0.5", given=("10.0.0.0/16",)) == ("10.0.0.0/16",)
