"""Brings PostgreSQL's data in a volume to another major version, or back.

The volume changes in one step, as in a restore. Which side of that step a crash has left it on
follows from its `PG_VERSION`, so each order can be repeated.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from posixpath import join

from disk.files import sync_directory
from proto.databases import upgrades
from proto.databases.versions import POSTGRES_HOME, describe_mismatch
from proto.errors import ConflictError, RuntimeFailedError, SwarmError
from proto.ids import ContainerID, TaskID, container_id_of
from proto.objects import RemovalReason
from proto.sessions.logs import LogOptions
from proto.system.waiting import until_first
from proto.text import printable
from worker.backups import messages as m
from worker.backups.activity import run_on_disk, watch_processes
from worker.backups.changes import sync_volume
from worker.backups.restoring import discard_staging, install_in_replica
from worker.backups.scripts import run_script
from worker.backups.session import Host, Session
from worker.backups.space import Destination, check_copy_fits, watch_space
from worker.backups.swapping import exchange_content
from worker.copying.volumes import UNSCHEDULED, find_obstacle, find_volume
from worker.files import kernel
from worker.trash.store import Trash
from worker.volume.postgres import check_replaceable, find_data, read_file
from worker.volume.record import Volume

_LOG_LINES, _LINE_CHARACTERS_MAX = 30, 300


def _find_owned(host: Host, name: str) -> Volume:
    volume = host.agent.volumes.inspect(name)
    if obstacle := find_obstacle(volume):
        raise ConflictError(f"volume {name} cannot be replaced: {obstacle}")
    if volume.replica_id and not host.agent.gate().owns(volume.replica_id):
        raise ConflictError(f"this node does not own volume {name}")
    return volume


async def _find_only_data(volume: Volume) -> tuple[str, int]:
    """Return the data directory of a volume and its version, which is 0 if there is none."""
    found = await run_on_disk(partial(find_data, volume.path))
    if len(found) > 1:
        raise ConflictError(f"volume {volume.name} has several databases: {', '.join(found)}")
    return next(iter(found.items()), ("", 0))


@contextlib.asynccontextmanager
async def _explain(host: Host, container: ContainerID, what: str) -> AsyncIterator[None]:
    """Add to an error what has failed; if the server has ended, its log has the cause."""
    try:
        yield
    except SwarmError as error:
        reason = error.message
        with contextlib.suppress(SwarmError):  # Its task may be gone already.
            records = host.standalone.runtime.logs(container, LogOptions(tail=_LOG_LINES))
            lines = [record.data.decode(errors="replace").strip() async for record in records]
            reason = printable(upgrades.choose_error([*lines, reason]), _LINE_CHARACTERS_MAX)
        raise RuntimeFailedError(f"{what}: {reason}") from error


async def _start_server(session: Session) -> ContainerID:
    container = container_id_of(TaskID(await session.ask(m.StartHelper())))
    async with _explain(session.host, container, "the new version does not start"):
        await run_script(session.host, container, upgrades.AWAIT_SERVER)
    return container


async def _stop_servers(session: Session, order: m.UpgradeData) -> None:
    await session.ask(m.StopHelper())
    for job_id in (order.job_id, order.former_id):
        await session.host.wait_until_unused(m.name_staging_volume(job_id))


async def upgrade_data(session: Session, order: m.UpgradeData) -> None:
    """Replace a volume's content by a checked copy in the new version, unless it has that."""
    host, volumes = session.host, session.host.agent.volumes
    for job_id in (order.job_id, order.former_id):
        await discard_staging(host, job_id)
    volume = _find_owned(host, order.name)
    data, former_major = await _find_only_data(volume)
    if not former_major:
        raise ConflictError(f"volume {order.name} has no data directory of PostgreSQL")
    create = partial(
        volumes.create, now=host.clock.wall(), labels=UNSCHEDULED, collection=order.collection
    )
    staging = create(m.name_staging_volume(order.job_id))
    Path(create(m.name_staging_volume(order.former_id)).path).chmod(0o1777)  # For the socket.

    session.begin_step("starting the new version on an empty volume")
    container = await _start_server(session)
    _, major = await _find_only_data(staging)
    if major == former_major:
        return
    if not major:
        path = POSTGRES_HOME
        raise ConflictError(f"the new version keeps its data elsewhere: mount the volume at {path}")
    if major < former_major:
        raise ConflictError(describe_mismatch(former_major, major))
    host.check_stoppable(order.name)
    await run_on_disk(partial(check_replaceable, volume.path, data))
    disk = Destination(host.state_dir)
    await check_copy_fits(disk, Path(volume.path))
    if volume.replica_id:
        await check_copy_fits(Destination(Path(volume.path), volume.name), Path(volume.path))
    await _carry_configuration(host, container, volume, data)
    await _stop_servers(session, order)
    container = await _start_server(session)

    session.begin_step("stopping the former version")
    former = container_id_of(TaskID(await session.ask(m.StartFormer())))

    async def list_workers() -> list[int]:
        processes = host.standalone.runtime.processes
        return [*await processes(container), *await processes(former)]

    await until_first(
        _transfer(session, container, former), watch_space(disk, 0), watch_processes(list_workers)
    )
    session.begin_step("switching to the new data")
    await _stop_servers(session, order)
    await run_on_disk(partial(sync_volume, Path(staging.path)))
    await session.ask(m.SwitchData(former_major, major))
    if (volume := _find_owned(host, order.name)).replica_id:
        await install_in_replica(session, volume, staging, order.job_id)
        return
    async with session.stop_tasks(order.name):
        host.check_stoppable(order.name)
        exchange_content(staging, _find_owned(host, order.name), order.former_name)


