"""By which names other containers find a task's container."""

import pytest

from manager.dispatcher.networking.container_names import container_names
from proto.ids import NodeID, ServiceID, TaskID, container_id_of
from proto.objects import ContainerSpec, Node, NodeDescription, ServiceSpec, Task, TaskSpec

TASK = Task(TaskID("t1"), service_id=ServiceID("s1"), slot=2, node_id=NodeID("n1"))
NODE = Node(NodeID("n1"), description=NodeDescription(hostname="mgr01"))
SHORT_ID = container_id_of(TASK.id)[:12]


@pytest.mark.parametrize(
    ("hostname", "more"),
    [
        ("", ()),
        ("db", ("db",)),
        ("db.corp.example", ("db.corp.example",)),
        ("{{.Service.Name}}-{{.Task.Slot}}", ("es-2",)),
        ("{{.Node.Hostname}}", ("mgr01",)),
        ("{{.Nonsense}}", ()),
    ],
)
def test_a_container_is_found_by_its_host_name(hostname, more):
    """Beside the task's full name, and the beginning of the ID, which is the default host name."""
    spec = ServiceSpec(name="es", task=TaskSpec(container=ContainerSpec(hostname=hostname)))

    assert container_names(TASK, spec, NODE) == ("es.2.t1", SHORT_ID, *more)
