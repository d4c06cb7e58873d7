"""Decides whether each application goes on, fails over or stops if some nodes die. Pure.

The real orchestrator places the tasks, on a copy of the state. This module compares the tasks that
run before and after that, and adds what no pass knows: the quorum, leases and the names of routes.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from manager.control.hypothetical_changes import keeps_quorum
from manager.orchestrator.simulation import Simulation
from manager.replication.groups import find_group
from manager.store import Transaction, View
from manager.store.tasks.slots import is_wanted
from manager.store.volumes import anonymous, rows
from manager.store.volumes.replicated.rows import is_up, list_data_names, list_mounted
from manager.survival import copies, names
from proto.ids import NodeID, ServiceID
from proto.monitoring.checks import some_of
from proto.objects import ReplicatedVolume, Service, ServiceSpec, VolumeContent, is_global, is_job
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.dependencies import dependencies_of
from proto.services.restarts import is_moved
from proto.services.survival import Effect, Fate, Reason
from proto.states import TaskState
from proto.volumes.hostpaths import HOME_LABEL, list_tied_paths
from scheduler import has_eligible
from scheduler.usage import Needs, needs_of

NO_QUORUM = Reason(
    "quorum", "the managers lose their quorum", "keep a majority of three or five managers up"
)


class _Aftermath(NamedTuple):
    """The state after a loss; without a quorum it is the one before."""

    killed: frozenset[NodeID]
    view: View
    has_quorum: bool


class Forecaster:
    """Answers for one state of the cluster."""

    def __init__(
        self,
        view: View,
        services: Iterable[Service],
        now: float,
        *,
        lookups: Mapping[str, names.Lookup] = {},
        is_plan: bool = False,
        checkpoint: Callable[[], None] = lambda: None,
    ) -> None:
        """Let the changes of `services` take effect; only their applications are judged.

        A plan has the copies that its replicated volumes are going to get. `checkpoint` is called
        again and again, and ends the work by raising an error.
        """
        self._lookups, self._checkpoint = lookups, checkpoint
        judged = [s for s in services if not (is_job(s.spec.mode) or s.is_one_off or s.run_of)]
        stacks = {service.spec.labels.get(NAMESPACE_LABEL, "") for service in judged} - {""}
        # Their migrations have to complete first.
        peers = {row.id for stack in stacks for row in view.services.find("stack", stack)}
        simulation = _simulate(Transaction(view, now).to_view(), now)
        self._changed = changed = peers.union(service.id for service in judged)
        self._now = now + simulation.run(services=changed, checkpoint=checkpoint).seconds
        self._view = copies.add_planned(simulation.view, self._now) if is_plan else simulation.view
        self._places = {service.id: _list_places(self._view, service) for service in judged}
        self._applications: dict[str, list[Service]] = {}
        for service in sorted(judged, key=lambda service: service.spec.name):
            if self._places[service.id]:
                self._applications.setdefault(name_application(service), []).append(service)

    def judge_each_node(self) -> list[Fate]:
        """Return the fates for each node that is up, sorted by its name."""
        nodes = sorted(self._view.nodes, key=lambda node: (node.name, node.id))
        return [fate for n in nodes if is_up(self._view, n.id) for fate in self.judge({n.id})]

    def judge(self, killed: Collection[NodeID]) -> list[Fate]:
        """Return the fate of each application that runs, if these nodes die together."""
        view, has_quorum = self._view, keeps_quorum(self._view, killed)
        if has_quorum and any(own and own.issubset(killed) for own in self._places.values()):
            hit = {t.service_id for key in killed for t in view.tasks.find("node_id", key)}
            hit = _select_relevant(view, self._changed, hit)
            simulation = _simulate(view, self._now)
            simulation.run(killed, services=hit, checkpoint=self._checkpoint)
            view = simulation.view
        after = _Aftermath(frozenset(killed), view, has_quorum)
        return [self._judge(name, own, after) for name, own in sorted(self._applications.items())]

    def _judge(self, name: str, services: Sequence[Service], after: _Aftermath) -> Fate:
        view, killed = self._view, after.killed
        reasons, moved = list[Reason](), list[Service]()
        for service in services:
            if self._places[service.id] - killed:
                reasons += _check_leases(view, service, after)
            elif _list_places(after.view, service) - killed:
                moved.append(service)
            else:
                reasons += _explain_stop(view, service, after)
        hosts = names.list_hosts(services)
        reach = names.judge_hosts(view, hosts, killed, self._lookups)
        reasons += reach.reasons
        if reach.is_withdrawn and not after.has_quorum:
            reasons.append(NO_QUORUM)
        effect: Effect = "fails-over" if moved or reach.is_withdrawn else "goes-on"
        limits = (
            r.settings.max_loss_seconds for s in moved for r in list_mounted(view, s.spec.task)
        )
        return Fate(
            application=name,
            node=", ".join(sorted(node.name for node in map(view.nodes.get, killed) if node)),
            effect="stops" if reasons else effect,
            loss_seconds=max(filter(None, limits), default=0.0),
            lost_volumes=tuple(sorted({n for s in moved for n in _list_left(view, s, killed)})),
            reasons=tuple(dict.fromkeys(reasons)),
            routes=tuple(hosts),
        )


def name_application(service: Service) -> str:
    """Return the name of a service's stack, or else its own."""
    return service.spec.labels.get(NAMESPACE_LABEL) or service.spec.name


