"""Answers "which volume does this mount mean?" for every feature. Pure.

`ServiceVolumes.resolve` returns the node with a slot's volumes, no node if they are to be created,
or a wait. For each mount, the first of the `MountRule`s that applies decides.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import Enum
from functools import cached_property, partial
from itertools import count, islice
from typing import NamedTuple

from manager.store.database_changes import is_helper
from manager.store.tables import View
from manager.store.volumes import missing, rows
from manager.store.volumes.affinity import follow_constraints, homing_for, is_excluded, is_released
from manager.store.volumes.candidates import Candidate, is_starting_or_running, rank_candidates
from manager.store.volumes.replicated.rows import is_up, list_local_names, list_migrations
from manager.store.volumes.slots import BoundVolume, list_bound_nodes, list_task_volumes, read_bound
from proto.ids import NodeID
from proto.networking.fixed_addresses import has_fixed_address
from proto.objects import (
    BackupJob,
    BackupSet,
    Homing,
    LocalVolume,
    RemovalReason,
    ReplicatedMode,
    Service,
    ServiceSpec,
    TaskSpec,
    VolumeContent,
    WaitKind,
    is_global,
    is_job,
    ownership_of,
)
from proto.objects.backups import RESTORE
from proto.objects.replication import NO_NODE
from proto.services.waits import Awaited, Blocks, Wait, await_volume, make_wait
from proto.states import TaskState
from proto.volumes.copies import FILE
from proto.volumes.hostpaths import asks_for_spread
from scheduler import has_eligible
from scheduler.filters import may_use_node

_ByMount = dict[tuple[int, str], LocalVolume]
"""Volumes by their slot, and by their name or template."""


class Location(NamedTuple):
    """Where the volumes of a slot are.

    Attributes:
        node_id: "" if none exists, so that any node may create them.
        wait: why no task of the slot may start now; "" if one may.
        chosen: the volumes that it takes without having a binding.
    """

    node_id: NodeID = NO_NODE
    wait: str = ""
    chosen: tuple[BoundVolume, ...] = ()


class Resolution(NamedTuple):
    """A `Location` with its wait as a typed value, and the volumes that its node has reported."""

    node_id: NodeID = NO_NODE
    wait: Wait | None = None
    chosen: tuple[BoundVolume, ...] = ()
    existing: tuple[str, ...] = ()


class MountRule(Enum):
    """The rules that choose a mount's volume, in their order, each with its reason."""

    BOUND = "the slot has had this volume, which still exists and was not given up"
    STARTING = "a task of the slot is about to write to it, and is bound only once it runs"
    SIBLING = "replicas share the volume that one of them has"
    DEALT = "replicas are spread over the nodes, so each takes a volume that no other has"
    SHARED = "another service uses it now, and services with one name mean the same data"
    BEST = "of the volumes with this name it is the most likely to have the present data"
    NEW = "no volume with this name can be the slot's, so any node may create it"


class ResolvedMount(NamedTuple):
    """A mount with its own volume, or else the volumes that are equally right for it.

    Attributes:
        is_strict: whether the slot rather waits than starts without one of the choices.
    """

    source: str
    name: str
    rule: MountRule
    bound: LocalVolume | None = None
    choices: Sequence[LocalVolume] = ()
    is_strict: bool = True


class _Mount(NamedTuple):
    """A mount of a slot, with the volume of its binding, also one that is gone or given up."""

    slot: int
    spec: ServiceSpec
    source: str
    name: str
    bound: LocalVolume | None


