"""Converts services and their specs from and to JSON. Pure."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec

from engine.convert.common import Json, collection_member, compact, meta
from engine.convert.wire import decoded
from engine.schema.sent import as_sent, left_out
from engine.schema.words import word_of
from engine.schema.write import to_json
from gotext.timestamps import rfc3339
from manager.store.services.overlap import starts_first
from proto.deployments.stacks import IMAGE_LABEL
from proto.objects import (
    NANOSECONDS,
    ReplicatedJobMode,
    ReplicatedMode,
    Service,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
    UpdateStatus,
    is_job,
    ownership_of,
)
from proto.services.schedules import schedule_of

if TYPE_CHECKING:
    from manager.control import ServiceStatus

STOP_GRACE_PERIOD_NS_DEFAULT = 10 * NANOSECONDS
DEFAULT_ISOLATION = "default"


def service_spec_of(value: Any) -> ServiceSpec:
    """Read the spec of a service from decoded JSON.

    Raises:
        InvalidError: a member has a wrong type, or asks for something that is not supported.
    """
    spec = decoded(value, ServiceSpec)
    return msgspec.structs.replace(spec, left_out=left_out(ServiceSpec, value))


def has_replicas(value: Any) -> bool:
    """Tell whether the JSON of a service's spec names a number of replicas."""
    return _has_member(value, "mode", "replicated", "replicas")


def is_from_file(value: Any) -> bool:
    """Tell whether `docker stack deploy` has made the JSON of a service's spec.

    Any other client starts from the service's spec, in which the API always shows the isolation.
    """
    isolation = ("tasktemplate", "containerspec", "isolation")
    return _has_member(value, "labels", IMAGE_LABEL) and not _has_member(value, *isolation)


def _has_member(value: Any, *path: str) -> bool:
    for name in path:
        members = value.items() if isinstance(value, dict) else ()
        value = next((member for key, member in members if key.lower() == name), None)
    return value is not None


def service_spec_to_json(spec: ServiceSpec, *, with_defaults: bool = False) -> Json:
    """Convert the spec of a service, as the client sent it or with Docker's defaults added."""
    shown = _hide_additions(_filled(spec) if with_defaults else spec)
    members = as_sent(ServiceSpec, to_json(shown), spec.left_out, with_defaults=with_defaults)
    _container_of(members).setdefault("Isolation", DEFAULT_ISOLATION)
    if spec.endpoint is not None:
        members["EndpointSpec"] = {
            "Mode": word_of(spec.endpoint.mode),
            **members.get("EndpointSpec", {}),
        }
    return members


def _hide_additions(spec: ServiceSpec) -> ServiceSpec:
    if not spec.task.container.mounts:
        return spec
    from manager.store.volumes.written import hide_additions  # noqa: PLC0415 -- only with mounts

    return hide_additions(spec)


def _container_of(spec: Json) -> Json:
    container: Json = spec["TaskTemplate"]["ContainerSpec"]
    return container


def task_spec_to_json(spec: ServiceSpec) -> Json:
    """Convert the template of a service's tasks, as the client sent it."""
    members = as_sent(
        TaskSpec, to_json(_hide_additions(spec).task), spec.left_out, above="TaskTemplate."
    )
    members["ContainerSpec"].setdefault("Isolation", DEFAULT_ISOLATION)
    return members


def service_to_json(
    service: Service, *, status: ServiceStatus | None = None, insert_defaults: bool = False
) -> Json:
    """Convert a service to JSON.

    Args:
        service: the service.
        status: the counts of its tasks, if the client asked for them.
        insert_defaults: whether to add defaults for members that the client did not send.
    """
    members: Json = {"ID": service.id}
    members.update(meta(service.version, service.created_at, service.updated_at))
    members["Spec"] = service_spec_to_json(service.spec, with_defaults=insert_defaults)
    members.update(collection_member(ownership_of(service.spec.task).collection))
    if service.previous_spec is not None:
        members["PreviousSpec"] = service_spec_to_json(service.previous_spec)
    members["Endpoint"] = _endpoint_state(service, members["Spec"].get("EndpointSpec", {}))
    if service.update_status is not None:
        members["UpdateStatus"] = _update_status_to_json(service.update_status)
    # These two are not in Docker's API.
    if service.served_version and service.update_status and service.update_status.state.is_paused:
        members["UpdateStatus"]["ServedVersion"] = service.served_version
    if service.is_skipped:
        members["RunSkipped"] = True
    if service.rebalance is not None:
        members["Rebalance"] = to_json(service.rebalance)
    if status is not None:
        members["ServiceStatus"] = service_status_to_json(service, status)
    if is_job(service.spec.mode):
        members["JobStatus"] = _job_status(service)
    return members


