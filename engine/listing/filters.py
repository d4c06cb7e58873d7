"""Reads Docker's `filters` parameter, and applies filters to lists of objects. Pure.

Clients write filters as JSON in one of two forms, `{"name": ["web"]}` or `{"name": {"web": true}}`.
An object has to match all filters. If a filter has several values, one of them has to match. Names
and IDs match by their beginning, labels as `key` or `key=value`.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Collection, Iterable, Mapping
from fnmatch import fnmatchcase

import msgspec

from engine.convert.common import Json
from engine.convert.task import state_word
from engine.schema.words import choices, word_of
from gotext.timestamps import parse_moment
from proto.errors import InvalidError
from proto.ids import ImageID, NodeID, ServiceID
from proto.objects import (
    NANOSECONDS,
    File,
    GlobalJobMode,
    GlobalMode,
    Node,
    NodeRole,
    ReplicatedJobMode,
    ReplicatedMode,
    Service,
    ServiceMode,
    Task,
)
from proto.parsing.json_text import JsonError, decode_json
from proto.parsing.units.durations import parse_duration
from proto.states import TaskState
from worker.images.api import Image
from worker.task.summary import ContainerSummary
from worker.volume.record import Volume

Filters = Mapping[str, tuple[str, ...]]

NODE_FILTERS = frozenset({"id", "label", "membership", "name", "node.label", "role"})
SERVICE_FILTERS = frozenset({"id", "label", "mode", "name", "runtime"})
TASK_FILTERS = frozenset(
    {"_up-to-date", "desired-state", "id", "label", "name", "node", "runtime", "service"}
)
IMAGE_FILTERS = frozenset({"before", "dangling", "label", "label!", "reference", "since", "until"})
VOLUME_FILTERS = frozenset({"dangling", "driver", "label", "name"})
VOLUME_PRUNE_FILTERS = frozenset({"all", "label", "label!"})
NETWORK_FILTERS = frozenset({"dangling", "driver", "id", "label", "name", "scope", "type"})
NETWORK_PRUNE_FILTERS = frozenset({"label", "label!", "until"})
CONTAINER_PRUNE_FILTERS = frozenset({"label", "label!", "until"})
FILE_FILTERS = frozenset({"id", "label", "name", "names"})
IMAGE_PRUNE_FILTERS = frozenset({"dangling", "label", "label!", "until"})
EVENT_FILTERS = frozenset(
    {
        "config",
        "container",
        "daemon",
        "event",
        "image",
        "label",
        "network",
        "node",
        "plugin",
        "scope",
        "secret",
        "service",
        "type",
        "volume",
    }
)

BRACKETS_MAX = 32
_TRUE = frozenset({"1", "true", "t", "yes", "y"})
_FALSE = frozenset({"0", "false", "f", "no", "n"})


def parse_filters(text: str, known: Collection[str]) -> dict[str, tuple[str, ...]]:
    """Read the `filters` parameter. Values are sorted, so that the same filters give equal results.

    Raises:
        InvalidError: the text has neither form, or contains a filter that is not in `known`.
    """
    if not text:
        return {}
    try:
        raw = decode_json(text, dict[str, dict[str, bool] | list[str]])
    except JsonError as error:
        raise InvalidError(f"invalid filter: it {error}") from None
    filters: dict[str, tuple[str, ...]] = {}
    for name, values in raw.items():
        if name not in known:
            raise InvalidError(f"invalid filter '{name}'")
        given = (
            [v for v, is_set in values.items() if is_set] if isinstance(values, dict) else values
        )
        if given:
            filters[name] = tuple(sorted(set(given)))
    # fnmatch needs quadratic time for brackets that are not closed.
    if sum(pattern.count("[") for pattern in filters.get("reference", ())) > BRACKETS_MAX:
        raise InvalidError(f"invalid filter 'reference': it has more than {BRACKETS_MAX} brackets")
    return filters


def flag_of(filters: Filters, name: str, *, default: bool) -> bool:
    """Read a filter that is true or false.

    Raises:
        InvalidError: the filter has another value, or both.
    """
    values = filters.get(name)
    if values is None:
        return default
    given = {_flag(name, value) for value in values}
    if len(given) > 1:
        raise InvalidError(f"invalid filter '{name}={','.join(values)}': specify only one value")
    return given.pop()


def _flag(name: str, value: str) -> bool:
    if value.lower() in _TRUE:
        return True
    if value.lower() in _FALSE:
        return False
    raise InvalidError(f"invalid filter '{name}={value}': use true or false")


def matches_labels(labels: Mapping[str, str], wanted: Iterable[str]) -> bool:
    """Tell whether labels contain all wanted ones, each given as `key` or `key=value`."""
    for text in wanted:
        key, separator, value = text.partition("=")
        if key not in labels or (separator and labels[key] != value):
            return False
    return True


def _has_prefix(text: str, prefixes: Iterable[str]) -> bool:
    return any(text.startswith(prefix) for prefix in prefixes)


def _checked_words(filters: Filters, name: str, known: Collection[str]) -> tuple[str, ...]:
    for word in filters.get(name, ()):
        if word not in known:
            raise InvalidError(f"invalid filter '{name}={word}': use {choices(sorted(known))}")
    return filters.get(name, ())


def select_nodes(nodes: Iterable[Node], filters: Filters) -> list[Node]:
    """Return the nodes that match.

    Raises:
        InvalidError: a filter has an unknown role or membership.
    """
    roles = _checked_words(filters, "role", [word_of(role) for role in NodeRole])
    memberships = _checked_words(filters, "membership", ("accepted", "pending"))
    return [
        node
        for node in nodes
        if ("id" not in filters or _has_prefix(node.id, filters["id"]))
        and ("name" not in filters or _has_prefix(node.name, filters["name"]))
        and (not roles or word_of(node.role) in roles)
        # All nodes in the store are accepted members.
        and (not memberships or "accepted" in memberships)
        and matches_labels(node.description.engine.labels, filters.get("label", ()))
        and matches_labels(node.spec.labels, filters.get("node.label", ()))
    ]


def select_volumes(
    volumes: Iterable[Volume], filters: Filters, in_use: Collection[str]
) -> list[Volume]:
    """Return the volumes that match; `engine.listing.names` applies `name`.

    Raises:
        InvalidError: `dangling` is neither true nor false.
    """
    is_unused = flag_of(filters, "dangling", default=False)
    return [
        volume
        for volume in volumes
        if ("dangling" not in filters or is_unused != (volume.name in in_use))
        and ("driver" not in filters or volume.driver in filters["driver"])
        and matches_labels(volume.labels, filters.get("label", ()))
        and not any(matches_labels(volume.labels, (text,)) for text in filters.get("label!", ()))
    ]


def select_files[F: File](files: Iterable[F], filters: Filters) -> list[F]:
    """Return the secrets or configs that match; the filter `names` has to be the whole name."""
    return [
        file
        for file in files
        if ("id" not in filters or _has_prefix(file.id, filters["id"]))
        and ("name" not in filters or _has_prefix(file.spec.name, filters["name"]))
        and ("names" not in filters or file.spec.name in filters["names"])
        and matches_labels(file.spec.labels, filters.get("label", ()))
    ]


BUILTIN_NETWORKS = frozenset({"bridge", "host", "none", "default"})
"""The networks that count as built in, and always as in use.

