"""Swarm and dockerd pull from one logging registry; Swarm may not make more metered requests."""

import contextlib
import subprocess

import pytest

from lab.lab import Lab
from tests.support.labnames import own_name
from tests.support.mockregistry import (
    MACHINE,
    MockRegistry,
    Reply,
    busybox_layer,
    error,
    layer,
    listener_in,
)

PORT = 5000
ADDRESS = f"127.0.0.1:{PORT}"
OPTIONS = ("--registry-mirror", f"http://{ADDRESS}/some/path")


@pytest.fixture(scope="module")
def hosts(make_docker):
    """The hosts of the two daemons."""
    (engine,) = make_docker(swarm=False, options=OPTIONS)
    lab = Lab(own_name("pulls"))
    lab.up(1, 0, is_formed=False, daemon_options=OPTIONS)
    yield {"docker": engine.host, "swarm": lab.host("m1")}
    Lab(lab.name).down()


@pytest.fixture
def registry(hosts):
    """One registry, on the loopback addresses of both hosts."""
    registry = MockRegistry()
    with contextlib.ExitStack() as stack:
        for host in hosts.values():
            stack.enter_context(registry.serving(listener_in(host, PORT)))
        yield registry


def docker(host, *words):
    """Run the stock client against a host."""
    command = ["docker", "-H", f"unix://{host.socket}", *words]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


def compare(hosts, registry, name, *, succeeds=True):
    """Pull on both sides; return the numbers of Swarm's and dockerd's GET requests."""
    methods = {}
    for side, host in hosts.items():
        done = docker(host, "pull", f"{ADDRESS}/{name}")
        assert (done.returncode == 0) == succeeds, f"{side}: {done.stderr}"
        methods[side] = registry.manifest_requests()
    ours, theirs = (methods[side].count("GET") for side in ("swarm", "docker"))
    assert ours <= theirs, methods
    return ours, theirs


@pytest.mark.parametrize("has_token", [False, True], ids=["open", "token"])
def test_manifest_requests(hosts, registry, has_token):
    """New, unchanged and moved tags, a digest, and a missing tag."""
    repository = f"web-{has_token}".lower()
    challenge = f'Bearer realm="http://{ADDRESS}/token",service="test"'

    def guard(request):
        if request.path.startswith("/token"):
            return Reply(200, b'{"token": "secret"}')
        if has_token and request.headers.get("Authorization") != "Bearer secret":
            return error(401, "UNAUTHORIZED", "no token", WWW_Authenticate=challenge)
        return None

    def image(tag, text):
        return registry.image(tag, [layer({repository: text.encode()})])

    registry.intercept = guard
    image("plain", "plain")
    registry.index("multi", {f"linux/{MACHINE}": image("a", "a"), "linux/s390x": image("b", "b")})
    assert compare(hosts, registry, f"{repository}:plain") == (1, 1)
    assert compare(hosts, registry, f"{repository}:plain") == (0, 0)
    assert compare(hosts, registry, f"{repository}:multi") == (2, 2)
    assert compare(hosts, registry, f"{repository}:multi") == (0, 0)
    image("plain", "moved")
    assert compare(hosts, registry, f"{repository}:plain") == (1, 1)
    assert compare(hosts, registry, f"{repository}@{image('c', 'c')['digest']}") == (1, 1)
    compare(hosts, registry, f"{repository}-copy:multi")
    compare(hosts, registry, f"{repository}:missing", succeeds=False)


def test_a_rate_limit(hosts, registry):
    """Retries add no GET."""
    limited = error(429, "TOOMANYREQUESTS", "pull rate limit")
    registry.intercept = lambda request: limited if "/manifests/" in request.path else None
    compare(hosts, registry, "limited:1", succeeds=False)


def test_a_mirror_with_a_path(hosts, registry):
    """Both put the path before /v2/."""
    registry.image("1", [layer({"mirrored": b""})])
    for host in hosts.values():
        assert docker(host, "pull", "mirrored:1").returncode == 0
        heads = [request.path for request in registry.requests if request.method == "HEAD"]
        assert heads == ["/some/path/v2/library/mirrored/manifests/1"]
        registry.requests.clear()


def test_unusual_images_run_alike(hosts, registry):
    """Lower-case keys, a string as the entrypoint, a private root, and several variants."""
    script = "/busybox id -u; echo $A; /busybox stat -c '%a %u' /; /busybox cat /variant"
    config = {"entrypoint": "/busybox", "cmd": ["sh", "-c", script], "env": ["A=b"], "user": "1000"}
    entries = {}
    for variant in ("v2", "v3", "v4") if MACHINE == "amd64" else ("",):
        layers = [busybox_layer(), layer({"variant": variant.encode()}, root_mode=0o700)]
        entries[f"linux/{MACHINE}/{variant}"] = registry.image(variant, layers, config)
    registry.index("1", entries)
    run = ("run", "--rm", "--network", "none", f"{ADDRESS}/unusual:1")
    outputs = {side: docker(host, *run).stdout for side, host in hosts.items()}
    assert outputs["swarm"] == outputs["docker"]
    assert outputs["swarm"].startswith("1000\nb\n755 0\n")
