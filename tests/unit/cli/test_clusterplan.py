"""What `swarm cluster up` decides from what it finds."""

import json

import pytest

from cli.plans.clusterplan import described, facts_of, host_of, plan, targets
from proto.errors import SwarmError

PACKAGES = ["dist/s_1_riscv64.deb", "dist/s_1_amd64.deb"]


def machine(name, role="manager", **found):
    """Read what a machine prints; a bare one unless something else is said."""
    bare = {"address": name, "user": "root", "root": 0}
    bare |= {"architecture": "amd64", "package": "", "swarm": ""}
    lines = [f"{key}={value}" for key, value in (bare | found).items()]
    return facts_of(name, role, "\n".join(["Welcome!", *lines]))


def member(name, role="manager", *, of="x", state="active"):
    """A manager of the cluster `of`, which the user names with a role."""
    swarm = {"LocalNodeState": state, "ControlAvailable": True, "RemoteManagers": [{"NodeID": of}]}
    return machine(name, role, package="installed", swarm=json.dumps(swarm))


def test_each_machine_gets_the_package_of_its_architecture():
    """The first manager creates the swarm."""
    text = described(plan([machine("w", "worker", architecture="riscv64"), machine("a")], PACKAGES))
    assert [" ".join(line.split()) for line in text.splitlines()[1:]] == [
        "a a manager install s_1_amd64.deb, create the swarm",
        "w w worker install s_1_riscv64.deb, join",
    ]


def test_a_new_first_manager_joins_the_swarm_of_the_others():
    """It makes no second one."""
    lines = described(plan([machine("a"), member("b")], [])).splitlines()[1:]
    assert [(line[0], line.split()[-1]) for line in lines] == [("b", "nothing"), ("a", "join")]


@pytest.mark.parametrize(
    ("machines", "sentence"),
    [
        (lambda: [member("a"), member("b", of="y")], "b is in a different swarm than a"),
        (lambda: [member("a"), member("b", "worker")], "b is already a manager"),
        (lambda: [member("a", state="locked")], "swarm unlock"),
        (lambda: [machine("a"), machine("b", address="a")], "specify each machine only once"),
        (lambda: [machine("a", address="::1"), machine("b")], "which other nodes cannot reach"),
        (lambda: [machine("a", interface="eth9", interface_address="")], "no interface eth9"),
        (lambda: [machine("a", architecture="arm64")], "make deb ARCH=arm64"),
        (lambda: [machine("a", architecture="")], "has no dpkg"),
        (lambda: [machine("a", root="")], "allow sudo"),
        (lambda: [machine("a", state="worker")], "service swarmd start"),
    ],
)
def test_what_cannot_become_one_cluster_is_refused(machines, sentence):
    """The message has the remedy."""
    with pytest.raises(SwarmError, match=sentence):
        plan(machines(), PACKAGES)


def test_with_an_interface_it_does_not_matter_where_ssh_arrives():
    """Virtual machines behind forwarded ports all take it at one address."""
    found = [
        machine(name, address="10.0.2.15", interface="eth1", **more)
        for name, more in (("a", {"interface_address": "192.0.2.1"}), ("b", {}), ("c", {}))
    ]
    assert [one.facts.node_address for one in plan(found, [])] == ["192.0.2.1", "", ""]


def test_machines_may_have_a_user_and_a_port():
    """An IPv6 address stands in brackets."""
    assert list(map(host_of, targets("a,me@b.c:22,me@[fd00::1]:2"))) == ["a", "b.c", "[fd00::1]"]


@pytest.mark.parametrize("text", ["", "a,", "-oProxyCommand=x", "me@-x", "a b", "a;b", "a:port"])
def test_nothing_else_reaches_ssh(text):
    """It could be taken for an option."""
    with pytest.raises(SwarmError, match="is not a valid host"):
        targets(text)