Source: moby `daemon/network/network_mode.go` (IsPredefined)."""


def select_networks(
    networks: Iterable[Json], filters: Filters, in_use: Collection[str]
) -> list[Json]:
    """Return the networks that match; `engine.listing.names` applies `name`.

    Args:
        networks: the networks, already converted to JSON.
        filters: the filters of the request.
        in_use: the IDs of the networks that are in use.

    Raises:
        InvalidError: a filter has an invalid value.
    """
    is_unused = flag_of(filters, "dangling", default=False)
    kinds = _checked_words(filters, "type", ("builtin", "custom"))
    scopes = _checked_words(filters, "scope", ("swarm", "global", "local"))
    return [
        network
        for network in networks
        if (
            "dangling" not in filters
            or is_unused != (network["Id"] in in_use or network["Name"] in BUILTIN_NETWORKS)
        )
        and ("driver" not in filters or network["Driver"] in filters["driver"])
        and ("id" not in filters or _has_prefix(network["Id"], filters["id"]))
        and (not scopes or network["Scope"] in scopes)
        and (not kinds or ("builtin" if network["Name"] in BUILTIN_NETWORKS else "custom") in kinds)
        and matches_labels(network["Labels"], filters.get("label", ()))
        and not any(matches_labels(network["Labels"], (t,)) for t in filters.get("label!", ()))
    ]


def mode_word(mode: ServiceMode) -> str:
    """Return the word for a service's mode in `service ls`."""
    match mode:
        case ReplicatedMode():
            return "replicated"
        case GlobalMode():
            return "global"
        case ReplicatedJobMode():
            return "replicated-job"
        case GlobalJobMode():
            return "global-job"


_MODES = ("replicated", "global", "replicated-job", "global-job")


