"""The plan of `swarm adopt`; `tests/migration` carries one out with a real Docker Swarm."""

from cli.adoption import KINDS, plan_adoption

EMPTY = dict.fromkeys(KINDS, ())


def network(name, subnet, driver="overlay"):
    """Return a network as an engine lists it."""
    ipam = {"Config": [{"Subnet": subnet}]}
    return {"Id": f"id-{name}", "Name": name, "Scope": "swarm", "Driver": driver, "IPAM": ipam}


def test_networks_that_keep_their_subnets_come_first():
    """One that needs another subnet could otherwise get theirs."""
    there = {**EMPTY, "network": [network("a", "10.0.1.0/24"), network("b", "10.0.2.0/24")]}
    plan = plan_adoption(there, {**EMPTY, "network": [network("own", "10.0.1.0/24")]}, {})
    found = [(one.name, one.body["IPAM"]["Config"]) for one in plan]
    assert found == [("b", [{"Subnet": "10.0.2.0/24"}]), ("a", [])]


def test_a_service_waits_for_all_that_it_needs():
    """What was made here by hand counts, and the content of a secret is never shown."""
    task = {
        "ContainerSpec": {"Secrets": [{"SecretName": "key"}]},
        "Networks": [{"Target": "id-lan"}],
    }
    lan = network("lan", "192.0.2.0/24", "macvlan")
    there = {
        **EMPTY,
        "network": [lan],
        "secret": [{"Spec": {"Name": "key"}}],
        "service": [{"Spec": {"Name": "web", "TaskTemplate": task}}],
    }
    last = plan_adoption(there, EMPTY, {})[-1]
    assert last.notes == ("it needs the network lan", "it needs the secret key")
    plan = plan_adoption(there, {**EMPTY, "network": [lan]}, {"key": b"sesame"})
    assert [one.action for one in plan] == ["keep", "make", "make"]
    assert plan[1].body["Data"] not in repr(plan)
