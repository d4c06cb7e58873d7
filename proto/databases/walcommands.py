"""The shell commands that keep PostgreSQL's log for shipping, and that replay it. Pure.

Source: PostgreSQL's manual, "Replication Slots", "Continuous Archiving and Point-in-Time Recovery"
and "Single-User Mode".
"""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import NamedTuple

# ruff: noqa: S608 -- only numbers and our own texts are put into statements

SLOT = "swarm_backup"
SLOTS_FOLDER, SIGNAL_FILE = "pg_replslot", "recovery.signal"
REPLAY_FOLDER = "swarm-log"
"""The folder in a data directory that has the segments during a replay."""
NO_LATER_COMMIT = "recovery ended before configured recovery target was reached"
_MEGABYTE = 1 << 20
_FREE_SHARE, _KEPT_MEGABYTES_MIN = 3, 32
_PSQL = """\
user=${POSTGRES_USER:-$(cat "${POSTGRES_USER_FILE:-/dev/null}")}
export PGUSER="${user:-postgres}" PGCONNECT_TIMEOUT=10
export PGPASSWORD="${POSTGRES_PASSWORD:-$(cat "${POSTGRES_PASSWORD_FILE:-/dev/null}")}"
exec psql -XAqtw -v ON_ERROR_STOP=1 -v VERBOSITY=terse -d postgres <<'END'
SET search_path = pg_catalog;
"""
_IS_OUR_LIMIT = (
    "sourcefile LIKE '%/postgresql.auto.conf' "
    "AND setting::bigint > 0 AND setting::bigint & (setting::bigint + 1) = 0"
)
"""Our limits are one megabyte less than a power of two, which tells them from a user's."""
_DROP = f"SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = '{SLOT}'"  # noqa: E501


def _run_sql(text: str) -> str:
    return f"{_PSQL}{text}\nEND\n"


def _change_limit(statement: str, condition: str) -> str:
    return (
        f"SELECT 'ALTER SYSTEM {statement}', 'SELECT pg_reload_conf()' FROM pg_settings "
        f"WHERE name = 'max_slot_wal_keep_size' AND ({condition}) \\gexec\n"
    )


DESCRIBE_SERVER = _run_sql("""\
DO $$ BEGIN
  IF current_setting('server_version_num')::int < 130000 THEN
    RAISE 'continuous backups need PostgreSQL 13 or later';
  ELSIF current_setting('wal_level') = 'minimal' THEN
    RAISE 'continuous backups need the wal_level replica or logical';
  ELSIF pg_is_in_recovery() THEN
    RAISE 'the server is a standby, or is still recovering';
  END IF;
END $$;
SELECT json_build_object(
  'system_id', system_identifier::text,
  'timeline', ('x' || left(pg_walfile_name(flushed), 8))::bit(32)::bigint,
  'segment_bytes', bytes_per_wal_segment,
  'major', current_setting('server_version_num')::int / 10000,
  'position', flushed - '0/0',
  'directory', current_setting('data_directory'),
  'tablespaces', ARRAY(SELECT pg_tablespace_location(oid) FROM pg_tablespace))
FROM pg_control_system(), pg_control_init(), pg_current_wal_flush_lsn() AS flushed;""")
"""Prints one line of JSON, and changes nothing."""

DROP_SLOT = _run_sql(f"{_DROP};\n{_change_limit('RESET max_slot_wal_keep_size', _IS_OUR_LIMIT)}")


def compute_kept_megabytes(free_bytes: int) -> int:
    """Return how much log a slot may keep on a disk with so much free space."""
    megabytes = max(free_bytes // _FREE_SHARE // _MEGABYTE, _KEPT_MEGABYTES_MIN)
    return (1 << megabytes.bit_length() - 1) - 1


def build_hold(position: int, free_bytes: int) -> str:
    """Return the command that has the server keep its log from a position on, within a limit."""
    limit, lsn = compute_kept_megabytes(free_bytes), f"'{position >> 32:X}/{position % 2**32:X}'"
    is_unfit = f"setting::bigint NOT BETWEEN {limit // 2} AND {limit}"
    return _run_sql(
        _change_limit(
            f"SET max_slot_wal_keep_size = {limit}",
            f"setting = '-1' AND source <> 'command line' OR {_IS_OUR_LIMIT} AND {is_unfit}",
        )
        + f"""\
{_DROP} AND wal_status = 'lost';
SELECT pg_create_physical_replication_slot('{SLOT}', true)
  WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = '{SLOT}');
SELECT pg_replication_slot_advance(slot_name, {lsn}) FROM pg_replication_slots
  WHERE slot_name = '{SLOT}' AND restart_lsn < {lsn};"""
    )


def list_server_options(words: Sequence[str]) -> tuple[str, ...]:
    """Return the options in the entrypoint and arguments of a container; a replay may need them."""
    if words and words[0].startswith("-"):
        return tuple(words)
    names = [posixpath.basename(word) for word in words]
    return tuple(words[names.index("postgres") + 1 :]) if "postgres" in names else ()


def build_replay(directory: str, options: Sequence[str], moment: float) -> str:
    """Return the command that replays `REPLAY_FOLDER` until a moment, or with 0 to its end.

    In single-user mode nothing connects, and no extension's worker runs. The server stops cleanly.
    """
    time = datetime.fromtimestamp(moment, UTC).isoformat(" ") if moment else ""
    settings = {
        "data_directory": directory,
        "restore_command": f"test -e {REPLAY_FOLDER}/%f && ln {REPLAY_FOLDER}/%f %p",
        "recovery_target_timeline": "current",
        "recovery_target_action": "promote",
        **({"recovery_target_time": time} if time else {}),
        "hot_standby": "off",
        "archive_mode": "off",
        "wal_level": "logical",  # A slot of the application may need it.
        "wal_recycle": "off",  # The segments are links to those in the folder.
        "lc_messages": "C",
        "log_destination": "stderr",
        "log_error_verbosity": "terse",
        "log_min_messages": "fatal",
    }
    own = (word for name, value in settings.items() for word in ("-c", f"{name}={value}"))
    query = (
        "SELECT pg_last_wal_replay_lsn() - '0/0' AS reached, "
        "extract(epoch FROM pg_last_xact_replay_timestamp()) AS committed"
    )
    server = shlex.join(("postgres", "--single", "-D", directory, *options, *own, "template0"))
    return f"exec {server} <<'END'\n{query}\nEND\n"


class Replayed(NamedTuple):
    """The end of the last record that was replayed, and the time of the last commit, or 0."""

    position: int
    committed_at: float


def parse_replay(output: str) -> Replayed | None:
    """Read the output of `build_replay`; None if the server has replayed nothing."""
    values = dict(re.findall(r'(reached|committed) = "([0-9]{1,20}(?:\.[0-9]+)?)"', output))
    if not values.get("reached", "").isdigit():
        return None
    return Replayed(int(values["reached"]), float(values.get("committed", 0)))
