"""The routes /usage/v1: the CPU time and memory of many tasks, with one request for each node."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from aiohttp import web

from engine.convert.usage import WireSample, WireUsage
from engine.gate.authorize import check_filter
from engine.gate.nodes import NODE, node_ref
from engine.gate.rights import rights_of
from engine.gate.visibility import visibility_of
from engine.http.requests import CLOCK, backend_of, container_backend_of, json_response
from engine.nodes.resources.sending import fetched, gathered
from engine.routes.containers.containers import visible_containers
from engine.routes.services.services import SERVICE
from manager.access.places import collection_of_task
from proto.objects import Node, Task
from proto.states import TaskState

NODE_PATH = "/usage/v1/node"
_SERVICE_LABEL = "com.docker.swarm.service.id"
_UNLIMITED_BYTES_MIN = 2**62  # cgroup v1 shows nearly 2**63 for no limit.
_NAMED_SERVICES_MAX = 200  # More do not fit into a URL.


async def _samples(request: web.Request, service_ids: Collection[str]) -> list[WireSample]:
    """Measure this node's tasks of some services, or of all."""
    backend, rights, samples = container_backend_of(request), rights_of(request), []
    for container in visible_containers(request):
        service_id = container.labels.get(_SERVICE_LABEL, "")
        is_wanted = container.task_id and (not service_ids or service_id in service_ids)
        if not is_wanted or not rights.allows("container.stats", container.collection):
            continue
        if (usage := await backend.usage(container.id)) is not None:
            # As in `docker stats`, the cache that the kernel can drop does not count.
            details = dict(usage.memory_details)
            cache = details.get("total_inactive_file", details.get("inactive_file", 0))
            limit = usage.memory_limit_bytes
            samples.append(
                WireSample(
                    *(container.task_id, service_id, backend.node_id, request.app[CLOCK].wall()),
                    c_p_u_nanoseconds=usage.cpu_ns,
                    memory_bytes=max(usage.memory_bytes - cache, 0),
                    memory_limit_bytes=limit if limit < _UNLIMITED_BYTES_MIN else 0,
                )
            )
    return samples


async def of_node(request: web.Request) -> web.StreamResponse:
    """Return a sample of each task on this node."""
    service_ids = set(request.query.get("services", "").split(",")) - {""}
    return json_response(await _samples(request, service_ids))


async def _chosen_tasks(request: web.Request) -> list[Task]:
    control, query = backend_of(request).control(), request.query
    view, rights = control.view(), rights_of(request)
    tasks: Iterable[Task] = view.tasks
    if stack := query.get("stack"):
        tasks = [t for row in view.services.find("stack", stack) for t in control.tasks.of(row.id)]
    elif reference := query.get("service"):
        await check_filter(request, SERVICE, (reference,))
        tasks = control.tasks.of(control.services.get(reference).id)
    if reference := query.get("node"):
        await check_filter(request, NODE, (reference,))
        node_id = control.nodes.get(node_ref(request, reference)).id
        tasks = (task for task in tasks if task.node_id == node_id)
    return [
        task
        for task in tasks
        if task.status.state is TaskState.RUNNING
        and rights.allows("container.stats", collection_of_task(view, task))
    ]


async def of_cluster(request: web.Request) -> web.StreamResponse:
    """Return a sample of each task that the query chooses."""
    visibility_of(request)  # Each node applies it.
    backend, tasks = backend_of(request), await _chosen_tasks(request)
    services = {task.service_id for task in tasks}
    named = sorted(services) if len(services) <= _NAMED_SERVICES_MAX else []

    async def ask(node: Node) -> list[WireSample]:
        if node.id == backend.node_id:
            return await _samples(request, services)
        target = f"{NODE_PATH}?services={','.join(named)}"
        return await fetched(request, node, target, list[WireSample])

    nodes = map(backend.control().view().nodes.get, {task.node_id for task in tasks})
    found, unreachable = await gathered(filter(None, nodes), ask)
    wanted = {(task.node_id, task.id) for task in tasks}
    samples = [row for key, rows in found.items() for row in rows if (key, row.i_d) in wanted]
    return json_response(WireUsage(sorted(samples, key=lambda row: row.i_d), unreachable))
