"""Converts a state directory of an earlier release, so that no other code knows an old format.

The file `feature-level` stamps a directory as converted. It has the previous release's level, so
that release can still start on it. A migration of the present level therefore runs at every start,
since that release may have run meanwhile.

Each migration is repeatable, replaces files in one step, and touches no container. The stamp comes
last, so the next start completes what a crash has interrupted. All functions block.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import stat
from collections.abc import Callable
from pathlib import Path

import msgspec
import structlog
from msgspec.structs import replace

from disk.files import disk_error, sync_directory
from disk.replace import replace_file
from node.settings.config import DaemonConfig
from overlay.renaming import add_prefix, remove_prefix, rename_rules
from proto.errors import CorruptError, InvalidError, UnavailableError, reason_of
from proto.images.references import parse_reference
from proto.levels import FIRST_LEVEL, PREVIOUS_LEVEL, check_readable
from proto.system.paths import path_exists
from proto.text import whole_number
from worker.agent import DATABASE
from worker.api import StatusUpdate
from worker.execution.db import WorkerDB
from worker.images import state as images
from worker.images.layers.unpack import LAYER_ROOT_MODE
from worker.volume.holds import REPLICAS_DIRECTORY
from worker.volume.store import VolumeStore

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_STAMP = "feature-level"


def _reset_layer_roots(config: DaemonConfig) -> None:
    """Undo the mode and owner that builds before 0.1 took from a layer's entry `./`."""
    for path in config.images_dir.glob("l/*"):
        found = path.stat()
        if (stat.S_IMODE(found.st_mode), found.st_uid) != (LAYER_ROOT_MODE, os.geteuid()):
            os.chown(path, os.geteuid(), os.getegid())
            path.chmod(LAYER_ROOT_MODE)
            sync_directory(path)


def _add_tag_origins(config: DaemonConfig) -> None:
    """Count a tag from before 0.1 as pulled if its image has a digest in the same repository."""
    path = config.images_dir / "state.json"
    if not path_exists(path):
        return
    state = images.decode(data := path.read_bytes())
    if "pulled_tags" not in msgspec.json.decode(data, type=dict[str, msgspec.Raw]):
        known = {(name.partition("@")[0], image_id) for name, image_id in state.digests.items()}
        pulled = frozenset(
            tag
            for tag, image_id in state.tags.items()
            if (tag.rpartition(":")[0], image_id) in known
        )
        replace_file(path, images.encode(replace(state, pulled_tags=pulled)))


def _add_store_provenance(config: DaemonConfig) -> None:
    """Keep the untagged images that 0.1 has fetched removable. It left empty records of them."""
    records = [path for path in config.fetched_dir.glob("*") if not path.stat().st_size]
    path = config.images_dir / "state.json"
    if records and path_exists(path):
        state = images.decode(path.read_bytes())
        digests = {f"sha256:{record.name}" for record in records}
        for name, image_id in state.digests.items():
            reference = parse_reference(name)
            is_unclaimed = not state.images[image_id].provenance and (
                image_id not in state.tags.values()
            )
            if reference.digest in digests and is_unclaimed:
                origin = images.Provenance(
                    origin=images.STORE, repository=reference.name, sequence=0
                )
                state = images.with_provenance(state, image_id, origin)
        replace_file(path, images.encode(state))
    for record in records:
        replace_file(record, b"1", temporary=config.images_dir / "fetched.tmp")


def _rename_sent_marks(config: DaemonConfig) -> None:
    """Move the ID of a volume's migration from the content of its mark, as in 0.2, to the name."""
    for mark in VolumeStore(config.worker_dir).root.glob("*/sent"):
        if operation_id := mark.read_text():
            mark.rename(mark.with_name(f"sent.{operation_id}"))
            sync_directory(mark.parent)