class ServiceVolumes:
    """The local volumes of one service, in one state of the cluster."""

    def __init__(self, view: View, service: Service) -> None:
        """Read nothing yet; what is read later is kept for the other slots."""
        self.view = view
        self.service = service
        self._ranked: dict[tuple[int, str], tuple[TaskSpec, list[Candidate]]] = {}
        self._dealt: dict[tuple[int, str], dict[int, LocalVolume]] = {}

    @cached_property
    def bound(self) -> dict[int, list[BoundVolume]]:
        """The bindings of each slot, the newest last."""
        return read_bound(self.view, self.service)

    @cached_property
    def homing(self) -> Homing:
        """The nodes whose volumes a user has given up by a constraint."""
        task = self.service.spec.task
        known = self.service.homing or homing_for(task)
        return follow_constraints(
            known, task, lambda: list_bound_nodes(self.bound), self.view.nodes.get
        )

    @cached_property
    def slots(self) -> list[int]:
        """The slots that the service has, or is about to get."""
        mode = self.service.spec.mode
        if is_global(mode):
            return []
        tasks = self.view.tasks.find("service_id", self.service.id)
        present = {task.slot for task in tasks if task.desired_state is not TaskState.REMOVE}
        lacking = (mode.replicas if isinstance(mode, ReplicatedMode) else 1) - len(present)
        if not present and isinstance(mode, ReplicatedMode):
            present.update(self._list_last_slots()[:lacking])
            lacking -= len(present)
        added = islice((slot for slot in count(1) if slot not in present), max(lacking, 0))
        return sorted({*present, *added})

    def _list_last_slots(self) -> list[int]:
        """Return the slots from before a stop or a removal, unless they were the first ones."""
        bindings = [b for row, b in rows.list_bindings(self.view, self.service) if not row.target]
        idle = {slot for binding in bindings for slot in binding.idle_slots}
        networks = self.service.spec.task.networks
        if not idle or any(has_fixed_address(network.driver_options) for network in networks):
            return []
        return sorted({slot for binding in bindings for slot in binding.slots} - idle - {0})

    @property
    def has_replicas(self) -> bool:
        """Whether several tasks are spread over the nodes, each of which has its own volume."""
        mode = self.service.spec.mode
        return isinstance(mode, ReplicatedMode) and mode.replicas > 1 and not self.is_together

    @cached_property
    def is_together(self) -> bool:
        """Whether the replicas share their volumes, and so run on one node.

        Not if the spec asks for them to be spread, or if they already are.
        """
        spec = self.service.spec
        if not isinstance(spec.mode, ReplicatedMode) or asks_for_spread(spec):
            return False
        return bool(self.shared_names) and not self._has_spread_volumes()

    def _has_spread_volumes(self) -> bool:
        spec, nodes = self.service.spec, dict[str, set[NodeID]]()
        for entry in (entry for entries in self.bound.values() for entry in entries):
            if not rows.is_template(entry.source) and self._is_kept(spec.task, entry.volume):
                nodes.setdefault(entry.source, set()).add(entry.volume.node_id)
        # A renamed service is as spread as the removed one.
        for row in (
            r for name in self.shared_names - nodes.keys() for r in rows.list_named(self.view, name)
        ):
            for binding in row.bindings if rows.belongs_to(row, ownership_of(spec.task)) else ():
                is_removed = binding.service_id not in self.view.services and any(binding.slots)
                if is_removed and self._is_kept(spec.task, row):
                    nodes.setdefault(f"{binding.service_id}/{row.name}", set()).add(row.node_id)
        mounts = spec.task.container.mounts
        spare = {m.source for m in mounts if m.is_unwritten} - self.shared_names
        return any(len(found) > 1 for name, found in nodes.items() if name not in spare)

    @cached_property
    def shared_names(self) -> set[str]:
        """The volumes that replicas can share only on one node."""
        task = self.service.spec.task
        # Replicas with a file such as `nginx.conf` are spread.
        files = {
            m.source for m in task.container.mounts if m.is_unwritten and m.volume_subpath == FILE
        }
        return {
            name
            for name in list_local_names(self.view, task) - files
            if not rows.is_template(name)
            if all(r.content is not VolumeContent.REMOTE for r in rows.list_named(self.view, name))
        }

    def locate(self, slot: int, spec: ServiceSpec | None = None) -> Location:
        """Return the result of `resolve`, with the message of its wait."""
        node_id, wait, chosen, _ = self.resolve(slot, spec)
        return Location(node_id, "" if wait is None else wait.reason, chosen)

    def resolve(self, slot: int, spec: ServiceSpec | None = None) -> Resolution:
        """Return where a slot's next task finds its volumes; by default with the present spec."""
        spec = spec or self.service.spec
        sources = sorted(list_local_names(self.view, spec.task))
        mounts = [self.resolve_mount(slot, spec, source) for source in sources]
        for mount in mounts:
            if mount.bound is None and (wait := self._find_work(spec.task, mount.name)):
                return Resolution(wait=wait)
            if (row := mount.bound) and row.is_unconfirmed and is_up(self.view, row.node_id):
                return Resolution(row.node_id, self._await_confirmation(spec.task, row))
            if (row := self._find_awaited(slot, spec.task, mount)) is not None:
                home = row.node_id if row.node_id in self.view.nodes else NO_NODE
                return Resolution(home, self._await_data(spec.task, row))
        # A volume without data follows the others, and is never waited for.
        spare = {mount.source for mount in spec.task.container.mounts if mount.is_unwritten}
        mounts = [m._replace(is_strict=False) if m.source in spare else m for m in mounts]
        mounts.sort(key=lambda m: (m.source in spare, m.bound is None, not m.is_strict))
        nodes, first = list[NodeID](), ""
        for mount in mounts:
            own = [row.node_id for row in ([mount.bound] if mount.bound else mount.choices)]
            if not nodes:
                nodes, first = own, mount.name or mount.source
            elif common := [node_id for node_id in nodes if node_id in own]:
                nodes = common
            elif own and mount.is_strict:
                places = ((first, nodes[0]), (mount.name or mount.source, own[0]))
                certain = (m for m in mounts if m.is_strict and len(m.choices) == 1)
                found = tuple(BoundVolume(slot, m.source, m.choices[0]) for m in certain)
                return Resolution(nodes[0], self._await_one_node(spec.task, places), found)
        if not nodes:
            return self._place_new(slot, spec, sources)
        node_id = max(nodes, key=lambda node_id: self._is_eligible(spec.task, node_id))
        chosen = tuple(
            BoundVolume(slot, mount.source, row)
            for mount in mounts
            for row in mount.choices
            if row.node_id == node_id
        )
        used = [m.bound for m in mounts if m.bound] + [entry.volume for entry in chosen]
        existing = {row.name for row in used if row.node_id == node_id and _is_reported(row)}
        return Resolution(node_id, chosen=chosen, existing=tuple(sorted(existing)))

    def _place_new(self, slot: int, spec: ServiceSpec, sources: Sequence[str]) -> Resolution:
        """Of the replicas that share new volumes, the first chooses the node."""
        shared = [source for source in sources if not rows.is_template(source)]
        if shared and self.is_together and slot > min(self.slots, default=slot):
            wait = make_wait(WaitKind.VOLUME_PREPARATION, Blocks.PLACE, await_volume(shared[0]))
            return Resolution(wait=wait)
        return Resolution(self._find_last_node(slot, spec.task))

    def find_binding(self, slot: int, source: str, name: str) -> LocalVolume | None:
        """Return the volume that a mount is bound to, also one that was given up."""
        return self._bindings.get((slot, name or source))

    @cached_property
    def _bindings(self) -> _ByMount:
        return _index_by_mount(entry for entries in self.bound.values() for entry in entries)

    def list_homes(self) -> dict[int, NodeID]:
        """Return the node with the data of each slot, also of removed slots and nodes."""
        sources = list_local_names(self.view, self.service.spec.task)
        homes = {
            slot: max(reversed(entries), key=lambda entry: entry.source in sources).volume.node_id
            for slot, entries in read_bound(self.view, self.service, has_waiting=True).items()
        }
        unbound = (slot for slot in (self.slots if sources else ()) if slot not in homes)
        return homes | {slot: node for slot in unbound if (node := self.locate(slot).node_id)}

    def rank(self, task: TaskSpec, name: str) -> list[Candidate]:
        """Return the result of `rank_candidates`."""
        key = id(task), name
        if key not in self._ranked:
            self._ranked[key] = task, rank_candidates(self.view, self.service, task, name)
        return self._ranked[key][1]

    def resolve_mount(self, slot: int, spec: ServiceSpec, source: str) -> ResolvedMount:
        """Return what the first rule that applies to a mount chooses."""
        name = rows.expand_for_slot(source, spec, self.service.id, slot)
        mount = _Mount(slot, spec, source, name, self.find_binding(slot, source, name))
        if self._is_binding_valid(mount):
            return ResolvedMount(source, name, MountRule.BOUND, mount.bound)
        if (starting := self._find_starting(mount)) is not None:
            return ResolvedMount(source, name, MountRule.STARTING, starting)
        if (sibling := self._find_sibling(mount)) is not None:
            return ResolvedMount(source, name, MountRule.SIBLING, None, [sibling])
        found = self._list_candidates(mount)
        if self._is_spread(mount, found):
            dealt = self._deal(spec.task, name).get(slot) if found else None
            rule, choices = MountRule.DEALT, [c.volume for c in found if c.volume is dealt]
        elif found and found[0].is_active:
            rule, choices = MountRule.SHARED, [c.volume for c in found if c.is_active]
        else:
            rule, choices = MountRule.BEST, [c.volume for c in found[:1]]
        is_strict = rule is not MountRule.DEALT and mount.bound is None
        return ResolvedMount(
            source, name, rule if choices else MountRule.NEW, None, choices, is_strict
        )

    def _is_binding_valid(self, mount: _Mount) -> bool:
        """A missing volume is still awaited if a restored state may only predate its move."""
        row = mount.bound
        if row is None or (row.content is VolumeContent.MISSING and not row.is_unconfirmed):
            return False
        return self._is_kept(mount.spec.task, row)

    def _find_starting(self, mount: _Mount) -> LocalVolume | None:
        row = self._starting.get((mount.slot, mount.name or mount.source))
        return None if row is None or self._is_excluded(mount.spec.task, row) else row

    def _find_sibling(self, mount: _Mount) -> LocalVolume | None:
        """Return the volume that another replica has or is about to create, if they share it."""
        if rows.is_template(mount.source) or not self.is_together:
            return None
        for slot in (slot for slot in {*self.slots, *self.bound} if slot != mount.slot):
            other = mount._replace(slot=slot, bound=self._bindings.get((slot, mount.name)))
            if row := other.bound if self._is_binding_valid(other) else self._find_starting(other):
                return row
        return None

    def _list_candidates(self, mount: _Mount) -> list[Candidate]:
        """Keep an older volume from passing for one that is gone or was given up."""
        found = self._list_usable(mount.spec.task, mount.name) if mount.name else []
        if mount.bound is None:
            return found
        since = mount.bound.volume_created_at or mount.bound.created_at
        if mount.bound.removal is RemovalReason.NAME:
            since = max(since, mount.bound.updated_at)
        return [
            c for c in found if c.is_active or c.is_bound or (c.is_current and c.used_at > since)
        ]

    def _is_spread(self, mount: _Mount, found: Sequence[Candidate]) -> bool:
        """A template gives each slot its own name, and a job works on another service's data."""
        is_of_job = is_job(mount.spec.mode)
        if rows.is_template(mount.source):
            return False
        if is_of_job and any(candidate.is_active or candidate.is_bound for candidate in found):
            return False
        return self.has_replicas or (is_of_job and mount.slot > 1)

    def _list_usable(self, task: TaskSpec, name: str) -> list[Candidate]:
        """Leave out excluded nodes, and what only the rejected tasks of this service created."""
        return [
            candidate
            for candidate in self.rank(task, name)
            for row in [candidate.volume]
            if not self._is_excluded(task, row)
            if candidate.is_active
            or row.bindings
            or row.origin
            or row.node_id not in self._rejecting
            or row.volume_created_at < self.service.created_at
        ]

    def _deal(self, task: TaskSpec, name: str) -> dict[int, LocalVolume]:
        """Give each volume of a name to a replica without one; the others are placed freely."""
        key = id(task), name
        if key in self._dealt:
            return self._dealt[key]
        held = {
            slot: row.node_id
            for slot in {*self.slots, *self.bound}
            for row in (self._starting.get((slot, name)), self._bindings.get((slot, name)))
            if row is not None and self._is_kept(task, row)
        }
        found = self._list_usable(task, name)
        free = dict.fromkeys(slot for slot in self.slots if slot not in held)
        dealt = self._dealt[key] = {}
        # The replicas of a renamed service keep their numbers.
        for row in (candidate.volume for candidate in found):
            for binding in row.bindings:
                if rows.find_user(self.view, row, binding) is None:
                    dealt |= {s: row for s in binding.slots if s in free and s not in dealt}
        taken = {*held.values(), *(row.node_id for row in dealt.values())}
        rest = [
            c.volume
            for c in found
            if c.volume.node_id not in taken
            if (c is found[0] and not held)
            or (c.is_current and self._is_eligible(task, c.volume.node_id))
        ]
        dealt.update(zip([slot for slot in free if slot not in dealt], rest, strict=False))
        return dealt

    @cached_property
    def _starting(self) -> _ByMount:
        """The volumes of the tasks that have a node, and are bound once they run."""
        found: list[BoundVolume] = []
        for task in self.view.tasks.find("service_id", self.service.id):
            is_starting = not task.status.running_at and is_starting_or_running(self.view, task)
            if is_starting and (spec := rows.find_spec(self.view, task)):
                found += list_task_volumes(self.view, spec, task)
        return _index_by_mount(found)

    @cached_property
    def _rejecting(self) -> set[NodeID]:
        tasks = self.view.tasks.find("service_id", self.service.id)
        return {task.node_id for task in tasks if task.status.state is TaskState.REJECTED}

    def _find_last_node(self, slot: int, task: TaskSpec) -> NodeID:
        """Keep a slot with only new volumes beside its former ones, which a rollback needs."""
        for entry in self.bound.get(slot, [])[-1:]:
            node = self.view.nodes.get(entry.volume.node_id)
            if node is not None and self._is_kept(task, entry.volume) and may_use_node(task, node):
                return node.id
        return NO_NODE

    def _is_kept(self, task: TaskSpec, row: LocalVolume) -> bool:
        node = self.view.nodes.get(row.node_id)
        if node is None or self._is_spare(task, row):
            return False
        return not is_released(self.homing, task, node)

    def _is_spare(self, task: TaskSpec, row: LocalVolume) -> bool:
        """Tell whether a volume without data is on a node that cannot have the task."""
        if row.content is VolumeContent.DATA:
            return False
        mounts = task.container.mounts
        sources = {row.name, *(binding.template for binding in row.bindings)}
        own = [mount for mount in mounts if mount.source in sources]
        is_unwritten = all(m.is_unwritten for m in own or mounts if m.type == "volume")
        return is_unwritten and not self._is_eligible(task, row.node_id)

    def _is_excluded(self, task: TaskSpec, row: LocalVolume) -> bool:
        node = self.view.nodes.get(row.node_id)
        return node is None or is_excluded(task, node) or self._is_spare(task, row)

    def _is_eligible(self, task: TaskSpec, node_id: NodeID) -> bool:
        return has_eligible(task, filter(None, [self.view.nodes.get(node_id)]))

    def _find_work(self, task: TaskSpec, name: str) -> Wait | None:
        """Return the wait for a volume whose content is on its way."""
        collection = ownership_of(task).collection
        if (name, collection) in self._restores:
            return make_wait(WaitKind.BACKUP_RESTORE, Blocks.PLACE, await_volume(name))
        if any(move.collections.get(name) == collection for move in list_migrations(self.view)):
            return make_wait(WaitKind.VOLUME_MOVE, Blocks.PLACE, await_volume(name))
        return None

    @cached_property
    def _restores(self) -> set[tuple[str, str]]:
        jobs = self.view.table(BackupJob)
        return {(job.name, job.collection) for job in jobs if job.kind == RESTORE and job.is_open}

    def _find_awaited(self, slot: int, task: TaskSpec, mount: ResolvedMount) -> LocalVolume | None:
        """Return the volume that a mount means, if that is gone and no task may do without it."""
        view = self.view
        is_spare = any(m.is_unwritten and m.source == mount.source for m in task.container.mounts)
        if is_spare or mount.rule is MountRule.BOUND or is_helper(view, self.service.id):
            return None
        if (own := self.find_binding(slot, mount.source, mount.name)) is not None:
            is_left = own.node_id in view.nodes and not self._is_kept(task, own)
            return own if not is_left and missing.is_awaited(view, own) else None
        # A new or renamed service would hide the loss with a volume of its own.
        gone = [row for row in rows.list_named(view, mount.name) if missing.is_awaited(view, row)]
        ranked = self._list_usable(task, mount.name) if gone else []
        if any((c.is_active or c.is_bound) and c.volume not in gone for c in ranked):
            return None
        for row in (row for row in gone if rows.belongs_to(row, ownership_of(task))):
            if row.node_id in view.nodes and not self._is_excluded(task, row):
                return row
            is_own = any(rows.is_binding_of(self.service, row, b) for b in row.bindings)
            if row.node_id not in view.nodes and not is_own:
                return row
        return None

    def _await_data(self, task: TaskSpec, row: LocalVolume) -> Wait:
        sets = self.view.table(BackupSet).find("volume", (row.node_id, row.name))
        if any(found.is_awaited for found in sets):
            return make_wait(WaitKind.BACKUP_RESTORE, Blocks.PLACE, await_volume(row.name))
        detail = missing.describe_absence(
            self.view, row, partial(name_usable_node, self.view, task)
        )
        volume, node = self._list_objects(task, row.name, row.node_id)
        objects = (volume, node) if row.node_id in self.view.nodes else (volume,)
        return make_wait(WaitKind.VOLUME_MISSING, Blocks.PLACE, *objects, detail=detail)

    def _await_confirmation(self, task: TaskSpec, row: LocalVolume) -> Wait:
        if row.content is VolumeContent.MISSING:
            return self._await_data(task, row)
        objects = self._list_objects(task, row.name, row.node_id)
        return make_wait(WaitKind.VOLUME_CONFIRMATION, Blocks.PLACE, *objects)

    def _await_one_node(self, task: TaskSpec, places: Iterable[tuple[str, NodeID]]) -> Wait:
        objects = (found for place in places for found in self._list_objects(task, *place))
        return make_wait(WaitKind.VOLUMES_APART, Blocks.PLACE, *objects)

    def _list_objects(self, task: TaskSpec, name: str, node_id: NodeID) -> tuple[Awaited, Awaited]:
        node = Awaited("node", node_id, name_usable_node(self.view, task, node_id))
        return await_volume(name), node


def name_usable_node(view: View, task: TaskSpec, node_id: NodeID) -> str:
    """Return a node's name, or its ID if the author of a template may not use it."""
    node = view.nodes.get(node_id)
    return node.name if node is not None and may_use_node(task, node) else node_id


def _is_reported(row: LocalVolume) -> bool:
    return bool(row.volume_created_at) and row.content in {VolumeContent.DATA, VolumeContent.EMPTY}


def _index_by_mount(entries: Iterable[BoundVolume]) -> _ByMount:
    return {(e.slot, key): e.volume for e in entries for key in (e.source, e.volume.name)}
