"""Changes the target, and who owns it. Pure."""

from __future__ import annotations

import random
from collections.abc import Iterable, Sequence

import msgspec
from msgspec.structs import replace

from manager.backups.chains import end_chain
from manager.backups.damage import forget_verifications
from manager.backups.formertargets import adopt_records, remember_target
from manager.backups.jobs import CANCELLED, READ_ONLY, VERIFY_SECONDS, end_job, list_open, queue_job
from manager.backups.sets import create_set
from manager.backups.tasks import remove_helper, restart_isolated
from manager.dnsnames.state import set_held
from manager.store import Transaction, View
from manager.store.backup_sets import get_keys, get_target, is_read_only
from proto.errors import ConflictError, InvalidError, PreconditionError
from proto.ids import new_id
from proto.objects import BackupJob, BackupKeys, BackupSet, BackupTarget
from proto.objects.backups import CLUSTER_SET_ID, PRUNE, QUEUED
from proto.volumes.backups import BACKUP_KEY_BYTES
from proto.world import SecureRandom

MARKER_FORMAT = 1


class Marker(msgspec.Struct, frozen=True):
    """The file that says which cluster writes to a target. `lineage` survives a takeover."""

    format: int
    lineage: str
    owner: str


def build_marker(keys: BackupKeys) -> Marker:
    """Return the marker of a target that this cluster owns."""
    return Marker(MARKER_FORMAT, keys.lineage, keys.owner)


def parse_marker(data: bytes) -> Marker | None:
    """Read a marker; None if the file is missing or empty."""
    try:
        return msgspec.json.decode(data, type=Marker) if data else None
    except msgspec.DecodeError:
        raise InvalidError("the marker file of the backup target is damaged") from None


def check_owner(marker: Marker | None, keys: BackupKeys) -> None:
    """Raise `ConflictError` unless this cluster may write to the target with this marker."""
    if marker is None:
        raise ConflictError(
            "the backup target has lost its marker file: if it is a directory, mount it on all "
            "managers; if it was emptied, run swarm backup-target set --force"
        )
    if marker.owner != keys.owner:
        raise ConflictError(
            "another cluster has taken the backup target over: give this one its own with swarm "
            "backup-target set --force, or take it back with swarm backup-target takeover"
        )


def parse_record_number(name: str) -> int:
    """Return the number in the name of a record; 0 for another file."""
    number = name.rpartition(".")[2]
    return int(number) if number.isascii() and number.isdigit() else 0


def has_other_writer(view: View, records: Iterable[str]) -> bool:
    """Tell whether a restored cluster has written one of some records.

    A record's number is its writer's version, and a restore raises that far above the original's.
    """
    known = (parse_record_number(row.record) for row in view.table(BackupSet))
    return max(map(parse_record_number, records), default=0) > max((view.version, *known))


def expect_losses(tx: Transaction) -> None:
    """Make all verifications due, as the target has lost its marker or was moved.

    A copy also lacks the log that was shipped while it was made.
    """
    tx.allow_parts()
    for row in [row for row in tx.table(BackupSet) if row.entries]:
        tx.update(replace(end_chain(row), verify_attempted_at=tx.now - VERIFY_SECONDS))


def is_present_target(view: View, marker: Marker | None) -> bool:
    """Tell whether a marker is that of the cluster's last target, or of a copy of it."""
    keys = get_keys(view)
    return keys is not None and marker is not None and marker.lineage == keys.lineage


def choose_keys(
    view: View,
    marker: Marker | None,
    rng: SecureRandom,
    *,
    is_forced: bool,
    is_empty: bool,
    former: BackupKeys | None = None,
) -> BackupKeys:
    """Return the keys for a target that is being set: the present ones if it has our backups.

    `former` are those for a target that the cluster has left, and has recognised.

    Raises:
        ConflictError: it has the backups of another cluster, or ours would be forgotten.
    """
    keys = get_keys(view)
    if keys is not None and is_present_target(view, marker):
        if not keys.is_restored:
            check_owner(marker, keys)
        return keys
    if is_read_only(view):
        raise PreconditionError(READ_ONLY)
    if not is_empty and former is None:
        raise ConflictError(
            "the target has the backups of another cluster: choose another path, or bring that "
            "cluster back with swarm restore --from; if this cluster has made them, add "
            "--identity with their private key"
        )
    if not is_forced and any(row.entries for row in view.table(BackupSet) if row.name):
        raise ConflictError(
            "the cluster would forget the backups in its former target until that is set again: "
            + ("" if former else "copy that target's files to the new one first, or ")
            + "use --force, which leaves them where they are"
        )
    return former or BackupKeys(
        key=rng.randbytes(BACKUP_KEY_BYTES), lineage=new_id(rng), owner=new_id(rng)
    )


