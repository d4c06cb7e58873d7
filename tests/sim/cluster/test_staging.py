"""Staging gets production's data and keeps its logins; production gets staging's images."""

import json
from pathlib import Path

import pytest

from .client import run_command
from .cluster import open_cluster
from .play import Player

REFRESH = "stack refresh --from shop staging"


def deploy(cluster, stack, flags="", image="web:1", path="/rows", **keys):
    """Deploy one service, with a named and an anonymous volume."""
    db = {"image": image, "volumes": [f"rows:{path}", "/cache"], **keys}
    file = cluster.root / "compose.yaml"
    file.write_text(json.dumps({"services": {"db": db}, "volumes": {"rows": {}}}))
    return cluster.run("n1", f"up --resolve-image never -p {stack} -c {file} {flags}")


def list_notes(cluster, stack):
    """Return a file in each volume of a stack's task."""
    (task,) = cluster.list_running(stack)
    return [Path(mount.source, "note") for mount in task.config.mounts if mount.fill_record]


def fill(cluster, **keys):
    """Deploy both stacks, in collections of their own, and back production up."""
    for stack in ("shop", "staging"):
        cluster.require("n1", f"collection create /Shared/{stack}")
        environment = {"MYSQL_ROOT_PASSWORD": stack}
        deploy(cluster, stack, f"--collection /Shared/{stack}", environment=environment, **keys)
        for note in list_notes(cluster, stack):
            note.write_text(stack)
    cluster.wait(20)
    cluster.require("n1", "backup-target run")


@pytest.fixture
def cluster():
    """Three nodes with a backup target."""
    with open_cluster(4) as cluster:
        Player(cluster).perform("cluster 1 2 backup")
        yield cluster


def read_notes(cluster):
    """Return what production and staging have."""
    return [{note.read_text() for note in list_notes(cluster, s)} for s in ("shop", "staging")]


def test_refresh_asks_and_keeps_the_former_content(cluster):
    """The leader's death does not end it."""
    fill(cluster)
    declined = cluster.run("n1", REFRESH, "n")
    assert (
        "staging_rows in /Shared/staging gets the data of shop_rows in /Shared/shop"
        in declined.output
    )
    assert (declined.code, read_notes(cluster)) == (1, [{"shop"}, {"staging"}])
    Player(cluster).perform("at write 2 kill for 2")
    cluster.run("n1", f"{REFRESH} --yes")
    cluster.wait(90)
    assert read_notes(cluster) == [{"shop"}, {"shop"}]
    former = cluster.root.rglob("staging_*-before-*/_data/note")
    assert [note.read_text() for note in former] == ["staging", "staging"]


def test_refresh_needs_the_rights_on_both_sides(cluster):
    """A user who only views one side is refused."""
    fill(cluster)
    for user, roles in (
        ("tester", ("view-only", "restricted-control")),
        ("owner", ("restricted-control", "view-only")),
        ("both", ("restricted-control", "restricted-control")),
    ):
        cluster.require("n1", f"user create {user}")
        for stack, role in zip(("shop", "staging"), roles, strict=True):
            cluster.require(
                "n1", f"grant create --subject {user} --role {role} --collection /Shared/{stack}"
            )
        cluster.require("n1", f"grant create --subject {user} --role scheduler --collection /")
        cluster.require("n1", f"client create {user} --user {user} -o {cluster.root / user}")
        line, host = f"{REFRESH} --yes", cluster.hosts["n1"]
        outcome = run_command(cluster.loop, host, line, cluster.root / user, "")
        expected = (0, {"shop"}) if user == "both" else (1, {"staging"})
        assert (outcome.code, read_notes(cluster)[1]) == expected, outcome


def test_database_that_would_get_another_password_is_refused(cluster):
    """Its other volumes can be named."""
    fill(cluster, path="/var/lib/mysql")
    assert "MYSQL_ROOT_PASSWORD" in cluster.run("n1", f"{REFRESH} --yes").errors
    assert read_notes(cluster)[1] == {"staging"}
    cache = list_notes(cluster, "staging")[1].parts[-3]
    cluster.require("n1", f"{REFRESH} --yes {cache}")
    assert [note.read_text() for note in list_notes(cluster, "staging")] == ["staging", "shop"]


def test_refresh_works_while_the_source_is_down(cluster):
    """It needs only the backups."""
    for stack, node in (("shop", "n2"), ("staging", "n3")):
        deploy(cluster, stack, deploy={"placement": {"constraints": [f"node.hostname=={node}"]}})
    list_notes(cluster, "shop")[0].write_text("shop")
    cluster.require("n1", "backup-target run")
    Player(cluster).perform("after 0 unplug n2 for 900")
    cluster.wait(30)
    cluster.require("n1", f"{REFRESH} --yes rows")
    assert list_notes(cluster, "staging")[0].read_text() == "shop"


def test_production_gets_the_images_of_staging(cluster):
    """As a deployment that can be rolled back."""
    deploy(cluster, "shop")
    deploy(cluster, "staging", image="web:2")
    for line, image in (("--images-from staging", "web:2"), ("", "web:1")):
        assert (
            deploy(cluster, "shop", line) if line else cluster.run("n1", "stack rollback shop")
        ).code == 0
        assert image in cluster.require("n1", "stack services shop")
    assert "nothing found in stack" in deploy(cluster, "shop", "--images-from typo").errors
