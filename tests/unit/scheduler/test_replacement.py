"""A task gives way to another when its service's spec changed in what concerns it, not else."""

from __future__ import annotations

import msgspec
import pytest

from proto.ids import NodeID, SecretID, ServiceID, TaskID
from proto.objects import (
    ContainerSpec,
    EndpointSpec,
    Node,
    NodeDescription,
    NodeSpec,
    Placement,
    Platform,
    PortConfig,
    PortMode,
    ReplicatedJobMode,
    ReplicatedMode,
    RestartPolicy,
    SecretReference,
    ServiceSpec,
    Task,
    TaskSpec,
    TaskStatus,
    UpdateConfig,
)
from proto.services.choices import FILE_UPDATE, PUBLISH_ADDRESS
from proto.states import TaskState
from scheduler import Difference, difference_of, must_be_replaced

PORTS = (
    PortConfig(target_port=80, published_port=8080),
    PortConfig(target_port=81, published_port=8081, publish_mode=PortMode.HOST),
)
OLD = ServiceSpec(
    name="web",
    task=TaskSpec(container=ContainerSpec(image="web:1")),
    endpoint=EndpointSpec(ports=PORTS),
)
NODE = Node(
    id=NodeID("n1"),
    spec=NodeSpec(labels={"zone": "east"}),
    description=NodeDescription(platform=Platform(os="linux", architecture="x86_64")),
)


def changed(**changes: object) -> ServiceSpec:
    """Change the spec."""
    return msgspec.structs.replace(OLD, **changes)


def with_task(**changes: object) -> ServiceSpec:
    """Change the spec's task template."""
    return changed(task=msgspec.structs.replace(OLD.task, **changes))


@pytest.mark.parametrize(
    ("new", "expected"),
    [
        (OLD, Difference.NONE),
        (changed(mode=ReplicatedMode(replicas=9)), Difference.NONE),
        (changed(labels={"a": "b"}), Difference.NONE),
        (changed(update=UpdateConfig(parallelism=3)), Difference.NONE),
        (changed(endpoint=EndpointSpec(ports=PORTS[::-1])), Difference.NONE),
        (with_task(placement=Placement(constraints=("node.role==worker",))), Difference.PLACEMENT),
        (with_task(placement=Placement(max_replicas_per_node=1)), Difference.PLACEMENT),
        (with_task(placement=Placement(spread_preferences=("node.id",))), Difference.PLACEMENT),
        (with_task(force_update=1), Difference.TEMPLATE),
        (with_task(container=ContainerSpec(image="web:2")), Difference.TEMPLATE),
        (with_task(restart=RestartPolicy(max_attempts=1)), Difference.TEMPLATE),
        (
            with_task(force_update=1, placement=Placement(max_replicas_per_node=1)),
            Difference.TEMPLATE,
        ),
        (changed(endpoint=EndpointSpec(ports=PORTS[1:])), Difference.NONE),
        (changed(endpoint=EndpointSpec(ports=PORTS[:1])), Difference.TEMPLATE),
        (changed(endpoint=None), Difference.TEMPLATE),
        (changed(labels={PUBLISH_ADDRESS.label: "127.0.0.1"}), Difference.TEMPLATE),
        (changed(mode=ReplicatedJobMode()), Difference.TEMPLATE),
    ],
)
def test_only_the_template_and_the_ports_of_the_node_concern_tasks(
    new: ServiceSpec, expected: Difference
) -> None:
    """A change of the placement alone is told apart; each version of a job is a run of its own."""
    assert expected is difference_of(OLD, new)


def test_new_contents_of_secrets_concern_tasks_as_the_service_wants() -> None:
    """They are swapped only if nothing else differs."""

    def with_secret(version: int, choice: str, image: str = "web:1") -> ServiceSpec:
        secret = SecretReference(secret_id=SecretID("s"), secret_name="s", version=version)
        task = TaskSpec(container=ContainerSpec(image=image, secrets=(secret,)))
        return changed(task=task, labels={FILE_UPDATE.label: choice})

    former = with_secret(1, "roll")
    assert difference_of(former, with_secret(1, "swap")) is Difference.NONE
    assert difference_of(former, with_secret(2, "roll")) is Difference.TEMPLATE
    assert difference_of(former, with_secret(2, "swap")) is Difference.CONTENTS
    assert difference_of(former, with_secret(2, "swap", "web:2")) is Difference.TEMPLATE


@pytest.mark.parametrize(
    ("placement", "expected"),
    [
        (Placement(constraints=("node.labels.zone==east",)), False),
        (Placement(constraints=("node.labels.zone==west",)), True),
        (Placement(max_replicas_per_node=1), False),
        (Placement(spread_preferences=("node.labels.zone",)), False),
        (Placement(platforms=(Platform(os="linux", architecture="amd64"),)), False),
        (Placement(platforms=(Platform(os="linux", architecture="arm64"),)), True),
    ],
)
def test_another_placement_replaces_only_tasks_whose_node_it_excludes(
    placement: Placement, *, expected: bool
) -> None:
    """What spreads tasks or limits them on a node is for those that are still to be placed."""
    task = Task(
        id=TaskID("t"),
        service_id=ServiceID("s"),
        node_id=NODE.id,
        status=TaskStatus(state=TaskState.RUNNING),
    )
    template = msgspec.structs.replace(OLD.task, placement=placement)
    assert expected is must_be_replaced(task, Difference.PLACEMENT, template, NODE)
    assert must_be_replaced(task, Difference.PLACEMENT, template, None)
    assert must_be_replaced(task, Difference.TEMPLATE, template, NODE)
    assert not must_be_replaced(task, Difference.NONE, template, NODE)


def test_a_task_that_waits_for_a_node_is_replaced() -> None:
    """It is placed by the version that it was made from."""
    task = Task(id=TaskID("t"), status=TaskStatus(state=TaskState.PENDING))
    assert must_be_replaced(task, Difference.PLACEMENT, OLD.task, None)


def test_a_task_without_its_image_is_replaced_by_any_new_version() -> None:
    """Only the credentials for the registry may have changed, which is what it needs."""
    task = Task(id=TaskID("t"), node_id=NODE.id, status=TaskStatus(state=TaskState.REJECTED))
    assert must_be_replaced(task, Difference.NONE, OLD.task, NODE)
