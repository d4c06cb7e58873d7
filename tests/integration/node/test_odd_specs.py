"""A generated spec is rejected, or ends in a state with a reason; the daemon stays healthy.

SWARM_SEED chooses other specs.
"""

import json
import os
import random
import tempfile
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.integration.node import oddspecs
from tests.integration.node.client import Client
from tests.integration.node.conftest import NodeUnderTest, eventually
from tests.support import needs
from tests.support.repetitions import choose_count

pytestmark = pytest.mark.repeated

COUNT = choose_count(40, 300)
SEED = int(os.environ.get("SWARM_SEED", "1"))
BATCH = 20
# The statuses by which a request is turned down because of its content.
REJECTED = {400, 403, 404, 409, 501}


@pytest.fixture(scope="module")
def common_node(rootfs):
    """A manager with a service that the generated specs must not disturb."""
    needs.program("docker")
    node = NodeUnderTest(Path(tempfile.mkdtemp(prefix="swt-")))
    try:
        node.host.start()
        node.start_daemon()
        node.docker("import", str(rootfs), "bb:1")
        node.init()
        node.docker("network", "create", "--driver", "overlay", "--attachable", "shared")
        node.docker("secret", "create", "secret", "-", stdin="text")
        node.create("bystander", "--network", "shared", "--init")
        node.wait_running("bystander", 1)
        yield node
    finally:
        node.close_client()
        node.host.stop()


@pytest.fixture
def client(common_node):
    """A client; afterwards the daemon has logged no bug, and still runs and starts tasks."""
    node = common_node
    before, logged = node.running("bystander"), node.host.log.stat().st_size
    yield Client(node.host.socket)
    assert node.running("bystander") == before
    node.create("probe", "--network", "shared", "--init")
    node.wait_running("probe", 1)
    node.docker(
        "exec", container_of(node, "probe"), "ping", "-c", "1", "-w", "30", "tasks.bystander"
    )
    node.docker("service", "rm", "probe")
    lines = node.host.log.read_bytes()[logged:].decode(errors="replace").splitlines()
    assert [f"{line[:200]} … {line[-900:]}" for line in lines if "Traceback" in line] == []


def container_of(node, service):
    """Return the ID of the container of a service's only task."""
    return node.tasks(service)[0]["Status"]["ContainerStatus"]["ContainerID"]


def accepted(client, path, base, fields, numbers=range(COUNT)):
    """Send generated bodies; yield the response and a description of each that is accepted."""
    for number in numbers:
        body, changes = oddspecs.varied(base(number), fields, random.Random(f"{SEED} {number}"))
        described = f"seed {SEED}, spec {number}: {changes!a:.600}"
        status, answer = client.ask("POST", path, body)
        if status in REJECTED:
            assert json.loads(answer)["message"], described
        else:
            assert status == 201, f"{described}: {answer[:500]}"
            yield json.loads(answer), described


def check_started(client, path, described, body=None):
    """Start something; a failure must have a reason."""
    status, answer = client.ask("POST", path, body)
    assert status < 300 or json.loads(answer)["message"], described


def has_outcome(client, service_id):
    """Tell whether a task runs, or says why it does not."""
    filters = quote(json.dumps({"service": [service_id]}))
    for task in client.json("GET", f"/tasks?filters={filters}"):
        status = task["Status"]
        has_health_check = "Healthcheck" in task["Spec"]["ContainerSpec"]
        is_checked = status["State"] == "starting" and has_health_check
        if status["State"] in {"running", "complete"} or status.get("Err") or is_checked:
            return True
    return False


def update(client, path, change):
    """Change a service's stored spec, which must be accepted again."""
    stored = client.json("GET", path)
    change(stored["Spec"])
    client.json("POST", f"{path}/update?version={stored['Version']['Index']}", stored["Spec"])


@pytest.mark.capability("validation of specs")
def test_services(client):
    """Accepted specs can also be listed, updated, scaled and removed."""

    def base(number):
        # Some tasks fail, so that the restart policy is used.
        command = ["sleep", "1000"] if number % 3 else ["false"]
        container = {"Image": "bb:1", "Args": command, "Init": True}
        return {"Name": f"odd-{number}", "TaskTemplate": {"ContainerSpec": container}}

    for first in range(0, COUNT, BATCH):
        numbers = range(first, min(first + BATCH, COUNT))
        services = list(accepted(client, "/services/create", base, oddspecs.SERVICE, numbers))
        for created, described in services:
            eventually(lambda created=created: has_outcome(client, created["ID"]), what=described)
        assert len(client.json("GET", "/services?status=true")) > len(services)
        client.json("GET", "/containers/json?all=1")
        for created, _ in services:
            path = f"/services/{created['ID']}"
            update(client, path, lambda spec: spec["TaskTemplate"].update(ForceUpdate=7))
        for created, _ in services:
            path = f"/services/{created['ID']}"
            update(client, path, lambda spec: spec.update(Mode={"Replicated": {"Replicas": 0}}))
            client.json("DELETE", path)


def test_containers(client):
    """Accepted specs can also be inspected, listed and removed."""
    base = {"Image": "bb:1", "Cmd": ["sleep", "1000"]}
    for created, described in accepted(
        client, "/containers/create", lambda _: base, oddspecs.CONTAINER
    ):
        path = f"/containers/{created['Id']}"
        check_started(client, f"{path}/start", described)
        assert client.json("GET", f"{path}/json")["Id"] == created["Id"]
        client.json("GET", "/containers/json?all=1")
        assert client.ask("DELETE", f"{path}?force=1&v=1") == (204, b""), described


def test_commands(client, common_node):
    """They run in the bystander's container."""
    path = f"/containers/{container_of(common_node, 'bystander')}/exec"
    for created, described in accepted(client, path, lambda _: {"Cmd": ["true"]}, oddspecs.EXEC):
        check_started(client, f"/exec/{created['Id']}/start", described, {"Detach": True})


def test_networks_and_volumes(client):
    """Accepted specs can also be listed and removed."""
    for kind, base, fields, key in (
        ("networks", {"Name": "odd", "Driver": "overlay"}, oddspecs.NETWORK, "Id"),
        ("volumes", {"Name": "odd"}, oddspecs.VOLUME, "Name"),
    ):
        for created, described in accepted(
            client, f"/{kind}/create", lambda _, base=base: base, fields
        ):
            assert created[key] in json.dumps(client.json("GET", f"/{kind}")), described
            assert client.ask("DELETE", f"/{kind}/{created[key]}") == (204, b""), described
