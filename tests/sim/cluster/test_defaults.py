"""Routed services stay reachable without settings of their own."""

import json

import pytest

from .cluster import open_cluster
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