def _select_relevant(view: View, judged: set[ServiceID], hit: set[ServiceID]) -> set[ServiceID]:
    """Return those of the services on lost nodes whose moves can affect the judged ones.

    That is all of them if a judged one competes for resources or ports, has a replicated volume,
    or shares a mount with another one or waits for it.
    """
    if hit <= judged:
        return hit
    own, others = _list_specs(view, judged), _list_specs(view, hit - judged)
    if any(needs_of(spec) != Needs() or list_mounted(view, spec.task) for spec in own):
        return hit
    sources = {mount.source for spec in own for mount in spec.task.container.mounts} - {""}
    awaited = {
        prefix + name.lower()
        for spec in own
        for name in dependencies_of(spec.labels)
        for prefix in ("", f"{spec.labels.get(NAMESPACE_LABEL, '')}_".lower())
    }
    for spec in others:
        mounts = spec.task.container.mounts
        if spec.name.lower() in awaited or any(mount.source in sources for mount in mounts):
            return hit
    return hit & judged


def _list_specs(view: View, ids: Collection[ServiceID]) -> list[ServiceSpec]:
    """Return the present specs of services, and those that their tasks may have."""
    found = [row.spec for row in map(view.services.get, ids) if row is not None]
    return found + [row.spec for key in ids for row in view.spec_versions.find("service_id", key)]


def _simulate(view: View, now: float) -> Simulation:
    rng = random.Random(now)  # noqa: S311 -- its IDs are never stored
    return Simulation(view, now=now, rng=rng, fail_over=copies.fail_over)


def _list_places(view: View, service: Service) -> set[NodeID]:
    return {
        task.node_id
        for task in view.tasks.find("service_id", service.id)
        if is_wanted(task) and task.status.state is TaskState.RUNNING and is_up(view, task.node_id)
    }


def _list_left(view: View, service: Service, killed: Collection[NodeID]) -> Iterator[str]:
    for row, binding in rows.list_bindings(view, service):
        is_used = rows.find_user(view, row, binding) is not None
        if is_used and row.node_id in killed and row.content is VolumeContent.DATA:
            yield row.name


def _check_leases(view: View, service: Service, after: _Aftermath) -> Iterator[Reason]:
    """Without a leader, an owner needs all its standbys."""
    for row in () if after.has_quorum else list_mounted(view, service.spec.task):
        if not after.killed.isdisjoint(row.members):
            yield NO_QUORUM


def _explain_stop(view: View, service: Service, after: _Aftermath) -> list[Reason]:
    spec, name = service.spec, service.spec.name
    found = [] if after.has_quorum else [NO_QUORUM]
    if is_global(spec.mode):
        return [Reason("constraint", f"{name} runs on no other node", "widen its constraints")]
    found += _explain_data(view, service, after.killed)
    others = [node for node in view.nodes if node.id not in after.killed]
    if HOME_LABEL not in spec.labels and not has_eligible(spec.task, others):
        remedy = "join or activate a node, or widen the constraints"
        found.append(Reason("constraint", f"no other node may run {name}", remedy))
    if not is_moved(spec.task.restart):
        text = f"the restart condition of {name} is none"
        found.append(Reason("constraint", text, "use the restart condition any or on-failure"))
    if found:
        return found
    waiting = (t for t in after.view.tasks.find("service_id", service.id) if is_wanted(t))
    error = min(filter(None, (task.status.err for task in waiting)), default="it is not replaced")
    text = f"{name} fits on no other node: {error}"
    return [Reason("capacity", text, "join a node, or lower the reservations")]


def _explain_data(view: View, service: Service, killed: Collection[NodeID]) -> Iterator[Reason]:
    spec, stack = service.spec, service.spec.labels.get(NAMESPACE_LABEL)
    replicate = f"run swarm stack replicate {stack}"
    if HOME_LABEL in spec.labels:
        text = f"{spec.name} writes to {some_of(sorted(list_tied_paths(spec)))} on that node"
        yield Reason("volume", text, "keep the data of such paths in volumes")
    kept = list_data_names(view, spec.task)
    for mount in (mount for mount in spec.task.container.mounts if mount.source in kept):
        is_unnamed = anonymous.get_origin(mount) or rows.is_template(mount.source)
        what = f"{mount.target} of {spec.name}" if is_unnamed else mount.source
        remedy = replicate if stack else "replicate its volumes with swarm volume convert"
        yield Reason("volume", f"the volume {what} is only on that node", remedy)
    for row in list_mounted(view, spec.task):
        if row.settings.max_loss_seconds is None or row.settings.copies == 1:
            update = f"run swarm volume update --opt copies=2 --opt max-loss=30s {row.name}"
            lack = "one copy" if row.settings.copies == 1 else "no max-loss"
            yield Reason(
                "volume", f"the volume {row.name} has {lack}", replicate if stack else update
            )
        elif not kept:
            yield from _explain_copy(view, row, killed)


def _explain_copy(
    view: View, row: ReplicatedVolume, killed: Collection[NodeID]
) -> Iterator[Reason]:
    if obstacle := find_group(view, row).find_obstacle(view, row.owner):
        text = f"the volume {row.name} cannot fail over, since {obstacle}"
        yield Reason("volume", text, "see the warnings of swarm doctor about volumes")
    elif not copies.list_complete(view, row).difference(killed):
        text = f"the volume {row.name} has no complete copy on another node"
        yield Reason("copy", text, f"see swarm volume inspect {row.name}")
