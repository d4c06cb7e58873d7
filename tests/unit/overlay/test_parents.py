"""Parent links: which one a network has, and when we make and remove one."""

from __future__ import annotations

import struct
from typing import Any

import pytest

from overlay.instance import Instance
from overlay.kernel import rtnetlink as rt
from overlay.macvlan import parents
from overlay.macvlan.parents import MakeParent, NoteUsers, RemoveParent, Vlan, claim, release
from proto.errors import ConflictError, InvalidError
from proto.ids import NetworkID
from proto.networking.networks import OverlayNetwork, ParentLink, Subnet
from proto.objects import NetworkSpec

ID = NetworkID("0123456789abcdef")
OWN, OTHER = Instance("a1"), Instance()


def parent_of(driver: str = "macvlan", **options: str) -> ParentLink:
    """Read the options of a network."""
    found = parents.parent_link(NetworkSpec(name="n", driver=driver, options=options), ID)
    assert found is not None
    return found


def link(name: str, **fields: Any) -> dict[str, rt.Link]:
    """Describe a link of the node."""
    return {name: rt.Link(index=3, name=name, **fields)}


def test_the_options_name_the_parent_and_the_mode() -> None:
    """Without a parent the network has one of its own, named after it."""
    assert parent_of(parent="eth0") == ParentLink(driver="macvlan", name="eth0", mode="bridge")
    assert parent_of(macvlan_mode="vepa").name == "dm-0123456789ab"
    assert parent_of("ipvlan", parent="eth0", ipvlan_mode="l3").mode == "l3"
    assert parents.parent_link(NetworkSpec(name="n", driver="bridge"), ID) is None


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"macvlan_mode": "l2"}, "requested macvlan mode \"l2\" is not valid, 'bridge' mode is"),
        ({"parent": "lo"}, "loopback interface is not a valid macvlan parent link"),
        ({"parent": "a-very-long-name"}, "is not a valid interface name"),
        ({"parent": "../x"}, "is not a valid interface name"),
    ],
)
def test_options_that_cannot_be(options: dict[str, str], reason: str) -> None:
    """They are refused when the network is created."""
    with pytest.raises(InvalidError, match=reason):
        parent_of(**options)


def test_a_vlan_is_made_for_its_users_and_goes_with_the_last_one() -> None:
    """One that was there before is nobody's to remove."""
    links = link("eth0")
    alias = "swarm parent of a1"
    assert claim(OWN, "eth0.50", links) == MakeParent("eth0.50", Vlan("eth0", 50), alias)
    links |= link("eth0.50", kind="vlan", alias=alias, group=rt.LINK_GROUP)
    assert claim(OWN, "eth0.50", links) is None
    assert claim(OTHER, "eth0.50", links) == NoteUsers("eth0.50", "swarm parent of - a1")
    links |= link("eth0.50", kind="vlan", alias="swarm parent of - a1")
    assert release(OWN, {"eth0.50"}, links) == ()
    assert release(OWN, (), links) == (NoteUsers("eth0.50", "swarm parent of -"),)
    links |= link("eth0.50", kind="vlan", alias="swarm parent of -")
    assert release(OWN, (), links) == ()
    assert release(OTHER, (), links) == (RemoveParent("eth0.50"),)
    links |= link("eth0.50", kind="vlan", alias="by hand")
    assert claim(OWN, "eth0.50", links) is None
    assert release(OWN, (), links) == ()


def test_a_parent_that_a_killed_daemon_left_half_made() -> None:
    """It has no alias yet: whoever comes first takes it, or removes it."""
    links = link("dm-0123456789ab", kind="bridge", group=rt.LINK_GROUP)
    assert claim(OWN, "dm-0123456789ab", links) == NoteUsers(
        "dm-0123456789ab", "swarm parent of a1"
    )
    assert release(OWN, (), links) == (RemoveParent("dm-0123456789ab"),)


@pytest.mark.parametrize("name", ["eth1", "eth1.50", "eth0.", "eth0.0", "eth0.4095", "eth0.x"])
def test_parents_that_do_not_exist(name: str) -> None:
    """The message names the link that is missing, or the numbers that there are."""
    with pytest.raises(ConflictError, match="was not found on this node"):
        claim(OWN, name, link("eth0"))


def test_who_may_share_a_parent() -> None:
    """Networks in the mode passthru need it alone, and no link carries both kinds."""
    plain, alone = parent_of(parent="eth0"), parent_of(parent="eth0", macvlan_mode="passthru")
    parents.refuse_shared(plain, {"one": plain, "two": parent_of(parent="eth1")})
    for own, other in ((plain, alone), (alone, plain)):
        with pytest.raises(ConflictError, match="network one is already using parent interface"):
            parents.refuse_shared(own, {"one": other})
    with pytest.raises(ConflictError, match="cannot be used by both drivers"):
        parents.refuse_shared(parent_of("ipvlan", parent="eth0"), {"one": plain})


def test_the_way_out() -> None:
    """A gateway if the user has named one; in the mode l3 of ipvlan any address will do."""
    subnets = (Subnet("10.0.0.0/24", "10.0.0.254"), Subnet("fd00::/64"))
    network = OverlayNetwork(id=ID, name="n", vni=1, subnets=subnets, parent=parent_of())
    assert list(map(str, parents.gateways_of(network))) == ["10.0.0.254"]
    network = OverlayNetwork(
        id=ID, name="n", vni=1, subnets=subnets, parent=parent_of("ipvlan", ipvlan_mode="l3")
    )
    assert list(map(str, parents.gateways_of(network))) == ["10.0.0.1", "fd00::1"]


def test_messages_are_as_the_headers_say() -> None:
    """linux/if_link.h: the kind, the parent's index, and what only this kind has."""
    vlan = rt.create_vlan("eth0.50", 50, parent=3)
    ipvlan = rt.create_ipvlan("eth0", "l3s", parent=3, namespace=7)
    macvlan = rt.create_macvlan("eth0", "passthru", parent=3, namespace=7, mac="02:42:0a:00:00:02")
    for message, kind, detail in (
        (vlan, b"vlan\0", struct.pack("=H", 50)),
        (ipvlan, b"ipvlan\0", struct.pack("=H", 2)),
        (macvlan, b"macvlan\0", struct.pack("=I", 8)),
    ):
        found = dict(rt.attributes(message.body[16:]))
        info = dict(rt.attributes(found[18]))
        (value,) = rt.attributes(info[2])
        assert (found[5], info[1]) == (struct.pack("=I", 3), kind)
        assert value == (1, detail)
