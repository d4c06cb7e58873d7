"""Which containers a connection may lead to."""

from proto.networking.examination import ProgramPort
from proto.networking.networks import OverlayNetwork, Subnet
from worker.network.tracing import CONTAINERS_MAX, containers_behind, listeners_in, network_of


def test_the_containers_behind_addresses():
    """Those of a service's address, or the address itself; of one IP version, and not too many."""
    services = {"10.0.1.2": ("10.0.1.10", "10.0.1.11"), "fd00::2": ("fd00::10",)}
    assert containers_behind(("10.0.1.2", "fd00::2"), services) == ("10.0.1.10", "10.0.1.11")
    assert containers_behind(("fd00::2",), services) == ("fd00::10",)
    assert containers_behind(("10.0.1.10", "10.0.1.10"), {}) == ("10.0.1.10",)
    assert containers_behind(("10.0.1.2",), {"10.0.1.2": ()}) == ()
    many = tuple(f"10.0.1.{number}" for number in range(3, 100))
    assert containers_behind(("10.0.1.2",), {"10.0.1.2": many}) == many[:CONTAINERS_MAX]


def test_where_programs_listen():
    """Connections and the name server's own port are left out."""
    head = "  sl  local_address rem_address   st tx_queue rx_queue\n"
    lines = [
        "   0: 00000000:0050 00000000:0000 0A 00000000:00000000",
        "   1: 0100007F:1F90 00000000:0000 0A 00000000:00000000",
        "   2: 0B00007F:EE8D 00000000:0000 0A 00000000:00000000",
        "   3: 0A01000A:0050 0B01000A:9C40 01 00000000:00000000",
    ]
    assert listeners_in(head + "\n".join(lines)) == [
        ProgramPort(80, "0.0.0.0"),
        ProgramPort(8080, "127.0.0.1"),
    ]
    lines = ["   0: 00000000000000000000000001000000:0051 00:0000 0A 00000000:00000000"]
    assert listeners_in(head + "\n".join(lines)) == [ProgramPort(81, "::1")]


def test_the_network_of_an_address():
    """The first one whose subnet has it."""
    app, back = (
        OverlayNetwork(id=name, name=name, vni=1, subnets=(Subnet(one), Subnet(other)))
        for name, one, other in (
            ("app", "10.0.1.0/24", "fd00:1::/64"),
            ("back", "10.0.2.0/24", "fd00:2::/64"),
        )
    )
    found = [network_of(one, (app, back)) for one in ("10.0.2.9", "fd00:1::9", "192.0.2.1")]
    assert found == [back, app, None]
