"""Tasks follow a tag that was pulled, and run the local image if its registry fails."""

import contextlib
import time

import pytest

from tests.support.mockregistry import MACHINE, MockRegistry, busybox_layer, layer, listener_in

PORT = 5000
ADDRESS = f"127.0.0.1:{PORT}"
NOTE = "using the local image, because the pull failed: "


@pytest.fixture(scope="module")
def cluster(make_cluster):
    """One manager."""
    return make_cluster("tags", 1, 0, is_formed=True)


@pytest.fixture
def registry():
    """The content of a registry."""
    return MockRegistry()


def serving(cluster, registry):
    """Serve on the manager's loopback address."""
    return registry.serving(listener_in(cluster.host("m1"), PORT))


def release(registry, version):
    """Move the tag `1` to an image that only starts if its configuration is read as Docker does."""
    layers = [busybox_layer(), layer({"version": version.encode()}, root_mode=0o700)]
    config = {"entrypoint": "/busybox", "cmd": ["sleep", "1000"], "user": "1000"}
    return registry.index("1", {f"linux/{MACHINE}": registry.image(version, layers, config)})


@contextlib.contextmanager
def service(cluster, name, replicas):
    """Create a service that is not pinned to a digest; yields a function that forces an update."""
    cluster.swarm(
        *("m1", "service", "create", "-d", "--no-resolve-image", "--name", name),
        *("--replicas", str(replicas), "--stop-grace-period", "1ms", "--update-monitor", "1ms"),
        f"{ADDRESS}/{name}:1",
    )
    seen = set()

    def new_tasks():
        deadline = time.monotonic() + 90
        while True:
            tasks = cluster.api("m1", "GET", f'/tasks?filters={{"service":["{name}"]}}')
            new = [t for t in tasks if t["Status"]["State"] == "running" and t["ID"] not in seen]
            if len(new) == replicas:
                seen.update(task["ID"] for task in new)
                return [task["Status"] for task in new]
            assert time.monotonic() < deadline, [task["Status"] for task in tasks]
            time.sleep(0.1)

    def force():
        cluster.swarm("m1", "service", "update", "-d", "--force", name)
        return new_tasks()

    new_tasks()
    yield force
    cluster.swarm("m1", "service", "rm", name)


def version_of(cluster, status):
    """Return the version that a task runs."""
    container = status["ContainerStatus"]["ContainerID"]
    return cluster.docker("m1", "exec", container, "/busybox", "cat", "/version").stdout


@pytest.mark.capability("moved tags")
def test_an_update_checks_the_tag_once(cluster, registry):
    """A tag that was set on the node is not checked."""
    release(registry, "old")
    with serving(cluster, registry), service(cluster, "web", 3) as force:
        assert registry.manifest_requests() == ["HEAD", "GET", "GET"]
        force()
        assert registry.manifest_requests() == ["HEAD"]
        release(registry, "new")
        assert [version_of(cluster, status) for status in force()] == ["new"] * 3
        assert registry.manifest_requests() == ["HEAD", "GET", "GET"]
        cluster.docker("m1", "tag", f"{ADDRESS}/web:1", f"{ADDRESS}/web:1")
        assert [status["Message"] for status in force()] == ["started"] * 3
        assert registry.requests == []


def test_the_local_image_runs_when_the_registry_fails(cluster, registry):
    """The status has the cause, and the next update sees a tag that has moved meanwhile."""
    release(registry, "old")
    with contextlib.ExitStack() as stack:
        with serving(cluster, registry):
            force = stack.enter_context(service(cluster, "api", 2))
        cause = f"{NOTE}cannot reach the registry {ADDRESS}: connection refused"
        for status in force():
            assert (status["Message"], status["Err"]) == (f"started: {cause}", cause)
        assert cause in cluster.docker("m1", "service", "ps", "--no-trunc", "api").stdout

        with listener_in(cluster.host("m1"), PORT):  # It accepts connections, and never responds.
            assert all("no connection within 2 s" in status["Err"] for status in force())

        release(registry, "new")
        with serving(cluster, registry):
            statuses = force()
        assert [status.get("Err") for status in statuses] == [None, None]
        assert version_of(cluster, statuses[0]) == "new"


@pytest.mark.parametrize("client", ["docker", "swarm"])
def test_a_tag_with_a_digest_gets_its_platforms(cluster, registry, client):
    """There is no warning, and the reference stays as it is."""
    image = f"{ADDRESS}/pinned:1@{release(registry, 'old')['digest']}"
    release(registry, "new")
    with serving(cluster, registry):
        create = ("service", "create", "-d", "--replicas", "0", "--name", client, image)
        assert getattr(cluster, client)("m1", *create).stderr == ""
    template = cluster.api("m1", "GET", f"/services/{client}")["Spec"]["TaskTemplate"]
    assert template["ContainerSpec"]["Image"] == image
    assert template["Placement"]["Platforms"] == [{"Architecture": MACHINE, "OS": "linux"}]


def test_a_slow_registry_still_pins(cluster, registry):
    """Its responses together take longer than the time for a connection."""
    top = registry.image("1", [layer({})])
    registry.intercept = lambda _request: time.sleep(2)
    with serving(cluster, registry):
        found = cluster.api("m1", "GET", f"/distribution/{ADDRESS}/slow:1/json")
    assert found == {"Descriptor": top, "Platforms": [{"architecture": MACHINE, "os": "linux"}]}
