"""The stack's table from its project's paths to volumes, as one deployment reads it. Pure."""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Mapping
from itertools import count

from msgspec.structs import replace

from proto.deployments.projects import (
    FILES,
    HOST,
    WireMount,
    WireStoredProject,
    contains_path,
)
from proto.volumes.copies import find_family, name_place
from stack.project.sources import Source


class Table:
    """The rows by their paths. A row whose volume belongs to a folder above it is no entry.

    Attributes:
        written: the families of the working copies with data, or whose data may be restored.
    """

    def __init__(
        self,
        stack: str,
        stored: WireStoredProject,
        services: Collection[str],
        renamed: Mapping[str, str],
    ) -> None:
        """`services` are those of the deployment, and `renamed` has former paths by their new."""
        self._stack, self._stored = stack, stored
        self._others = {name for name in stored.services if name not in services}
        self.written = {
            *stored.copies,
            *stored.restorable,
            *filter(None, map(find_family, stored.volumes)),
        }
        rows = stored.mounts
        self._uses: dict[str, list[tuple[str, str]]] = {}
        self._tops: dict[str, str] = {}
        for row in sorted(rows, key=lambda row: row.subpath):
            self._uses.setdefault(_name_place(row), []).extend(stored.uses.get(row.source, ()))
            self._tops.setdefault(_name_place(row), row.subpath)
        self.rows = {row.source: row for row in rows}
        for new, old in renamed.items():
            for name in [name for name in self.rows if contains_path(old, name)]:
                row = replace(self.rows.pop(name), source=new + name.removeprefix(old))
                self.rows[row.source] = row

    def find_entry(self, name: str) -> WireMount | None:
        """Return the row of a path that has a volume of its own, or a path on a node."""
        row = self.rows.get(name)
        place = _name_place(row) if row else ""
        return row if row and place and row.subpath == self._tops[place] else None

    def list_entries(self) -> list[WireMount]:
        """Return all such rows."""
        return list(filter(None, map(self.find_entry, sorted(self.rows))))

    def is_part(self, name: str, entry: WireMount) -> bool:
        """Tell whether a path below an entry has been mounted from that entry's volume."""
        return name in self.rows and _name_place(self.rows[name]) == _name_place(entry)

    def has_data(self, row: WireMount) -> bool:
        """Tell whether a row's place may have something that the project cannot deliver again."""
        if row.kind == FILES:
            return find_family(row.volume) in self.written
        return row.kind == HOST or row.volume not in self._stored.removed_volumes

    def list_uses(self, row: WireMount) -> list[tuple[str, str]]:
        """Return the services that have a row's volume, each with a target; also removed ones."""
        return self._uses.get(_name_place(row), []) if _name_place(row) else []

    def list_users(self, row: WireMount) -> set[str]:
        """Return those of them that exist."""
        return {service for service, _ in self.list_uses(row)}.intersection(self._stored.services)

    def is_shared(self, row: WireMount) -> bool:
        """Tell whether a service that this deployment leaves alone has a row's volume."""
        return not self._others.isdisjoint(self.list_users(row))

    def name_volume(self, source: Source) -> str:
        """Return the name of a path's own volume, or of the family of its working copies."""
        if (entry := self.find_entry(source.name)) is not None and entry.volume:
            return find_family(entry.volume) or entry.volume
        # A renamed folder has taken the name of its former path along.
        paths = (posixpath.join(source.name, str(n)) if n else source.name for n in count())
        names = (f"{self._stack}_{Source('', path).name_object(self._stack)}" for path in paths)
        taken = {find_family(row.volume) or row.volume for row in self.rows.values()}
        return next(name for name in names if name not in taken)


def _name_place(row: WireMount) -> str:
    return name_place(row.volume) or row.host_path
