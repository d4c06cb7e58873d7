"""The pull-through cache before Debian's docker-registry, with three managers and two workers.

The tests run in order.
"""

import json
from collections import Counter

import pytest

from tests.integration.access import teams
from tests.integration.cluster.conftest import make_cluster  # noqa: F401 -- a fixture
from tests.support import needs
from tests.support.mockregistry import MACHINE
from tests.support.registries import PASSWORD, USER, running_registry
from tests.support.relays import Relay
from tests.support.storagelab import (
    QUICK,
    blobs_on,
    cached,
    create,
    move,
    rejection,
    release,
    running,
    tasks,
    until,
)

MANAGERS = ("m1", "m2", "m3")
NODES = (*MANAGERS, "w1", "w2")
PUBLIC, PRIVATE = "127.0.0.1:5000", "127.0.0.1:5001"


@pytest.fixture(scope="module")
def cluster(make_cluster):  # noqa: F811 -- the fixture
    """The lab."""
    needs.root()
    found = make_cluster("pcache", 3, 2, is_formed=True)
    found.docker("m1", "swarm", "update", "--dispatcher-heartbeat", "20s")
    return found


def _registry(cluster, directory, address, **options):
    with running_registry(directory / "registry", **options) as registry:
        ports = [int(text.partition(":")[2]) for text in (address, registry.address)]
        with Relay(map(cluster.host, NODES), *ports) as registry.relay:
            yield registry


@pytest.fixture(scope="module")
def public(cluster, tmp_path_factory):
    """A registry that all nodes reach at `PUBLIC`."""
    yield from _registry(cluster, tmp_path_factory.mktemp("public"), PUBLIC)


@pytest.fixture(scope="module")
def private(cluster, tmp_path_factory):
    """One with a password, at `PRIVATE`."""
    yield from _registry(cluster, tmp_path_factory.mktemp("private"), PRIVATE, is_locked=True)


def downloads(registry, since):
    """Count the GET requests for manifests and blobs, by their last part."""
    lines = registry.requests()[since:]
    return Counter(
        line.rpartition("/")[2] for line in lines if line.startswith("GET ") and "s/" in line
    )


def entry(cluster, repository):
    """Return the cached images of a repository."""
    return [row for row in cached(cluster) if row["Repository"].endswith(f"/{repository}")]


def test_the_images_of_running_services_are_fetched(cluster, public):
    """So a service from before the cache starts on another node without its registry."""
    release("old", f"{public.address}/early:1")
    create(cluster, "early", f"{PUBLIC}/early:1", "w1")
    running(cluster, "early", "w1")
    assert "all registries" in cluster.swarm("m2", "registry", "cache", "enable").stdout
    until(lambda: [row for row in entry(cluster, "early") if row["Platforms"] and row["Tags"]])
    assert entry(cluster, "early")[0]["Platforms"] == [f"linux/{MACHINE}"]
    with public.relay.down():
        move(cluster, "early", "w1", "w2")
        assert running(cluster, "early", "w2")[1] == "old"


@pytest.mark.parametrize("options", [(), ("--no-resolve-image",)])
def test_each_blob_and_manifest_is_fetched_once(cluster, public, options):
    """Five nodes need the image at the same time."""
    name = f"everywhere{len(options)}"
    release(name, f"{public.address}/{name}:1")
    since = len(public.requests())
    cluster.swarm(
        *("m3", "service", "create", "--detach", "--name", name, "--mode", "global"),
        *(*QUICK, *options, f"{PUBLIC}/{name}:1"),
    )
    assert [running(cluster, name, node)[1] for node in NODES] == [name] * 5
    # The index, a manifest, its configuration and its top layer; another image has the base.
    assert list(downloads(public, since).values()) == [1] * 4
    cluster.swarm("m1", "service", "rm", name)


def test_a_stack_is_deployed_without_its_registry(cluster, public, tmp_path):
    """A moved tag is noticed, but one whose layers were never fetched is not used in an outage."""

    def deploy(node, client=cluster.swarm):
        service = {"image": f"{PUBLIC}/shop:1", "stop_grace_period": "1ms"}
        service["deploy"] = {"placement": {"constraints": [f"node.hostname=={node}"]}}
        service["deploy"]["update_config"] = {"monitor": "1ms"}
        stack = {"version": "3.8", "services": {"web": service}}
        (tmp_path / "stack.yml").write_text(json.dumps(stack))
        detach = ("--detach",) if client == cluster.swarm else ()
        done = client("m2", "stack", "deploy", *detach, "-c", tmp_path / "stack.yml", "shop")
        assert "could not be accessed" not in done.stdout + done.stderr
        return running(cluster, "shop_web", node)

    release("first", f"{public.address}/shop:1")
    assert deploy("w1")[1] == "first"
    release("second", f"{public.address}/shop:1")
    assert deploy("m1")[1] == "second"
    release("third", f"{public.address}/shop:1")
    cluster.api("m1", "GET", f"/distribution/{PUBLIC}/shop:1/json")
    with public.relay.down():
        assert deploy("m3", cluster.docker)[1] == "second"
        cluster.swarm("m1", "stack", "rm", "shop")
        task, version = deploy("w2")
        assert version == "second"
        cluster.swarm("m1", "service", "update", "--detach", "--force", "shop_web")
        assert running(cluster, "shop_web", "w2", other_than=[task])[1] == "second"


