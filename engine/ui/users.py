"""Says what uses secrets, configs, networks, volumes, images and nodes. Pure.

A refusal is the error of the check that the change itself runs, so the two cannot disagree. Users
that the caller may not see are only counted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import starmap
from typing import NamedTuple

from msgspec.structs import replace

from engine.convert.imagestore import list_image_services, stored_images
from engine.convert.uses import (
    UserKind,
    WireHeldContainer,
    WireHeldVolume,
    WireHoldings,
    WireObjectUse,
    WireObjectUser,
)
from engine.gate.policy import Resource
from engine.gate.targets import resource_of
from manager.access.caller import rights_in
from manager.control.files.control import index_file_users, refuse_used_file
from manager.control.networks import index_network_users, refuse_used_network
from manager.control.nodes.control import check_update
from manager.control.nodes.evictions import list_node_users
from manager.control.registry.deletion import check_unpublish
from manager.control.specs.authorization import check_new_content
from manager.replication.requests import list_clones, list_mounting, refuse_used_volume
from manager.store import View
from manager.store.images.repositories import members
from manager.store.volumes.rows import get_volume
from manager.store.volumes.usage import list_present_users
from proto.access.collections import ROOT, collection_of_node
from proto.errors import SwarmError, UnavailableError
from proto.ids import container_id_of
from proto.objects import Config, LocalVolume, Node, NodeRole, ReplicatedVolume, Secret, Service
from proto.volumes.trash import create_in_use_error

Check = Callable[[], object]
"""Raises the `SwarmError` with which a change would be refused."""
Shows = Callable[..., bool]
"""Tells whether the caller may see all of some resources."""
Holdings = Mapping[str, WireHoldings]
"""What the nodes have answered, by their IDs."""


class User(NamedTuple):
    """One use of an object. The caller learns of it only if they may see its `resources`."""

    kind: UserKind
    name: str
    resources: tuple[Resource, ...]
    note: str = ""
    node_id: str = ""


class Subject(NamedTuple):
    """An object, with the checks of each action in their order. `users` is read once."""

    id: str
    users: Iterable[User]
    checks: Mapping[str, Sequence[Check]]


def describe(subject: Subject, shows: Shows) -> WireObjectUse:
    """Run the checks of an object, and name each of its users once."""
    known: dict[tuple[UserKind, str, str], dict[str, None]] = {}
    hidden = set()
    for user in subject.users:
        key = (user.kind, user.name, user.node_id)
        if shows(*user.resources):
            known.setdefault(key, {})[user.note] = None
        else:
            hidden.add(key)
    refusals = {}
    for action, checks in subject.checks.items():
        try:
            for check in checks:
                check()
        except SwarmError as error:
            refusals[action] = error.message
    users = [WireObjectUser(*key, list(filter(None, known[key]))) for key in sorted(known)]
    return WireObjectUse(subject.id, users, len(hidden), refusals)


def require(view: View, action: str, collection: str) -> Check:
    """Return the gate's check of a request for an object."""
    return partial(rights_in(view).require, action, collection)


def name_service(service: Service, note: str = "") -> User:
    """Describe a service as a user."""
    return User("service", service.spec.name, (resource_of("service", service),), note)


def _describe_container(row: WireHeldContainer) -> Resource:
    return Resource("container", row.i_d, row.name, collection=row.collection)


def _name_container(node_id: str, container: WireHeldContainer) -> User:
    resources = (_describe_container(container), Resource("node", node_id))
    return User("container", container.name, resources, node_id=node_id)


def _name_unlisted(node_id: str, container_id: str) -> User:
    """Name a container of which only the ID is known, and so not its collection."""
    return _name_container(
        node_id, WireHeldContainer(container_id, container_id[:12], ROOT, "", [])
    )


def _describe_volume(row: ReplicatedVolume | WireHeldVolume) -> Resource:
    return Resource("volume", row.name, row.name, collection=row.collection)


def _name_volume(row: ReplicatedVolume, note: str) -> User:
    return User("volume", row.name, (_describe_volume(row),), note)


def filter_holdings(held: WireHoldings, shows: Shows) -> WireHoldings:
    """Return what a restricted caller may see of a node's answer."""
    containers = [row for row in held.containers if shows(_describe_container(row))]
    shown = {row.i_d for row in containers}
    volumes = [
        replace(row, container_i_ds=[key for key in row.container_i_ds if key in shown])
        for row in held.volumes
        if shows(_describe_volume(row))
    ]
    return WireHoldings(containers, volumes)


def index_containers(
    holdings: Holdings, list_keys: Callable[[WireHeldContainer], Iterable[str]]
) -> dict[str, list[User]]:
    """Return the standalone containers of all nodes by what they use."""
    users: dict[str, list[User]] = {}
    for node_id, held in holdings.items():
        for container in held.containers:
            for key in list_keys(container):
                users.setdefault(key, []).append(_name_container(node_id, container))
    return users


def list_files(
    view: View, shows: Shows, kind: type[Secret | Config], *, has_update: bool
) -> Iterator[Subject]:
    """Yield secrets or configs. The check of an update reads all services, so lists omit it."""
    users, noun = index_file_users(view), view.table(kind).spec.noun
    for row in view.table(kind):
        if not shows(resource_of(noun, row)):
            continue
        found = users.get(row.id, ())
        checks: dict[str, list[Check]] = {
            "remove": [
                require(view, f"{noun}.remove", row.collection),
                partial(refuse_used_file, view, row, found),
            ]
        }
        if has_update:
            may_update = require(view, f"{noun}.update", row.collection)
            checks["update"] = [may_update, partial(check_new_content, view, row.id)]
        yield Subject(row.id, starmap(name_service, found), checks)


