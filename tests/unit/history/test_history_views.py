"""A service's records of several nodes, and the charts in a terminal."""

import msgspec
import pytest

from cli.stats.charts import draw_charts, list_events
from cli.stats.rows import format_node, format_rate
from engine.observability.history.merging import ServiceRecords
from gotext.timestamps import rfc3339
from proto.monitoring.history import Capacity, DeploymentMark, History, MeanUsage, NodeStats, Point

START = 1_800_000_000


def history(points=(), deployments=(), **more):
    """Return a history of 20 minutes."""
    return History(
        since=START,
        until=START + 1200,
        step_seconds=60,
        points=list(points),
        deployments=list(deployments),
        **more,
    )


def deployed(version, time, fingerprint):
    """Return a deployment of web."""
    names = {"service_id": "s", "service_name": "web", "image": "web:1"}
    return DeploymentMark(version=version, time=time, fingerprint=fingerprint, **names)


def test_replicas_add_up_and_a_task_that_left_a_dead_node_counts_once():
    """In the second hour, one node dies after ten minutes, and the other takes over."""
    records = ServiceRecords()
    whole = Point(time=0, seconds=3600, cpus=1, memory_bytes=600)
    records.add(history([whole, Point(time=3600, seconds=600, cpus=1, memory_bytes=600)]))
    records.add(history([whole, Point(time=3600, seconds=3600, cpus=5 / 6, memory_bytes=500)]))
    assert [(point.time, point.cpus, point.memory_bytes) for point in records.list_points()] == [
        (0, 2, 1200),
        (3600, 1, 600),
    ]


def test_a_deployment_is_marked_once_and_not_when_its_task_moves_or_is_scaled():
    """The cluster's own time of a version comes before those of its tasks."""
    records = ServiceRecords()
    records.add(history(deployments=[deployed(1, 250, 11), deployed(3, 310, 33)]))
    records.add(history(deployments=[deployed(1, 10, 11), deployed(2, 200, 11)]))
    records.add(history(deployments=[deployed(3, 320, 33), deployed(2, 450, 11)]))
    rows = records.list_deployments([deployed(2, 400, 11), deployed(5, 600, 55)], since=100)
    assert [(row.version, row.time) for row in rows] == [(3, 310), (2, 400), (5, 600)]


def alert(summary, since, end=0):
    """Return an alert as the API has it."""
    return {"Summary": summary, "Since": rfc3339(since), "ResolvedAt": rfc3339(end) if end else ""}


def test_charts_have_gaps_a_nodes_scale_and_marks():
    """A full bar is the node's capacity, or the highest rate; an alert's text stays text."""
    points = [
        Point(time=START + 60 * i, seconds=60, cpus=cpus, send_rate=int(cpus * 1000))
        for i, cpus in ((0, 0), (1, 1), (2, 2), (19, 0.1))
    ]
    capacity = Capacity(cpus=4, memory_bytes=1, disk_bytes=1)
    found = msgspec.to_builtins(history(points, [deployed(1, START + 310, 0)], capacity=capacity))
    alerts = [
        alert("over", START - 900, START - 1),
        alert("down", START + 240, START + 420),
        alert("\x1b[2Jfull", START + 1100),
    ]
    events = list_events(found, alerts)
    assert [event.text.split(" (")[0] for event in events] == [
        "down",
        "deployed web",
        r"\x1b[2Jfull",
    ]
    lines = {line[:9].strip(): line[9:] for line in draw_charts(found, events, 49)}
    assert lines["CPU"] == "▁▃▅                ▁      2.5%       50%"
    assert lines["Sent"] == "▁▅█                ▁    100B/s     2kB/s"
    assert lines["Events"] == "    !D!           !!"


@pytest.mark.parametrize("width", [40, 80, 300])
def test_an_empty_history_fits_its_width(width):
    """A node that has just started has no points."""
    lines = draw_charts(msgspec.to_builtins(history()), [], width)
    assert lines[1].split() == ["CPU", "-", "-"]
    assert max(map(len, lines)) <= width


def test_a_nodes_row_has_shares_or_the_reason():
    """A rate that rounds up gets the next unit."""
    usage = MeanUsage(cpus=1, memory_bytes=1 << 29, disk_bytes=19 << 30)
    capacity = Capacity(cpus=4, memory_bytes=1 << 30, disk_bytes=20 << 30)
    row = format_node(msgspec.to_builtins(NodeStats(usage=usage, capacity=capacity)))
    assert (row["CPU"], row["Memory"], row["Disk"]) == ("25%", "50% of 1GiB", "95% of 20GiB")
    row = format_node(msgspec.to_builtins(NodeStats(error="node w1 is down")))
    assert (row["CPU"], row["Error"]) == ("-", "node w1 is down")
    assert format_rate(999_900) == "1MB/s"
