"""Creates and removes the jobs of `swarm run`. Pure.

A run is a job with one task, made from a service's present template. It has none of the service's
labels, ports and aliases, so it is in no stack and gets no clients. Its node starts the process
only once the client is connected, and stops it when that is gone (`worker/execution/runs.py`).
So a run never starts by itself, as after a restore, and the leader only has to tidy up.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from manager.access.caller import caller_of, rights_in
from manager.access.places import collection_of_service
from manager.control.references import find_service
from manager.control.specs import service_changes
from manager.control.specs.authorization import authored
from manager.control.specs.placeholders import escape_placeholders, expand_placeholders
from manager.store import Transaction, View
from manager.store.images.missing import refuse_missing_image
from manager.store.services.privileges import refuse_disallowed
from manager.store.volumes.replicated.rows import find_pin, is_up
from manager.store.volumes.resolve import ServiceVolumes, name_usable_node
from manager.store.volumes.single_writer import is_active, list_runs, list_writers
from proto.errors import ConflictError, NotFoundError, PreconditionError
from proto.ids import ServiceID, TaskID
from proto.networking.fixed_addresses import IPV4_OPTION, IPV6_OPTION
from proto.objects import (
    ContainerSpec,
    Driver,
    EndpointMode,
    EndpointSpec,
    HealthConfig,
    Node,
    ReplicatedJobMode,
    Resources,
    RestartCondition,
    RestartPolicy,
    Service,
    ServiceSpec,
    TaskSpec,
    is_global,
    is_job,
)
from proto.objects.replication import NO_NODE
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.choices import RUN_LABEL
from proto.states import TaskState
from proto.text import quoted
from scheduler import Needs, Usage, eligible, group_of, obstacle_on

if TYPE_CHECKING:
    from manager.trust.review import Review

RUNS_MAX = 100
"""How many runs one service may have at a time."""
ENDED_SECONDS = 10.0
"""How long a run stays after its task has ended, so that its client can read why."""
PENDING_SECONDS_MAX = 60.0
"""How long a run may wait for a node."""
_NAME_CHARACTERS_MAX = 50
_ADDRESS_OPTIONS = frozenset({IPV4_OPTION, IPV6_OPTION})


class RunRequest(NamedTuple):
    """What a run has in place of its service's settings; an empty value changes nothing.

    Attributes:
        entrypoint: also drops the service's arguments. `("",)` means none at all.
        env: is added to the service's variables.
    """

    command: tuple[str, ...] = ()
    entrypoint: tuple[str, ...] = ()
    env: tuple[str, ...] = ()
    user: str = ""
    working_dir: str = ""
    has_terminal: bool = False
    has_input: bool = False


def create_run(
    tx: Transaction, run_id: ServiceID, ref: str, asked: RunRequest, review: Review | None = None
) -> Service:
    """Store a run of a service, unless an earlier attempt has.

    Raises:
        DeniedError: the caller may not update the service, or not execute commands in it.
        ConflictError: a task writes to one of its single-writer mounts, or it has too many runs.
        PreconditionError: its data is not available, or no node can run it.
    """
    if (earlier := tx.services.get(run_id)) is not None:
        return earlier
    service = find_service(tx, ref)
    name = service.spec.name
    _check_service(tx, service)
    owned = _authorize(tx, service, asked, review)
    slot, node = _locate(tx, service, owned)
    task = expand_placeholders(service, owned, slot, node, TaskID(run_id)) if node else owned
    spec = ServiceSpec(
        name=f"{name[:_NAME_CHARACTERS_MAX]}-run-{run_id[:8]}",
        task=_confine(tx, task, service, node),
        mode=ReplicatedJobMode(),
        endpoint=EndpointSpec(mode=EndpointMode.DNSRR),
    )
    _refuse_second_writer(tx, service, spec, node)
    if (caller := caller_of(tx)) is not None:
        caller.authored.add(spec.name)
    run = service_changes.created(
        tx, run_id, spec, version=tx.version, registry_auth=service.registry_auth
    )
    run = tx.create(replace(run, run_of=service.id))
    tx.create(service_changes.spec_version_of(run))
    if service.reverting_version == service.spec_version:
        # The command may be a migration, after which the old version must not return.
        tx.update(replace(service, reverting_version=0))
    return run


def _check_service(view: View, service: Service) -> None:
    name = service.spec.name
    what = f"service {quoted(name)}"
    rights_in(view).require("container.exec", collection_of_service(service), what)
    if service.run_of:
        raise PreconditionError(f"{name} is itself a command of swarm run: use swarm exec")
    if view.services.count("run_of", service.id) >= RUNS_MAX:
        raise ConflictError(f"service {name} has {RUNS_MAX} commands of swarm run: end one first")
    refuse_missing_image(view, service.spec, None)


def _authorize(view: View, service: Service, asked: RunRequest, review: Review | None) -> TaskSpec:
    """Return the run's template, checked like an update of the service to it."""
    former = service.spec
    container = _override(former.task.container, asked, former.labels.get(NAMESPACE_LABEL, ""))
    spec = replace(former, task=replace(former.task, container=container))
    owned = authored(view, spec, former, review=review, auth_for=lambda _: service.registry_auth)
    refuse_disallowed(view, owned, former)
    # An update might get a new working copy, but a run has the service's.
    mounts = former.task.container.mounts
    return replace(owned.task, container=replace(owned.task.container, mounts=mounts))


