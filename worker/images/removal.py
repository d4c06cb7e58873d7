"""Decides which images and names a removal takes away, by Docker's rules. Pure.

The removal of a name only removes the name; the image is removed with its last name. The removal of
an ID removes the image if all its names belong to one repository, or if it is forced. An image with
a running container is never removed. If it only has stopped containers, it is removed by force, and
its layers are kept for them (see `state.ImageRecord`).

Source: observed behaviour and sentences of `docker image rm` and `docker image prune`.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

import msgspec

from proto.errors import ConflictError, InvalidError, NotFoundError
from proto.ids import ImageID
from proto.images import references
from proto.parsing.units.durations import parse_positive_duration
from worker.images import state as states
from worker.images.api import Deletion, ImageConfig
from worker.images.formats.config import seconds_of
from worker.images.state import StoreState

_NANOSECONDS = 1_000_000_000
_SHORT_LENGTH = 12


class ImageUse(msgspec.Struct, frozen=True, kw_only=True):
    """A container that uses an image: a running one, if there is any."""

    container_id: str = ""
    is_running: bool = True


class Removal(msgspec.Struct, frozen=True, kw_only=True):
    """The state after a removal, and its steps in order; unused layers are removed later."""

    state: StoreState
    deleted: tuple[Deletion, ...]


Uses = Collection[ImageID] | Mapping[ImageID, ImageUse]


def short_id(image_id: str) -> str:
    """Return the short form of an ID, which has 12 digits."""
    return image_id.partition(":")[2][:_SHORT_LENGTH] or image_id[:_SHORT_LENGTH]


def no_such_image(text: str) -> NotFoundError:
    """Return Docker's error for an image that does not exist."""
    try:
        shown = references.parse_tagged(text).familiar
    except InvalidError:
        shown = text
    return NotFoundError("image", text, f"No such image: {shown}")


def remove(state: StoreState, text: str, *, force: bool, in_use: Uses) -> Removal:
    """Remove a name or an image from the state.

    Args:
        state: the present state.
        text: a name or an ID; the rules differ.
        force: whether to remove an image with several names or stopped containers.
        in_use: the images that containers use. If it is a mapping, errors name the containers.

    Raises:
        NotFoundError: the image does not exist.
        ConflictError: the rules forbid the removal.
    """
    found = states.find_image(state, text)
    if found is None:
        raise no_such_image(text)
    image_id, name = found
    if name is not None:
        return _remove_name(state, image_id, name, force=force, in_use=in_use)
    names = states.names_of(state, image_id)
    use = _use_of(image_id, in_use)
    if use is not None and use.is_running:
        raise _used(image_id, use)
    if not _is_single(names) and not force:
        raise ConflictError(
            f"conflict: unable to delete {short_id(image_id)} (must be forced) - "
            "image is referenced in multiple repositories"
        )
    if use is not None and not force:
        raise _used(image_id, use)
    return _delete(state, image_id, names, in_use=in_use)


def prune(state: StoreState, candidates: Sequence[ImageID], in_use: Uses) -> Removal:
    """Remove those of `candidates` that no container uses, with all their names."""
    deleted: list[Deletion] = []
    for image_id in candidates:
        if image_id in in_use:
            continue
        removal = _delete(state, image_id, states.names_of(state, image_id), in_use=in_use)
        state = removal.state
        deleted.extend(removal.deleted)
    return Removal(state=state, deleted=tuple(deleted))


class PruneFilters(msgspec.Struct, frozen=True, kw_only=True):
    """The conditions for images that a prune may remove.

    Attributes:
        until: the image was created before this time, in seconds since the epoch; None means any.
        labels: the image has all of these labels, given as `name` or `name=value`.
        labels_not: the image has none of these labels.
    """

    until: float | None = None
    labels: tuple[str, ...] = ()
    labels_not: tuple[str, ...] = ()

    def takes(self, created: float, config: ImageConfig) -> bool:
        """Tell whether an image meets the conditions."""
        if self.until is not None and created >= self.until:
            return False
        if not all(_has_label(config.labels, label) for label in self.labels):
            return False
        return not any(_has_label(config.labels, label) for label in self.labels_not)


