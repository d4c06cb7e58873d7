"""Finds the services of a set by name and collection, since their IDs change. Pure.

A stack that is removed and deployed again has new service IDs. A record from after that names
services that an earlier backup of the state does not have.
"""

from __future__ import annotations

from msgspec.structs import replace

from manager.access.places import collection_of_service
from manager.backups.sets import USERS_MAX, list_services
from manager.store import View
from manager.store.volumes.replicated.rows import list_users
from proto.ids import ServiceID
from proto.objects import BackupSet, VolumeUser, is_global


def find_mount_paths(view: View, row: BackupSet) -> dict[ServiceID, str]:
    """Return where the services of a set's collection mount a volume of its name."""
    return {
        service.id: mount.target
        for service in list_users(view, row.name)
        if collection_of_service(service) == row.collection
        # A writable mount comes last, and wins.
        for mount in sorted(service.spec.task.container.mounts, key=lambda m: m.may_keep_writes)
        if mount.type == "volume" and mount.source == row.name
    }


def match_users(state: View, record: BackupSet) -> BackupSet:
    """Return a record in which services of the state replace the users that the state lacks."""
    users = [user for user in record.users if user.service_id in state.services]
    unknown = [user for user in record.users if user.service_id not in state.services]
    if not unknown:
        return record
    known = {user.service_id for user in users}
    paths = _find_recorded_paths(state, record) | find_mount_paths(state, record)
    for service in filter(None, map(state.services.get, sorted(paths.keys() - known))):
        path = paths[service.id]
        alike = [user for user in unknown if user.target == path] or unknown
        slots = {0} if is_global(service.spec.mode) else {user.slot or 1 for user in alike}
        users += [VolumeUser(service.id, slot, path) for slot in sorted(slots)]
    return replace(record, users=tuple(users[:USERS_MAX]))


def _find_recorded_paths(state: View, record: BackupSet) -> dict[ServiceID, str]:
    """Ask the state's own sets, which know what the templates in names have expanded to."""
    return {
        service.id: user.target
        for row in state.table(BackupSet)
        if (row.name, row.collection) == (record.name, record.collection)
        for service in list_services(state, row)
        for user in row.users
        if user.service_id == service.id
    }
