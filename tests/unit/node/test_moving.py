"""Which addresses a node takes when its machine or its operator changes them."""

import msgspec
import pytest

from engine.interfaces.backend import InitRequest, RejoinRequest
from node.host.addresses import InterfaceAddress
from node.statemachine.moving import change_addresses, find_lost, locate
from node.stored.identity import Identity
from proto.errors import InvalidError

# As an earlier release has stored it.
STORED = msgspec.json.decode(
    b"""{"node_id": "n1", "cluster_id": "c1", "role": "manager", "is_own_address": true,
    "advertise_addr": "10.0.0.5:2377", "listen_addr": "0.0.0.0:2377"}""",
    type=Identity,
)
PUBLIC = "eth0=192.0.2.5"
BOTH = f"{PUBLIC} wg0=10.0.0.5"


def machine(text):
    """Read words of the form INTERFACE=ADDRESS."""
    return [InterfaceAddress(*word.split("=")) for word in text.split()]


def follow(identity, *machines, default=""):
    """Let the node see these machines in turn."""
    for text in machines:
        identity = locate(identity, machine(text), default)
    return identity


@pytest.mark.parametrize(
    ("machines", "expected"),
    [
        ((PUBLIC,), "10.0.0.5"),
        ((BOTH, ""), "10.0.0.5"),
        ((BOTH, PUBLIC), "10.0.0.5"),
        ((BOTH, "eth0=192.0.2.6"), "10.0.0.5"),
        ((BOTH, f"{PUBLIC} wg0=fd00::5"), "10.0.0.5"),
        ((BOTH, f"{PUBLIC} wg0=10.0.0.6 wg0=10.0.0.7"), "10.0.0.5"),
        ((f"{PUBLIC} eth0=10.0.0.5", PUBLIC), "10.0.0.5"),
        ((BOTH, PUBLIC, f"{PUBLIC} wg0=10.0.0.6"), "10.0.0.6"),
        ((BOTH, f"{BOTH} wg0=10.0.0.6", "wg0=10.0.0.6"), "10.0.0.6"),
        ((BOTH, "wg0=10.0.0.6", "wg0=10.0.0.7"), "10.0.0.7"),
        ((BOTH, "wg0=10.0.0.6", "wg0=10.0.0.6 wg0=10.0.0.5"), "10.0.0.5"),
    ],
)
def test_addresses_follow_only_their_interface(machines, expected):
    """The advertised address and that of the data path have the same rule."""
    found = follow(msgspec.structs.replace(STORED, data_path_addr="10.0.0.5"), *machines)
    assert (found.advertise_addr, found.data_path_addr) == (f"{expected}:2377", expected)
    assert find_lost(found, machine(machines[-1])) == ("" if expected in machines[-1] else expected)


def test_forwarded_address_is_never_lost():
    """The machine cannot know what its provider forwards."""
    behind_nat = msgspec.structs.replace(STORED, is_own_address=False)
    assert follow(behind_nat, PUBLIC, "eth0=192.0.2.6", default="eth0") == behind_nat
    assert not find_lost(behind_nat, machine(PUBLIC))


def test_default_address_replaces_a_lost_one_only_if_it_is_newer():
    """A setting that the operator had overridden is no order to leave a VPN."""
    assert follow(STORED, BOTH, PUBLIC, default="eth0").advertise_addr == "10.0.0.5:2377"
    anchored = follow(STORED, BOTH)
    assert follow(anchored, BOTH, default="eth0") == anchored
    assert follow(anchored, PUBLIC, BOTH, default="eth0").advertise_addr == "192.0.2.5:2377"


def test_listen_address_moves_along():
    """Its port stays."""
    listening = msgspec.structs.replace(STORED, listen_addr="10.0.0.5:99")
    assert follow(listening, BOTH, "wg0=10.0.0.6").listen_addr == "10.0.0.6:99"


@pytest.mark.parametrize(("kind", "host"), [(InitRequest, "10.0.0.5"), (RejoinRequest, "0.0.0.0")])
def test_default_listen_address_of_init_changes_nothing(kind, host):
    """Its clients always send one."""
    listening = msgspec.structs.replace(STORED, listen_addr="10.0.0.5:2377")
    found = change_addresses(listening, kind(listen_addr="0.0.0.0:2377"), machine(BOTH))
    assert found.listen_addr == f"{host}:2377"


@pytest.mark.parametrize(
    ("given", "advertise", "listen", "data_path"),
    [
        ({"advertise_addr": "eth0"}, "192.0.2.5:2377", "0.0.0.0:2377", "192.0.2.5"),
        ({"advertise_addr": "203.0.113.1:99"}, "203.0.113.1:99", "0.0.0.0:2377", "203.0.113.1"),
        ({"listen_addr": "192.0.2.5:99"}, "192.0.2.5:99", "192.0.2.5:99", ""),
        ({"listen_addr": "0.0.0.0:99"}, "10.0.0.5:99", "0.0.0.0:99", ""),
        ({"data_path_addr": "eth0"}, "10.0.0.5:2377", "0.0.0.0:2377", "192.0.2.5"),
    ],
)
def test_operator_changes_what_is_given_for_good(given, advertise, listen, data_path):
    """The former address does not come back, although the machine still has it."""
    changed = change_addresses(follow(STORED, BOTH), RejoinRequest(**given), machine(BOTH))
    found = follow(changed, BOTH)
    assert (found.advertise_addr, found.listen_addr) == (advertise, listen)
    assert found.chosen_data_path == data_path
    assert found.is_own_address is not advertise.startswith("203.")


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"listen_addr": "10.0.0.99"}, "does not have that address"),
        ({"listen_addr": "127.0.0.1"}, "cannot reach 127.0.0.1"),
        ({"advertise_addr": "127.0.0.1"}, "cannot reach 127.0.0.1"),
        ({"data_path_addr": "127.0.0.1"}, "cannot reach 127.0.0.1"),
        ({"advertise_addr": "fd00::3"}, "uses IPv4"),
        ({"data_path_addr": "fd00::3"}, "uses IPv4"),
    ],
)
def test_address_that_would_cut_the_node_off_is_refused(given, message):
    """Nothing is stored then."""
    with pytest.raises(InvalidError, match=message):
        change_addresses(STORED, RejoinRequest(**given), machine(BOTH))
