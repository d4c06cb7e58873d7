"""Events of the cluster's objects, which each manager tells."""

import json
import time

import pytest


@pytest.fixture(scope="module")
def cluster(make_cluster):
    """Three managers."""
    return make_cluster("t3e", 3, 0, is_formed=True)


def events(cluster, host, since, *filters):
    """Return what a manager tells of the time from a moment on until now."""
    chosen = [word for text in filters for word in ("--filter", text)]
    moments = ("--since", since, "--until", f"{time.time():.6f}")
    told = cluster.docker(host, "events", *moments, *chosen, "--format", "{{json .}}").stdout
    return [json.loads(line) for line in told.splitlines()]


@pytest.mark.capability("events")
def test_every_manager_tells_the_same(cluster, eventually):
    """Whoever lost a manager goes on at another, from the last event on that it has seen."""
    begin = f"{time.time():.6f}"
    for name in ("one", "two"):
        cluster.api("m1", "POST", "/secrets/create", {"Name": name, "Data": "eA=="})
    cluster.api("m2", "POST", "/networks/create", {"Name": "three", "Driver": "overlay"})

    def told(host, since=begin):
        found = events(cluster, host, since, "scope=swarm", "event=create")
        return [(one["Type"], one["Actor"]["Attributes"]["name"], one["timeNano"]) for one in found]

    for host in ("m1", "m2", "m3"):
        eventually(lambda host=host: len(told(host)) == 3, what=f"{host} has all events")
    first = told("m1")
    assert [(kind, name) for kind, name, _ in first] == [
        ("secret", "one"),
        ("secret", "two"),
        ("network", "three"),
    ]
    assert told("m2") == told("m3") == first
    seconds, nanoseconds = divmod(first[1][2], 10**9)
    assert told("m3", f"{seconds}.{nanoseconds:09d}") == first[1:]
    assert events(cluster, "m2", begin, "type=secret", "secret=tw")[0]["Actor"]["ID"]