def _override(container: ContainerSpec, asked: RunRequest, stack: str) -> ContainerSpec:
    given = {text.partition("=")[0]: escape_placeholders(text) for text in asked.env}
    kept = (text for text in container.env if text.partition("=")[0] not in given)
    return replace(
        container,
        command=asked.entrypoint or container.command,
        args=asked.command if asked.command or asked.entrypoint else container.args,
        env=(*kept, *given.values()),
        user=asked.user or container.user,
        dir=asked.working_dir or container.dir,
        tty=asked.has_terminal,
        open_stdin=asked.has_input,
        labels={**container.labels, RUN_LABEL: stack},
    )


def _locate(view: View, service: Service, task: TaskSpec) -> tuple[int, Node | None]:
    """Return the slot that a run stands for, and its node; None if any will do.

    Raises:
        PreconditionError: the slot's data is not available, or its node cannot have the run.
    """
    volumes, name = ServiceVolumes(view, service), service.spec.name
    numbers = (not is_job(service.spec.mode) and volumes.slots) or sorted(volumes.bound)
    slot = 0 if is_global(service.spec.mode) else next(iter(numbers), 1)
    home, wait = (NO_NODE, None) if not slot else volumes.resolve(slot)[:2]
    if (pin := find_pin(view, service)) is not None:
        home, wait = pin.node_id or home, pin.wait or wait
    if wait is not None:
        raise PreconditionError(f"service {name} cannot run a command now: {wait.reason}")
    if (node := view.nodes.get(home)) is not None:
        if reason := _find_obstacle(view, service, task, node):
            where = name_usable_node(view, task, node.id)
            raise PreconditionError(f"the data of service {name} is on node {where}: {reason}")
        return slot, node
    nodes = [node for node in view.nodes if not _find_obstacle(view, service, task, node)]
    if not nodes:
        raise PreconditionError(
            f"no available node can run a task of service {name}: see swarm service explain {name}"
        )
    container = task.container
    has_files = any(mount.type != "tmpfs" for mount in container.mounts)
    has_placeholders = any("{{" in text for text in (container.hostname, *container.env))
    if not (has_files or has_placeholders):
        return slot, None
    # Bind mounts and the volumes of a global service are where its tasks have run.
    tasks = sorted(
        (row for row in view.tasks.find("service_id", service.id) if row.status.running_at),
        key=lambda row: (is_active(view, row), row.slot == slot, row.created_at, row.id),
    )
    ranks = {bound.volume.node_id: 0 for bound in volumes.bound.get(slot, ())}
    ranks |= {row.node_id: rank for rank, row in enumerate(tasks, 1)}
    return slot, max(nodes, key=lambda node: (ranks.get(node.id, -1), node.id))


def _find_obstacle(view: View, service: Service, task: TaskSpec, node: Node) -> str:
    if is_up(view, node.id) and eligible(task, [node]):
        return ""
    group = group_of(replace(service, spec=ServiceSpec(task=task)))
    return obstacle_on(group, node, Usage((), lambda _task: Needs())) or "it is down"


def _confine(view: View, task: TaskSpec, service: Service, node: Node | None) -> TaskSpec:
    """Take from a template what only a server needs, and tie it to its node.

    Its output may be a dump or a password, and goes to its client alone.
    """
    is_pinned = node is not None and not _follows_owner(view, service)
    pinned = (f"node.id=={node.id}",) if node is not None and is_pinned else ()
    networks = tuple(
        replace(
            network,
            aliases=(),
            driver_options={
                key: text
                for key, text in network.driver_options.items()
                if key not in _ADDRESS_OPTIONS
            },
        )
        for network in task.networks
    )
    reserved = Resources(generic=task.resources.reservations.generic)
    return replace(
        task,
        container=replace(task.container, healthcheck=HealthConfig(test=("NONE",))),
        networks=networks,
        placement=replace(task.placement, constraints=(*task.placement.constraints, *pinned)),
        resources=replace(task.resources, reservations=reserved),
        restart=RestartPolicy(condition=RestartCondition.NONE),
        log_driver=Driver(name="none"),
    )


def _follows_owner(view: View, service: Service) -> bool:
    """Tell whether a replicated volume places the run. A constraint would prevent its fail-over."""
    pin = find_pin(view, service)
    return pin is not None and bool(pin.node_id)


def _refuse_second_writer(
    view: View, service: Service, spec: ServiceSpec, node: Node | None
) -> None:
    for other, source in list_writers(view, spec, node.id if node else NO_NODE):
        name = other.spec.name
        if other.run_of:
            writer, advice = "another command of swarm run", "wait for its end"
        elif view.shows(other):
            writer = f"service {name}"
            advice = f"use swarm exec {name}, or first run swarm service stop {name}"
        else:
            writer, advice = "a service in another collection", "have it stopped first"
        raise ConflictError(
            f"service {service.spec.name} cannot run a command: {source} allows one writer, and "
            f"{writer} has it: {advice}"
        )


def remove_run(tx: Transaction, run_id: str) -> None:
    """Remove a run, if it is still there; its task is then stopped.

    Raises:
        NotFoundError: that is an ordinary service.
    """
    if (run := tx.services.get(run_id)) is None:
        return
    if not run.run_of:
        raise NotFoundError("run", run_id)
    tx.delete(Service, run_id)


def list_idle_runs(view: View) -> dict[ServiceID, float]:
    """Return the runs that no node takes care of, each with how long it may stay so."""
    idle = {}
    for run in list_runs(view):
        tasks = list(view.tasks.find("service_id", run.id))
        if run.run_of not in view.services:
            idle[run.id] = 0.0
        elif not all(is_active(view, task) for task in tasks):
            idle[run.id] = ENDED_SECONDS
        elif all(task.status.state < TaskState.ASSIGNED for task in tasks):
            idle[run.id] = PENDING_SECONDS_MAX
    return idle