def store_target(
    tx: Transaction,
    target: BackupTarget,
    keys: BackupKeys,
    rng: SecureRandom,
    records: Sequence[BackupSet] = (),
) -> None:
    """Store a target that was tested. With other keys, the sets are those of its `records`."""
    former, former_keys = get_target(tx), get_keys(tx)
    if former_keys is None or former_keys.lineage != keys.lineage:
        _replace_keys(tx, keys)
        adopt_records(tx, records, target.recipient)
        if tx.table(BackupSet).get(CLUSTER_SET_ID) is None:
            fresh = create_set(tx, rng)
            if records:  # The target may have a repository of this name, whose password is lost.
                tx.update(replace(fresh, directory=f"{fresh.directory}-{keys.owner[:8]}"))
    elif former is None or former.recipient != target.recipient:
        # A backup of the state is then due, so that a restored cluster has this recipient.
        cluster = tx.table(BackupSet).get(CLUSTER_SET_ID)
        assert cluster is not None
        tx.update(replace(cluster, attempted_at=0.0))
        tx.allow_parts()
        for row in [row for row in tx.table(BackupSet) if row.record]:
            tx.update(replace(row, record="", needs_prune=row.needs_prune or not row.entries))
    if former is None:
        tx.create(target)
    else:
        tx.update(replace(target, version=former.version))
    place = target.url, target.bucket.endpoint
    if not records and (former is None or (former.url, former.bucket.endpoint) != place):
        expect_losses(tx)  # A copy may be incomplete.
        for row in list(tx.table(BackupSet)):
            tx.update(forget_verifications(row))


def _replace_keys(tx: Transaction, keys: BackupKeys) -> None:
    """Forget the sets of the present target, and remember its keys."""
    _require_idle(tx)
    tx.allow_parts()
    for row in list(tx.table(BackupSet)):
        tx.delete(BackupSet, row.id)
    keys = remember_target(tx, keys)
    if (former := get_keys(tx)) is not None:
        tx.delete(BackupKeys, former.id)
    tx.create(keys)


def queue_rewrites(tx: Transaction, rng: random.Random) -> None:
    """Queue a manual prune, which only replaces records, for each set whose record is outdated."""
    if get_target(tx) is None or is_read_only(tx):
        return
    tx.allow_parts()
    queued = {job.set_id for job in list_rewrites(tx) if job.state == QUEUED}
    for row in list(tx.table(BackupSet)):
        if row.entries and not row.record and row.id not in queued:
            queue_job(tx, row, BackupJob(id=new_id(rng), kind=PRUNE, is_manual=True))


def list_rewrites(view: View) -> list[BackupJob]:
    """Return the open jobs of `queue_rewrites`."""
    return [job for job in list_open(view) if job.kind == PRUNE and job.is_manual]


def _require_idle(view: View) -> None:
    for row in view.table(BackupSet).find("is_awaited", True):
        raise ConflictError(
            f"{row.title} awaits its restore: wait, or run swarm volume restore --cancel {row.name}"
        )
    for job in list_open(view):
        raise ConflictError(
            f"the {job.kind} of {job.title} has not ended: wait for it, or run swarm "
            "backup-target cancel --all"
        )


def remove_target(tx: Transaction) -> None:
    """Stop all backups. The keys and the sets stay, so that the same target can be set again."""
    if (target := get_target(tx)) is not None:
        for row in tx.table(BackupSet).find("is_awaited", True):
            raise ConflictError(f"{row.title} awaits its restore from this target")
        tx.allow_parts()
        for job in list_open(tx):
            remove_helper(tx, job.id)
            end_job(tx, job.id, CANCELLED, is_failed=True)
        tx.delete(BackupTarget, target.id)


def mark_restored(tx: Transaction, *, is_trial: bool) -> None:
    """Keep a restored cluster from disturbing its original, which may still run."""
    keys = get_keys(tx)
    if keys is None:
        return
    tx.allow_parts()
    for job in list(tx.table(BackupJob)):
        remove_helper(tx, job.id)
        tx.delete(BackupJob, job.id)
    if get_target(tx) is not None:
        is_successor = not (is_trial or keys.is_isolated)
        tx.update(replace(keys, is_restored=True, is_successor=is_successor))
    _forget_snapshots(tx)


def find_recipient(records: Sequence[BackupSet]) -> str:
    """Return the recipient of the newest of some records; "" for those of version 0.2."""
    return next((row.recipient for row in records if row.recipient), "")


def adopt_recipient(tx: Transaction, records: Sequence[BackupSet]) -> None:
    """Go on with the key of the newest record; that of an earlier state may be discarded."""
    target, recipient = get_target(tx), find_recipient(records)
    if target is not None and recipient:
        tx.update(replace(target, recipient=recipient))


def may_resume(view: View) -> bool:
    """Tell whether a restored cluster is ready to make backups, if the target agrees."""
    keys = get_keys(view)
    if keys is None or get_target(view) is None or not (keys.is_restored and keys.is_successor):
        return False
    return not view.table(BackupSet).count("is_awaited", True)


def has_unknown_records(view: View, records: Iterable[str]) -> bool:
    """Tell whether another cluster has written one of some records since the restored ones."""
    known = (parse_record_number(row.record) for row in view.table(BackupSet))
    return max(map(parse_record_number, records), default=0) > max(known, default=0)


def release_deployments(tx: Transaction) -> None:
    """Let a restored cluster deploy from git and from polled tags again, and move its names."""
    set_held(tx, is_held=False)
    if (keys := get_keys(tx)) is not None and keys.is_successor:
        tx.update(replace(keys, is_successor=False))


def take_over(tx: Transaction, owner: str) -> None:
    """Become the writer of the target, whose marker has this `owner` now."""
    keys = get_keys(tx)
    assert keys is not None
    tx.allow_parts()
    tx.update(replace(keys, owner=owner, is_restored=False, is_isolated=False))
    if keys.is_isolated:
        restart_isolated(tx)
    _forget_snapshots(tx)


def _forget_snapshots(tx: Transaction) -> None:
    """Another cluster may have added backups that this one does not know, and must not delete."""
    for row in list(tx.table(BackupSet)):
        tx.update(replace(row, foreign=None, needs_prune=False, is_dirty=bool(row.entries)))
