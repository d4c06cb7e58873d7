"""The user-defined resources of a node, and which of them a task gets.

A node has a count of a kind (`gpu=2`) or a set of names (`gpu=/dev/nvidia0`). A task that wants a
number of them gets a count or so many names, and may also want a certain name. What it gets is
written into its row, from which `Usage` knows what is taken. So nothing is lost or given twice when
the leader changes.

GPUs (`--gpus`) are the resources of the kind `gpu`. A task may want all of its node.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from proto.containers.hostaccess import ALL_GPUS, GPUS, gpus_of
from proto.errors import InvalidError
from proto.objects import GenericResource, TaskSpec

ResourceName = tuple[str, str]
"""A kind and a name; the name of counted resources is ""."""


GPU = "gpu"
"""The kind of resources to which GPUs belong."""


def with_gpus(spec: TaskSpec) -> TaskSpec:
    """Return a task template that reserves the GPUs for which its container has a label."""
    text = spec.container.labels.get(GPUS)
    if not text:
        return spec
    try:
        names = gpus_of(text)
    except InvalidError:
        return spec  # The label is older than its meaning: its tasks are refused by their nodes.
    reservations = spec.resources.reservations
    gpus = tuple(
        GenericResource(kind=GPU, value=one, is_named=not one.isdigit() and one != ALL_GPUS)
        for one in names
    )
    replace = msgspec.structs.replace
    reservations = replace(reservations, generic=(*reservations.generic, *gpus))
    return replace(spec, resources=replace(spec.resources, reservations=reservations))


def taken_of(resources: Iterable[GenericResource]) -> Iterable[tuple[ResourceName, int]]:
    """Yield what a task has of each resource: 1 of each name, or a count."""
    for one in resources:
        if one.is_named:
            yield (one.kind, one.value), 1
        else:
            # A task that waits for all of a kind keeps others from it by one.
            yield (one.kind, ""), 1 if one.value == ALL_GPUS else int(one.value)


class Stock:
    """What is left of a node's resources."""

    def __init__(
        self, resources: Iterable[GenericResource], taken: Mapping[ResourceName, int]
    ) -> None:
        """Subtract what tasks have.

        A node's resources may have changed from names to a count or back since a task got them.
        Such a task counts, too, as it may use any of them.
        """
        self._counts: dict[str, int] = {}
        self._names: dict[str, list[str]] = {}
        known = set()
        for one in resources:
            known.add((one.kind, one.value if one.is_named else ""))
            if one.is_named:
                self._names.setdefault(one.kind, []).append(one.value)
                self._counts[one.kind] = self._counts.get(one.kind, 0) + 1
            else:
                self._counts[one.kind] = self._counts.get(one.kind, 0) + int(one.value)
        self._totals = dict(self._counts)
        for (kind, name), count in taken.items():
            if (kind, name) in known and name:
                self._names[kind].remove(name)
                self._counts[kind] -= 1
            elif kind in self._counts and not (name and kind in self._names):
                self._counts[kind] -= count

    def left(self, kind: str) -> int:
        """Return how many resources of a kind are free."""
        return max(self._counts.get(kind, 0), 0)

    def _number(self, one: GenericResource) -> int:
        """Return how many resources are wanted; all of a node are at least one."""
        if one.value == ALL_GPUS and not one.is_named:
            return max(self._totals.get(one.kind, 0), 1)
        return 1 if one.is_named else int(one.value)

    def missing(self, wanted: Sequence[GenericResource]) -> GenericResource | None:
        """Return a resource of which there is too little for a task; None if it can be served."""
        sums: dict[str, int] = {}
        for one in wanted:
            if one.is_named and one.value not in self._names.get(one.kind, ()):
                return one
            sums[one.kind] = sums.get(one.kind, 0) + self._number(one)
            if sums[one.kind] > self._counts.get(one.kind, 0):
                return one
        return None

    def take(self, wanted: Sequence[GenericResource]) -> tuple[GenericResource, ...]:
        """Give a task what it wants, first the names that it has chosen; it must not be missing."""
        assert self.missing(wanted) is None
        given = []
        for one in sorted(wanted, key=lambda one: not one.is_named):
            names = self._names.get(one.kind)
            number = self._number(one)
            self._counts[one.kind] -= number
            if names is None:
                given.append(GenericResource(kind=one.kind, value=str(number)))
                continue
            chosen = [one.value] if one.is_named else names[:number]
            self._names[one.kind] = [name for name in names if name not in chosen]
            given += [GenericResource(kind=one.kind, value=n, is_named=True) for n in chosen]
        return tuple(given)
