"""Daemons in one network namespace are told apart by name."""

from __future__ import annotations

import ipaddress

import msgspec
import pytest

from overlay import names
from overlay.gwbridge import operations as diff
from overlay.gwbridge.desired import Desired
from overlay.gwbridge.observed import Observed
from overlay.instance import Instance, derived_suffix, directory_of, is_node_link, others_of
from overlay.kernel.rtnetlink import LINK_GROUP, Address, Link
from proto.errors import ConflictError, InvalidError
from proto.ids import ContainerID

FIRST, SECOND = Instance(), Instance(derived_suffix("/srv/b"), "/srv/b")
GATEWAY = ipaddress.IPv4Interface("172.18.0.1/16")
A, B = ContainerID("a" * 64), ContainerID("b" * 64)


def bridge_of(instance: Instance, index: int) -> Link:
    """Make a daemon's bridge."""
    return Link(
        index=index,
        name=instance.bridge,
        kind="bridge",
        alias=instance.bridge_alias,
        group=LINK_GROUP,
        is_up=True,
    )


def port_of(instance: Instance, container_id: ContainerID, master: int) -> Link:
    """Make the finished link of a container."""
    interface = ipaddress.IPv4Interface("172.18.0.2/16")
    return Link(
        index=9,
        name=names.link_name(container_id),
        kind="veth",
        alias=names.link_alias(instance, names.Owner(container_id, interface)),
        master=master,
        group=LINK_GROUP,
        is_up=True,
    )


def test_the_default_has_the_plain_names() -> None:
    """What nodes have from before stays theirs."""
    assert (FIRST.bridge, FIRST.mesh_link, FIRST.table) == ("gwbr", "swmesh", "swarm")
    assert FIRST.mark == 0x53000000


def test_nothing_is_called_alike_and_every_link_fits() -> None:
    """Links, tables, marks and routes differ, whatever the directory; 15 characters at most."""
    both = [
        {one.bridge, one.mesh_link, one.table, one.mesh_table, one.overlay_table, one.ports_table}
        for one in (FIRST, SECOND)
    ]
    assert not both[0] & both[1]
    assert len(SECOND.mesh_link) <= names.LINK_NAME_LENGTH_MAX
    assert FIRST.mark != SECOND.mark
    assert FIRST.routes != SECOND.routes
    assert all(is_node_link(name) for name in ("gwbr", SECOND.bridge, SECOND.mesh_link))
    assert not is_node_link("eth0")


@pytest.mark.parametrize("suffix", ["ninechars", "A", "a-b", "a b", "ä", "a\n"])
def test_a_name_that_no_link_can_have_is_refused(suffix: str) -> None:
    """With what is allowed."""
    with pytest.raises(InvalidError, match="up to 8 lower-case letters and digits"):
        Instance(suffix)


def test_others_are_found_by_their_tables() -> None:
    """Tables of other programs are nobody's."""
    tables = ["swarm", "swarm_mesh", SECOND.ports_table, SECOND.table, "filter", "swarmy", "k8s-a"]
    assert [one.suffix for one in others_of(FIRST, tables)] == [SECOND.suffix]
    assert [one.suffix for one in others_of(SECOND, tables)] == [""]
    assert [directory_of(one.bridge_alias) for one in (FIRST, SECOND)] == ["", "/srv/b"]
    assert directory_of("swarm") is None


def test_containers_of_the_other_daemon_are_no_leftovers() -> None:
    """Neither finished links nor half-made ones, which have no alias yet."""
    half = msgspec.structs.replace(port_of(FIRST, B, 3), alias="")
    observed = Observed(
        instance=SECOND,
        links=(bridge_of(FIRST, 3), bridge_of(SECOND, 4), port_of(FIRST, A, 3), half),
        addresses=(Address(4, GATEWAY),),
    )
    plan = diff.plan(Desired(gateway=GATEWAY, live=frozenset()), observed)

    assert not [one for one in plan.operations if isinstance(one, diff.DeleteLinks)]
    own = msgspec.structs.replace(observed, instance=FIRST)
    assert {link.name for link in own.container_links} == {names.link_name(A), half.name}


def test_a_name_that_another_daemon_has_is_refused_with_its_directory() -> None:
    """Two directories with one name: the second is told whose it is, and the way out."""
    other = Instance(SECOND.suffix, "/srv/c")
    observed = Observed(instance=other, links=(bridge_of(SECOND, 4),))
    with pytest.raises(ConflictError, match=r"--state-dir /srv/b; start this daemon with another"):
        diff.decide_gateway("", observed, frozenset())
