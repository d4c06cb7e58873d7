"""Whether a task must be replaced because its service's specification changed.

This module has the only such rule, and three parts use it: the control API, which gives a service a
new spec version only when the difference may concern its tasks; the updater, which replaces tasks;
and the filter for tasks that are up to date, by which clients see that a service has converged.

The rules are SwarmKit's. A new task template replaces every task, and so do other ports of mode
host, since a node has each of them once, which decides where a task can be. A change
of the placement alone (constraints, platforms, preferences, replicas per node) replaces only the
tasks whose node the new placement excludes. Other parts of a service's spec do not concern its
tasks, except that each version of a job runs anew. A version without any difference has other
credentials for the registry, with which a task that was rejected may get its image. Source:
swarmkit manager/orchestrator/task.go.

What SwarmKit does not have: ports that every node answers change without replacing a task, as they
concern the way to the tasks only. And if only the contents of secrets and configs differ, and the
service wants them swapped, its tasks stay, and get the new contents while they run.
"""

from __future__ import annotations

from enum import Enum

import msgspec

from proto.objects import Node, PortConfig, PortMode, ServiceSpec, Task, TaskSpec, is_job
from proto.services.choices import PUBLISH_ADDRESS, has_swap
from proto.states import TaskState
from scheduler.equivalence import normalize_template
from scheduler.place import suits


class Difference(Enum):
    """How two versions of a service's spec differ, as far as their tasks are concerned."""

    NONE = 0
    PLACEMENT = 1
    """Only the placement differs: whether a task stays depends on its node."""
    TEMPLATE = 2
    CONTENTS = 3
    """Only the contents of secrets and configs differ, which are swapped in running containers."""


def difference_of(old: ServiceSpec, new: ServiceSpec) -> Difference:
    """Compare two versions of a spec."""
    if is_job(new.mode) or _host_ports(old) != _host_ports(new):
        return Difference.TEMPLATE
    if old.task == new.task:
        return Difference.NONE
    before, after = normalize_template(old.task), normalize_template(new.task)
    if before.container.labels != after.container.labels:
        after = _ignore_first_key_label(before, after)
    if before == after:
        return Difference.NONE
    if msgspec.structs.replace(before, placement=after.placement) == after:
        return Difference.PLACEMENT
    is_swap = has_swap(new.labels) and differs_in_contents(old, new)
    if is_swap and find_fixed_contents(old) == find_fixed_contents(new):
        return Difference.CONTENTS
    return Difference.TEMPLATE


def _ignore_first_key_label(former: TaskSpec, task: TaskSpec) -> TaskSpec:
    """Let tasks from release 0.4 run on with their read-only key files."""
    from proto.containers.archives import WRITABLE_LABEL  # noqa: PLC0415 -- late

    if WRITABLE_LABEL in former.container.labels:
        return task
    labels = {key: text for key, text in task.container.labels.items() if key != WRITABLE_LABEL}
    container = msgspec.structs.replace(task.container, labels=labels)
    return msgspec.structs.replace(task, container=container)


def find_fixed_contents(spec: ServiceSpec) -> dict[str, int]:
    """Return those of `contents_of` a spec that cannot be swapped: archives and variables."""
    from proto.containers.embedded import find_embedded_secrets  # noqa: PLC0415 -- late

    secrets = find_embedded_secrets(spec.task.container).values()
    return {secret.secret_id: secret.version for secret in secrets}


def differs_in_contents(old: ServiceSpec, new: ServiceSpec) -> bool:
    """Tell whether tasks of two versions differ in the contents of secrets and configs alone."""
    before, after = normalize_template(old.task), normalize_template(new.task)
    is_same = _host_ports(old) == _host_ports(new)
    is_same = is_same and _without_contents(before) == _without_contents(after)
    return is_same and before != after


def must_be_replaced(
    task: Task, difference: Difference, wanted: TaskSpec, node: Node | None
) -> bool:
    """Tell whether a task of an older spec version must be replaced by one of the present version.

    Args:
        task: the task.
        difference: how the version that the task was made from differs from the present one.
        wanted: the present task template.
        node: the task's node; None if the task has no node yet or its node was removed.
    """
    if task.status.is_outdated:
        return True
    if difference in {Difference.NONE, Difference.CONTENTS}:
        return task.status.state is TaskState.REJECTED
    if difference is Difference.TEMPLATE:
        return True
    # A task that still waits for a node would be placed by the outdated version of the spec.
    return task.status.state < TaskState.ASSIGNED or node is None or not suits(wanted, node)


def _without_contents(task: TaskSpec) -> TaskSpec:
    """Return a task template whose secrets and configs do not say which content they have."""
    replace, container = msgspec.structs.replace, task.container
    container = replace(
        container,
        secrets=tuple(replace(one, version=0) for one in container.secrets),
        configs=tuple(replace(one, version=0) for one in container.configs),
    )
    return replace(task, container=container)


def _host_ports(spec: ServiceSpec) -> frozenset[tuple[PortConfig, str]]:
    """Return the ports that only a task's node publishes, each with the address for it."""
    address = PUBLISH_ADDRESS.of(spec.labels)
    ports = spec.endpoint.ports if spec.endpoint else ()
    return frozenset((port, address) for port in ports if port.publish_mode is PortMode.HOST)
