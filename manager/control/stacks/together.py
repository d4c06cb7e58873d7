"""Keeps the services of a project on one node where it was written for one machine. Pure.

The services that mount a written path form a group, and so does a project in which one reads
Docker's socket. Each gets a constraint for the group's node, which `HOME_LABEL` marks as ours. So
placement and waits need no rule of their own, and a task on that node keeps running.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from manager.access.caller import rights_in
from manager.control.deployments.request import Deployment
from manager.store import View
from manager.store.volumes.locations import list_data_nodes
from manager.store.volumes.replicated.rows import list_data_names, list_mounted
from manager.store.volumes.rows import list_named
from manager.store.volumes.slots import has_run
from proto.errors import InvalidError
from proto.ids import NodeID
from proto.monitoring.checks import some_of
from proto.objects import Node, Service, ServiceSpec, TaskSpec, is_global
from proto.services.consequences import Consequence, Grade, Harm
from proto.states import TaskState
from proto.text import printable
from proto.volumes.hostpaths import HOME_LABEL, PathReport, PathState, list_paths, reads_docker
from scheduler import eligible, suits
from scheduler.constraints import parse_constraint


@dataclass
class Homes:
    """Where the groups of a deployment run.

    Attributes:
        constraints: the one to add, by the name of each service of a group.
        missing: the paths to create first, each with its node.
    """

    constraints: dict[str, str] = field(default_factory=dict)
    missing: list[tuple[NodeID, tuple[str, ...]]] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    consequences: list[Consequence] = field(default_factory=list)

    def apply(self, spec: ServiceSpec) -> ServiceSpec:
        """Return a spec with the constraint for its group's node, and without a former one."""
        spec = _unpin(spec)
        if (constraint := self.constraints.get(spec.name)) is None:
            return spec
        placement = spec.task.placement
        placement = replace(placement, constraints=(*placement.constraints, constraint))
        labels = {**spec.labels, HOME_LABEL: constraint}
        return replace(spec, labels=labels, task=replace(spec.task, placement=placement))


def _unpin(spec: ServiceSpec) -> ServiceSpec:
    if HOME_LABEL not in spec.labels:
        return spec
    labels, constraints = dict(spec.labels), list(spec.task.placement.constraints)
    if (own := labels.pop(HOME_LABEL)) in constraints:
        constraints.remove(own)
    placement = replace(spec.task.placement, constraints=tuple(constraints))
    return replace(spec, labels=labels, task=replace(spec.task, placement=placement))


def plan_homes(view: View, deployment: Deployment) -> Homes:
    """Choose a node for each group of a project."""
    specs = [_unpin(row.spec) for row in deployment.services if not is_global(row.spec.mode)]
    answers = (deployment.paths or {}).values()
    shared = {path for found in answers for path in found if found[path].state is PathState.SHARED}
    homes = Homes()
    for members in _list_groups(specs, shared):
        _Group(view, deployment, members, shared).place(homes)
    return homes


def _overlap(first: str, second: str) -> bool:
    return f"{first}/".startswith(f"{second}/") or second.startswith(f"{first}/")


def _list_readers(specs: Iterable[ServiceSpec]) -> list[ServiceSpec]:
    """One with constraints of its own was written for a cluster."""
    return [spec for spec in specs if reads_docker(spec) and not spec.task.placement.constraints]


def _list_groups(specs: Sequence[ServiceSpec], shared: set[str]) -> list[list[ServiceSpec]]:
    mounted = {
        spec.name: paths for spec in specs if (paths := list_paths(spec, only_written=False))
    }
    written = {path for spec in specs for path in list_paths(spec, only_written=True)} - shared
    links = [
        {name for name, paths in mounted.items() if any(_overlap(path, own) for own in paths)}
        for path in sorted(written)
    ]
    if _list_readers(specs) and len(specs) > 1:
        links.append({spec.name for spec in specs if not spec.task.placement.constraints})
    groups: list[set[str]] = []
    for link in links:
        joined = link.union(*(group for group in groups if group & link))
        groups = [*(group for group in groups if not group & link), joined]
    return [[spec for spec in specs if spec.name in group] for group in groups]