async def _carry_configuration(
    host: Host, container: ContainerID, volume: Volume, data: str
) -> None:
    """Give the new server the settings that a dump lacks. They count from its next start."""
    known = frozenset((await run_script(host, container, upgrades.LIST_SETTINGS)).split())
    for name in (*upgrades.ACCESS_FILES, *upgrades.SETTINGS_FILES):
        content = await run_on_disk(partial(read_file, volume.path, join(data, name)))
        if content is not None and name in upgrades.ACCESS_FILES:
            await run_script(host, container, upgrades.REPLACE_FILE, name, data=content)
        elif content is not None:
            lines = upgrades.carry_settings(content.decode("latin-1"), known).encode("latin-1")
            await run_script(host, container, upgrades.EXTEND_FILE, name, data=lines)


async def _transfer(session: Session, container: ContainerID, former: ContainerID) -> None:
    run = partial(run_script, session.host, container)

    async def count(script: str) -> dict[str, str]:
        return upgrades.parse_counts(await run(script))

    async with _explain(session.host, former, "the former version does not start"):
        await run(upgrades.AWAIT_FORMER)
    session.begin_step("dumping and loading the data")
    try:
        before = await count(upgrades.COUNT_FORMER)
        await run(upgrades.TRANSFER)
        session.begin_step("checking the data")
        differing = upgrades.list_differences(before, await count(upgrades.COUNT))
        # A job inside the server, such as one of pg_cron, may have changed a table meanwhile.
        after = await count(upgrades.COUNT_FORMER) if differing else before
    except RuntimeFailedError as error:
        raise RuntimeFailedError(f"its dump cannot be loaded: {error.message}") from error
    for subject in differing:
        if before[subject] == after.get(subject):
            subject = printable(subject, _LINE_CHARACTERS_MAX)  # noqa: PLW2901 -- for the message
            raise RuntimeFailedError(f"the new version differs in {subject}")


async def return_data(session: Session, order: m.ReturnData) -> None:
    """Exchange a volume's content with that which an upgrade has put into the trash."""
    host, volumes = session.host, session.host.agent.volumes
    volume, trash = _find_owned(host, order.name), Trash(volumes)
    if (await _find_only_data(volume))[1] == order.major:
        return
    for entry in await run_on_disk(trash.list_entries):
        if entry.name == order.former_name and entry.is_kept:
            await run_on_disk(partial(trash.restore, entry, entry.name, volume.collection))
    former = find_volume(volumes, order.former_name)
    is_own = former is not None and former.collection == volume.collection
    if not (former and is_own and (await _find_only_data(former))[1] == order.major):
        raise ConflictError(f"volume {order.former_name} is not in the trash any more")
    if volume.replica_id or find_obstacle(former) or former.replica_id:
        raise ConflictError(f"volume {order.name} or its former content is not a local volume")
    async with session.stop_tasks(order.name, order.former_name):
        kernel.exchange_paths(former.path, volume.path)
        for changed in (former, volume):
            sync_directory(Path(changed.path).parent)


async def finish_upgrade(host: Host, order: m.FinishUpgrade) -> int:
    """Remove what an upgrade has left; return the version of the data, if the order asks."""
    for job_id in (order.job_id, order.former_id):
        await discard_staging(host, job_id)
    is_used = host.find_tasks(order.former_name) or host.find_standalone(order.former_name)
    if find_volume(host.agent.volumes, order.former_name) is not None and not is_used:
        trash = Trash(host.agent.volumes)
        await run_on_disk(partial(trash.finish, trash.put(order.former_name, RemovalReason.NAME)))
    if not order.name or find_volume(host.agent.volumes, order.name) is None:
        return 0
    return (await _find_only_data(_find_owned(host, order.name)))[1]
