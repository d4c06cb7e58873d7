"""Finds the data of a project's paths that a deployment leaves. Pure.

It reads the stack's table of paths, so it judges the same whether or not the stack was removed.
"""

from __future__ import annotations

from collections.abc import Iterator

from manager.control.consequences.change import Change
from manager.store.stacks.folders import holds_data, select_mounted
from manager.store.volumes.unwritten import find_written
from proto.deployments.projects import HOST, contains_path
from proto.objects import ProjectMount
from proto.services.consequences import Consequence, Grade, Harm
from proto.volumes.copies import find_family, name_place


def find_left_folders(change: Change) -> Iterator[Consequence]:
    """Yield the paths with data that services have had or would see, and that none mounts."""
    if change.deployment is None:
        return
    specs = [service.spec for service in change.list_remaining()]
    seen = {name_place(mount.source) for spec in specs for mount in spec.task.container.mounts}
    project = change.deployment.project
    deployed = [row.spec for row in change.deployment.services]
    wanted = select_mounted(project.mounts if project else (), deployed)
    for row in sorted(change.folders, key=lambda row: row.subpath):
        place = name_place(row.place)
        if place and place not in seen and holds_data(change.before, row):
            seen.add(place)
            yield from _judge(change, row, [other for other in wanted if other.uses])


def _judge(change: Change, row: ProjectMount, wanted: list[ProjectMount]) -> Iterator[Consequence]:
    place = name_place(row.place)
    present = {service.spec.name for pair in change.pairs for service in pair if service}
    uses = {
        use for other in change.folders if name_place(other.place) == place for use in other.uses
    }
    lost = {use for use in uses if use[0] in present}
    known = {(other.source, name_place(other.place)) for other in change.folders if other.uses}
    noun = "the node's path" if row.kind == HOST else "volume"
    stack = change.deployment.stack if change.deployment else ""
    written = find_family(row.place) and find_written(change.before, stack, row.place)
    text = f"the data of {row.source} stays in {noun} {written or row.place}"
    is_asked = bool(lost)
    for other in wanted:
        is_new = (other.source, name_place(other.place)) not in known
        is_around = contains_path(other.source, row.source)
        if (is_around and (is_new or lost)) or (is_new and contains_path(row.source, other.source)):
            service, target = other.uses[0]
            text += (
                f", and service {service} would get other files at {target}: to keep both that "
                f"data and your edits, first merge it into the project's {row.source}, with "
                "`swarm cp` from a service that has it"
            )
            yield Consequence(Harm.LEAVE_DATA, Grade.REFUSAL, text, service)
            return
        remedy = f"if that folder was renamed, set `x-mounts: {{{other.source}: {row.source}}}`"
        for service, target in sorted(lost.intersection(other.uses)):
            if not (change.is_rollback or contains_path(row.source, other.source)):
                text += f", and service {service} would get {other.source} at {target}: {remedy}"
                yield Consequence(Harm.LEAVE_DATA, Grade.REFUSAL, text, service)
                return
        # While the stack was removed, its service may have been renamed too.
        is_asked |= is_new and not {use[1] for use in uses}.isdisjoint(u[1] for u in other.uses)
    if is_asked:
        text += ", which this deployment does not mount"
        yield Consequence(Harm.LEAVE_DATA, Grade.QUESTION, text)
