"""Converts tasks to JSON; clients never send tasks. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

from engine.convert.common import Json, compact, meta
from engine.convert.network import attached_network_to_json
from engine.schema.exceptions import generic_to_json, int64
from engine.schema.write import to_json
from gotext.timestamps import rfc3339
from proto.ids import NetworkID
from proto.objects import (
    PREDEFINED_NETWORKS,
    Network,
    ServiceSpec,
    Task,
    TaskStatus,
    contents_of,
    is_job,
)
from proto.states import TaskState
from proto.text import printable
from worker.task.localimage import local_image_note

_UNSUCCESSFUL = frozenset({TaskState.FAILED, TaskState.REJECTED})


def state_word(state: TaskState) -> str:
    """Return the word for a task's state (`running`)."""
    return state.name.lower()


def shown_desired_state(task: Task, *, is_of_job: bool) -> TaskState:
    """Return the desired state that clients see, and that their filters match.

    The store has the same desired states for the tasks of jobs as for others: RUNNING, and SHUTDOWN
    when they have ended. In Docker Swarm such a task is to be COMPLETE from its start, and stays so
    when it has completed. Only one that has failed or was given up is to be SHUTDOWN.

    Source: swarmkit manager/orchestrator/jobs, and manager/orchestrator/restart.
    """
    desired = task.desired_state
    has_completed = desired is TaskState.SHUTDOWN and task.status.state is TaskState.COMPLETE
    if is_of_job and (desired is TaskState.RUNNING or has_completed):
        return TaskState.COMPLETE
    return desired


def task_to_json(task: Task, spec: ServiceSpec, networks: Iterable[Network] = ()) -> Json:
    """Convert a task to JSON.

    Args:
        task: the task.
        spec: the version of the service's spec from which the task was made.
        networks: the cluster's networks. Those of the task are included with its addresses.
    """
    (members,) = task_list_to_json([(task, spec)], networks)
    return members


def task_list_to_json(
    tasks: Iterable[tuple[Task, ServiceSpec]], networks: Iterable[Network] = ()
) -> list[Json]:
    """Convert many tasks, each with its spec, as `task_to_json` does.

    Tasks that were made from the same spec share its JSON, and those on the same network share
    that network's, so they must not be changed.
    """
    convert = create_task_converter(networks)
    return [convert(task, spec) for task, spec in tasks]


def create_task_converter(networks: Iterable[Network]) -> Callable[[Task, ServiceSpec], Json]:
    """Return a function whose results share their JSON as those of `task_list_to_json` do."""
    from engine.convert.service import task_spec_to_json  # noqa: PLC0415 -- late

    attached = _AttachedNetworks(networks)
    # Each spec is kept together with its JSON, so that no other object gets its `id`.
    written: dict[int, tuple[ServiceSpec, Json]] = {}

    def convert(task: Task, spec: ServiceSpec) -> Json:
        if id(spec) not in written:
            written[id(spec)] = spec, task_spec_to_json(spec)
        return _task_to_json(task, spec, written[id(spec)][1], attached)

    return convert


class _AttachedNetworks(dict[NetworkID, Json | None]):
    """The JSON of networks by their IDs, written when it is asked for; None for unknown ones."""

    def __init__(self, networks: Iterable[Network]) -> None:
        super().__init__()
        self._known = {
            network.id: network for network in (*PREDEFINED_NETWORKS.values(), *networks)
        }

    def __missing__(self, network_id: NetworkID) -> Json | None:
        network = self._known.get(network_id)
        self[network_id] = None if network is None else attached_network_to_json(network)
        return self[network_id]


def _task_to_json(
    task: Task, spec: ServiceSpec, written: Json, attached: Mapping[NetworkID, Json | None]
) -> Json:
    members: Json = {"ID": task.id}
    members.update(meta(task.version, task.created_at, task.updated_at))
    members["Labels"] = {}
    members["Spec"] = written
    members.update(
        compact({"ServiceID": task.service_id, "Slot": task.slot, "NodeID": task.node_id})
    )
    members["Status"] = status_to_json(task.status) | _contents(task.status, spec)
    members["DesiredState"] = state_word(shown_desired_state(task, is_of_job=is_job(spec.mode)))
    # In Docker, a task with a published port is on the ingress network.
    if task.networks or (spec.endpoint and spec.endpoint.ports):
        members["NetworksAttachments"] = [
            {"Network": network, "Addresses": list(place.addresses)}
            for place in task.networks
            if (network := attached[place.network_id]) is not None
        ]
    if task.generic:
        members["GenericResources"] = generic_to_json(task.generic)
    if is_job(spec.mode):
        members["JobIteration"] = {"Index": task.spec_version}
    members["Volumes"] = None  # These would be cluster volumes.
    return members


def _contents(status: TaskStatus, spec: ServiceSpec) -> Json:
    """Return which contents of its secrets and configs a task's container has.

    These members are not in Docker's API. If a running container does not have the contents that
    its service wants, the task's error says so, which every client shows.
    """
    if status.files is None:
        return {}
    numbers = dict(file_id.rsplit(".", 1) for file_id in status.files)
    container = spec.task.container
    secrets: dict[str, str] = {one.secret_id: one.secret_name for one in container.secrets}
    configs: dict[str, str] = {one.config_id: one.config_name for one in container.configs}
    members: Json = {
        field: {known[i]: int(number) for i, number in numbers.items() if i in known}
        for field, known in (("SecretVersions", secrets), ("ConfigVersions", configs))
    }
    if status.state is TaskState.RUNNING and not status.err:
        wanted = contents_of(spec)
        late = [
            f"version {number} of {name}"
            for file_id, name in (secrets | configs).items()
            if (number := max(wanted[file_id], 1)) != int(numbers.get(file_id, 0))
        ]
        if late:
            members["Err"] = f"does not have {', '.join(late)} yet"
    return compact(members)


def _error(status: TaskStatus) -> str:
    # `service ps` shows only the error. Clients take that of an ended task for its cause.
    note = "" if status.state.is_terminal else local_image_note(status.message)
    return printable(status.err or note)


def task_error(status: TaskStatus, spec: ServiceSpec) -> str:
    """Return the member `Err` of a task's status; "" if it has none."""
    return str(_contents(status, spec).get("Err") or _error(status))


def status_to_json(status: TaskStatus) -> Json:
    """Convert the observed status of a task."""
    members: Json = {
        "Timestamp": rfc3339(status.timestamp),
        "State": state_word(status.state),
    }
    members.update(compact({"Message": printable(status.message), "Err": _error(status)}))
    if status.container_id or status.state in _UNSUCCESSFUL:
        members["ContainerStatus"] = {
            "ContainerID": printable(status.container_id),
            "PID": 0 if status.state.is_terminal else int64(status.pid),
            "ExitCode": int64(status.exit_code or 0),
        }
    ports = [to_json(port) for port in status.host_ports]
    members["PortStatus"] = compact({"Ports": ports})
    return members