def list_networks(view: View, shows: Shows, holdings: Holdings) -> Iterator[Subject]:
    """Yield the cluster's networks."""
    services = index_network_users(view)
    containers = index_containers(holdings, lambda container: container.networks)
    listed = {container.i_d for held in holdings.values() for container in held.containers}
    for network in view.networks:
        if network.removed_at or not shows(resource_of("network", network)):
            continue
        unlisted = (
            _name_unlisted(node.id, place.request.container_id)
            for node in view.nodes.find("address", (network.id, ""))
            for place in node.attachments
            if place.network_id == network.id and place.request.container_id not in listed
        )
        found = services[network.id]
        joined = (*containers.get(network.id, ()), *containers.get(network.spec.name, ()))
        users = (*starmap(name_service, found), *joined, *unlisted)
        checks = (
            require(view, "network.remove", network.collection),
            partial(refuse_used_network, view, network, found),
        )
        yield Subject(network.id, users, {"remove": checks})


def list_replicated_volumes(view: View, shows: Shows) -> Iterator[Subject]:
    """Yield the cluster's volumes."""
    for row in view.table(ReplicatedVolume):
        if row.is_removed or not shows(_describe_volume(row)):
            continue
        clones = (_name_volume(clone, "clone") for clone in list_clones(view, row))
        users = (*map(name_service, list_mounting(view, row)), *clones)
        checks = (
            require(view, "volume.remove", row.collection),
            partial(refuse_used_volume, view, rights_in(view), row),
        )
        yield Subject(row.name, users, {"remove": checks})


def list_local_volumes(
    view: View, shows: Shows, node: Node, held: WireHoldings | None
) -> Iterator[Subject]:
    """Yield the volumes of a node, or if it has not answered those that the cluster knows."""
    holders: dict[str, User] = {
        container_id_of(task.id): name_service(service)
        for task in view.tasks.find("node_id", node.id)
        if (service := view.services.get(task.service_id)) is not None
    }
    if held is None:
        stored = view.table(LocalVolume).find("node_id", node.id)
        volumes = [WireHeldVolume(row.name, row.collection, []) for row in stored]
    else:
        volumes = held.volumes
        holders |= {
            container.i_d: _name_container(node.id, container) for container in held.containers
        }

    def refuse(name: str, users: Sequence[User]) -> None:
        if held is None:
            raise UnavailableError(f"node {node.name} does not respond")
        if named := {f"{user.kind} {user.name}": shows(*user.resources) for user in users}:
            raise create_in_use_error(name, named)

    for volume in volumes:
        if not shows(_describe_volume(volume)):
            continue
        holding = [
            holders.get(key) or _name_unlisted(node.id, key) for key in volume.container_i_ds
        ]
        bound = list_present_users(view, get_volume(view, node.id, volume.name))
        checks = (
            require(view, "volume.remove", volume.collection),
            partial(refuse, volume.name, holding),
        )
        users = (*holding, *map(name_service, bound))
        yield Subject(f"{node.id}/{volume.name}", users, {"remove": checks})


def list_images(view: View, shows: Shows, holdings: Holdings) -> Iterator[Subject]:
    """Yield the store's images, and each of their names. No user keeps a name from removal."""
    rights = rights_in(view)
    containers = index_containers(holdings, lambda container: (container.image_i_d,))
    for listed in stored_images(view, shows):
        image = view.images.get(listed.digest)
        assert image is not None
        users = [
            name_service(service, "" if is_present else "rollback")
            for service, is_present in list_image_services(view, image)
        ]
        for row in sorted(view.stack_revisions.find("image", image.id), key=lambda row: row.number):
            stack = Resource("stack", row.stack, row.stack)
            users.append(User("stack", row.stack, (stack,), f"revision {row.number}"))
        users += (
            user for member in members(view, image) for user in containers.get(member.image_id, ())
        )
        for tag in filter(None, map(view.image_tags.get, listed.names)):
            yield Subject(tag.id, users, {"remove": [partial(check_unpublish, view, rights, tag)]})
        yield Subject(image.id, users, {})


def describe_node(view: View, node: Node, held: WireHoldings | None, refuse: Check) -> Subject:
    """Return a node; `refuse` is the check of its removal, which needs more than the state."""

    def list_users() -> Iterator[User]:
        yield from starmap(name_service, list_node_users(view, node))
        for container in held.containers if held else ():
            yield _name_container(node.id, container)
        for row in view.table(ReplicatedVolume):
            if node.id in row.members and not row.is_removed:
                yield _name_volume(row, "owner" if row.owner == node.id else "copy")

    role = NodeRole.WORKER if node.spec.role is NodeRole.MANAGER else NodeRole.MANAGER
    may_update = require(view, "node.update", collection_of_node(node))
    checks: dict[str, list[Check]] = {
        "role": [may_update, partial(check_update, view, node, replace(node.spec, role=role))],
        "remove": [require(view, "node.remove", collection_of_node(node)), refuse],
    }
    return Subject(node.id, list_users(), checks)
