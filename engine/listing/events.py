"""Converts changes of the cluster's state to events of the Engine API. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

from msgspec.structs import replace

from engine.convert.common import Json, collection_member
from engine.schema.words import word_of
from gotext.timestamps import nanoseconds
from manager.store.watch import Change, Created, Updated
from proto.errors import InvalidError
from proto.images.references import parse_reference
from proto.objects import NANOSECONDS, Config, Network, Node, ReplicatedMode, Secret, Service
from proto.text import printable
from worker.task.summary import ContainerSummary

if TYPE_CHECKING:
    from engine.listing.filters import Filters


def event_of(change: Change, *, now: float) -> Json | None:  # noqa: C901 -- a case for each kind
    """Convert a change to an event; None if clients get no event for it.

    Args:
        change: a change of an object. There are events for services, nodes, networks, secrets and
            configs.
        now: seconds since the epoch, for removals: a removed object does not have that time.
    """
    subject = change.old if change.new is None else change.new
    before = change.old if isinstance(change, Updated) else None
    if isinstance(change, Created):
        action, moment = "create", subject.created_at
    elif isinstance(change, Updated):
        action, moment = "update", subject.updated_at
    else:
        action, moment = "remove", now
    match subject:
        case Secret() | Config():
            noun = type(subject).__name__.lower()
            return _event(noun, action, subject.id, {"name": subject.spec.name}, moment)
        case Service():
            attributes = {"name": subject.spec.name}
            if isinstance(before, Service):
                attributes |= _service_changes(before, subject)
            return _event("service", action, subject.id, attributes, moment)
        case Node() if not _is_measurement(before, subject):
            attributes = {"name": subject.spec.name or printable(subject.description.hostname)}
            if isinstance(before, Node):
                attributes |= _node_changes(before, subject)
            return _event("node", action, subject.id, attributes, moment)
        case Network():
            # The row of a removed network stays until no node has the network any more. For users
            # the network is removed at once.
            if subject.removed_at:
                if before is None:
                    return None
                action = "remove"
            attributes = {"name": subject.spec.name, "type": subject.spec.driver}
            return _event("network", action, subject.id, attributes, moment)
        case _:
            return None


def image_event(action: str, image: str, name: str, *, now: float) -> Json:
    """Return the event for an action on an image of this node.

    `image` is the image's ID, or the name that the client used.
    """
    event = _event("image", action, image, {"name": name}, now)
    return {**event, "scope": "local"}


def container_event(
    action: str, container: ContainerSummary, attributes: Mapping[str, str], *, now: float
) -> Json:
    """Return the event for an action on a container of this node, with its labels."""
    members = {**container.labels, "image": container.image, "name": container.name, **attributes}
    event = _event("container", action, container.id, members, now)
    return {**event, "scope": "local", **collection_member(container.collection)}


def volume_event(action: str, name: str, driver: str, *, now: float) -> Json:
    """Return the event for an action on a volume of this node."""
    return {**_event("volume", action, name, {"driver": driver}, now), "scope": "local"}


def network_event(
    action: str, network_id: str, name: str, driver: str, *, container: str = "", now: float
) -> Json:
    """Return the event for an action on a network of this node, or for a container that joins one.

    Args:
        action: the action, such as `create` or `connect`.
        network_id: the network's ID.
        name: its name.
        driver: its driver.
        container: the ID of the container that joins or leaves it.
        now: seconds since the epoch.
    """
    attributes = {"name": name, "type": driver}
    if container:
        attributes["container"] = container
    return {**_event("network", action, network_id, attributes, now), "scope": "local"}


def _event(
    kind: str, action: str, actor_id: str, attributes: Mapping[str, str], moment: float
) -> Json:
    time_ns = nanoseconds(moment)
    return {
        "Type": kind,
        "Action": action,
        "Actor": {"ID": actor_id, "Attributes": dict(attributes)},
        "scope": "swarm",
        "time": time_ns // NANOSECONDS,
        "timeNano": time_ns,
    }


def _changed(pairs: Iterable[tuple[str, str, str]]) -> dict[str, str]:
    attributes: dict[str, str] = {}
    for name, old, new in pairs:
        if old != new:
            attributes[f"{name}.old"] = old
            attributes[f"{name}.new"] = new
    return attributes


def _replicas(service: Service) -> str:
    mode = service.spec.mode
    return str(mode.replicas) if isinstance(mode, ReplicatedMode) else ""


def _update_state(service: Service) -> str:
    return service.update_status.state if service.update_status is not None else ""


def _service_changes(old: Service, new: Service) -> dict[str, str]:
    old_image, new_image = old.spec.task.container.image, new.spec.task.container.image
    return _changed(
        [
            ("image", old_image, new_image),
            ("replicas", _replicas(old), _replicas(new)),
            ("updatestate", _update_state(old), _update_state(new)),
        ]
    )


def _is_measurement(old: object, new: Node) -> bool:
    """Tell whether a node has only reported its use of memory, which clients do not see."""
    if not isinstance(old, Node) or old.description.memory == new.description.memory:
        return False
    description = replace(old.description, memory=new.description.memory)
    times = {"version": new.version, "updated_at": new.updated_at}
    return replace(old, description=description, **times) == new


def _reachability(node: Node) -> str:
    return "" if node.manager_status is None else word_of(node.manager_status.reachability)


def _node_changes(old: Node, new: Node) -> dict[str, str]:
    return _changed(
        [
            ("state", word_of(old.status.state), word_of(new.status.state)),
            ("availability", word_of(old.spec.availability), word_of(new.spec.availability)),
            ("role", word_of(old.role), word_of(new.role)),
            ("reachability", _reachability(old), _reachability(new)),
        ]
    )


_DETAILED_ACTIONS = frozenset({"exec_create", "exec_start", "health_status"})
"""Actions whose events say more after a colon, as in `health_status: healthy`."""


def matches_event(event: Json, filters: Filters) -> bool:
    """Tell whether an event passes the filters of /events.

    Objects match by the beginning of their ID or name. Source: moby daemon/events/filter.go.
    """
    from engine.listing.filters import matches_labels  # noqa: PLC0415 -- late

    kind, actor, action = str(event["Type"]), event["Actor"], str(event["Action"])
    names = (actor["ID"], actor["Attributes"].get("name", ""))
    for name, wanted in filters.items():
        match name:
            case "type":
                is_wanted = kind in wanted
            case "event":
                is_wanted = action in wanted or (
                    not _DETAILED_ACTIONS.isdisjoint(wanted) and action.startswith(tuple(wanted))
                )
            case "scope":
                is_wanted = event["scope"] in wanted
            case "label":
                is_wanted = matches_labels(actor["Attributes"], wanted)
            case "image":
                is_wanted = not _images_of(event).isdisjoint(wanted)
            case _:  # a kind of object: its ID or name
                is_wanted = name == kind and any(one.startswith(tuple(wanted)) for one in names)
        if not is_wanted:
            return False
    return True


def _images_of(event: Json) -> set[str]:
    """Return what an image may be called that an event is about, or the container in the event."""
    attributes = event["Actor"]["Attributes"]
    match event["Type"]:
        case "image":
            names = [event["Actor"]["ID"], attributes.get("name", "")]
        case "container":
            names = [attributes.get("image", "")]
        case _:
            return set()
    return {*names, *map(_without_tag, names)} - {""}


def _without_tag(name: str) -> str:
    try:
        return parse_reference(name).familiar_name
    except InvalidError:
        return name
