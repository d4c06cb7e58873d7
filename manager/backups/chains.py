"""Decides about the logs of databases: what is shipped, what can be restored, and what stays. Pure.

A *chain* is the log of one history of a database, without a gap. A *base* is a backup that began
while its chain was shipped; its entry has the chain's ID and the position of that time.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from gotext.timestamps import rfc3339
from manager.backups.retention import find_last_good
from manager.backups.sets import find_schedule, list_services, read_policy
from manager.store import View
from manager.store.backup_sets import get_target, is_read_only
from proto.databases.wal import find_segment_start
from proto.errors import PreconditionError
from proto.objects import BackupEntry, BackupSet, LogChain
from worker.backups.logfiles import NO_DIGEST, LogFile
from worker.backups.messages import DatabaseState

KEPT_SECONDS = 7 * 86_400.0
"""How far back the log is kept, unless the label `keep` has a longer `within`."""


class Period(NamedTuple):
    """Each moment from `start` to `end` can be restored."""

    start: float
    end: float


class LogPlan(NamedTuple):
    """The files that lead from a base to a moment; 0 stands for their end, at `reached_at`."""

    chain: LogChain
    files: Sequence[LogFile]
    moment: float
    reached_at: float


def find_interval(view: View, row: BackupSet) -> float:
    """Return how often the log in a set's volume is shipped; 0 if it is not."""
    seconds = read_policy(row).log_seconds
    return seconds if seconds and find_schedule(view, row) and not is_read_only(view) else 0.0


def is_left(view: View, row: BackupSet) -> bool:
    """Tell whether a log was shipped until its service was removed, and so needs a last round."""
    policy, has_users = read_policy(row), row.containers or list_services(view, row)
    is_wanted = policy.log_seconds and policy.is_enabled is None and row.chains and not has_users
    return bool(is_wanted and get_target(view)) and not is_read_only(view)


def get_chain(row: BackupSet) -> LogChain | None:
    """Return the chain that is being shipped."""
    return row.chains[-1] if row.chains else None


def can_continue(row: BackupSet, state: DatabaseState) -> bool:
    """Tell whether a database may go on with the set's chain. The log's content then decides."""
    chain = get_chain(row)
    if chain is None or state.position < chain.position or chain.digest == NO_DIGEST:
        return False
    # A fail-over can lose the end of a base that no round has followed, and yet continue the log.
    has_open_base = any(e.chain == chain.id and e.taken_at > chain.reached_at for e in row.entries)
    if chain.node_id != row.node_id and has_open_base:
        return False
    identity = chain.system_id, chain.timeline, chain.segment_bytes, chain.directory
    return identity == (state.system_id, state.timeline, state.segment_bytes, state.directory)


def create_chain(chain_id: str, state: DatabaseState, last: LogChain | None) -> LogChain:
    """Return a chain that begins with the database's present segment, and has `last`'s server."""
    return replace(
        last or LogChain(id=""),
        id=chain_id,
        system_id=state.system_id,
        timeline=state.timeline,
        segment_bytes=state.segment_bytes,
        major=state.major,
        directory=state.directory,
        position=find_segment_start(state.position, state.segment_bytes),
        digest=NO_DIGEST,
        reached_at=0.0,
    )


def store_chain(row: BackupSet, chain: LogChain) -> BackupSet:
    """Make a chain the last one, and forget those without a base."""
    used = {entry.chain for entry in row.entries} - {chain.id}
    return replace(row, chains=(*(other for other in row.chains if other.id in used), chain))


def end_chain(row: BackupSet) -> BackupSet:
    """Have the next round begin a new chain, and so a base, as the target may have lost files."""
    if (chain := get_chain(row)) is None:
        return row
    return store_chain(row, replace(chain, id="ended", digest=NO_DIGEST, reached_at=0.0))


def has_gap(row: BackupSet, files: Iterable[LogFile]) -> bool:
    """Tell whether the log that is being shipped could not be replayed onto its last base."""
    chain = get_chain(row)
    try:
        for base in _list_bases(row, chain)[-1:] if chain else ():
            plan_replay(row, base, files, 0.0)
    except PreconditionError:
        return True
    return False


def find_anchor(view: View, row: BackupSet) -> tuple[str, int]:
    """Return the chain and the position for a backup that is about to begin, if it is a base."""
    chain = get_chain(row)
    if chain is None or chain.digest == NO_DIGEST or not find_interval(view, row):
        return "", 0
    return chain.id, chain.position


def needs_base(row: BackupSet) -> bool:
    """Tell whether a chain waits for its first backup.

    The set of a former target waits for its schedule, since a backup lets old ones expire.
    """
    chain = get_chain(row)
    if chain is None or chain.digest == NO_DIGEST or row.attempted_at == row.created_at:
        return False
    return bool(read_policy(row).log_seconds) and all(e.chain != chain.id for e in row.entries)