def select_services(services: Iterable[Service], filters: Filters) -> list[Service]:
    """Return the services that match.

    Raises:
        InvalidError: a filter has an unknown mode.
    """
    modes = _checked_words(filters, "mode", _MODES)
    return [
        service
        for service in services
        if ("id" not in filters or _has_prefix(service.id, filters["id"]))
        and ("name" not in filters or _has_prefix(service.spec.name, filters["name"]))
        and (not modes or mode_word(service.spec.mode) in modes)
        and ("runtime" not in filters or service.spec.task.runtime in filters["runtime"])
        and matches_labels(service.spec.labels, filters.get("label", ()))
    ]


class TaskFacts(msgspec.Struct, frozen=True):
    """Facts that the filters of tasks need and that are not in the task itself.

    Attributes:
        name_of: returns a task's full name (`web.1.<id>`).
        labels_of: returns the labels of the container in a task's spec.
        desired_state_of: returns the desired state that clients see of a task.
        is_up_to_date: returns whether a task complies with its service's present spec.
        service_ids: the IDs of the services that the `service` filters name.
        node_ids: the IDs of the nodes that the `node` filters name.
    """

    name_of: Callable[[Task], str]
    labels_of: Callable[[Task], Mapping[str, str]]
    desired_state_of: Callable[[Task], TaskState]
    is_up_to_date: Callable[[Task], bool]
    service_ids: frozenset[ServiceID] = frozenset()
    node_ids: frozenset[NodeID] = frozenset()


def select_tasks(tasks: Iterable[Task], filters: Filters, facts: TaskFacts) -> list[Task]:
    """Return the tasks that match.

    Raises:
        InvalidError: a filter has an unknown state.
    """
    states = _checked_words(filters, "desired-state", [state_word(state) for state in TaskState])
    must_be_current = flag_of(filters, "_up-to-date", default=False)
    if "container" not in filters.get("runtime", ("container",)):
        return []
    return [
        task
        for task in tasks
        if ("service" not in filters or task.service_id in facts.service_ids)
        and ("node" not in filters or task.node_id in facts.node_ids)
        and (not states or state_word(facts.desired_state_of(task)) in states)
        and ("id" not in filters or _has_prefix(task.id, filters["id"]))
        and ("name" not in filters or _has_prefix(facts.name_of(task), filters["name"]))
        and ("label" not in filters or matches_labels(facts.labels_of(task), filters["label"]))
        and (not must_be_current or facts.is_up_to_date(task))
    ]


def matching_tags(repo_tags: Iterable[str], patterns: Iterable[str]) -> tuple[str, ...]:
    """Return the references that match one of the patterns: `red*`, `busybox:1.*` or a whole name.

    A `*` does not cross a slash, and a pattern without a tag matches every tag.
    """
    wanted = tuple(patterns)
    return tuple(tag for tag in repo_tags if any(_matches_reference(tag, p) for p in wanted))


def _matches_reference(tagged: str, pattern: str) -> bool:
    name, _, tag = tagged.rpartition(":")
    if _matches_path(tagged, pattern) or _matches_path(name, pattern):
        return True
    wanted_name, separator, wanted_tag = pattern.rpartition(":")
    is_tagged = bool(separator) and "/" not in wanted_tag
    return is_tagged and _matches_path(name, wanted_name) and fnmatchcase(tag, wanted_tag)


def _matches_path(path: str, pattern: str) -> bool:
    parts, wanted = path.split("/"), pattern.split("/")
    return len(parts) == len(wanted) and all(
        fnmatchcase(part, want) for part, want in zip(parts, wanted, strict=True)
    )


def _named_as(image: Image, patterns: Iterable[str]) -> Image:
    wanted = tuple(patterns)
    digests = tuple(
        digest
        for digest in image.repo_digests
        if any(
            pattern == digest or _matches_path(digest.partition("@")[0], pattern)
            for pattern in wanted
        )
    )
    tags = matching_tags(image.repo_tags, wanted)
    return msgspec.structs.replace(image, repo_tags=tags, repo_digests=digests)


class ImageBounds(msgspec.Struct, frozen=True):
    """The limits of an image's creation time in the filters, in seconds since the epoch."""

    before: float | None = None
    since: float | None = None


def select_images(images: Iterable[Image], filters: Filters, bounds: ImageBounds) -> list[Image]:
    """Return the images that match, newest first.

    As in the Engine, an image is listed only with those names that match the filter `reference`.

    Raises:
        InvalidError: `dangling` is neither true nor false.
    """
    if "reference" in filters:
        images = [_named_as(image, filters["reference"]) for image in images]
        images = [image for image in images if image.repo_tags or image.repo_digests]
    dangling = flag_of(filters, "dangling", default=False) if "dangling" in filters else None
    unwanted = filters.get("label!", ())
    chosen = [
        image
        for image in images
        if (dangling is None or (not image.repo_tags) == dangling)
        and matches_labels(image.config.labels, filters.get("label", ()))
        and not any(matches_labels(image.config.labels, (label,)) for label in unwanted)
        and (bounds.before is None or image.created < bounds.before)
        and (bounds.since is None or image.created > bounds.since)
    ]
    return sorted(chosen, key=lambda image: (-image.created, image.id))


