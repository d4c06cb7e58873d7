"""Follows the operations on volumes that a drain or a rollback causes."""

from __future__ import annotations

from collections.abc import Collection
from http import HTTPStatus
from typing import Any

from cli.commands.replication.operations import follow_operation
from cli.connection.transport import filters
from cli.errors import CommandError, DaemonError
from cli.program import Console
from proto.parsing.names import NAMESPACE_LABEL
from proto.volumes.replication.wire import OPERATIONS_PATH, VOLUMES_PATH


def _list_ended(console: Console) -> set[str]:
    """Return the IDs of the operations that have ended."""
    return {row["ID"] for row in console.engine.get(OPERATIONS_PATH) if row["State"] != "running"}


def _follow_newest(
    console: Console, kind: str, names: Collection[str], ended: Collection[str]
) -> None:
    """Follow the last operation of a kind on each volume, unless it had `ended` before."""
    rest = set(names)
    for operation in console.engine.get(OPERATIONS_PATH):
        is_new = operation["ID"] not in ended and not operation.get("Undoes")
        if is_new and operation["Kind"] == kind and rest.intersection(operation["Volumes"]):
            rest.difference_update(operation["Volumes"])
            follow_operation(console, operation)


class StackRestore:
    """The restore of a stack's volumes that a rollback begins."""

    def __init__(self, console: Console, stack: str) -> None:
        """Note the state before the rollback."""
        self._console = console
        self._stack = stack
        self._names = _list_stack_mounts(console, stack)
        self._ended = _list_ended(console)

    def follow(self) -> None:
        """Wait for the restore and its tasks, or raise `CommandError`."""
        names = self._names | _list_stack_mounts(self._console, self._stack)
        try:
            _follow_newest(self._console, "restore", names, self._ended)
        except CommandError as error:
            raise CommandError(f"{error.message}\nThe services were rolled back.") from error


def _list_stack_mounts(console: Console, stack: str) -> set[str]:
    """Return the sources of the mounts of a stack's services."""
    query = {"filters": filters({"label": [f"{NAMESPACE_LABEL}={stack}"]})}
    return {
        mount.get("Source", "")
        for service in console.engine.get("/services", query)
        for mount in service["Spec"]["TaskTemplate"]["ContainerSpec"].get("Mounts") or ()
    }


class DrainedVolumes:
    """The replicated volumes of nodes that are being drained."""

    def __init__(self, console: Console) -> None:
        """Note the state before the drain, so that earlier failures do not count."""
        self._console = console
        try:
            self._before = {row["Name"]: row for row in console.engine.get(VOLUMES_PATH)}
        except DaemonError as error:
            if error.status != HTTPStatus.FORBIDDEN:
                raise
            self._before = {}  # This user may not list them.
        self._ended = _list_ended(console) if self._before else set()

    def _list_names(self, node_ids: Collection[str]) -> list[str]:
        return [name for name, row in self._before.items() if _is_on(row, node_ids)]

    def refuse_failed(self, node_ids: Collection[str]) -> None:
        """Raise `CommandError` if a volume has failed to leave, so that its tasks stay."""
        for row in self._console.engine.get(VOLUMES_PATH) if self._before else ():
            known = self._before.get(row["Name"], {}).get("MoveFailedAt")
            if _is_on(row, node_ids) and row.get("MoveError") and row["MoveFailedAt"] != known:
                raise CommandError(
                    f"volume {row['Name']} could not leave {row['Owner']}: {row['MoveError']}\n"
                    "Its tasks stay there, and the cluster tries again while the node is drained."
                )

    def follow_moves(self, node_ids: Collection[str]) -> None:
        """Wait until the tasks of the volumes that have left run again, or raise `CommandError`."""
        if names := self._list_names(node_ids):
            _follow_newest(self._console, "move", names, self._ended)


def _is_on(volume: Any, node_ids: Collection[str]) -> bool:
    return any(copy["Role"] == "owner" and copy["NodeID"] in node_ids for copy in volume["Copies"])