def _list_bases(row: BackupSet, chain: LogChain) -> list[BackupEntry]:
    return [e for e in row.entries if e.chain == chain.id and not (e.flaw or e.damage)]


def list_periods(row: BackupSet) -> list[Period]:
    """Return what can be restored, oldest first, in whole seconds."""
    periods = (
        Period(math.ceil(bases[0].taken_at), math.floor(chain.reached_at))
        for chain in row.chains
        if (bases := _list_bases(row, chain))
    )
    return [period for period in periods if period.start <= period.end]


def find_log_end(row: BackupSet, entry: BackupEntry) -> float:
    """Return until when the log after a backup is known to reach, in whole seconds; else 0."""
    ends = (math.floor(chain.reached_at) for chain in row.chains if chain.id == entry.chain)
    return next((end for end in ends if end > entry.taken_at), 0)


def choose_base(row: BackupSet, moment: float) -> BackupEntry | None:
    """Return the backup for a restore to a moment, or with 0 to the newest state."""
    for chain in reversed(row.chains):
        if 0 < moment <= chain.reached_at and (
            base := find_last_good(_list_bases(row, chain), moment)
        ):
            return base
    last = find_last_good(row.entries, moment)
    if moment and moment == int(moment) and not (last and last.chain):
        return find_last_good(row.entries, moment + 0.999)  # Lists show whole seconds.
    return last


def plan_replay(
    row: BackupSet, entry: BackupEntry, files: Iterable[LogFile], moment: float
) -> LogPlan | None:
    """Return the files of the target for a restore; None if the backup alone is the state.

    Raises:
        PreconditionError: the log has a gap, or ends before the moment.
    """
    chain = next((chain for chain in row.chains if chain.id == entry.chain), None)
    if chain is None or 0 < moment < entry.taken_at:
        return None
    own = sorted((f for f in files if f.chain == chain.id), key=lambda f: (f.end, f.reached_at))
    known = extend_chain(chain, own)
    alone = f"--id {entry.id[:12]} restores the backup of {_format(entry.taken_at)} alone"
    if moment > known.reached_at:
        if row.log_error and chain is get_chain(row):  # The database may still have the rest.
            raise PreconditionError(
                f"the newest log could not be stored: {row.log_error}; "
                f"fix that first, since --at {_format(known.reached_at)} lacks the later commits"
            )
        has_log = known.reached_at > entry.taken_at
        until = f"--at {_format(known.reached_at)} is its last moment, and " * has_log
        raise PreconditionError(f"the log does not reach {_format(moment)}: {until}{alone}")
    if known.reached_at <= entry.taken_at:
        return None
    later = [f for f in own if moment and f.reached_at >= moment and f.end >= entry.log_position]
    link = (later[0].end, later[0].digest) if later else (known.position, known.digest)
    by_end, path = {(file.end, file.digest): file for file in own}, list[LogFile]()
    while link[0] > find_segment_start(entry.log_position, chain.segment_bytes):
        if (file := by_end.get(link)) is None or file.start >= file.end:
            before = [
                f.reached_at for f in own if f.end < link[0] and f.reached_at > entry.taken_at
            ]
            whole = f"try --at {_format(before[-1])} or earlier; " if before else ""
            raise PreconditionError(f"the log in the backup target has a gap: {whole}{alone}")
        path.append(file)
        link = file.start, file.previous
    return LogPlan(chain, path[::-1], moment if later else 0.0, moment or known.reached_at)


def extend_chain(chain: LogChain, files: Iterable[LogFile]) -> LogChain:
    """Add the files that the state does not know, as after the restore of a cluster."""
    later = (f for f in files if f.chain == chain.id and f.start >= chain.position)
    last = max(later, key=lambda file: (file.reached_at, file.end), default=None)
    if last is None:
        return chain
    reached_at = max(chain.reached_at, last.reached_at)
    return replace(chain, position=last.end, digest=last.digest, reached_at=reached_at)


def expire_bases(row: BackupSet, now: float) -> BackupSet:
    """Let the backups give up their log that are not needed for a recent moment."""
    since = now - max(KEPT_SECONDS, read_policy(row).retention.within_seconds)
    first = find_last_good(row.entries, since)
    count = row.entries.index(first) if first else 0
    old = (replace(entry, chain="", log_position=0) for entry in row.entries[:count])
    return replace(row, entries=(*old, *row.entries[count:]))


def list_expired(row: BackupSet, files: Iterable[LogFile]) -> list[LogFile]:
    """Return the files that neither a base nor the next backup needs. No backup may be running."""
    starts = {}
    for chain in row.chains:
        needed = [entry.log_position for entry in row.entries if entry.chain == chain.id]
        if chain is get_chain(row):
            needed.append(chain.position)
        if needed:
            starts[chain.id] = find_segment_start(min(needed), chain.segment_bytes)
    return [file for file in files if file.end <= starts.get(file.chain, file.end)]


def _format(moment: float) -> str:
    return rfc3339(int(moment))
