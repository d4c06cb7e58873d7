"""The plan of `swarm adopt`; `tests/long/migration` carries one out with a real Docker Swarm."""

from cli.plans.adoption import KINDS, plan_adoption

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
    assert last.notes == ("it depends on the network lan", "it depends on the secret key")
    plan = plan_adoption(there, {**EMPTY, "network": [lan]}, {"key": b"sesame"})
    assert [one.action for one in plan] == ["keep", "make", "make"]
    assert plan[1].body["Data"] not in repr(plan)


def adopted(task, **more):
    """Return what becomes of a service with this template of tasks."""
    spec = {"Name": "web", "TaskTemplate": {"ContainerSpec": {}, **task}}
    return plan_adoption({**EMPTY, "service": [{"Spec": spec, **more}]}, EMPTY, {})[0]


def test_a_service_that_has_run_to_its_end_counts_as_a_job():
    """Stack files had no other way to migrate a database once."""
    actions = [
        adopted(
            {"RestartPolicy": {"Condition": word}}, ServiceStatus={"RunningTasks": count}
        ).action
        for word, count in (("none", 0), ("on-failure", 0), ("on-failure", 1), ("any", 0))
    ]
    assert actions == ["cannot", "cannot", "make", "make"]


def test_what_would_surprise_is_in_the_plan():
    """Docker's socket, data that both swarms share, and a spec that has never worked."""
    nfs = {"Source": "db", "VolumeOptions": {"DriverConfig": {"Options": {"type": "nfs"}}}}
    mounts = [{"Source": "/var/run/docker.sock"}, nfs]
    step = adopted({"ContainerSpec": {"Mounts": mounts}}, UpdateStatus={"State": "paused"})
    made = step.body["TaskTemplate"]["ContainerSpec"]["Mounts"]
    assert made == [{"Source": "/run/swarm/docker.sock"}, nfs]
    for words, note in zip(("instead of", "both swarms", "incomplete"), step.notes, strict=True):
        assert words in note


def test_networks_that_only_seem_to_be_here():
    """A node's own network is of no use to services, and the ingress network is not encrypted."""
    back = network("back", "10.0.1.0/24")
    ingress = {**network("ingress", "10.0.0.0/24"), "Ingress": True, "Options": {"encrypted": ""}}
    here = {**EMPTY, "network": [{**back, "Scope": "local"}]}
    first, second = plan_adoption({**EMPTY, "network": [back, ingress]}, here, {})
    assert first.action == "cannot"
    assert "encrypted" in second.notes[0]


def test_plan_refuses_an_empty_secret_file():
    """A failed copy leaves one, and the dry run must report it before the downtime."""
    there = {**EMPTY, "secret": [{"Spec": {"Name": "key"}}]}
    (step,) = plan_adoption(there, EMPTY, {"key": b""})
    assert step.action == "cannot"
    assert "empty" in step.notes[0]
