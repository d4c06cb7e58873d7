"""Alerts while managers fail. The suite `outages` has more faults, and planned work."""

import json

import pytest

from lab.image import WEB_IMAGE
from tests.integration.alerts.conftest import add_channel, list_alerts, run_cluster
from tests.integration.cluster.conftest import _eventually as eventually
from tests.support.alertreceiver import URL

pytestmark = pytest.mark.integration


def test_dead_leader_and_lost_quorum_give_one_message_each():
    """The next leader reports the node with its services, and the last manager the quorum."""
    with run_cluster("alerts", 3, 0) as (cluster, receiver):
        add_channel(cluster, "hook", f"{URL}/hook")
        pinned = ("--constraint", "node.hostname==m1", "--replicas", "3", WEB_IMAGE)
        cluster.swarm("m1", "service", "create", "--name", "db", *pinned)
        cluster.lab.kill("m1")
        (request,) = eventually(lambda: receiver.read("/hook"))
        affects = json.loads(request["body"])["Alert"]["Affects"]
        assert "Services that lack tasks: db." in affects
        assert "the next failure loses the quorum" in affects
        eventually(lambda: not cluster.api("m3", "GET", "/alerts/v1/channels")[0]["Pending"])
        cluster.lab.kill("m2")
        eventually(lambda: len(receiver.events()) > 1)
        assert ("firing", "quorum-lost", "quorum") in list_alerts(cluster, "m3")
        cluster.lab.start("m1")
        cluster.lab.start("m2")
        eventually(lambda: len(receiver.events()) > 3)
        alerts = [("node-down", "node/m1"), ("quorum-lost", "quorum")]
        assert receiver.events()[:2] == [("firing", *alert) for alert in alerts]
        assert sorted(receiver.events()[2:]) == [("resolved", *alert) for alert in alerts]