def parse_filters(filters: Mapping[str, Sequence[str]], now: float) -> PruneFilters:
    """Read the filters of a prune, except `dangling`, which the caller handles.

    Args:
        filters: the filters, as in the Engine API.
        now: seconds since the epoch; a filter such as `until=24h` counts back from here.

    Raises:
        InvalidError: a filter is unknown, or a time is not valid.
    """
    unknown = sorted(set(filters) - {"until", "label", "label!", "dangling"})
    if unknown:
        raise InvalidError(f"invalid filter '{unknown[0]}'")
    until = list(filters.get("until", ()))
    if len(until) > 1:
        raise InvalidError("more than one until filter specified")
    return PruneFilters(
        until=_moment(until[0], now) if until else None,
        labels=tuple(filters.get("label", ())),
        labels_not=tuple(filters.get("label!", ())),
    )


def _moment(text: str, now: float) -> float:
    if text.isascii() and text.replace(".", "", 1).isdigit():
        return float(text)
    if seconds := seconds_of(text):
        return seconds
    return now - parse_positive_duration(text) / _NANOSECONDS


def _has_label(labels: Mapping[str, str], wanted: str) -> bool:
    name, equals, value = wanted.partition("=")
    return name in labels and (not equals or labels[name] == value)


def _remove_name(
    state: StoreState,
    image_id: ImageID,
    name: references.Reference,
    *,
    force: bool,
    in_use: Uses,
) -> Removal:
    names = states.names_of(state, image_id)
    use = _use_of(image_id, in_use)
    if use is not None and not force and _is_single(names):
        holder = (
            f"container {use.container_id[:_SHORT_LENGTH]}" if use.container_id else "a container"
        )
        raise ConflictError(
            f'conflict: unable to remove repository reference "{name.familiar}" (must force) - '
            f"{holder} is using its referenced image {short_id(image_id)}"
        )
    gone = [name.full()]
    left = [references.parse_reference(each) for each in names if each != name.full()]
    if not name.digest and not any(each.name == name.name and each.tag for each in left):
        # The digests of a repository are removed with its last tag.
        gone += [each.full() for each in left if each.name == name.name]
        left = [each for each in left if each.name != name.name]
    after = states.without_names(state, gone)
    untagged = [Deletion(untagged=references.parse_reference(each).familiar) for each in gone]
    # If a container is running, only the name is removed, even by force.
    if left or (use is not None and (use.is_running or not force)):
        return Removal(state=after, deleted=tuple(untagged))
    removal = _delete(after, image_id, [], in_use=in_use)
    return Removal(state=removal.state, deleted=(*untagged, *removal.deleted))


def _is_single(names: Sequence[str]) -> bool:
    """Tell whether an image has at most one tag, and only digests of that tag's repository."""
    parsed = [references.parse_reference(name) for name in names]
    tags = [name for name in parsed if not name.digest]
    repositories = {name.name for name in parsed}
    return len(tags) <= 1 and len(repositories) <= 1


def _delete(state: StoreState, image_id: ImageID, names: Sequence[str], *, in_use: Uses) -> Removal:
    after = states.without_image(state, image_id, keep_layers=image_id in in_use)
    untagged = [Deletion(untagged=references.parse_reference(name).familiar) for name in names]
    return Removal(state=after, deleted=(*untagged, Deletion(deleted=image_id)))


def _use_of(image_id: ImageID, in_use: Uses) -> ImageUse | None:
    if image_id not in in_use:
        return None
    return in_use[image_id] if isinstance(in_use, Mapping) else ImageUse()


def _used(image_id: ImageID, use: ImageUse) -> ConflictError:
    kind, how = ("running", "cannot be forced") if use.is_running else ("stopped", "must be forced")
    holder = (
        f"{kind} container {use.container_id[:_SHORT_LENGTH]}"
        if use.container_id
        else (f"a {kind} container")
    )
    return ConflictError(
        f"conflict: unable to delete {short_id(image_id)} ({how}) - image is being used by {holder}"
    )
