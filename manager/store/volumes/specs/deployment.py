"""Binds a deployed service to the volumes that exist, and says which data its tasks get. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from manager.store import Transaction, View
from manager.store.volumes import rows
from manager.store.volumes.bindings import bind_slot, mark_idle_slots
from manager.store.volumes.candidates import find_hidden_volume
from manager.store.volumes.replicated.rows import (
    is_up,
    list_kept_names,
    list_local_names,
    list_mounted,
)
from manager.store.volumes.resolve import ServiceVolumes, name_usable_node
from manager.store.volumes.sharing import list_nodes, list_peers, list_shared_data
from manager.store.volumes.specs.anonymous_data import bind_adopted
from manager.store.volumes.usage import format_last_use
from proto.databases.detection import has_single_writer
from proto.ids import NodeID
from proto.monitoring.checks import some_of
from proto.objects import (
    LocalVolume,
    ReplicatedMode,
    Service,
    ServiceSpec,
    VolumeContent,
    is_job,
)
from scheduler import suits

_NOTES_MAX = 10
_IDENTIFYING_FIELDS = ("mounts", "command", "args", "env")
# Further slots choose their volumes when their tasks are placed.
_BOUND_SLOTS_MAX = 100


def changes_volumes(view: View, service: Service, former: Service | None) -> bool:
    """Tell whether a new spec can give tasks other volumes."""

    def summarize(row: Service) -> object:
        task = row.spec.task
        return task.container.mounts, task.placement, ServiceVolumes(view, row).has_replicas

    return former is None or summarize(service) != summarize(former)


def bind_volumes(tx: Transaction, service: Service) -> None:
    """Bind the mounts without a binding, so that tasks get what the deployment has announced."""
    bind_adopted(tx, service)
    volumes = ServiceVolumes(tx.to_view(), service)
    for slot in volumes.slots[:_BOUND_SLOTS_MAX] if list_local_names(tx, service.spec.task) else ():
        for chosen in volumes.locate(slot).chosen:
            is_new = volumes.find_binding(slot, chosen.source, chosen.volume.name) is None
            if is_new and chosen.volume.version:
                tx.allow_parts()
                bind_slot(tx, service, chosen, is_planned=True)


def note_scale_down(tx: Transaction, former: Service, service: Service) -> list[str]:
    """Remember the slots of a service that stops; say which data fewer replicas go without."""
    old, new = former.spec.mode, service.spec.mode
    if not isinstance(old, ReplicatedMode) or not isinstance(new, ReplicatedMode):
        return []
    if new.replicas >= old.replicas:
        return []
    if not new.replicas:
        tx.allow_parts()
        mark_idle_slots(tx, service)
        return []
    tasks = tx.tasks.find("service_id", service.id)
    waiting = sorted(t.slot for t in tasks if t.home and not t.node_id and t.slot <= new.replicas)
    if not waiting or not list_local_names(tx, service.spec.task):
        return []
    warning = (
        f"service {service.spec.name}: replicas that do not run are removed first, so it may go on "
        f"without the volumes of replica {waiting[0]}; these are kept, and return when you scale up"
    )
    return [warning]


def judge_leftover(old: ServiceSpec, new: ServiceSpec) -> tuple[str, bool]:
    """Say so if a new service writes to a volume of one that a deployment omits and keeps.

    The second value tells whether it is that one under another name, and must not run beside it.
    """
    first, second = old.task.container, new.task.container
    kept = list_kept_names(old.task) & {m.source for m in first.mounts if m.keeps_writes}
    shared = [
        mount
        for mount in second.mounts
        if mount.source in kept and mount.may_keep_writes and ".Service." not in mount.source
    ]
    if not shared or is_job(old.mode) or old.mode == ReplicatedMode(replicas=0):
        return "", False
    is_alike = all(getattr(first, key) == getattr(second, key) for key in _IDENTIFYING_FIELDS)
    is_single = any(has_single_writer(second, mount) for mount in shared)
    is_same_image = first.image.partition("@")[0] == second.image.partition("@")[0]
    text = (
        f"service {new.name}: {old.name} is not in the file, and still writes to volume "
        f"{shared[0].source}: if it was renamed, deploy with --prune, and otherwise list both"
    )
    return text, is_alike and (is_single or is_same_image)


def describe_volumes(view: View, service: Service) -> list[str]:
    """Say which existing volumes a service takes, which it passes over, and what it waits for."""
    volumes, spec = ServiceVolumes(view, service), service.spec
    notes = dict.fromkeys(_warn_of_hidden(view, service))
    sources = sorted(list_local_names(view, spec.task))
    for slot in volumes.slots[:_NOTES_MAX] if sources else ():
        location = volumes.locate(slot)
        if location.wait and not (volumes.is_together and slot > volumes.slots[0]):
            notes[f"its new tasks are {location.wait}"] = None
        for source in sources:
            name = rows.expand_for_slot(source, spec, service.id, slot)
            bound = volumes.find_binding(slot, source, name)
            if not location.wait:
                notes[_describe_choice(volumes, name, bound, location.node_id)] = None
            elif bound is not None:
                notes[_describe_choice(volumes, name, bound, bound.node_id)] = None
    return [f"service {spec.name}: {note}" for note in notes if note][:_NOTES_MAX]


def _describe_choice(
    volumes: ServiceVolumes, name: str, bound: LocalVolume | None, node_id: NodeID
) -> str:
    view, service = volumes.view, volumes.service
    found = [c.volume for c in volumes.rank(service.spec.task, name) if c.may_have_data]
    own = next((row for row in found if row.node_id == node_id), None)
    unused = [
        r for r in found if r is not own and r.version and not rows.list_volume_users(view, r)
    ]
    if not node_id and (forced := _find_only_choice(view, service, unused)):
        return f"volume {name} has older data {_describe_place(volumes, forced)}, which it gets"
    if bound is not None and bound.node_id == node_id and _has_used(service, bound):
        unused = [row for row in unused if row.used_at > bound.used_at]
        taken = f"it keeps volume {name} {_describe_place(volumes, bound)}" if unused else ""
    elif own is not None:
        is_shared = any(user.id != service.id for user in rows.list_volume_users(view, own))
        is_plain = not unused and (is_shared or not own.version)
        taken = "" if is_plain else f"it uses volume {name} {_describe_place(volumes, own)}"
    else:
        taken = f"it starts with an empty volume {name}" if unused and bound is None else ""
    if not (taken and unused):
        return taken
    others = some_of([_describe_place(volumes, row) for row in unused])
    return f"{taken}, and not the one {others}; a constraint for that node chooses it"


def _find_only_choice(
    view: View, service: Service, unused: list[LocalVolume]
) -> LocalVolume | None:
    """Return a volume that was left behind, if each node that fits has one."""
    fitting = {node.id for node in view.nodes if unused and suits(service.spec.task, node)}
    found = [row for row in unused if row.node_id in fitting]
    return found[0] if found and len(found) == len(fitting) else None


def _has_used(service: Service, row: LocalVolume) -> bool:
    own = [binding for binding in row.bindings if rows.is_binding_of(service, row, binding)]
    return all(binding.has_run for binding in own)


def _describe_place(volumes: ServiceVolumes, row: LocalVolume) -> str:
    node = name_usable_node(volumes.view, volumes.service.spec.task, row.node_id)
    users = [b for b in row.bindings if b.has_run and b.collection in {"", row.collection}]
    history = f"last used by {users[-1].service_name}" if users else row.origin or "filled"
    state = "" if is_up(volumes.view, row.node_id) else "the node is down"
    return f"on node {node} ({', '.join(filter(None, (history, format_last_use(row), state)))})"


def _warn_of_hidden(view: View, service: Service) -> Iterator[str]:
    for row in list_mounted(view, service.spec.task):
        if (local := find_hidden_volume(view, row)) is not None:
            node = name_usable_node(view, service.spec.task, local.node_id)
            yield (
                f"its tasks wait, since node {node} has a local volume {row.name}: run swarm "
                f"volume convert {row.name} to replicate its data"
            )


def warn_of_splits(view: View, services: Iterable[Service]) -> list[str]:
    """Name the volumes of some services whose tasks will not all see the same files."""
    warnings, causes = [], dict[tuple[str, ...], str]()
    named = {name: service for service in services for name in list_shared_data(view, service)}
    for name, service in sorted(named.items()):
        if any(row.content is VolumeContent.REMOTE for row in rows.list_named(view, name)):
            continue
        peers = list_peers(view, service, name)
        if (key := tuple(peer.id for peer in peers)) not in causes:
            causes[key] = _find_split(view, peers)
        if cause := causes[key]:
            names = some_of([peer.spec.name for peer in peers])
            warnings.append(
                f"volume {name}: each node has its own, so the tasks of {names} do not all see "
                f"the same files ({cause}); to share them, constrain the tasks to one node, or "
                "use a network file system"
            )
    return warnings


def _find_split(view: View, peers: list[Service]) -> str:
    """Return why the tasks of some services do not run on one node; "" if they do."""
    possible, settled = [], set[NodeID]()
    for peer in peers:
        fitting = {node.id for node in view.nodes if suits(peer.spec.task, node)}
        if ServiceVolumes(view, peer).has_replicas and len(fitting) > 1:
            return f"the replicas of {peer.spec.name} are spread over the nodes"
        nodes = list_nodes(view, peer) if len(peers) > 1 else set()
        settled |= nodes
        possible += [nodes or fitting] if fitting else []
    if len(settled) > 1:
        return "they have their data on different nodes"
    return (
        "their constraints keep them apart" if possible and not set.intersection(*possible) else ""
    )
