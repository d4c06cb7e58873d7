"""Keeps services on the node with the paths that they write to. Pure.

The services that mount a written path form a group, and so does a project in which one reads
Docker's socket. Each gets a constraint for the group's node, which `HOME_LABEL` marks as ours. So
placement and waits need no rule of their own, and a task on that node keeps running.

A single task whose paths are empty is not tied yet; `tie_service` does that once they hold data.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec.structs import replace

from manager.access.caller import rights_in
from manager.store import Transaction, View
from manager.store.database_changes import is_helper
from manager.store.tasks.spec_versions import amend_in_place
from manager.store.volumes.locations import list_data_nodes
from manager.store.volumes.paths import list_home_nodes
from manager.store.volumes.replicated.rows import list_data_names, list_mounted
from manager.store.volumes.rows import list_named
from manager.store.volumes.slots import has_run
from proto.databases.detection import is_database_mount
from proto.ids import NodeID, ServiceID
from proto.monitoring.checks import some_of
from proto.objects import (
    Mount,
    Node,
    Service,
    ServiceSpec,
    TaskSpec,
    is_global,
    is_job,
)
from proto.services.choices import VOLUME_STAY
from proto.services.consequences import Consequence, Grade, Harm
from proto.states import TaskState
from proto.text import printable
from proto.volumes.hostpaths import (
    HOME_LABEL,
    PathReport,
    PathReports,
    PathState,
    asks_for_spread,
    count_replicas,
    list_paths,
    list_tied_paths,
    pin,
    reads_docker,
    unpin,
)
from scheduler import eligible, suits


class Request(NamedTuple):
    """The specs that a deployment or a change of one service asks for.

    Attributes:
        former: the services that they replace or join.
        paths, uploads: as in `Deployment`.
        is_project: whether they were written for one machine, whose missing paths are created.
    """

    specs: Sequence[ServiceSpec]
    former: Sequence[Service]
    paths: PathReports | None = None
    uploads: Sequence[str] = ()
    is_project: bool = False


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
        constraint = self.constraints.get(spec.name)
        return unpin(spec) if constraint is None else pin(spec, constraint)


def plan_homes(view: View, request: Request) -> Homes:
    """Choose a node for each group of services."""
    specs = [unpin(spec) for spec in request.specs if _may_be_tied(spec)]
    answers = (request.paths or {}).values()
    shared = {path for found in answers for path in found if found[path].state is PathState.SHARED}
    homes = Homes()
    for members in _list_groups(specs, shared, is_project=request.is_project):
        _Group(view, request, members, shared).place(homes)
    return homes


def _may_be_tied(spec: ServiceSpec) -> bool:
    is_free = is_global(spec.mode) or spec.labels.get(VOLUME_STAY.label) == "false"
    return not is_free and not asks_for_spread(spec)


def _list_last_nodes(view: View, service: Service) -> set[NodeID]:
    """Return where the slots of a service have run last, or else where they are starting."""
    tasks = sorted(view.tasks.find("service_id", service.id), key=lambda task: task.created_at)
    tasks = [task for task in tasks if task.node_id in view.nodes]
    used = list(filter(has_run, tasks)) or [t for t in tasks if not t.status.state.is_terminal]
    if is_job(service.spec.mode):
        used = used[-1:]
    used.sort(key=lambda task: task.status.state is TaskState.RUNNING)
    return set({task.slot: task.node_id for task in used}.values())


def find_untied_node(view: View, service: Service) -> NodeID:
    """Return the one node on which an untied service has used its paths; "" if there is none."""
    spec, tasks = service.spec, list(view.tasks.find("service_id", service.id))
    if HOME_LABEL in spec.labels or not (list_tied_paths(spec) and _may_be_tied(spec)):
        return NodeID("")
    if service.run_of or is_helper(view, service.id) or not any(map(has_run, tasks)):
        return NodeID("")
    nodes = _list_last_nodes(view, service)
    if count_replicas(spec) > 1:  # Replicas that a failure has gathered are still spread.
        nodes |= {t.node_id for t in tasks if has_run(t) or not t.status.state.is_terminal}
    node = view.nodes.get(min(nodes)) if len(nodes) == 1 else None
    return node.id if node is not None and suits(spec.task, node) else NodeID("")


def needs_tie(spec: ServiceSpec, found: Mapping[str, PathReport]) -> bool:
    """Tell whether a service's paths on its node hold data. A database writes at once."""
    states = {found[path].state for path in list_tied_paths(spec) if path in found}
    return PathState.DATA in states or (PathState.EMPTY in states and _has_database(spec))