def test_an_unpinned_tag_moves_and_survives_the_leader(cluster, public):
    """A registry that is silent counts as down."""
    release("first", f"{public.address}/loose:1")
    create(cluster, "loose", f"{PUBLIC}/loose:1", "w1", "--no-resolve-image")
    task, _ = running(cluster, "loose", "w1")
    release("second", f"{public.address}/loose:1")
    cluster.swarm("m1", "service", "update", "--detach", "--force", "loose")
    assert running(cluster, "loose", "w1", other_than=[task])[1] == "second"
    nodes = cluster.nodes("m1")
    leader = next(name for name in MANAGERS if nodes[name]["ManagerStatus"].get("Leader"))
    other = next(name for name in MANAGERS if name != leader)
    public.relay.flowing.clear()
    cluster.lab.kill_daemon(leader)
    try:
        move(cluster, "loose", "w1", "w2", host=other)
        assert running(cluster, "loose", "w2", host=other)[1] == "second"
    finally:
        public.relay.resume()
        cluster.lab.start(leader)


def test_private_images_stay_private(cluster, private):
    """Another team gets the image neither by its name nor by its digest, also in an outage."""
    for path in (teams.SHOP, teams.BANK):
        cluster.swarm("m1", "collection", "create", path)
    alice = teams.user(cluster, "alice", "restricted-control", teams.SHOP)
    mallory = teams.user(cluster, "mallory", "restricted-control", teams.BANK)
    release("secret", f"{private.address}/secret:1", f"--dest-creds={USER}:{PASSWORD}")
    name = f"{PRIVATE}/secret:1"
    alice("login", "--username", USER, "--password-stdin", PRIVATE, data=PASSWORD)
    on_w1 = ("--detach", *QUICK, "--constraint", "node.hostname==w1")
    alice("service", "create", "--name", "secret", "--with-registry-auth", *on_w1, name)
    alice("logout", PRIVATE)
    running(cluster, "secret", "w1")
    (row,) = entry(cluster, "secret")
    assert (row["Public"], row["Collections"]) == (False, [teams.SHOP])

    def check_denied(suffix):
        for number, image in enumerate((name, f"{name}@{row['Digest']}")):
            service = f"stolen-{suffix}{number}"
            mallory("service", "create", "--name", service, *on_w1, image)
            assert rejection(cluster, service)
            assert all(task["Status"]["State"] != "running" for task in tasks(cluster, service))
            cluster.swarm("m1", "service", "rm", service)
            assert mallory.error("pull", image)
            assert "Descriptor" not in mallory.api("GET", f"/distribution/{image}/json")

    check_denied("up")
    assert "denied" in cluster.docker("m2", "pull", name, check=False).stderr
    with private.relay.down():
        check_denied("down")
        assert (
            alice.api("GET", f"/distribution/{name}/json")["Descriptor"]["digest"] == row["Digest"]
        )
        moved = ("--constraint-rm", "node.hostname==w1", "--constraint-add", "node.hostname==w2")
        alice("service", "update", "--detach", *moved, "secret")
        assert running(cluster, "secret", "w2")[1] == "secret"
    assert "permission" in mallory.api("GET", "/registry/v1/cache")["message"]


def test_other_platforms_are_fetched_when_asked_for(cluster, public):
    """A pull on a manager uses the cache as well."""
    release("wide", f"{public.address}/wide:1")
    cluster.docker("m1", "pull", "--platform", "linux/s390x", f"{PUBLIC}/wide:1")
    with public.relay.down():
        cluster.docker("m2", "pull", "--platform", "linux/s390x", f"{PUBLIC}/wide:1")
        assert "refused" in cluster.docker("m2", "pull", f"{PUBLIC}/wide:1", check=False).stderr
    assert entry(cluster, "wide")[0]["Platforms"] == ["linux/s390x"]


def test_a_node_pulls_directly_if_the_cache_fails(cluster, public):
    """Here only the worker reaches the registry."""
    release("direct", f"{public.address}/direct:1")
    with Relay([cluster.host("w1")], 5002, int(public.address.partition(":")[2])):
        create(cluster, "direct", "127.0.0.1:5002/direct:1", "w1")
        assert running(cluster, "direct", "w1")[1] == "direct"
    assert entry(cluster, "direct") == []


def test_unused_images_expire_and_free_the_disks(cluster):
    """Those of services stay until the cache is disabled."""
    cluster.swarm("m1", "registry", "cache", "rm", f"{PUBLIC}/wide")
    assert entry(cluster, "wide") == []
    cluster.swarm("m1", "registry", "cache", "enable", "--expiry", "2s")
    until(lambda: all(row["Services"] for row in cached(cluster)))
    listed = cluster.swarm("m1", "registry", "cache", "ls").stdout
    assert ("/early " in listed, "everywhere" in listed) == (True, False)
    assert cluster.api("m1", "GET", "/imagestore/v1/images") == []
    cluster.swarm("m1", "registry", "cache", "disable")
    until(lambda: not any(blobs_on(cluster, host) for host in MANAGERS), 60)
