"""A failed update that changes ports leaves the old ones open, and can be rolled back."""

from msgspec.structs import replace

from manager.dispatcher.networking.mesh import MeshPorts
from manager.orchestrator.plan import ServicePlan
from manager.orchestrator.storing import write
from manager.store import Transaction
from manager.store.tasks.spec_versions import present_version
from proto.levels import FEATURE_LEVEL
from proto.objects import (
    Cluster,
    ContainerSpec,
    EndpointSpec,
    Node,
    PortConfig,
    Service,
    ServiceEndpoint,
    ServiceSpec,
    Task,
    TaskSpec,
    TaskStatus,
    UpdateState,
    UpdateStatus,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.states import TaskState
from tests.unit.allocator.test_networks import view_of


def create_service(name, port, version=1, **labels):
    """Return a service whose image follows from its version."""
    ports = (PortConfig(published_port=port, target_port=80),)
    spec = ServiceSpec(
        name=name,
        labels={NAMESPACE_LABEL: "shop", **labels},
        task=TaskSpec(container=ContainerSpec(image=f"web:{version}")),
        endpoint=EndpointSpec(ports=ports),
    )
    return Service(id=name, spec=spec, spec_version=version, endpoint=ServiceEndpoint(ports=ports))


def update_service(old, port):
    """Return a service during an update of its image and its port."""
    status = UpdateStatus(state=UpdateState.UPDATING)
    return replace(create_service(old.id, port, 2), previous_spec=old.spec, update_status=status)


def test_old_port_leads_to_old_tasks_until_they_stop_or_another_service_takes_it():
    """It keeps its address too."""
    old = create_service("web", 81, **{"swarm.publish.address": "127.0.0.1"})
    new, running = update_service(old, 82), TaskState.RUNNING
    keys = {"service_id": "web", "desired_state": running, "status": TaskStatus(state=running)}
    tasks = [Task(id=f"t{n}", node_id=f"n{n}", spec_version=n, **keys) for n in (1, 2)]
    rows = new, present_version(old), present_version(new), Node(id="n1"), Node(id="n2")
    mesh = MeshPorts(view_of(*rows, *tasks), 1, lambda: None)
    kept = mesh.ports.current[81, "tcp"]
    assert (kept.weights, kept.address) == ((("n1", 1),), "127.0.0.1")
    other = create_service("other", 81)
    mesh.put_service(view_of(*rows, *tasks, other), other)
    mesh.settle(2)
    assert mesh.ports.current[81, "tcp"].service_id == "other"
    mesh.put_service(view_of(*rows, *tasks), other, is_gone=True)
    mesh.settle(3)
    assert mesh.ports.current[81, "tcp"] == kept
    mesh.put_task(view_of(*rows, tasks[1]), tasks[0], is_gone=True)
    mesh.settle(4)
    assert list(mesh.ports.current) == [(82, "tcp")]


def test_services_that_have_swapped_ports_both_roll_back():
    """The first has to wait until the second has failed too."""
    old = {"a": create_service("a", 81), "b": create_service("b", 82)}
    cluster = Cluster(id="c", feature_level=FEATURE_LEVEL)
    tx = Transaction(
        view_of(cluster, update_service(old["a"], 82), update_service(old["b"], 81)), 0
    )

    def roll_back(name):
        restored = replace(old[name], version=tx.services.get(name).version)
        assert write(tx, ServicePlan(service=restored))
        return tx.services.get("a").update_status

    assert roll_back("a").state is UpdateState.PAUSED
    assert roll_back("b").state is UpdateState.UPDATING
    roll_back("a")
    assert all(tx.services.get(name).endpoint == old[name].endpoint for name in old)
