"""MAC addresses that users choose for their containers."""

from __future__ import annotations

import msgspec
import pytest

from proto.errors import ConflictError, InvalidError
from proto.ids import NetworkID
from proto.networking.macs import parse_mac
from proto.objects import HostSettings, NetworkSpec, StandaloneSpec, SubnetConfig
from worker.network.addressing import (
    PlaceRequest,
    main_mac,
    new_network,
    place_requests,
    placed,
    with_main_mac,
)

MAC = "02:42:ac:11:65:43"


@pytest.mark.parametrize("text", [MAC, "02-42-AC-11-65-43", "0242.ac11.6543"])
def test_the_usual_forms_are_read(text: str) -> None:
    """As Docker's clients and switches write them."""
    assert parse_mac(text) == MAC


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("02:42:ac:11:65", "not a valid mac address"),
        ("02:42:ac-11-65-43", "not a valid mac address"),
        ("0242ac116543", "not a valid mac address"),
        ("02:42:ac:11:65:4g", "not a valid mac address"),
        ("01:00:5e:00:00:01", "multicast"),
        ("ff:ff:ff:ff:ff:ff", "multicast"),
        ("00:00:00:00:00:00", "is not a usable MAC address"),
    ],
)
def test_addresses_that_no_container_can_have(text: str, reason: str) -> None:
    """They are refused when the container is created."""
    with pytest.raises(InvalidError, match=reason):
        place_requests(StandaloneSpec(endpoints={"bridge": {"MacAddress": text}}))


def test_one_for_the_whole_container_is_that_on_its_first_network() -> None:
    """Older clients write it there; newer ones may write both, if they agree."""
    spec = with_main_mac(StandaloneSpec(mac_address=MAC))
    assert (main_mac(spec), spec.mac_address) == (MAC, "")
    front = HostSettings(network_mode="front")
    aliases = {"front": {"Aliases": ["www"]}, "back": {}}
    spec = with_main_mac(StandaloneSpec(mac_address=MAC, host=front, endpoints=aliases))
    assert place_requests(spec) == (PlaceRequest("front", ("www",), mac=MAC), PlaceRequest("back"))
    other = {"front": {"MacAddress": "02:42:ac:11:65:44"}}
    with pytest.raises(InvalidError, match="must match the endpoint-specific"):
        with_main_mac(StandaloneSpec(mac_address=MAC, host=front, endpoints=other))
    with pytest.raises(InvalidError, match="conflicting options"):
        with_main_mac(StandaloneSpec(mac_address=MAC, host=HostSettings(network_mode="host")))


def test_nobody_gets_the_address_of_another() -> None:
    """Neither by choice nor by chance, when one follows from an IP address that is free."""
    spec = NetworkSpec(name="net", driver="bridge", subnets=(SubnetConfig(subnet="10.0.0.0/29"),))
    network = new_network(spec, NetworkID("net"), (), (), now=1.0)
    first = placed(network, PlaceRequest("net", mac="02:42:0a:00:00:03"), (), frozenset())
    assert first.link_address == first.mac == "02:42:0a:00:00:03"
    taken, macs = frozenset({"10.0.0.2"}), frozenset({first.mac})
    second = placed(network, PlaceRequest("net"), (), taken, macs)
    assert (second.addresses, second.mac) == (("10.0.0.3/29",), "06:42:0a:00:00:03")
    third = placed(network, PlaceRequest("net", address="10.0.0.4"), (), taken, macs)
    assert (third.mac, third.link_address) == ("", "02:42:0a:00:00:04")
    with pytest.raises(ConflictError, match="in use on network net"):
        placed(network, PlaceRequest("net", mac=first.mac), (), taken, macs)
    spec = msgspec.structs.replace(spec, driver="ipvlan", options={"parent": "eth0"})
    network = new_network(spec, NetworkID("net"), (), (), now=1.0)
    with pytest.raises(InvalidError, match="use the MAC address of its parent"):
        placed(network, PlaceRequest("net", mac=MAC), (), frozenset())