def service_status_to_json(service: Service, status: ServiceStatus) -> Json:
    """Convert the counts of a service's tasks."""
    members: Json = {
        "RunningTasks": status.running_tasks,
        "DesiredTasks": _desired_tasks(service, status),
        "CompletedTasks": status.completed_tasks,
    }
    if status.retry_at:
        members["NextTryAt"] = rfc3339(status.retry_at)  # Not in Docker's API.
    return members


def _desired_tasks(service: Service, status: ServiceStatus) -> int:
    """Return the second number of `service ls`.

    For a replicated job it is how many tasks may run at a time, also when none is left to run.
    Source: swarmkit manager/controlapi/service.go (ListServiceStatuses).
    """
    mode = service.spec.mode
    if isinstance(mode, ReplicatedMode) and status.completed_tasks:
        return mode.replicas
    return mode.at_once if isinstance(mode, ReplicatedJobMode) else status.desired_tasks


def _job_status(service: Service) -> Json:
    """Return how far a job is; `Runs` and `NextExecution` of one with a schedule are our own."""
    known = service.job_schedule
    if known is None:
        return {
            "JobIteration": {"Index": service.spec_version},
            "LastExecution": rfc3339(service.updated_at),
        }
    begun = [run for run in known.runs if run.spec_version]
    members: Json = {"JobIteration": {"Index": begun[-1].spec_version if begun else 0}}
    if begun:
        members["LastExecution"] = rfc3339(begun[-1].due_at)
    schedule = schedule_of(service.spec.labels)
    due_at = schedule.following(known.done_until) if schedule is not None else None
    if due_at is not None:
        members["NextExecution"] = rfc3339(due_at)
    members["Runs"] = [
        compact(
            {
                "JobIteration": {"Index": run.spec_version} if run.spec_version else None,
                "DueAt": rfc3339(run.due_at),
                "StartedAt": rfc3339(run.started_at) if run.started_at else "",
                "EndedAt": rfc3339(run.ended_at) if run.ended_at else "",
                "Outcome": str(run.outcome),
                "Reason": run.reason,
            }
        )
        for run in known.runs
    ]
    return members


def _filled(spec: ServiceSpec) -> ServiceSpec:
    """Add the defaults that `insertDefaults` adds. Source: swarmkit `api/defaults/service.go`."""

    def default(*, is_rollback: bool) -> UpdateConfig:
        is_first = starts_first(spec, is_rollback=is_rollback)
        return UpdateConfig(order="start-first" if is_first else "stop-first")

    container = spec.task.container
    if container.stop_grace_period_ns is None:
        container = msgspec.structs.replace(
            container, stop_grace_period_ns=STOP_GRACE_PERIOD_NS_DEFAULT
        )
    return msgspec.structs.replace(
        spec,
        task=msgspec.structs.replace(spec.task, container=container),
        update=spec.update or default(is_rollback=False),
        rollback=spec.rollback or default(is_rollback=True),
    )


def _endpoint_state(service: Service, spec: Json) -> Json:
    members: Json = {"Spec": dict(spec), **to_json(service.endpoint)}
    # Docker has a VIP on the ingress network for published ports, and one for the network `host`.
    if service.endpoint.ports or service.spec.task.networks:
        members["VirtualIPs"] = [
            {"NetworkID": place.network_id, "Addr": address}
            for place in service.endpoint.virtual
            for address in place.addresses
        ]
    return members


def _update_status_to_json(status: UpdateStatus) -> Json:
    members: Json = {"State": status.state}
    if status.started_at is not None:
        members["StartedAt"] = rfc3339(status.started_at)
    if status.completed_at is not None:
        members["CompletedAt"] = rfc3339(status.completed_at)
    members["Message"] = status.message
    if status.report is not None:
        members["Cause"] = status.report.cause
    if status.late_nodes:
        members["Message"] += (
            f"; {', '.join(status.late_nodes)} did not confirm in time that traffic is no longer "
            "routed to stopped tasks: some connections may have failed"
        )
    return compact(members)
