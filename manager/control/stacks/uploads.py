"""Chooses the nodes for a project's data folders, and checks that its tasks get them. Pure.

Both look at the cluster as the deployment leaves it. A dry run says where to upload; the
deployment itself then finds ordinary volumes with data, and binds its services to them.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence

from msgspec.structs import replace

from manager.access.caller import rights_in
from manager.control.deployments.request import Deployment, refuse
from manager.store import View
from manager.store.tasks.occupancy import needs_in
from manager.store.volumes import rows
from manager.store.volumes.replicated.rows import list_mounted
from manager.store.volumes.sharing import list_linked, list_nodes
from proto.ids import NodeID, TaskID
from proto.monitoring.checks import some_of
from proto.objects import Node, ReplicatedMode, Resources, Service, VolumeContent, ownership_of
from proto.states import TaskState
from proto.text import printable
from proto.volumes.uploads import WireUploadGroup
from scheduler import Refusal, Usage, confirm, has_eligible
from scheduler.filters import group_of

_CHOICES_MAX = 16


def _list_users(view: View, stack: str, volume: str) -> list[Service]:
    services = sorted(view.services.find("stack", stack), key=lambda row: row.spec.name)
    return [row for row in services if rows.find_mount(view, row.spec.task, volume)]


def _list_holders(view: View, volume: str, user: Service) -> set[NodeID]:
    """Return the nodes on which a service's own volume of a name has data."""
    return {
        row.node_id
        for row in rows.list_named(view, volume)
        if row.content is VolumeContent.DATA and row.node_id in view.nodes
        if rows.belongs_to(row, ownership_of(user.spec.task))
    }


def check_uploads(view: View, deployment: Deployment) -> None:
    """Refuse a deployment whose tasks would start without the data that was uploaded for them."""
    problems = [
        f"service {user.spec.name} would start without the data in volume {volume}, since the "
        "node with it does not answer or no longer suits the service: deploy again"
        for volume in deployment.uploads
        for user in _list_users(view, deployment.stack, volume)
        for holders, nodes in [(_list_holders(view, volume, user), list_nodes(view, user))]
        if not holders or not nodes <= holders or (not nodes and _has_tasks(user))
    ]
    refuse(deployment.stack, problems)


def _has_tasks(service: Service) -> bool:
    return service.spec.mode != ReplicatedMode(replicas=0)


def plan_uploads(view: View, deployment: Deployment) -> list[WireUploadGroup]:
    """Group the volumes that have no data yet by the node that they need.

    Raises:
        SwarmError: no node suits a group, or the caller may not create its volumes.
    """
    groups: dict[frozenset[str], tuple[list[Service], dict[str, dict[str, str]]]] = {}
    for volume in deployment.uploads:
        for user in _list_users(view, deployment.stack, volume)[:1]:
            if _list_holders(view, volume, user):
                continue
            collection = ownership_of(user.spec.task).collection
            rights_in(view).require("volume.create", collection, f"volume {volume}")
            members = [user, *list_linked(view, user)]
            _, volumes = groups.setdefault(frozenset(row.id for row in members), (members, {}))
            mount = rows.find_mount(view, user.spec.task, volume)
            volumes[volume] = dict(mount.volume_labels if mount else {})
    planned, problems = [], []
    own = {row.id for row in view.services.find("stack", deployment.stack)}
    for members, volumes in groups.values():
        nodes = _rank_nodes(view, members, min(volumes))
        collection = ownership_of(members[0].spec.task).collection
        planned.append(WireUploadGroup(volumes, collection, {n.id: n.name for n in nodes}))
        if not nodes:
            names = sorted(row.spec.name for row in members if row.id in own)
            problems.append(
                f"no node can take the data for volume {printable(min(volumes), 255)}: it has to "
                f"be ready and active, meet the constraints of {some_of(names)}, and "
                "have their other volumes"
            )
    refuse(deployment.stack, problems)
    return planned


def _rank_nodes(view: View, members: Sequence[Service], volume: str) -> list[Node]:
    homes = {node_id for service in members for node_id in list_nodes(view, service)}
    owners = {row.owner for service in members for row in list_mounted(view, service.spec.task)}
    nodes = [
        node
        for node in view.nodes
        if homes <= {node.id}
        if rights_in(view).may_schedule(node)
        if all(has_eligible(service.spec.task, [node]) for service in members)
    ]
    nodes = [node for node in nodes if node.id in owners] or nodes
    nodes = _list_roomy(view, members, nodes) or nodes
    # The same nodes are offered each time, so that the client finds an interrupted upload.
    nodes.sort(key=lambda node: zlib.crc32(f"{volume}/{node.id}".encode()))
    tasks = (task for service in members for task in view.tasks.find("service_id", service.id))
    running = {task.node_id for task in tasks if task.status.state is TaskState.RUNNING}
    return sorted(
        nodes[:_CHOICES_MAX],
        key=lambda node: (node.id not in running, view.tasks.count("node_id", node.id)),
    )


def _list_roomy(view: View, members: Sequence[Service], nodes: Sequence[Node]) -> list[Node]:
    """Return the nodes that have the free ports and the reservations for a task of each service."""
    own = {service.id for service in members}
    others = (task for task in view.tasks if task.service_id not in own)
    usage = Usage(others, lambda task: needs_in(view, task))
    groups = [group_of(service) for service in members]
    reserved = [group.spec.resources.reservations for group in groups]
    total = Resources(
        nano_cpus=sum(resources.nano_cpus for resources in reserved),
        memory_bytes=sum(resources.memory_bytes for resources in reserved),
    )
    spec = groups[0].spec
    whole = replace(
        groups[0],
        spec=replace(spec, resources=replace(spec.resources, reservations=total)),
        task_ids=(TaskID(""),),
        host_ports=tuple(port for group in groups for port in group.host_ports),
        needs_data_path=any(group.needs_data_path for group in groups),
    )
    return [
        node
        for node in nodes
        if not isinstance(confirm(whole, [node.id], {node.id: node}, usage)[0], Refusal)
    ]
