"""Deployments find the volumes that real nodes have."""

import json

import pytest

from tests.integration.backups.conftest import find_content, run_cluster, wait_for
from tests.integration.replication.conftest import run_in_task

pytestmark = pytest.mark.integration

# It takes two seconds to stop, and says so in its volume.
DATABASE = (
    "trap 'sleep 2; echo stop >>/data/log; exit' TERM; echo start >>/data/log; sleep 999 & wait"
)


@pytest.fixture(scope="module")
def cluster():
    """One manager and one worker."""
    with run_cluster("bind", 1, 1) as made:
        yield made


def deploy(cluster, stack, services, *options):
    """Deploy services that may mount the volume `data`; return all that the command prints."""
    services = {name: {"image": "web:1", "init": True, **more} for name, more in services.items()}
    done = cluster.swarm(
        *("m1", "stack", "deploy", "-d", "--prune", "--resolve-image", "never", *options),
        *("-c", "-", stack),
        data=json.dumps({"services": services, "volumes": {"data": {}}}),
        check=False,
    )
    assert done.returncode == (2 if "--dry-run" in options else 0), done.stderr
    return done.stdout + done.stderr


def list_volumes(cluster, name):
    """Return the node, use and services of the volumes with a name."""
    options = ("--filter", f"name={name}", "--format", "{{.Node}} {{.Use}}: {{.Services}}")
    return cluster.swarm("m1", "volume", "ls", "--all-nodes", *options).stdout.splitlines()


@pytest.mark.capability("volume bindings")
def test_stack_finds_copied_files_and_keeps_them_through_a_rename(cluster):
    """The deployment comes before any regular report of the nodes."""
    for node in ("m1", "w1"):
        cluster.swarm(node, "volume", "create", "shop_data")
    (find_content(cluster, "w1", "shop_data") / "log").write_text("copied\n")
    reader = {"volumes": ["data:/data"]}
    database = {**reader, "entrypoint": ["sh", "-c", DATABASE]}
    for options in (("--dry-run",), ()):
        said = deploy(cluster, "shop", {"db": database, "web": reader}, *options)
        assert "uses volume shop_data on node w1" in said
    wait_for(lambda: "start" in run_in_task(cluster, "shop_web", "cat /data/log"), "db starts")
    deploy(cluster, "shop", {"postgres": database, "web": reader})
    log = find_content(cluster, "w1", "shop_data") / "log"
    wait_for(lambda: len(log.read_text().split()) == 4, "postgres starts")
    assert log.read_text().split() == ["copied", "start", "stop", "start"]
    assert "w1 in use: shop_postgres, shop_web" in list_volumes(cluster, "shop_data")


def test_anonymous_volume_and_host_name_outlast_a_task(cluster):
    """Another mount cannot take the place of one with data."""
    deploy(cluster, "blog", {"db": {"volumes": ["/data", "/empty"]}})
    run_in_task(cluster, "blog_db", "hostname >/data/rows")
    cluster.swarm("m1", "service", "update", "--force", "blog_db")
    assert run_in_task(cluster, "blog_db", "cat /data/rows") == run_in_task(
        cluster, "blog_db", "hostname"
    )
    change = ("service", "update", "--mount-add", "source=data,target=/data", "blog_db")
    assert "the new mount would replace it" in cluster.swarm("m1", *change, check=False).stderr


def test_volumes_of_a_dead_node_are_listed(cluster):
    """The node has reported the unused one by itself."""
    placement = {"placement": {"constraints": ["node.hostname==w1"]}}
    deploy(cluster, "wiki", {"db": {"volumes": ["data:/data"], "deploy": placement}})
    run_in_task(cluster, "wiki_db", "true")
    cluster.swarm("m1", "service", "rm", "wiki_db")
    cluster.swarm("w1", "volume", "create", "wiki_unused")
    ids = ("m1", "volume", "ls", "-A", "--filter", "name=wiki", "--format", "{{.ID}}")
    wait_for(lambda: len(cluster.swarm(*ids).stdout.split()) == 2, "both are reported")
    cluster.lab.kill("w1")
    assert list_volumes(cluster, "wiki") == ["w1 left behind: wiki_db", "w1 : "]