def prunes_named(filters: Filters, api_version: tuple[int, int]) -> bool:
    """Tell whether a prune takes named volumes too; before version 1.42 it does by default."""
    return flag_of(filters, "all", default=api_version < (1, 42))


def until_of(filters: Filters, now: float) -> float | None:
    """Read the filter `until`: only what is older than that is meant. None if there is none.

    Args:
        filters: the filters of the request; with several times the earliest one counts.
        now: seconds since the epoch; a duration such as `24h` leads back from there.

    Raises:
        InvalidError: a value is neither a duration nor a time.
    """
    return min((_moment(text, now) for text in filters.get("until", ())), default=None)


def _moment(text: str, now: float) -> float:
    """Read a duration such as `1h30m` before now, or a time; a number alone is a time."""
    if text[-1:].isalpha() and "-" not in text:
        with contextlib.suppress(InvalidError):
            return now - parse_duration(text) / NANOSECONDS
    return parse_moment(text, "until") / NANOSECONDS


CONTAINER_FILTERS = frozenset(
    {
        *("ancestor", "annotation", "exited", "health", "id", "is-task", "label", "name"),
        *("network", "publish", "status", "volume"),
    }
)
_PORTS = re.compile(r"(\d{1,5})(?:-(\d{1,5}))?(?:/(tcp|udp|sctp))?", re.ASCII)
_CONTAINER_STATES = ("created", "restarting", "running", "removing", "paused", "exited", "dead")


def select_containers(
    containers: Iterable[ContainerSummary], filters: Filters, descendants: Collection[ImageID]
) -> list[ContainerSummary]:
    """Return the containers that match; the route itself applies the filter `network`.

    Args:
        containers: the containers of this node.
        filters: the filters of the request.
        descendants: the IDs of the images that the filter `ancestor` selects.

    Raises:
        InvalidError: a filter has an invalid value.
    """
    healths = _checked_words(filters, "health", ("healthy", "none", "starting", "unhealthy"))
    states = _checked_words(filters, "status", _CONTAINER_STATES)
    codes = {_exit_code(text) for text in filters.get("exited", ())}
    published = [_port_range(text) for text in filters.get("publish", ())]
    has_tasks = flag_of(filters, "is-task", default=True)
    has_others = not flag_of(filters, "is-task", default=False)
    return [
        one
        for one in containers
        if (has_tasks if one.task_id else has_others)
        and ("id" not in filters or _has_prefix(one.id, filters["id"]))
        and (not states or one.state in states)
        and (not healths or (one.health or "none") in healths)
        and (not codes or (one.state == "exited" and (one.exit_code or 0) in codes))
        and ("ancestor" not in filters or one.image_id in descendants)
        and ("volume" not in filters or _has_mount(one, filters["volume"]))
        and (not published or _publishes(one, published))
        and matches_labels(one.labels, filters.get("label", ()))
        and matches_labels(_annotations_of(one), filters.get("annotation", ()))
    ]


def _annotations_of(container: ContainerSummary) -> Mapping[str, str]:
    return {} if container.spec is None else container.spec.host.annotations


def _exit_code(text: str) -> int:
    try:
        return int(text)
    except ValueError:
        raise InvalidError(f"invalid filter 'exited={text}': use an exit code") from None


def _has_mount(container: ContainerSummary, wanted: Iterable[str]) -> bool:
    """Tell whether a container has one of the volumes, directories of the node or mount points."""
    places = {place for mount in container.mounts for place in (mount.source, mount.target)}
    return any(text and text in places for text in wanted)


def _port_range(text: str) -> tuple[range, str]:
    """Read `8080`, `8080-8090` or `53/udp`."""
    match = _PORTS.fullmatch(text)
    if match is None:
        raise InvalidError(
            f"invalid filter 'publish={text}': use a port, such as 8080, 8080-8090 or 53/udp"
        )
    return range(int(match[1]), int(match[2] or match[1]) + 1), match[3] or "tcp"


def _publishes(container: ContainerSummary, wanted: Iterable[tuple[range, str]]) -> bool:
    ports = [(port.published_port, port.protocol) for port in container.ports]
    return any(
        number in numbers and protocol == asked
        for numbers, asked in wanted
        for number, protocol in ports
    )
