"""The short rows of /watch/v1: what a list shows of services and tasks. Pure."""

from __future__ import annotations

from collections import defaultdict
from typing import Annotated, Literal

import msgspec

from engine.convert.common import Json
from engine.convert.service import service_status_to_json
from engine.convert.task import shown_desired_state, state_word, task_error
from engine.schema.write import to_json
from gotext.timestamps import rfc3339
from manager.access.places import collection_of_service
from manager.control.specs.service_changes import status_of
from manager.proxy.table import format_url, proxy_settings
from manager.store import View
from proto.objects import (
    GlobalJobMode,
    GlobalMode,
    PortConfig,
    ReplicatedJobMode,
    ReplicatedMode,
    Service,
    ServiceSpec,
    Task,
    WaitKind,
    is_job,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.routing.routes import read_routes
from proto.services.choices import is_stopped
from proto.states import TaskState
from proto.text import printable

_NO_VOLUME = "waiting for a missing volume"
_Mode = Literal["replicated", "global", "replicated-job", "global-job"]
_MODES: dict[type, _Mode] = {
    ReplicatedMode: "replicated",
    GlobalMode: "global",
    ReplicatedJobMode: "replicated-job",
    GlobalJobMode: "global-job",
}


class _Row(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True):
    i_d: str


class ServiceRow(_Row, frozen=True):
    """A service, with the counts of `service ls` and the URLs of its routes."""

    name: str
    image: str
    mode: _Mode
    collection: str
    version: int
    spec_version: int
    updated_at: str
    stack: str = ""
    replicas: int = 0
    running: int = 0
    desired: int = 0
    completed: int = 0
    stopped: bool = False
    update_state: str = ""
    update_message: str = ""
    ports: list[Annotated[Json, PortConfig]] = []
    addresses: list[str] = []


class TaskRow(_Row, frozen=True):
    """A task, with the error of `service ps`."""

    service_i_d: str
    state: str
    desired_state: str
    timestamp: str
    spec_version: int
    node_i_d: str = ""
    slot: int = 0
    err: str = ""
    container_i_d: str = ""
    up_to_date: bool = False


def service_row(view: View, service: Service) -> ServiceRow:
    """Describe a service."""
    spec, update = service.spec, service.update_status
    status = status_of(view, service)
    counts = service_status_to_json(service, status)
    routes, _ = read_routes(spec.labels)
    return ServiceRow(
        i_d=service.id,
        name=spec.name,
        image=spec.task.container.image,
        mode=_MODES[type(spec.mode)],
        collection=collection_of_service(service),
        version=service.version,
        spec_version=service.spec_version,
        updated_at=rfc3339(service.updated_at),
        stack=spec.labels.get(NAMESPACE_LABEL, ""),
        replicas=spec.mode.replicas if isinstance(spec.mode, ReplicatedMode) else 0,
        running=counts["RunningTasks"],
        desired=status.desired_tasks if service.is_one_off else counts["DesiredTasks"],
        completed=counts["CompletedTasks"],
        stopped=is_stopped(spec.labels),
        update_state="" if update is None else update.state,
        update_message="" if update is None else update.message,
        ports=[to_json(port) for port in service.endpoint.ports],
        addresses=[format_url(route, proxy_settings(view)) for route in routes],
    )


def task_row(task: Task, spec: ServiceSpec, *, is_up_to_date: bool) -> TaskRow:
    """Describe a task, given the version of the spec that it was created from."""
    status = task.status
    return TaskRow(
        i_d=task.id,
        service_i_d=task.service_id,
        state=state_word(status.state),
        desired_state=state_word(shown_desired_state(task, is_of_job=is_job(spec.mode))),
        timestamp=rfc3339(status.timestamp),
        spec_version=task.spec_version,
        node_i_d=task.node_id,
        slot=task.slot,
        # That message lists commands; the state of the service has these remedies as data.
        err=_NO_VOLUME if status.wait is WaitKind.VOLUME_MISSING else task_error(status, spec),
        container_i_d=printable(status.container_id),
        up_to_date=is_up_to_date,
    )


def reservations_of(view: View) -> dict[str, Json]:
    """Return what the tasks on each node reserve; a node without reservations is left out."""
    reserved = {
        (row.service_id, row.spec_version): wanted
        for row in view.spec_versions
        if (wanted := row.spec.task.resources.reservations).nano_cpus or wanted.memory_bytes
    }
    found: defaultdict[str, Json] = defaultdict(lambda: {"NanoCPUs": 0, "MemoryBytes": 0})
    for service_id in {service_id for service_id, _ in reserved}:
        for task in view.tasks.find("service_id", service_id):
            amounts = reserved.get((service_id, task.spec_version))
            if amounts is not None and task.node_id and task.status.state <= TaskState.RUNNING:
                found[task.node_id]["NanoCPUs"] += amounts.nano_cpus
                found[task.node_id]["MemoryBytes"] += amounts.memory_bytes
    return dict(found)
