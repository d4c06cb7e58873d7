"""The names by which containers find one another on their networks. Pure."""

from __future__ import annotations

from gotext import template
from gotext.placeholders import task_fields
from proto.ids import container_id_of, default_hostname
from proto.objects import Node, NodeDescription, ServiceSpec, Task
from proto.parsing.names import task_name


def container_names(task: Task, spec: ServiceSpec, node: Node | None) -> tuple[str, ...]:
    """Return the names of a task's container in DNS.

    These are the task's full name, the container's default host name, and the host name that its
    service gives it. Programs often tell others their host name as an address.

    Args:
        task: the task, which has a node.
        spec: the version of the service's spec that the task was made from.
        node: the task's node, whose facts a template in the host name may use; None if the node
            was removed from the cluster.

    Source: moby daemon/container_operations.go (buildEndpointDNSNames).
    """
    names = (
        task_name(spec.name, task.slot, task.node_id, task.id),
        default_hostname(container_id_of(task.id)),
        _hostname(task, spec, node),
    )
    return tuple(name for name in dict.fromkeys(names) if name)


def _hostname(task: Task, spec: ServiceSpec, node: Node | None) -> str:
    hostname = spec.task.container.hostname
    if "{{" not in hostname:
        return hostname
    description = NodeDescription() if node is None else node.description
    fields = task_fields(spec, task, description.hostname, description.platform)
    try:
        return template.expand(hostname, fields, template.Budget(template.SERVICE_STEPS_MAX))
    except template.TemplateError:
        # The node rejects the task for the same reason, so there will be no container.
        return ""
