"""The fields that a template in a service's spec can use, such as `{{.Task.Slot}}`. Pure.

A manager expands the templates of a new service with example values, to check them, and again for
the host names of containers; a node expands them when it creates a container.

Source: swarmkit template/context.go (which fields there are).
"""

from __future__ import annotations

from gotext import template
from proto.objects import Platform, ServiceSpec, Task
from proto.parsing.names import task_name, task_place


def task_fields(
    spec: ServiceSpec, task: Task, node_hostname: str, platform: Platform
) -> template.Struct:
    """Return the fields for the templates of one task.

    Args:
        spec: the spec of the task's service.
        task: the task, which has its slot or, in a global service, its node.
        node_hostname: the host name of the task's node.
        platform: the platform of the task's node.
    """
    return template.Struct(
        Service=template.Struct(ID=str(task.service_id), Name=spec.name, Labels=dict(spec.labels)),
        Node=template.Struct(
            ID=str(task.node_id),
            Hostname=node_hostname,
            Platform=template.Struct(OS=platform.os, Architecture=platform.architecture),
        ),
        Task=template.Struct(
            ID=str(task.id),
            Name=task_name(spec.name, task.slot, task.node_id, task.id),
            Slot=task_place(task.slot, task.node_id),
        ),
    )
