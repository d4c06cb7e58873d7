"""Reads the passwords of a database's spec, and records that PostgreSQL has to get one. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from manager.store.database_changes import CLOCK_SECONDS, is_helper
from manager.store.tables import View
from manager.store.transaction import Transaction
from manager.store.volumes import rows
from proto.containers.variables import parse_variables
from proto.databases.detection import FIRST_START_PASSWORDS
from proto.databases.passwords import UNKNOWN_DIGEST, VARIABLE, hash_password
from proto.databases.versions import find_data_mount
from proto.ids import NodeID
from proto.levels import FEATURE_LEVEL
from proto.objects import (
    ContainerSpec,
    PasswordChange,
    ReplicatedMode,
    ReplicatedVolume,
    Service,
    ServiceSpec,
    Task,
    file_version_id,
)
from proto.objects.backups import Interruption
from proto.parsing.names import NAMESPACE_LABEL
from proto.states import TaskState
from proto.system.storedtimes import has_elapsed

RESTORE_SECONDS_MAX = 300.0
"""How long a restore waits until its database has the present password."""


def _read_secret(view: View, container: ContainerSpec, path: str) -> bytes | None:
    for secret in container.secrets:
        if path in {secret.file.name, f"/run/secrets/{secret.file.name}"}:
            row = view.file_versions.get(file_version_id(secret.secret_id, secret.version))
            return None if row is None else row.data
    return None


def read_passwords(
    view: View, container: ContainerSpec, variables: Mapping[str, str] = {}
) -> dict[str, bytes]:
    """Return the passwords of a container, with other values for some secret variables."""
    env, found = dict(text.partition("=")[::2] for text in container.env), {}
    for key in FIRST_START_PASSWORDS:
        if key in env:
            found[key] = env[key].encode()
            for placeholder, path in parse_variables(container.labels).files.items():
                given = variables.get(placeholder.partition(":")[2].removesuffix("}"))
                value = given.encode() if given else _read_secret(view, container, path) or b""
                found[key] = found[key].replace(placeholder.encode(), value)
        elif data := _read_secret(view, container, env.get(f"{key}_FILE", "")):
            found[key] = data.rstrip(b"\n")
    return found


def read_own_password(view: View, spec: ServiceSpec | None) -> bytes:
    """Return the password of a service that is PostgreSQL; b"" for others, and for a template."""
    if spec is None or find_data_mount(container := spec.task.container) is None:
        return b""
    if any(text.startswith(f"{VARIABLE}=") and "{{" in text for text in container.env):
        return b""
    return read_passwords(view, container).get(VARIABLE, b"")


def list_serving(view: View, service: Service) -> list[Task]:
    """Return the tasks of a service that run, and are to run on."""
    tasks = view.tasks.find("service_id", service.id)
    found = (task for task in tasks if task.status.state is task.desired_state is TaskState.RUNNING)
    return sorted(found, key=lambda task: task.id)


def is_current(view: View, node_id: NodeID) -> bool:
    """Tell whether the cluster and a node know the orders for databases."""
    node = view.nodes.get(node_id)
    level = FEATURE_LEVEL if node is None else node.description.engine.feature_level
    return min(level, view.feature_level) >= FEATURE_LEVEL


def has_one_server(service: Service) -> bool:
    """Tell whether a service never has more than one task."""
    return isinstance(mode := service.spec.mode, ReplicatedMode) and mode.replicas <= 1


def can_set_password(view: View, service: Service) -> bool:
    """Tell whether Swarm can give a service's password to its database."""
    nodes = (task.node_id for task in list_serving(view, service))
    is_known = all(is_current(view, node_id) for node_id in (NodeID(""), *nodes))
    return is_known and has_one_server(service) and bool(read_own_password(view, service.spec))


def _put(tx: Transaction, row: PasswordChange) -> None:
    if row.id in tx.table(PasswordChange):
        tx.delete(PasswordChange, row.id)
    tx.create(row)


def follow_password(tx: Transaction, old: Service, new: Service) -> None:
    """Have the database of a changed service get its new password, if it has one."""
    had = read_own_password(tx, old.spec)
    if had and had != read_own_password(tx, new.spec) and can_set_password(tx, new):
        begin_change(tx, old, new)


def begin_change(tx: Transaction, old: Service, new: Service) -> None:
    """Have a database get its new password; if it runs, its stack's updates wait for that."""
    earlier = tx.table(PasswordChange).get(new.id)
    row = PasswordChange(
        id=new.id,
        service_id=new.id,
        stack=new.spec.labels.get(NAMESPACE_LABEL, ""),
        is_awaited=bool(list_serving(tx, old)) and new.spec.mode != ReplicatedMode(replicas=0),
        spec_version=new.spec_version,
        former_version=earlier.former_version if earlier else old.spec_version,
    )
    _put(tx, row)


def list_databases(view: View, node_id: NodeID, name: str) -> Iterator[Service]:
    """Yield the services that have a password, and PostgreSQL's data in a volume."""
    bound = rows.list_volume_users(view, rows.get_volume(view, node_id, name))
    users = {service.id: service for service in (*view.services.find("volume", name), *bound)}
    for _, service in sorted(users.items()):
        mount = find_data_mount(service.spec.task.container)
        is_there = mount is not None and (mount.source == name or rows.is_template(mount.source))
        is_own = is_there and not is_helper(view, service.id)  # That has the former password.
        if is_own and has_one_server(service) and read_own_password(view, service.spec):
            yield service


def digest_password(view: View, node_id: NodeID, name: str, salt: str) -> str:
    """Return what a backup of a volume keeps of its database's password; "" if it has none."""
    for service in list_databases(view, node_id, name) if is_current(view, NodeID("")) else ():
        is_elsewhere = any(task.node_id != node_id for task in list_serving(view, service))
        if not is_elsewhere:
            is_pending = service.id in view.table(PasswordChange)  # It matches no password then.
            return hash_password(b"" if is_pending else read_own_password(view, service.spec), salt)
    return ""


def follow_restore(tx: Transaction, node_id: NodeID, name: str, digest: str) -> None:
    """Have a restored database get its service's password, unless `digest` is of that one."""
    key = f"{node_id}/{name}"
    if digest and is_current(tx, node_id):
        _put(tx, PasswordChange(id=key, digest=digest))
    elif key in tx.table(PasswordChange):
        tx.delete(PasswordChange, key)


def follow_return(tx: Transaction, row: ReplicatedVolume, node_id: NodeID, moment: float) -> None:
    """Do the same for a replicated volume that has its state of a moment again."""
    if row.password_changed_at and row.password_changed_at >= moment - CLOCK_SECONDS:
        follow_restore(tx, node_id, row.name, UNKNOWN_DIGEST)


def await_password(
    tx: Transaction, stopped: Interruption, node_id: NodeID, name: str
) -> Interruption:
    """Return the interruption of a restore, which lasts until its database has its password."""
    row = tx.table(PasswordChange).get(f"{node_id}/{name}")
    databases = {service.id for service in list_databases(tx, node_id, name)} if row else set()
    if row is None or stopped.error or databases.isdisjoint(t.service_id for t in stopped.tasks):
        return stopped
    if not (row.has_failed or has_elapsed(stopped.released_at, RESTORE_SECONDS_MAX, tx.now)):
        return replace(stopped, is_over=False)
    error = row.error or "the database does not have its service's password yet"
    return replace(stopped, is_over=True, error=error)
