"""The charts of nodes and services, and the use in the list of nodes."""

import math
import re
import time

import pytest
from playwright.sync_api import expect

from tests.ui.test_pages import faults_of
from worker.history.file import HistoryFile
from worker.history.samples import Sample, Totals

pytestmark = pytest.mark.integration

HOUR, GIB_IN_KIB = 3600, 1 << 20


def write_past(site, service_id):
    """Give the worker a day with an outage of two hours, and web a memory leak up to 1 GiB."""
    file = HistoryFile(site.cluster.host("w1").state / "history.db")
    now = int(time.time()) // 600 * 600
    for i in (*range(1, 60), *range(72, 138)):
        load = 0.4 + 0.3 * math.sin(i / 9) + 0.2 * math.sin(i * i) ** 4
        kib, rates = GIB_IN_KIB * i // 137, [int(load * n * 600) for n in (2e5, 9e5, 3e6, 1e6)]
        web = Totals(int(load * 6e8), kib * 540, kib, 0, *rates)
        node = web._replace(disk_kib_seconds=20 * kib * 600)
        file.write(Sample(now - 600 * (144 - i), 600, node, {service_id: ("web", web)}))
    assert file.fault == ""


def test_charts_show_the_past_with_gaps_and_deployments(site, admin):
    """From the list of nodes to a node's charts, and on to the service that uses it."""
    site.swarm(
        *("service", "create", "--quiet", "--name", "web", "--update-monitor", "100ms"),
        *("--constraint", "node.role==worker", "web:1"),
    )
    write_past(site, site.get("/services/web")["ID"])
    admin.go("Nodes")
    expect(admin.row("w1").locator(".used")).to_have_text([re.compile(r"^\d+% of \d")] * 3)
    faults = faults_of(admin, "history-nodes")

    admin.link("w1").click()
    titles = admin.main.locator("figcaption strong")
    expect(titles).to_have_text(["CPU", "Memory", "Disk space", "Disk I/O", "Network"])
    admin.button("24h").click()
    expect(admin.main).to_contain_text("Means over 10 minutes")
    # The outage, and the hour before the node started, interrupt the line.
    expect(admin.main.locator("figure").first.locator("polyline")).to_have_count(3)
    expect(admin.row("web")).to_contain_text("1 GiB")
    faults += faults_of(admin, "history-node")

    admin.link("web").click()
    expect(titles).to_have_text(["CPU", "Memory", "Disk I/O", "Network"])
    site.swarm("service", "update", "--detach", "--env-add", "A=1", "web")
    admin.button("24h").click()
    memory = admin.main.locator("figure").nth(1)
    expect(memory.locator(".chart-deployment")).to_have_count(2)
    expect(memory.get_by_role("img")).to_have_accessible_name(re.compile("at most 1 GiB"))
    width = memory.get_by_role("img").bounding_box()["width"]
    memory.get_by_role("img").hover(position={"x": width - 1, "y": 10})
    expect(memory).to_contain_text("Deployment: web (web:1)")
    memory.get_by_role("img").hover(position={"x": width * 0.75, "y": 10})
    expect(memory.locator(".chart-value")).to_contain_text(re.compile(r"peak8\d\d MiB"))
    assert faults + faults_of(admin, "history-service") == []
