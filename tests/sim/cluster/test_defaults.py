"""Routed services stay reachable without settings of their own."""

import json

import pytest
from aiohttp import web

from .cluster import open_cluster
from .models.web import serve_http
from .play import Player

_CREATE = "service create -d --no-resolve-image --name"


@pytest.fixture
def lone():
    """A single server."""
    with open_cluster(1) as cluster:
        Player(cluster).perform("cluster 1 0 route")
        yield cluster


def test_routed_and_compose_services_are_checked_early(lone):
    """Other services wait for the first interval, as in Docker."""
    lone.require("n1", f"{_CREATE} routed --health-cmd true --route a.test:80 web:1")
    lone.require("n1", f"{_CREATE} plain --health-cmd true web:1")
    service = {"image": "web:1", "healthcheck": {"test": "true"}}
    (file := lone.root / "compose.yml").write_text(json.dumps({"services": {"web": service}}))
    lone.require("n1", f"up -d --resolve-image never -c {file} shop")

    def list_replicas():
        text = lone.require("n1", "service ls --format '{{.Name}} {{.Replicas}}'")
        rows = dict(line.split() for line in text.splitlines())
        return [rows[name] for name in ("routed", "shop_web", "plain")]

    lone.wait(5)
    assert list_replicas() == ["1/1", "1/1", "0/1"]
    lone.wait(30)
    assert list_replicas() == ["1/1"] * 3


def count_most_tasks(cluster, command):
    """Run a command that replaces the task of `web`; return the most that ran at once."""
    cluster.wait(10)
    before, counts = cluster.list_running("web"), set()
    cluster.require("n1", command)
    for _ in range(300):
        cluster.wait(0.05)
        counts.add(len(cluster.list_running("web")))
    (after,) = cluster.list_running("web")
    assert [after] != before
    return max(counts)


@pytest.mark.parametrize(
    ("created", "updated", "overlaps"),
    [
        ("--update-failure-action rollback", "", True),
        ("", "--update-delay 1s", True),
        ("--reserve-memory 16M", "", True),
        ("--update-delay 1s", "--reserve-memory 16M", True),
        ("--reserve-cpu MOST", "", False),
        ("--reserve-cpu MOST --update-delay 1s", "", False),
        ("--reserve-cpu MOST --mode global", "", False),
        ("--update-order stop-first", "--update-delay 1s", False),
        ("--update-delay 1s", "--update-order stop-first", False),
        ("--update-delay 1s", "--mount-add source=files,target=/files", False),
    ],
)
def test_routed_service_starts_first_where_it_can(lone, created, updated, overlaps):
    """Where two tasks do not fit, the update still completes."""
    cpus = int(lone.require("n1", "node inspect -f {{.Description.Resources.NanoCPUs}} n1")) / 1e9
    options = created.replace("MOST", f"{cpus * 0.6:g}")
    lone.require("n1", f"{_CREATE} web --route a.test:80 {options} web:1")
    command = f"service update -d --no-resolve-image --image web:2 {updated} web"
    assert count_most_tasks(lone, command) == (2 if overlaps else 1)
    state = lone.require("n1", "service inspect -f {{.UpdateStatus.State}} web")
    assert state.strip() == "completed"
    assert count_most_tasks(lone, "service rollback -d web") <= (1 if "MOST" in created else 2)


def test_reuse_of_connections_is_turned_off_and_on(lone):
    """The option works with any timeout, and a short timeout still has that effect."""
    lone.require("n1", f"{_CREATE} web web:1")
    for options, is_reused in (
        *(("", True), (",no-reuse,timeout=5m", False)),
        *((",no-reuse=false", True), (",timeout=29s", False)),
    ):
        lone.require("n1", f"service update -d --route-add a.test:80{options} web")
        lone.wait(5)
        (proxy,) = lone.features["route"].edge.list_proxies().values()
        read, write = (proxy.answer("a.test", is_read=is_read) for is_read in (True, False))
        assert (read.status, read.backend is not write.backend) == (200, is_reused)


@pytest.mark.parametrize("case", ["moved", "new-leader", "cdn", "split-dns"])
def test_certificate_is_ordered_once_its_name_leads_here(lone, case):
    """A self-check that always fails, or always passes, leaves the schedule as it is."""
    route, host, address = lone.features["route"], "moved.example.com", "198.51.100.80"
    (proxy,) = route.edge.list_proxies().values()
    is_here = case == "split-dns"

    def respond(request, _body):
        return web.Response(text=proxy.answer(host, request.path, is_tls=False).text * is_here)

    def count_orders():
        return sum(order.host == host for order in route._authority.orders)

    serve_http(lone, address, respond)
    lone.loop.network.names[host] = address
    route.perform(["acme", "misses", "700"])
    lone.require("n1", f"{_CREATE} web --route {host}:80 web:1")
    lone.wait(710)
    assert count_orders() == 4  # The next one is due after 2,430 s.
    is_here = case != "cdn"
    if case == "new-leader":
        Player(lone).perform("after 0 restart n1 for 1")
    lone.wait(120)
    is_early = case in {"moved", "new-leader"}
    assert count_orders() == 4 + is_early
    (row,) = [line for line in lone.require("n1", "certificate ls").splitlines() if host in line]
    assert ("valid" in row.split()) == is_early
    if case == "cdn":
        lone.wait(1700)
        assert count_orders() == 5