def tie_service(tx: Transaction, service_id: ServiceID, node_id: NodeID) -> None:
    """Keep a service on the node where its paths have got data, which replaces no task."""
    service = tx.services.get(service_id)
    if service is None or find_untied_node(tx, service) != node_id:
        return
    node, paths = tx.nodes.get(node_id), list_tied_paths(service.spec)
    assert node is not None
    constraint = format_constraint(tx, node)

    def tie(spec: ServiceSpec) -> ServiceSpec:
        is_alike = paths & list_tied_paths(spec) and _may_be_tied(spec) and suits(spec.task, node)
        return pin(spec, constraint) if is_alike else spec

    amend_in_place(tx, service, tie)


def _has_database(spec: ServiceSpec) -> bool:
    container = spec.task.container
    return any(m.type == "bind" and is_database_mount(container, m) for m in container.mounts)


def format_constraint(view: View, home: Node) -> str:
    """Return the constraint for a node. Unlike an ID, a host name outlasts a new join."""
    name = home.description.hostname
    is_unique = sum(node.description.hostname.lower() == name.lower() for node in view.nodes) == 1
    return f"node.hostname=={name}" if is_unique and name else f"node.id=={home.id}"


def _overlap(first: str, second: str) -> bool:
    return f"{first}/".startswith(f"{second}/") or second.startswith(f"{first}/")


def _list_readers(specs: Iterable[ServiceSpec]) -> list[ServiceSpec]:
    """One with constraints of its own was written for a cluster."""
    return [spec for spec in specs if reads_docker(spec) and not spec.task.placement.constraints]


def _list_groups(
    specs: Sequence[ServiceSpec], shared: set[str], *, is_project: bool
) -> list[list[ServiceSpec]]:
    mounted = {
        spec.name: paths for spec in specs if (paths := list_paths(spec, only_written=False))
    }
    written = {path for spec in specs for path in list_paths(spec, only_written=True)} - shared
    links = [
        {name for name, paths in mounted.items() if any(_overlap(path, own) for own in paths)}
        for path in sorted(written)
    ]
    if is_project and _list_readers(specs) and len(specs) > 1:
        links.append({spec.name for spec in specs if not spec.task.placement.constraints})
    groups: list[set[str]] = []
    for link in links:
        joined = link.union(*(group for group in groups if group & link))
        groups = [*(group for group in groups if not group & link), joined]
    return [[spec for spec in specs if spec.name in group] for group in groups]


