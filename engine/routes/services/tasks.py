"""The routes /tasks, except their logs."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache, partial
from typing import TYPE_CHECKING, Any

import msgspec
from aiohttp import web

from engine.convert.task import create_task_converter, shown_desired_state, task_to_json
from engine.gate.authorize import check_filter
from engine.gate.nodes import NODE
from engine.gate.policy import Resource
from engine.gate.rights import rights_of
from engine.gate.route import Consistency, Route
from engine.gate.targets import (
    in_path,
    listed,
    task_resource,
)
from engine.gate.visibility import visibility_of
from engine.http.requests import backend_of, json_response
from engine.listing.filters import (
    TASK_FILTERS,
    Filters,
    TaskFacts,
    parse_filters,
    select_tasks,
)
from engine.listing.lists import list_response
from engine.routes.cluster.hidden_nodes import omit_hidden_nodes, replace_hidden_names
from engine.routes.cluster.nodes import hidden_nodes
from engine.routes.services.services import SERVICE
from manager.access.values import show_spec
from manager.allocator.collisions import TaskCollisions
from manager.allocator.kept_ports import KeptPorts
from proto.errors import NotFoundError
from proto.ids import ServiceID
from proto.objects import Node, ReplicatedJobMode, Service, ServiceSpec, Task, is_job, ownership_of
from proto.states import TaskState

if TYPE_CHECKING:
    from manager.control import Control


def task_facts(control: Control, filters: Filters) -> TaskFacts:
    """Collect the facts that the filters of tasks need.

    Raises:
        NotFoundError: a service or node in a filter does not exist.
    """

    def labels_of(task: Task) -> Mapping[str, str]:
        return control.tasks.spec_of(task).task.container.labels

    # The mode of a service never changes, so one of its tasks tells it for all.
    are_jobs: dict[ServiceID, bool] = {}

    def desired_state_of(task: Task) -> TaskState:
        if task.service_id not in are_jobs:
            are_jobs[task.service_id] = is_job(control.tasks.spec_of(task).mode)
        return shown_desired_state(task, is_of_job=are_jobs[task.service_id])

    return TaskFacts(
        name_of=control.tasks.name,
        labels_of=labels_of,
        desired_state_of=desired_state_of,
        is_up_to_date=control.tasks.is_up_to_date,
        service_ids=frozenset(control.services.get(ref).id for ref in filters.get("service", ())),
        node_ids=frozenset(control.nodes.get(ref).id for ref in filters.get("node", ())),
    )


async def _lookup(request: web.Request, reference: str) -> Resource:
    control = backend_of(request).control()
    return task_resource(control, control.tasks.get(reference))


TASK = in_path("task", "id", _lookup)


async def list_all(request: web.Request) -> web.StreamResponse:
    """List tasks."""
    control = backend_of(request).control()
    filters = parse_filters(request.query.get("filters", ""), TASK_FILTERS)
    await check_filter(request, SERVICE, tuple(filters.get("service", ())))
    await check_filter(request, NODE, tuple(filters.get("node", ())))
    facts = task_facts(control, filters)
    candidates: Iterable[Task]
    if "service" in filters:
        # Clients that wait until a service has converged send this request many times a second.
        candidates = (task for one in sorted(facts.service_ids) for task in control.tasks.of(one))
    elif "node" in filters:
        candidates = (task for one in sorted(facts.node_ids) for task in control.tasks.on(one))
    else:
        candidates = control.tasks.all()
    visible = visibility_of(request).rows_in(
        candidates,
        partial(task_resource, control),
        lambda task: ownership_of(control.tasks.spec_of(task).task).collection,
    )
    tasks = select_tasks(visible, filters, facts)
    if "_up-to-date" in filters:
        tasks = [_as_awaited(task, control.tasks.spec_of(task)) for task in tasks]
        tasks = omit_hidden_nodes(tasks, hidden_nodes(request))
    convert = create_task_converter(control.networks.all())
    explained = task_explainer(control, hidden_nodes(request))
    # Now, since a version may be deleted while a long list is written.
    view, rights = control.view(), rights_of(request)
    examples = {(task.service_id, task.spec_version): task for task in tasks}
    specs = {
        key: show_spec(view, rights, control.tasks.spec_of(task)) for key, task in examples.items()
    }

    def to_json(part: Sequence[Task]) -> list[Any]:
        return [
            convert(explained(task), specs[task.service_id, task.spec_version]) for task in part
        ]

    return await list_response(request, tasks, to_json)


def task_explainer(control: Control, hidden: Sequence[Node] = ()) -> Callable[[Task], Task]:
    """Return a function that adds the errors to a task which are not stored with it.

    The managers' errors then name none of the `hidden` nodes.
    """
    collisions = TaskCollisions(control.nodes.all(), control.networks.all())
    kept = _kept_ports(control)

    def explain(task: Task) -> Task:
        shown = kept.shown(collisions.shown(control.tasks.explained(task)))
        status = shown.status
        is_of_managers = status.state < TaskState.ASSIGNED or status.err != task.status.err
        if not (hidden and status.err and is_of_managers):
            return shown
        status = msgspec.structs.replace(status, err=replace_hidden_names(status.err, hidden))
        return msgspec.structs.replace(shown, status=status)

    return explain


def _kept_ports(control: Control) -> KeptPorts:
    @cache
    def service_of(service_id: ServiceID) -> Service | None:
        try:
            return control.services.get(service_id)
        except NotFoundError:
            return None

    return KeptPorts(control.nodes.all(), service_of)


def _as_awaited(task: Task, spec: ServiceSpec) -> Task:
    """Return a task as Docker's client needs it that waits for a job, which it asks for this way.

    It knows the slots from 0 to one less than their number, as SwarmKit counts those of jobs. All
    other requests get the numbers that are in the tasks' names.
    """
    if isinstance(spec.mode, ReplicatedJobMode):
        return msgspec.structs.replace(task, slot=task.slot - 1)
    return task


async def inspect(request: web.Request) -> web.StreamResponse:
    """Describe a task."""
    control = backend_of(request).control()
    task = control.tasks.get(request.match_info["id"])
    networks = control.networks.all()
    shown = task_explainer(control, hidden_nodes(request))(task)
    spec = show_spec(control.view(), rights_of(request), control.tasks.spec_of(task))
    return json_response(task_to_json(shown, spec, networks))


ROUTES = (
    Route("GET", "/tasks", list_all, "task.list", listed("task"), consistency=Consistency.FRESH),
    Route("GET", "/tasks/{id}", inspect, "task.inspect", TASK, consistency=Consistency.FRESH),
)
