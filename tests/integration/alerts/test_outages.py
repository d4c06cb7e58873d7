"""Outages that only clients notice, and the log lines in messages."""

import json
import subprocess

import pytest

from lab.image import WEB_IMAGE
from tests.integration.alerts.conftest import add_channel, run_cluster
from tests.integration.cluster.conftest import _eventually as eventually
from tests.support.alertreceiver import MAIL_URL, URL
from tests.support.bundles import Bundle

pytestmark = [pytest.mark.integration, pytest.mark.long]

ON_WORKER = ("--no-resolve-image", "--constraint", "node.role==worker")


@pytest.fixture(scope="module")
def site():
    """A manager and a worker with proxies, and the receiver."""
    with run_cluster("outage", 1, 1) as (cluster, receiver):
        cluster.swarm("m1", "proxy", "enable", "--issuer", "cluster")
        add_channel(cluster, "hook", f"{URL}/hook")
        yield cluster, receiver


def run(cluster, host, *command):
    """Run a command on a host of the lab."""
    return subprocess.run(cluster.host(host).enter(command), capture_output=True, check=False)


def test_only_entitled_channels_get_the_log_of_the_first_failure(site):
    """Later tasks fail on the lock file. A team's channel depends on its author's grant."""
    cluster, receiver = site
    cluster.swarm("m1", "collection", "create", "/Shared/shop")
    cluster.swarm("m1", "alert", "allow", URL)
    cluster.api("m1", "POST", "/access/v1/roles", {"Name": "pager", "Actions": ["channel.create"]})
    users = dict.fromkeys(("ann", "bob", "gus"), "restricted-control") | {"eve": "pager"}
    for name, role in users.items():
        cluster.api("m1", "POST", "/access/v1/users", {"Name": name})
        grant = {"Subject": name, "Role": role, "Collection": "/Shared/shop"}
        granted = cluster.api("m1", "POST", "/access/v1/grants", grant)
        folder = cluster.lab.data / name
        cluster.swarm("m1", "client", "create", name, "--user", name, "-o", str(folder))
        path = "/alerts/v1/channels?collection=/Shared/shop"
        channel = {"Name": name, "URL": f"{URL}/{name}", "Logs": True}
        status = Bundle(folder).ask(cluster.host("m1"), "POST", path, channel)[0]
        assert status == (403 if name == "eve" else 201)
        if name == "bob":
            cluster.api("m1", "POST", "/access/v1/grants", grant | {"Role": "pager"})
            cluster.api("m1", "DELETE", f"/access/v1/grants/{granted['ID']}")
        if name == "gus":
            cluster.api("m1", "POST", "/access/v1/users/gus/update", {"IsDisabled": True})
    add_channel(cluster, "mail", MAIL_URL, "--logs")
    script = "sh -c 'mkdir /data/lock && echo password-$((6*7)); exit 1'"
    options = ("--collection", "/Shared/shop", "--mount", "src=data,dst=/data", *ON_WORKER)
    crash = ("--restart-delay", "10ms", "--entrypoint", script, WEB_IMAGE)
    cluster.swarm("m1", "service", "create", "-d", "--name", "db", *options, *crash)
    for path in ("mail", "/ann", "/bob", "/hook"):
        (message,) = eventually(lambda path=path: receiver.read(path))
        assert ("password-42" in message["body"]) == (path in {"mail", "/ann"}), path
    assert not receiver.read("/gus")
    (alert,) = cluster.api("m1", "GET", "/alerts/v1/alerts")
    assert "password-42" not in json.dumps(alert) + cluster.host("m1").log.read_text()
    assert "password-42" in cluster.swarm("m1", "service", "logs", alert["TaskID"]).stdout
    cluster.swarm("m1", "service", "rm", "db")


def test_hanging_application_and_blocked_network_give_one_alert_each(site):
    """The task runs and listens all the time."""
    cluster, receiver = site
    options = ("--name", "web", "--route", "web.test:80", "--publish", "8080:80", *ON_WORKER)
    cluster.swarm("m1", "service", "create", *options, WEB_IMAGE)
    expected = []

    def visit_until(*event):
        def visit():
            target = (
                "--connect-to",
                "web.test:443:127.0.0.1:443",
                "--noproxy",
                "*",
                "https://web.test",
            )
            run(cluster, "m1", "curl", "-sk", "-m", "2", *target)
            events = [row for row in receiver.events() if row[2] != "service/db"]
            return events if len(events) >= len(expected) else None

        expected.append(event)
        assert eventually(visit, within=180) == expected

    (task,) = [
        row for row in cluster.api("m1", "GET", "/tasks") if row["DesiredState"] == "running"
    ]
    pid = task["Status"]["ContainerStatus"]["PID"]
    run(cluster, "w1", "sh", "-c", f"kill -STOP {pid} $(pgrep -P {pid})")
    visit_until("firing", "route-errors", "service/web")
    run(cluster, "w1", "sh", "-c", f"kill -CONT {pid} $(pgrep -P {pid})")
    visit_until("resolved", "route-errors", "service/web")
    rule = "chain c { type filter hook input priority -10; udp dport 4789-4791 drop; }"
    run(cluster, "w1", "nft", f"table inet block {{ {rule}; }}")
    visit_until("firing", "network-fault", "network")
    run(cluster, "w1", "nft", "delete table inet block")
    visit_until("resolved", "network-fault", "network")