class _Group:
    def __init__(
        self, view: View, request: Request, specs: list[ServiceSpec], shared: set[str]
    ) -> None:
        self._view, self._specs, self._reports = view, specs, request.paths
        self._request, self._shared = request, shared
        self._paths = sorted({p for s in specs for p in list_paths(s, only_written=True)} - shared)
        mounted = {mount.source for spec in specs for mount in spec.task.container.mounts}
        self._uploads = mounted.intersection(request.uploads)
        names = {spec.name for spec in specs}
        self._names = some_of(sorted(names))
        # A renamed service has its paths under its former name.
        self._former = [
            s for s in request.former if s.spec.name in names or self._list_used(s.spec)
        ]
        self._former += self._recall()

    def _recall(self) -> list[Service]:
        """Return stand-ins for the services that had paths of the group before, on their nodes."""
        used = {path for service in self._former for path in self._list_used(service.spec)}
        specs, rights, found = {s.name: s for s in self._specs}, rights_in(self._view), []
        for row in self._view.require_cluster().left_paths:
            if row.service_name not in specs or row.path in used or row.path not in self._paths:
                continue
            spec = specs[row.service_name]
            mounts = (Mount(type="bind", source=row.path, target=row.path),)
            task = replace(spec.task, container=replace(spec.task.container, mounts=mounts))
            spec = pin(replace(spec, task=task), row.constraint)
            nodes = list_home_nodes(self._view, spec)
            is_cleared = nodes and all(self._lacks(node.id, row.path) for node in nodes)
            is_filled = any(
                self._has(node.id, row.path, PathState.DATA) for node in self._view.nodes
            )
            if (is_filled or not is_cleared) and all(map(rights.may_schedule, nodes)):
                found.append(Service(id=ServiceID(""), spec=spec))
        return found

    def _lacks(self, node_id: NodeID, path: str) -> bool:
        return self._has(node_id, path, PathState.MISSING, PathState.EMPTY)

    def _list_used(self, spec: ServiceSpec) -> set[str]:
        return list_tied_paths(spec) & set(self._paths)

    def _read(self, node_id: NodeID, path: str) -> PathReport | None:
        return (self._reports or {}).get(node_id, {}).get(path)

    def _has(self, node_id: NodeID, path: str, *states: PathState) -> bool:
        return (found := self._read(node_id, path)) is not None and found.state in states

    def _fits(self, node: Node) -> bool:
        return all(suits(spec.task, node) for spec in self._specs)

    def _list_nodes(self, service: Service) -> set[NodeID]:
        """Return where a service is pinned, or else where its tasks have run last."""
        if HOME_LABEL in service.spec.labels:
            return {node.id for node in list_home_nodes(self._view, service.spec)}
        return _list_last_nodes(self._view, service)

    def place(self, homes: Homes) -> None:
        """Add the group's constraints to a plan, or the reason why it gets none."""
        users = [service for service in self._former if self._list_used(service.spec)]
        readers = [service for service in self._former if _list_readers([unpin(service.spec)])]
        holding = users or (self._former if readers else [])
        present = [service for service in holding if service.id] or holding[-1:]
        known = {node_id for service in present for node_id in self._list_nodes(service)}
        is_apart = len(known) > 1 or not any(map(self._fits, self._view.nodes))
        if len(known) > 1 and self._request.is_project:
            homes.notes.append(
                f"the tasks of {self._names} run on several nodes, each with its own files and "
                "containers; constrain them to one node to keep them together"
            )
        if is_apart and len(self._specs) > 1:
            self._place_apart(homes)
            return
        if len(known) > 1 or not self._is_tied(users):
            return
        home = self._view.nodes.get(next(iter(known), ""))
        is_kept = home is not None and (users or eligible(TaskSpec(), [home]))
        bound = {
            path
            for service in users
            for path in self._list_used(service.spec)
            # What a service has left counts as new unless its node may still have it.
            if service.id
            or home is None
            or (home.id in self._list_nodes(service) and not self._lacks(home.id, path))
        }
        moved = set[str]()
        is_lost = not known and any(HOME_LABEL in service.spec.labels for service in users)
        if home is None or not is_kept or not self._fits(home):
            home = self._choose() if self._reports is not None or not self._paths else None
            if home is None:
                self._keep_constraints(homes)
                return
            self._check_new_home(homes, home, bound, is_lost=is_lost)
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
            if self._request.is_project
            and p not in bound - moved
            and self._has(home.id, p, PathState.MISSING)
        ]
        homes.missing += [(home.id, tuple(new))] if new else []
        self._pin(homes, home, new)

    def _place_apart(self, homes: Homes) -> None:
        """Keep each service of a group that cannot be together with its own files."""
        for spec in (spec for spec in self._specs if list_tied_paths(spec) - self._shared):
            own = [service for service in self._former if service.spec.name == spec.name]
            _Group(self._view, self._request._replace(former=own), [spec], self._shared).place(
                homes
            )

    def _is_tied(self, users: Sequence[Service]) -> bool:
        """Tell whether the paths hold data, or have to be on one node before they do."""
        if any(HOME_LABEL in service.spec.labels for service in users):
            return True
        answers = (self._reports or {}).values()
        states = [found[p].state for found in answers for p in self._paths if p in found]
        was_spread = any(count_replicas(s.spec) != 1 and not self._list_nodes(s) for s in users)
        if was_spread and states.count(PathState.DATA) > len(self._paths):
            return False
        if self._request.is_project or PathState.DATA in states:
            return True
        names = {spec.name for spec in (*self._specs, *(service.spec for service in users))}
        is_shared = len(names) > 1 or count_replicas(self._specs[0]) > 1
        mounts = (mount for spec in self._specs for mount in spec.task.container.mounts)
        exists = PathState.EMPTY in states or any(m.bind_create_mountpoint for m in mounts)
        return exists and (is_shared or any(map(_has_database, self._specs)))

    def _keep_constraints(self, homes: Homes) -> None:
        """Without a node that fits, no service leaves the one that it has had."""
        for spec in (service.spec for service in self._former):
            if HOME_LABEL in spec.labels:
                homes.constraints[spec.name] = spec.labels[HOME_LABEL]

    def _choose(self) -> Node | None:
        view, rights = self._view, rights_in(self._view)
        near = self._list_near()
        running = {node_id for service in self._former for node_id in self._list_nodes(service)}
        active = set(eligible(TaskSpec(), view.nodes))

        def rank(node: Node) -> tuple[object, ...]:
            filled = [
                self._read(node.id, p) for p in self._paths if self._has(node.id, p, PathState.DATA)
            ]
            return (
                len(filled),
                bool(filled) and node.id in near,
                max((found.changed_at for found in filled if found), default=0.0),
                node.id in active and not node.is_unreachable,
                node.id in near,
                sum(self._has(node.id, path, PathState.EMPTY) for path in self._paths),
                node.id in running,
                -view.tasks.count("node_id", node.id),
                node.id,
            )

        nodes = (node for node in view.nodes if self._fits(node) and rights.may_schedule(node))
        answered = (node for node in nodes if not self._paths or node.id in (self._reports or {}))
        return max(answered, key=rank, default=None)

    def _list_near(self) -> set[NodeID]:
        """Return the nodes with the volumes of the group."""
        present = (service for service in self._former if service.id)
        near = {node_id for service in present for node_id in self._list_volume_nodes(service)}
        return near | {
            row.node_id for name in self._uploads for row in list_named(self._view, name)
        }

    def _list_volume_nodes(self, service: Service) -> set[NodeID]:
        task = service.spec.task
        local = list_data_nodes(self._view, service) if list_data_names(self._view, task) else set()
        return local | {row.owner for row in list_mounted(self._view, task)}

    def _check_new_home(self, homes: Homes, home: Node, bound: set[str], *, is_lost: bool) -> None:
        """Refuse to take a group from its node without its data, or to a copy that nobody chose."""
        lost = sorted(path for path in bound if not self._has(home.id, path, PathState.DATA))
        for path in lost[:1]:
            self._refuse(
                homes,
                f"{self._names} would move to node {home.name}, which lacks the data in "
                f"{printable(path, 300)}: copy it there first",
            )
        own = {c.replace(" ", "") for s in self._specs for c in s.task.placement.constraints}
        is_named = not own.isdisjoint({f"node.hostname=={home.name}", f"node.id=={home.id}"})
        if lost or is_named:
            return
        rights = rights_in(self._view)
        others = [n for n in self._view.nodes if self._fits(n) and rights.may_schedule(n)]
        for path in self._paths:
            # Nodes that report the same time of change share the directory.
            rivals = sorted(
                node.name
                for node in others
                if self._has(node.id, path, PathState.DATA)
                and self._has(home.id, path, PathState.DATA)
                if self._read(node.id, path) != self._read(home.id, path)
            )
            text = f"{self._names} would use {printable(path, 300)} on node {home.name}"
            if is_lost and path in bound:
                text += ", which may be outdated, since the node that had it was removed"
            elif rivals and home.id not in self._list_near():
                text += f", but there is other data in it on {some_of(rivals)}"
            else:
                continue
            self._refuse(homes, f"{text}: choose a node with the constraint node.hostname==NAME")

    def _check_others(self, homes: Homes, home: Node, bound: set[str]) -> None:
        """Refuse to start a new path empty while another node has it, or may have it."""
        rights = rights_in(self._view)
        others = [n for n in self._view.nodes if n.id != home.id and rights.may_schedule(n)]
        for path in (p for p in self._paths if p not in bound and self._reports is not None):
            shown = printable(path, 300)
            taken = self._list_taken(path)
            holders = sorted(
                node.name
                for node in others
                if node.id not in taken and self._has(node.id, path, PathState.DATA)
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

    def _list_taken(self, path: str) -> set[NodeID]:
        """Return the nodes on which a path is that of a service outside this group."""
        own = {spec.name for spec in (*self._specs, *(service.spec for service in self._former))}
        return {
            node_id
            for service in self._view.services
            if service.spec.name not in own and path in list_paths(service.spec, only_written=True)
            for node_id in self._list_nodes(service)
            | {
                t.node_id
                for t in self._view.tasks.find("service_id", service.id)
                if is_global(service.spec.mode)
            }
        }

    def _refuse(self, homes: Homes, text: str) -> None:
        homes.consequences.append(Consequence(Harm.LEAVE_DATA, Grade.REFUSAL, text))

    def _pin(self, homes: Homes, home: Node, created: list[str]) -> None:
        constraint = format_constraint(self._view, home)
        had = {s.spec.name: s.spec.labels.get(HOME_LABEL) for s in self._former if s.id}
        homes.constraints |= dict.fromkeys((spec.name for spec in self._specs), constraint)
        if any(had.get(spec.name) != constraint for spec in self._specs) or created:
            shown = some_of([printable(path, 300) for path in self._paths])
            reasons = [f"which has {shown}"] * bool(shown) + [
                f"where {spec.name} sees the others through Docker's socket"
                for spec in _list_readers(self._specs)[:1]
                if self._request.is_project
            ]
            made = (
                f"; {some_of([printable(p, 300) for p in created])} is created" if created else ""
            )
            homes.notes.append(
                f"{self._names}: kept on node {home.name}, {' and '.join(reasons)}{made}"
            )
