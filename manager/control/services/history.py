"""The kept versions of a service's spec, and the way back to one of them. Pure.

A version is what tasks are made from: their template, and the ports of mode host. A rollback to a
version brings these back, and leaves everything else as it is now: the number of replicas, labels,
update settings, and the contents of secrets and configs, unless these were deployed together with
the present version.
"""

from __future__ import annotations

from collections import Counter

import msgspec

from manager.allocator.endpoints import with_network_ids
from manager.control.specs.service_changes import is_repeated, returned
from manager.store import View
from manager.store.tasks.spec_versions import history_of, lasting_contents
from proto.errors import PreconditionError
from proto.objects import (
    EndpointSpec,
    File,
    PortConfig,
    PortMode,
    RegistryAuth,
    Service,
    ServiceSpec,
    ServiceSpecVersion,
    Task,
    contents_of,
    file_version_id,
    is_job,
    with_contents,
)
from proto.sessions.assignments import may_share_auth
from proto.states import TaskState
from scheduler import Difference, difference_of


class KeptVersion(msgspec.Struct, frozen=True):
    """A version of a service's spec.

    Attributes:
        row: the version as it is stored.
        tasks: how many tasks that are to run were made from it, perhaps with other contents of
            secrets.
        is_present: whether it is the one that the service has.
    """

    row: ServiceSpecVersion
    tasks: int
    is_present: bool


def kept_versions(view: View, service: Service) -> list[KeptVersion]:
    """Return the versions to which a service can go back, and the present one; the newest first."""
    rows = history_of(view, service)
    entries = {
        one.spec_version: _entry_of(one, rows)
        for one in view.spec_versions.find("service_id", service.id)
    }
    present = entries.get(service.spec_version)
    if present is not None and present not in rows:
        rows.append(present)
    wanted = (task for task in view.tasks.find("service_id", service.id) if _is_wanted(task))
    tasks = Counter(entries[task.spec_version].spec_version for task in wanted)
    return [KeptVersion(row, tasks[row.spec_version], row is present) for row in rows]


def _is_wanted(task: Task) -> bool:
    return task.desired_state <= TaskState.RUNNING


def _entry_of(one: ServiceSpecVersion, rows: list[ServiceSpecVersion]) -> ServiceSpecVersion:
    """Return the version in the history that a rollback would not tell from this one, or itself."""
    if one in rows:
        return one
    return next((row for row in rows if is_repeated(row.spec, one.spec)), one)


def returned_to(view: View, service: Service, number: int, *, now: float, version: int) -> Service:
    """Return a service that begins its rollback to a kept version of its spec.

    Args:
        view: the state of the cluster.
        service: the service until now.
        number: the number of the version.
        now: seconds since the epoch.
        version: the number of a new spec version, if there has to be one.

    Raises:
        PreconditionError: the version is not kept, the service has it already, one of its secrets
            or configs was removed, or another service has one of its ports.
        NotFoundError: one of its networks was removed.
        ResourceExhaustedError: one of its networks has no free address.
    """
    name = service.spec.name
    row = next((one for one in history_of(view, service) if one.spec_version == number), None)
    if row is None:
        raise PreconditionError(
            f"version {number} of service {name} is not in its history: see swarm service history "
            f"{name}"
        )
    contents = _contents_for(view, row) | contents_of(service.spec)
    lasting = lasting_contents(service)
    for file_id, content in contents_of(row.spec).items():
        is_deployed = file_id in service.deployed_contents and file_id not in lasting
        if is_deployed and file_version_id(file_id, content) in view.file_versions:
            contents[file_id] = content
    spec = msgspec.structs.replace(
        service.spec,
        task=row.spec.task,
        endpoint=_with_host_ports(service.spec.endpoint, row.spec.endpoint),
        left_out=row.spec.left_out,
    )
    spec = with_network_ids(view, with_contents(spec, contents))
    if not is_job(spec.mode) and difference_of(service.spec, spec) is Difference.NONE:
        raise PreconditionError(f"service {name} is already at version {number}")
    is_same = spec.task == row.spec.task and difference_of(row.spec, spec) is Difference.NONE
    return returned(
        view,
        service,
        spec,
        _auth_for(service, spec),
        spec_version=number if is_same else version,
        now=now,
        version=version,
    )


def _contents_for(view: View, row: ServiceSpecVersion) -> dict[str, int]:
    """Return the present content of each secret and config that a version of a spec names.

    Raises:
        PreconditionError: one of them was removed.
    """
    container = row.spec.task.container
    found: dict[str, int] = {}
    for secret in container.secrets:
        found[secret.secret_id] = _content_of(
            view.secrets.get(secret.secret_id), row, f"secret {secret.secret_name}"
        )
    for config in container.configs:
        found[config.config_id] = _content_of(
            view.configs.get(config.config_id), row, f"config {config.config_name}"
        )
    return found


def _content_of(file: File | None, row: ServiceSpecVersion, name: str) -> int:
    if file is None:
        raise PreconditionError(
            f"service {row.spec.name} cannot roll back to version {row.spec_version} because its "
            f"{name} was removed: update the service instead"
        )
    return file.content


def _with_host_ports(
    present: EndpointSpec | None, former: EndpointSpec | None
) -> EndpointSpec | None:
    """Return the present endpoint with the ports of mode host that a former version had."""
    kept = [port for port in _ports(present) if port.publish_mode is PortMode.INGRESS]
    ports = (*kept, *(port for port in _ports(former) if port.publish_mode is PortMode.HOST))
    if ports == _ports(present):
        return present
    return msgspec.structs.replace(present or EndpointSpec(), ports=ports)


def _ports(endpoint: EndpointSpec | None) -> tuple[PortConfig, ...]:
    return endpoint.ports if endpoint is not None else ()


def _auth_for(service: Service, spec: ServiceSpec) -> RegistryAuth | None:
    """Return those of the service's credentials that are for the registry of a spec's image."""
    if may_share_auth(service.spec.task, spec.task):
        return service.registry_auth
    if service.previous_spec is not None and may_share_auth(service.previous_spec.task, spec.task):
        return service.previous_registry_auth
    return None
