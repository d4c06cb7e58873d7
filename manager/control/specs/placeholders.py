"""Expands a service's Go templates for a task that runs under another name. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from gotext import template
from gotext.placeholders import task_fields
from proto.ids import TaskID
from proto.objects import Node, Service, Task, TaskSpec


def escape_placeholders(text: str) -> str:
    """Return the template that a node expands to this very text."""
    return text.replace("{{", '{{"{{"}}')


def expand_placeholders(
    service: Service, spec: TaskSpec, slot: int, node: Node, task_id: TaskID
) -> TaskSpec:
    """Return a template with the values that a slot of a service has on a node."""
    container = spec.container
    task = Task(
        id=task_id,
        service_id=service.id,
        spec_version=service.spec_version,
        slot=slot,
        node_id=node.id,
    )
    fields = task_fields(service.spec, task, node.description.hostname, node.description.platform)
    budget = template.Budget(2 * template.SERVICE_STEPS_MAX)

    def expand(text: str) -> str:
        return escape_placeholders(template.expand(text, fields, budget))

    variables = (variable.partition("=") for variable in container.env)
    container = replace(
        container,
        env=tuple(name + sign + expand(value) for name, sign, value in variables),
        hostname=expand(container.hostname),
        mounts=tuple(
            replace(mount, source=expand(mount.source), target=expand(mount.target))
            for mount in container.mounts
        ),
    )
    return replace(spec, container=container)