class _Group:
    def __init__(
        self, view: View, deployment: Deployment, specs: list[ServiceSpec], shared: set[str]
    ) -> None:
        self._view, self._specs, self._reports = view, specs, deployment.paths
        self._paths = sorted({p for s in specs for p in list_paths(s, only_written=True)} - shared)
        mounted = {mount.source for spec in specs for mount in spec.task.container.mounts}
        self._uploads = mounted.intersection(deployment.uploads)
        names = {spec.name for spec in specs}
        self._names = some_of(sorted(names))
        stack = view.services.find("stack", deployment.stack)
        # A renamed service has its paths under its former name.
        self._former = [s for s in stack if s.spec.name in names or self._list_used(s.spec)]

    def _list_used(self, spec: ServiceSpec) -> set[str]:
        return (
            set()
            if is_global(spec.mode)
            else list_paths(spec, only_written=True) & set(self._paths)
        )

    def _read(self, node_id: NodeID, path: str) -> PathReport | None:
        return (self._reports or {}).get(node_id, {}).get(path)

    def _has(self, node_id: NodeID, path: str, *states: PathState) -> bool:
        return (found := self._read(node_id, path)) is not None and found.state in states

    def _fits(self, node: Node) -> bool:
        return all(suits(spec.task, node) for spec in self._specs)

    def _list_nodes(self, service: Service) -> set[NodeID]:
        """Return where a service is pinned, or else where its tasks have run last."""
        if HOME_LABEL in service.spec.labels:
            try:
                constraint = parse_constraint(service.spec.labels[HOME_LABEL])
            except InvalidError:
                return set()  # A user has edited the label.
            return {node.id for node in self._view.nodes if constraint.matches(node)}
        tasks = sorted(
            filter(has_run, self._view.tasks.find("service_id", service.id)),
            key=lambda t: t.created_at,
        )
        running = {task.node_id for task in tasks if task.status.state is TaskState.RUNNING}
        return {
            key for key in running or {t.node_id for t in tasks[-1:]} if key in self._view.nodes
        }

    def place(self, homes: Homes) -> None:
        """Add the group's constraints to a plan, or the reason why it gets none."""
        users = [service for service in self._former if self._list_used(service.spec)]
        readers = [service for service in self._former if _list_readers([_unpin(service.spec)])]
        holding = users or (self._former if readers else [])
        known = {node_id for service in holding for node_id in self._list_nodes(service)}
        if len(known) > 1:
            homes.notes.append(
                f"the tasks of {self._names} run on several nodes, each with its own files and "
                "containers; constrain them to one node to keep them together"
            )
            return
        home = self._view.nodes.get(next(iter(known), ""))
        is_kept = home is not None and (users or eligible(TaskSpec(), [home]))
        bound = {path for service in users for path in self._list_used(service.spec)}
        moved = set[str]()
        if home is None or not is_kept or not self._fits(home):
            home = self._choose() if self._reports is not None or not self._paths else None
            if home is None:
                self._keep_constraints(homes)
                return
            self._check_new_home(homes, home, bound)
            moved = bound
        elif absent := [
            path for path in sorted(bound) if self._has(home.id, path, PathState.MISSING)
        ]:
            homes.notes.append(
                f"{printable(absent[0], 300)} is gone from node {home.name}, and is not created "
                f"again: mount or restore it, or create it there to start {self._names} empty"
            )
        self._check_others(homes, home, bound)
        new = [
            p
            for p in self._paths
            if p not in bound - moved and self._has(home.id, p, PathState.MISSING)
        ]
        homes.missing += [(home.id, tuple(new))] if new else []
        self._pin(homes, home, new)

    def _keep_constraints(self, homes: Homes) -> None:
        """Without a node that fits, no service leaves the one that it has had."""
        for spec in (service.spec for service in self._former):
            if HOME_LABEL in spec.labels:
                homes.constraints[spec.name] = spec.labels[HOME_LABEL]

    def _choose(self) -> Node | None:
        view, rights = self._view, rights_in(self._view)
        near = {node_id for service in self._former for node_id in self._list_volume_nodes(service)}
        near |= {row.node_id for name in self._uploads for row in list_named(view, name)}
        running = {node_id for service in self._former for node_id in self._list_nodes(service)}
        active = set(eligible(TaskSpec(), view.nodes))

        def rank(node: Node) -> tuple[object, ...]:
            filled = [
                self._read(node.id, p) for p in self._paths if self._has(node.id, p, PathState.DATA)
            ]
            return (
                len(filled),
                max((found.changed_at for found in filled if found), default=0.0),
                node.id in active,
                node.id in near,
                sum(self._has(node.id, path, PathState.EMPTY) for path in self._paths),
                node.id in running,
                -view.tasks.count("node_id", node.id),
                node.id,
            )

        nodes = (node for node in view.nodes if self._fits(node) and rights.may_schedule(node))
        answered = (node for node in nodes if not self._paths or node.id in (self._reports or {}))
        return max(answered, key=rank, default=None)

    def _list_volume_nodes(self, service: Service) -> set[NodeID]:
        task = service.spec.task
        local = list_data_nodes(self._view, service) if list_data_names(self._view, task) else set()
        return local | {row.owner for row in list_mounted(self._view, task)}

    def _check_new_home(self, homes: Homes, home: Node, bound: set[str]) -> None:
        """Refuse to take a group from its node without its data."""
        lost = sorted(path for path in bound if not self._has(home.id, path, PathState.DATA))
        for path in lost[:1]:
            self._refuse(
                homes,
                f"{self._names} would move to node {home.name}, which lacks the data in "
                f"{printable(path, 300)}: copy it there first",
            )

    def _check_others(self, homes: Homes, home: Node, bound: set[str]) -> None:
        """Refuse to start a new path empty while another node has it, or may have it."""
        rights = rights_in(self._view)
        others = [n for n in self._view.nodes if n.id != home.id and rights.may_schedule(n)]
        for path in (p for p in self._paths if p not in bound and self._reports is not None):
            shown = printable(path, 300)
            holders = sorted(
                node.name for node in others if self._has(node.id, path, PathState.DATA)
            )
            silent = sorted(node.name for node in others if self._read(node.id, path) is None)
            if self._has(home.id, path, PathState.DATA):
                text = f"{self._names}: {shown} is used on node {home.name}"
                homes.notes += [f"{text}, and not on {some_of(holders)}"] if holders else []
            elif holders:
                self._refuse(
                    homes,
                    f"{self._names} would start on node {home.name} without the data that node "
                    f"{holders[0]} has in {shown}: copy it there, or change the constraints",
                )
            elif silent and self._has(home.id, path, PathState.MISSING):
                self._refuse(
                    homes,
                    f"node {silent[0]} may have data in {shown}, but does not respond: "
                    f"create that path on the node where {self._names} should run",
                )

    def _refuse(self, homes: Homes, text: str) -> None:
        homes.consequences.append(Consequence(Harm.LEAVE_DATA, Grade.REFUSAL, text))

    def _pin(self, homes: Homes, home: Node, created: list[str]) -> None:
        # A host name outlasts a restore of the cluster and a new join, and an ID does not.
        name = home.description.hostname
        is_unique = (
            sum(node.description.hostname.lower() == name.lower() for node in self._view.nodes) == 1
        )
        constraint = f"node.hostname=={name}" if is_unique and name else f"node.id=={home.id}"
        had = {s.spec.name: s.spec.labels.get(HOME_LABEL) for s in self._former}
        homes.constraints |= dict.fromkeys((spec.name for spec in self._specs), constraint)
        if any(had.get(spec.name) != constraint for spec in self._specs) or created:
            shown = some_of([printable(path, 300) for path in self._paths])
            reasons = [f"which has {shown}"] * bool(shown) + [
                f"where {spec.name} sees the others through Docker's socket"
                for spec in _list_readers(self._specs)[:1]
            ]
            made = (
                f"; {some_of([printable(p, 300) for p in created])} is created" if created else ""
            )
            homes.notes.append(
                f"{self._names}: kept on node {home.name}, {' and '.join(reasons)}{made}"
            )


def describe_exposure(view: View, services: Iterable[Service]) -> str:
    """Name the services that cannot run elsewhere if their node is lost; "" if all can."""
    names = sorted(
        service.spec.name
        for service in services
        if not is_global(service.spec.mode)
        if HOME_LABEL in service.spec.labels or list_data_names(view, service.spec.task)
    )
    return (
        f"if their node is lost, these wait for it or for a restore: {some_of(names)}"
        if names
        else ""
    )
