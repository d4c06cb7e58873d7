"""A daemon goes on from what an earlier version left on the disk; `tests/golden/state` has it."""

import json
import tarfile
from pathlib import Path

import pytest

STATES = Path(__file__).parents[2] / "golden" / "state"


def start_from(node, name):
    """Start a daemon on one of the kept state directories."""
    with tarfile.open(STATES / f"{name}.tar.xz") as tar:
        tar.extractall(node.host.state)
    node.start_daemon()


def services(node):
    """Return the specs of all services by name."""
    return specs_of(service.attrs for service in node.api.services.list())


def expected(name):
    """Return the same as the earlier version had them."""
    answer = json.loads((STATES / f"{name}.answer.json").read_text())
    return specs_of(answer["services"])


def specs_of(found):
    """Return specs by name, without the default that appears once the feature level has risen."""
    for service in (rows := list(found)):
        service["Spec"]["TaskTemplate"]["ContainerSpec"].setdefault("Isolation", "default")
    return {row["Spec"]["Name"]: row["Spec"] for row in rows}


@pytest.mark.capability("upgrades")
def test_a_manager_goes_on(bare_node, rootfs):
    """The services are there, and another one gets its tasks."""
    start_from(bare_node, "plain")
    assert services(bare_node) == expected("plain")
    bare_node.docker("import", str(rootfs), "bb:1")
    bare_node.create("new", "--replicas", "2")
    bare_node.wait_running("new", 2)


def test_a_locked_manager_opens_with_its_key(bare_node):
    """It says that it is locked, and the key of then opens it."""
    start_from(bare_node, "autolock")
    assert bare_node.api.info()["Swarm"]["LocalNodeState"] == "locked"
    key = "SWMKEY-1-1JUYPADsVE2+8Rv4mwNw/b4ydhe+HkEZgQuEFLqjZY0"  # of a cluster that is no more
    bare_node.docker("swarm", "unlock", stdin=key + "\n")
    assert services(bare_node) == expected("autolock")
