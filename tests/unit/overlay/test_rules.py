"""Checks of ports, and what is read from listings."""

from __future__ import annotations

import ipaddress
import json
from typing import Any

import msgspec
import pytest

from overlay.api import PublishedPort
from overlay.gwbridge import rules
from overlay.instance import Instance
from proto.errors import InvalidError

OWN = Instance()


def port(
    published: int = 80, protocol: Any = "tcp", target: int = 80, *backends: str
) -> PublishedPort:
    """Make a published port."""
    return PublishedPort(
        published_port=published, protocol=protocol, target_port=target, backends=backends
    )


@pytest.mark.parametrize(
    ("wrong", "reason"),
    [
        (port(0), "0 is not between"),
        (port(65536), "65536 is not between"),
        (port(80, "tcp", 0), "0 is not between"),
        (port(80, "icmp"), "tcp, udp or sctp"),
        (port(80, "tcp", 80, "web"), "'web' is not an IPv4 address"),
        (port(80, "tcp", 80, "172.18.0.2; flush ruleset"), "is not an IPv4 address"),
    ],
)
def test_malformed_ports_are_refused(wrong: PublishedPort, reason: str) -> None:
    """Nothing that is not a number or an address gets into the text for nftables."""
    with pytest.raises(InvalidError, match=reason):
        rules.check_ports([wrong])


def test_port_given_twice_is_refused() -> None:
    """The same number over another protocol is another port."""
    rules.check_ports([port(80, "tcp"), port(80, "udp")])
    with pytest.raises(InvalidError, match="80/tcp is published twice"):
        rules.check_ports([port(80, "tcp", 80), port(80, "tcp", 81)])


def test_base_is_left_alone_when_the_kernel_has_it() -> None:
    """The marker names the text; a rule more or less in a base chain shows too."""
    base = rules.base(OWN, ipaddress.IPv4Network("172.18.0.0/16"))
    state = rules.TableState(exists=True, markers=(base.marker,), rule_counts=base.rule_counts)
    fewer = rules.TableState(
        exists=True, markers=(base.marker,), rule_counts={**base.rule_counts, "forward": 1}
    )

    assert rules.base_change(OWN, base, state) == ""
    assert rules.base_change(OWN, base, fewer) == base.text
    assert rules.base_change(OWN, base, rules.TableState()) == base.text


def test_former_marker_goes_with_the_change() -> None:
    """Another pool or version: restated, and only the new marker stays."""
    base = rules.base(OWN, ipaddress.IPv4Network("172.19.0.0/16"))
    state = rules.TableState(exists=True, markers=("base-0123",), rule_counts=base.rule_counts)

    assert rules.base_change(OWN, base, state).endswith("delete chain ip swarm base-0123\n")


def test_obstacles_are_forward_chains_of_others_that_drop() -> None:
    """Ours, accepting ones, and those of other hooks are none."""
    chains = [
        {"family": "ip", "table": "filter", "name": "FORWARD", "hook": "forward", "policy": "drop"},
        {
            "family": "ip",
            "table": "swarm",
            "name": "forward",
            "hook": "forward",
            "policy": "accept",
        },
        {"family": "ip", "table": "b", "name": "c", "hook": "forward", "policy": "accept"},
        {"family": "ip", "table": "b", "name": "i", "hook": "input", "policy": "drop"},
        {"family": "ip6", "table": "b", "name": "f", "hook": "forward", "policy": "drop"},
        {
            "family": "inet",
            "table": "firewalld",
            "name": "filter_FORWARD",
            "hook": "forward",
            "policy": "accept",
        },
        {"family": "ip", "table": "b", "name": "plain"},
    ]
    listing = json.dumps({"nftables": [{"metainfo": {}}, *({"chain": chain} for chain in chains)]})

    assert rules.forward_obstacles(listing) == (
        "inet firewalld filter_FORWARD",
        "ip filter FORWARD",
        "ip6 b f",
    )


def test_table_is_found_by_name() -> None:
    """Another table is not ours."""
    assert not rules.has_table(
        OWN, '{"nftables": [{"metainfo": {}}, {"table": {"name": "filter"}}]}'
    )
    assert rules.has_table(OWN, '{"nftables": [{"table": {"family": "ip", "name": "swarm"}}]}')


def test_one_port_may_lead_elsewhere_at_another_address() -> None:
    """It is one port with two places, in the order of the addresses; two for one are refused."""
    here = msgspec.structs.replace(port(80, "tcp", 80, "172.18.0.2"), address="192.0.2.1")
    there = msgspec.structs.replace(port(80, "tcp", 81, "172.18.0.3"), address="192.0.2.2")
    (found,) = rules.check_ports([there, here]).values()
    assert found.places == (found, there)
    assert msgspec.structs.replace(found, elsewhere=()) == here
    for other in (here, port(80, "tcp", 80, "172.18.0.4")):
        with pytest.raises(InvalidError, match="80/tcp is published twice"):
            rules.check_ports([here, there, other])
    assert rules.are_apart(here, there)
    assert not rules.are_apart(found, there)
    assert not rules.are_apart(here, port(80))


def test_protocols_are_read_by_name_and_by_number():
    """A host without /etc/protocols lists numbers."""
    elements = [{"concat": key} for key in (["tcp", 1], [6, 2], [17, 3], [132, 4])]
    listing = json.dumps({"nftables": [{"set": {"elem": elements}}]})
    assert rules.listed_ports(listing) == {("tcp", 1), ("tcp", 2), ("udp", 3), ("sctp", 4)}
