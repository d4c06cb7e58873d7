"""Computes the keys of steps, and explains why one is not in the cache. Pure.

A step's *key* is the digest of its operation, of the contents of its sources, and of the ID of the
snapshot on which it runs. A snapshot's ID comes from the IDs of its layers, and each execution of a
step gives a new one. So a cached step is only ever put on the very layers that it ran on.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from typing import assert_never

import msgspec

from proto.text import printable
from worker.build import plan
from worker.build.cache.entries import Entry

FILES = "the files"
_INSTRUCTION = "the instruction"
_FACT_CHARACTERS = 8
_NAMES_SHOWN = 5
_TEXT_CHARACTERS = 80


def digest(*parts: object) -> str:
    """Return the digest of values that MessagePack can encode."""
    return hashlib.sha256(msgspec.msgpack.encode(parts)).hexdigest()


def sources_of(operation: plan.Operation) -> list[tuple[plan.Source, str]]:
    """Return the sources that an operation reads, each with its path or pattern."""
    match operation:
        case plan.Copy():
            return [(item.source, item.path) for item in operation.items]
        case plan.Run():
            return [
                (mount.source, mount.path)
                for mount in operation.mounts
                if isinstance(mount, plan.BindMount | plan.CacheMount)
            ]
        case plan.MakeDirectory():
            return []
        case _:
            assert_never(operation)


def without_sources(operation: plan.Operation) -> plan.Operation:
    """Forget where files come from, since only their contents count."""
    nothing, replace = plan.Scratch(), msgspec.structs.replace
    if isinstance(operation, plan.Copy):
        return replace(operation, items=tuple(replace(i, source=nothing) for i in operation.items))
    if isinstance(operation, plan.Run):
        mounts = tuple(
            replace(mount, source=nothing)
            if isinstance(mount, plan.BindMount | plan.CacheMount)
            else mount
            for mount in operation.mounts
        )
        return replace(operation, mounts=mounts)
    return operation


def facts_of(
    operation: plan.Operation, contents: Sequence[str], settings: Mapping[str, object]
) -> dict[str, str]:
    """Return a short hash of each input of a step, by its name in explanations."""
    plain = without_sources(operation)
    facts: dict[str, object] = {_INSTRUCTION: plain, **settings}
    if isinstance(plain, plan.Run):
        facts[_INSTRUCTION] = plain.args
        facts |= {"the user": plain.user, "the working directory": plain.working_dir}
        facts |= {"the mounts": plain.mounts, "the --network option": plain.network}
        facts |= {f"the variable {entry.partition('=')[0]}": entry for entry in plain.env}
    if contents:
        facts[FILES] = contents
    return {name: digest(value)[:_FACT_CHARACTERS] for name, value in facts.items()}


def closest(entries: Iterable[Entry], new: Entry) -> Entry | None:
    """Return the cached step that is most likely an earlier version of a new one."""
    kind = new.description.partition(" ")[0].upper()

    def distance(entry: Entry) -> tuple[bool, bool, bool, float]:
        is_other = entry.facts.get(_INSTRUCTION) != new.facts[_INSTRUCTION]
        is_moved = entry.parent != new.parent
        return (
            is_other and entry.description != new.description,
            is_moved,
            is_other,
            -entry.last_used,
        )

    related = (
        entry
        for entry in entries
        if entry.scope == new.scope
        and (
            (entry.operation == new.operation and entry.depth == new.depth)
            or (entry.parent == new.parent and entry.description.upper().startswith(kind))
        )
    )
    return min(related, key=distance, default=None)


def explain(former: Entry | None, new: Entry, changes: Sequence[str], *, is_on_image: bool) -> str:
    """Say why a step is not in the cache. `changes` describes its files that differ."""
    if former is None:
        return "the cache has no such step"
    if former.parent != new.parent:
        return "the base image changed" if is_on_image else "an earlier step changed"
    names = [
        name for name in former.facts | new.facts if former.facts.get(name) != new.facts.get(name)
    ]
    if _INSTRUCTION in names and former.description != new.description:
        cached = printable(former.description, _TEXT_CHARACTERS)
        return f"the instruction changed; the cache has: {cached}"
    reasons = [f"{name} changed" for name in names if name != FILES or not changes]
    reasons += changes if FILES in names else ()
    more = len(reasons) - _NAMES_SHOWN
    shown = ", ".join(reasons[:_NAMES_SHOWN]) + (f" and {more} more" if more > 0 else "")
    return shown or "the order of the variables changed"


def changed_files(former: Mapping[bytes, bytes], new: Mapping[bytes, bytes]) -> list[str]:
    """Describe the differences between two listings of a step's files."""
    paths = sorted({path for path, _ in former.items() ^ new.items()})
    return [
        f"{printable(path.decode(errors='replace'), _TEXT_CHARACTERS)} "
        + ("was added" if path not in former else "changed" if path in new else "was removed")
        for path in paths
    ]
