"""Where Swarm's rules go in other programs' firewalls, and which ports these block."""

import pytest

from overlay.hostfirewall import firewalld, iptables
from overlay.hostfirewall.chains import Openings
from overlay.instance import Instance

OPENINGS = Openings(Instance(), 4789)


def table(*rules: str, policy: str = "DROP") -> iptables.FilterTable:
    """Read rules as `iptables-save` prints them; chains called a, b or SWARM-... exist."""
    chains = [f":{name} - [0:0]" for name in ("a", "b", "SWARM-FORWARD", "SWARM-FORWARD-x")]
    builtin = [f":{name} {policy} [0:0]" for name in ("FORWARD", "INPUT")]
    return iptables.parse("\n".join([*builtin, *chains, *(f"-A {rule}" for rule in rules)]))


@pytest.mark.parametrize(
    ("policy", "rules", "number"),
    [
        ("ACCEPT", ["FORWARD -s 192.0.2.9/32 -j DROP"], None),
        ("DROP", [], 1),
        ("DROP", ["FORWARD -s 192.0.2.9/32 -j DROP"], 2),
        ("DROP", ["FORWARD -j a", "a -i x -j ACCEPT", "FORWARD -j b", "b -m limit -j LOG"], 2),
        ("ACCEPT", ["FORWARD -i x -j ACCEPT", "FORWARD -j REJECT --reject-with tcp-reset"], 2),
        ("ACCEPT", ['FORWARD -m comment --comment "a -j b" -j DROP'], 1),
        ("ACCEPT", ["FORWARD -j a", "a -j b", "b -j DROP"], 1),
        # An allow list, as in DOCKER-USER, stays in force.
        ("DROP", ["FORWARD -j a", "a -s 192.0.2.9/32 -j RETURN", "a -j DROP"], 2),
        ("DROP", ["FORWARD -j SWARM-FORWARD", "FORWARD -i x -j DROP"], 2),
    ],
)
def test_the_jump_replaces_only_the_default_verdict(policy, rules, number):
    """It follows the administrator's rules, and precedes final logging and a catch-all."""
    text = iptables.changes(table(*rules, policy=policy), OPENINGS)
    inserted = [line for line in text.splitlines() if line.startswith("-I FORWARD")]
    assert inserted == ([] if number is None else [f"-I FORWARD {number} -j SWARM-FORWARD"])


def test_two_bridges_do_not_compete_for_the_last_place():
    """Otherwise each would move its jump at every check."""
    text = iptables.changes(
        table("FORWARD -j SWARM-FORWARD", "FORWARD -j SWARM-FORWARD-x"), OPENINGS
    )
    assert "-I FORWARD" not in text


@pytest.mark.parametrize(
    ("rules", "is_blocked"),
    [
        (["INPUT -i lo -j ACCEPT", "INPUT -p udp -j ACCEPT"], True),
        (["INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"], True),
        (["INPUT -p tcp -m tcp --dport 22 -j a", "a -j ACCEPT"], True),
        (["INPUT -j a", "a -p tcp -m multiport --dports 22,2377:2378 -j ACCEPT"], False),
        (["INPUT -s 192.0.2.0/24 -j ACCEPT"], False),
    ],
)
def test_blocked_manager_ports(rules, is_blocked):
    """A port counts as open if any other machine may connect."""
    assert table(*rules).chain("input").blocks_tcp(2378) is is_blocked


def test_firewalld_gets_a_zone_and_a_policy():
    """A bridge that the administrator has put into another zone stays there."""
    files = firewalld.files(OPENINGS, ['<interface name="gwbr+"/>'])
    assert '<interface name="gwbr"/>' in files["zones/swarmd.xml"]
    assert 'port="4789-4791" protocol="udp"' in files["policies/swarmd-in.xml"]
    files = firewalld.files(Openings(Instance()), ['<interface name="gwbr"/>'])
    assert list(files) == ["zones/swarmd.xml"]
    assert "<interface" not in files["zones/swarmd.xml"]
