"""What a node's agent tells of its containers."""

from __future__ import annotations

from collections.abc import Callable

import msgspec
import pytest

from engine.convert.container_summary import ports_of
from proto.ids import ContainerID, ImageID, NodeID, TaskID, container_id_of
from proto.objects import ContainerSpec, Mount, PortConfig, PortMode
from proto.services.choices import PUBLISH_ADDRESS
from worker.api import Assignment, AssignmentChanges
from worker.images.api import ImageConfig
from worker.runtime.api import ExitStatus
from worker.task.container import NodeFacts
from worker.task.events import (
    Exited,
    PortsApplied,
    Prepared,
    PrepareDone,
    PublishPorts,
    Started,
)
from worker.task.summary import ContainerSummary, summary_of
from worker.task.table import TaskTable

T1 = TaskID("t1")
IMAGE = ImageID("sha256:a")
CONFIG = ImageConfig(volumes=("/cache",), labels={"from": "image"})
NODE = NodeFacts(id=NodeID("n1"), hostname="w1")


def test_a_container_through_its_life(assigned: Callable[..., Assignment]) -> None:
    """There is none before it is made; then it is created, runs and has exited."""
    table = TaskTable()
    table.adopt([], {}, 0)
    table.handle(PortsApplied(), 0)
    table.handle(AssignmentChanges(updated=(assigned("t1"),)), 0)

    def described() -> ContainerSummary | None:
        return summary_of(table.machines[T1], {IMAGE: CONFIG}, NODE)

    assert described() is None
    states = []
    for event in (
        PrepareDone(T1, Prepared(image_id=IMAGE, address="172.18.0.2")),
        Started(T1, 4),
        Exited(T1, ExitStatus(exit_code=3, finished_at=1.0)),
    ):
        table.handle(event, 0)
        found = described()
        assert found is not None
        states.append(found.state)
    assert states == ["created", "running", "exited"]
    assert found.exit_code == 3


@pytest.mark.parametrize("address", ["", "127.0.0.1"])
def test_ports_have_the_address_at_which_they_answer(
    assigned: Callable[..., Assignment], address: str
) -> None:
    """Otherwise users would take a port for open to everybody, or the other way round."""
    port = PortConfig(target_port=80, published_port=8080, publish_mode=PortMode.HOST)
    one = assigned("t1", ports=(port,))
    labels = {PUBLISH_ADDRESS.label: address}
    one = msgspec.structs.replace(one, spec=msgspec.structs.replace(one.spec, labels=labels))
    table = TaskTable()
    table.adopt([], {}, 0)
    table.handle(PortsApplied(), 0)
    table.handle(AssignmentChanges(updated=(one,)), 0)
    table.handle(PrepareDone(T1, Prepared(image_id=IMAGE, address="172.18.0.2")), 0)
    (asked,) = [each for each in table.handle(Started(T1, 4), 0) if isinstance(each, PublishPorts)]
    assert [each.address for each in asked.ports] == [address]
    table.handle(PortsApplied(), 0)

    found = summary_of(table.machines[T1], {IMAGE: CONFIG}, NODE)

    assert found is not None
    for has_ipv6, everywhere in ((False, ["0.0.0.0"]), (True, ["0.0.0.0", "::"])):
        shown = ports_of(found, has_ipv6=has_ipv6)
        assert [each["IP"] for each in shown] == ([address] if address else everywhere)
        assert {each["PublicPort"] for each in shown} == {8080}


def test_mounts_and_labels_are_the_containers_own(assigned: Callable[..., Assignment]) -> None:
    """Templates are expanded, the image's volumes are there, and nothing internal is."""
    mounts = (Mount(source="data-{{.Task.Slot}}", target="/data"),)
    one = assigned("t1", container=ContainerSpec(image="web", mounts=mounts, labels={"a": "b"}))
    table = TaskTable()
    table.adopt([], {}, 0)
    table.handle(AssignmentChanges(updated=(one,)), 0)
    table.handle(PrepareDone(T1, Prepared(image_id=IMAGE)), 0)

    found = summary_of(table.machines[T1], {IMAGE: CONFIG}, NODE)

    assert found is not None
    assert (found.id, found.image_id) == (container_id_of(T1), IMAGE)
    assert [mount.target for mount in found.mounts] == ["/data", "/cache"]
    assert found.mounts[0].source == "data-1"
    assert len(ContainerID(found.mounts[1].source)) == 64
    assert found.labels["a"] == "b"
    assert found.labels["from"] == "image"
    assert found.labels["com.docker.swarm.task.id"] == "t1"
    assert not [name for name in found.labels if name.startswith("swarm.")]


def test_the_command_is_the_images_unless_the_service_has_one(
    assigned: Callable[..., Assignment],
) -> None:
    """People look for it in `docker ps`; if the image is gone, nobody knows its command."""
    table = TaskTable()
    table.adopt([], {}, 0)
    asked = ContainerSpec(image="web", args=("-v",))
    table.handle(AssignmentChanges(updated=(assigned("t1"), assigned("t2", container=asked))), 0)
    config = ImageConfig(entrypoint=("httpd",), cmd=("-f",))
    found = []
    for task_id in (T1, TaskID("t2")):
        table.handle(PrepareDone(task_id, Prepared(image_id=IMAGE)), 0)
        for images in ({IMAGE: config}, {}):
            summary = summary_of(table.machines[task_id], images, NODE)
            assert summary is not None
            found.append(summary.argv)
    assert found == [("httpd", "-f"), (), ("httpd", "-v"), ("-v",)]
