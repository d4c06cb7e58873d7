"""Restarts, addresses and detach keys of stand-alone containers."""

from __future__ import annotations

import ipaddress
from typing import Any

import msgspec
import pytest

from engine.http.terminals.detachkeys import DEFAULT_KEYS, KeyScanner, parse_keys
from proto.errors import ConflictError, InvalidError, ResourceExhaustedError
from proto.ids import ContainerID, ImageID, NetworkID
from proto.objects import HostSettings, NetworkSpec, StandaloneSpec, SubnetConfig
from worker.network.addressing import (
    PlaceRequest,
    new_network,
    place_requests,
    placed,
    update_of,
)
from worker.standalone.record import Record
from worker.standalone.restarting import is_restarted, is_started_at_boot, next_delay


def ended(policy: Any, **fields: Any) -> Record:
    """Have a container with this restart policy whose run has ended."""
    host = HostSettings(restart=policy, restarts_max=fields.pop("restarts_max", 0))
    record = Record(
        id=ContainerID("c" * 64),
        name="one",
        spec=StandaloneSpec(host=host),
        image_id=ImageID("i"),
        created_at=1.0,
        started_at=2.0,
        is_wanted=True,
    )
    return msgspec.structs.replace(record, **fields)


def test_who_is_started_again() -> None:
    """By the policy, the exit code, and whether a user has stopped it."""
    assert not is_restarted(ended("no", exit_code=1))
    assert is_restarted(ended("always"))
    assert not is_restarted(ended("always", is_wanted=False))
    assert is_started_at_boot(ended("always", is_wanted=False))
    assert not is_started_at_boot(ended("unless-stopped", is_wanted=False))
    assert is_started_at_boot(ended("unless-stopped"))
    assert not is_started_at_boot(ended("always", started_at=0.0))
    assert not is_restarted(ended("on-failure"))
    assert is_restarted(ended("on-failure", exit_code=1, restarts_max=2, restarts=1))
    assert not is_restarted(ended("on-failure", exit_code=1, restarts_max=2, restarts=2))


def test_pauses_between_restarts() -> None:
    """They double up to a minute, and begin anew after a long run."""
    delays = [0.0]
    for _ in range(12):
        delays.append(next_delay(delays[-1], 1.0))
    assert delays[1:5] == [0.1, 0.2, 0.4, 0.8]
    assert delays[-1] == 60.0
    assert next_delay(60.0, 10.0) == 0.1


def made(name: str = "net", known: Any = (), occupied: Any = (), **fields: Any) -> Any:
    """Create a network."""
    spec = NetworkSpec(name=name, driver="bridge", **fields)
    return new_network(spec, NetworkID(name), known, occupied, now=1.0)


def test_networks_do_not_overlap() -> None:
    """Neither with each other nor with the machine's."""
    first = made(occupied=[ipaddress.IPv4Network("172.18.0.0/16")])
    second = made("two", [first])
    assert [one.subnets[0].subnet for one in (first, second)] == ["172.19.0.0/16", "172.18.0.0/16"]
    assert first.vni != second.vni
    with pytest.raises(ConflictError, match="already exists"):
        made("net", [first])
    six = made("six", [first], has_ipv6=True)
    assert six.subnets[1].gateway.endswith("::1")
    for subnet, text in ((six.subnets[1].subnet, "overlaps"), ("2001:db8::1/64", "invalid subnet")):
        with pytest.raises(InvalidError, match=text):
            made("other", [first, six], subnets=(SubnetConfig(subnet=subnet),))
    with pytest.raises(InvalidError, match="no configured subnet contains IP address fd00::2"):
        placed(first, PlaceRequest("net", address6="fd00::2"), (), frozenset())


def test_addresses_on_a_network() -> None:
    """The first free one, or the one that was asked for."""
    network = made(subnets=(SubnetConfig(subnet="10.0.0.0/29"),))
    taken = frozenset({"10.0.0.2"})
    place = placed(network, PlaceRequest("net", ("www",)), ("web", "c1"), taken)
    assert (place.addresses, place.names) == (("10.0.0.3/29",), ("web", "c1", "www"))
    asked = PlaceRequest("net", address="10.0.0.5")
    assert placed(network, asked, (), taken).addresses == ("10.0.0.5/29",)
    with pytest.raises(ConflictError, match="Address already in use"):
        placed(network, PlaceRequest("net", address="10.0.0.2"), (), taken)
    with pytest.raises(InvalidError, match="no configured subnet"):
        placed(network, PlaceRequest("net", address="10.1.0.2"), (), taken)
    everybody = frozenset(str(one) for one in ipaddress.IPv4Network("10.0.0.0/29"))
    with pytest.raises(ResourceExhaustedError, match="no free IP address"):
        placed(network, PlaceRequest("net"), (), everybody)
    update = update_of(
        [network], {ContainerID("c" * 64): (place,)}, version=3, data_path_port=4_790
    )
    (endpoint,) = update.endpoints
    assert (endpoint.addresses, endpoint.names) == (("10.0.0.3",), ("web", "c1", "www"))


def test_which_networks_a_container_joins() -> None:
    """The mode names the first one; predefined ones are none of these."""
    spec = StandaloneSpec(
        host=HostSettings(network_mode="front"),
        endpoints={
            "back": {"Aliases": ["db"]},
            "front": {"IPAMConfig": {"IPv4Address": "10.0.0.9"}},
            "bridge": {},
        },
    )
    assert place_requests(spec) == (
        PlaceRequest("front", address="10.0.0.9"),
        PlaceRequest("back", ("db",)),
    )
    with pytest.raises(InvalidError, match="settings for network x"):
        place_requests(StandaloneSpec(endpoints={"x": {"Aliases": 5}}))


def test_detach_keys_are_found_however_they_come() -> None:
    """What only looks like their beginning is passed on."""
    assert parse_keys("") == DEFAULT_KEYS == b"\x10\x11"
    assert parse_keys("ctrl-a,x,ctrl-[") == b"\x01x\x1b"
    with pytest.raises(InvalidError, match="Invalid detach keys"):
        parse_keys("ctrl-")
    scanner = KeyScanner(DEFAULT_KEYS)
    assert scanner.take(b"ab\x10") == (b"ab", False)
    assert scanner.take(b"c\x10") == (b"\x10c", False)
    assert scanner.take(b"\x10\x11rest") == (b"\x10", True)