def _add_spare_records(config: DaemonConfig) -> None:
    """Give the records of replicated volumes from 0.2 the spares that a full disk needs."""
    directory = config.state_dir / REPLICAS_DIRECTORY
    for path in (*directory.glob("*.json"), *directory.glob("*/*.json")):
        from worker.replication import records  # noqa: PLC0415 -- only with such volumes

        records.replace_record(path, path.read_bytes().rstrip())


def _add_causes(config: DaemonConfig) -> None:
    """Give the statuses of tasks from before 0.4 the typed causes that only their messages have."""
    path = config.worker_dir / DATABASE
    if not path_exists(path):
        return
    from proto.services import oldmessages  # noqa: PLC0415 -- only in an upgrade

    with contextlib.closing(WorkerDB(path, wall=path.stat().st_mtime)) as db:
        rows = db.load()
        db.update((replace(row, task=oldmessages.convert_task(row.task)) for row, _ in rows), ())
        db.put_statuses(
            StatusUpdate(row.task.id, oldmessages.convert_status(status))
            for row, status in rows
            if status is not None
        )
        if db.fault:
            raise UnavailableError(db.fault)


def _prefix_rule_names(config: DaemonConfig) -> None:
    """Rename the chains, sets and maps that 0.4 and earlier releases have left in the kernel."""
    asyncio.run(rename_rules(config.instance, config.namespace_dirs, add_prefix))


MIGRATIONS: tuple[tuple[int, Callable[[DaemonConfig], None]], ...] = (
    (20, _reset_layer_roots),
    (20, _add_tag_origins),
    (20, _add_store_provenance),
    (20, _rename_sent_marks),
    (20, _add_spare_records),
    (20, _add_causes),
    (21, _prefix_rule_names),
)
"""Each migration, after the first stamp whose directories do not need it."""


def read_stamp(directory: Path) -> int:
    """Return the level to which a state directory is converted.

    Raises:
        PreconditionError: a newer version has written it.
        CorruptError: the stamp cannot be understood.
        ResourceExhaustedError, UnavailableError: the disk failed.
    """
    path = directory / _STAMP
    try:
        text = path.read_text(errors="replace") if path_exists(path) else str(FIRST_LEVEL)
    except OSError as error:
        raise disk_error(path, error) from error
    level = whole_number(text.strip())
    if level is None:
        raise CorruptError(str(path), 0, "it does not contain a number")
    check_readable(f"the state in {directory}", level)
    return level


def convert_directory(config: DaemonConfig, stamp: int) -> None:
    """Run the migrations that a directory needs, and stamp it. The caller holds the daemon's locks.

    A file that cannot be converted is left for the next start, since a node with a full disk needs
    its daemon to free space. No migration is needed to keep data or to run a task.

    Raises:
        RuntimeFailedError: rules in the kernel cannot be converted.
    """
    steps = [migrate for needless_from, migrate in MIGRATIONS if stamp < needless_from]
    results = [_try_step(migrate, config) for migrate in steps]
    if stamp < PREVIOUS_LEVEL and all(results):
        _try_step(_write_stamp, config)


def _try_step(step: Callable[[DaemonConfig], None], config: DaemonConfig) -> bool:
    try:
        step(config)
    except (OSError, InvalidError, UnavailableError) as error:
        log.warning("state_not_converted", step=step.__name__, reason=reason_of(error))
        return False
    return True


def _write_stamp(config: DaemonConfig) -> None:
    replace_file(config.state_dir / _STAMP, f"{PREVIOUS_LEVEL}\n".encode())


def revert_directory(config: DaemonConfig) -> None:
    """Prepare for any earlier release, after which all is converted again. No daemon runs.

    Raises:
        SwarmError: a newer version has written the directory, or the kernel or the disk failed.
    """
    read_stamp(config.state_dir)
    asyncio.run(rename_rules(config.instance, config.namespace_dirs, remove_prefix))
    try:
        (config.state_dir / _STAMP).unlink(missing_ok=True)
    except OSError as error:
        raise disk_error(config.state_dir, error) from error
