"""The scripts that bring PostgreSQL's data into a newer version, and how to judge them. Pure.

All run in a task of the new version, which reaches the former server by its socket. PostgreSQL's
manual recommends the newer `pg_dumpall`, which adapts what the versions write differently.
"""

# ruff: noqa: S608 -- the scripts are made of constants

from __future__ import annotations

import re
from collections.abc import Collection

from proto.databases.dumps import POSTGRES_DUMP, POSTGRES_LOAD, POSTGRES_LOGIN, POSTGRES_WAIT

SOCKET_PATH = "/var/run/postgresql"
FORMER_SOCKET_PATH = "/run/swarm-former"
ACCESS_FILES = ("pg_hba.conf", "pg_ident.conf")
SETTINGS_FILES = ("postgresql.conf", "postgresql.auto.conf")

_BEGIN = f"""{POSTGRES_LOGIN}
export PGOPTIONS="-c statement_timeout=0 -c synchronous_commit=local -c search_path="
sql() {{ psql -XqtAw -v ON_ERROR_STOP=1 -v VERBOSITY=terse "$@"; }}
in_each_database() {{
  names=$(sql -d template1 -c "SELECT datname FROM pg_database WHERE datallowconn")
  printf '%s\\n' "$names" | while IFS= read -r name; do
    printf '%s\\n' "$1" | (export PGDATABASE="$name"; sql) || exit
  done
}}
"""
_AT_FORMER = f"export PGHOST={FORMER_SOCKET_PATH}\n"
# Extensions bring their own tables, which differ between versions. TimescaleDB's do not, but its
# catalog fits only the same version. A database that forbids connections is in no dump.
_COUNT = r"""sql -d template1 -c "SELECT 'database ' || to_json(datname), 1 FROM pg_database
  UNION SELECT 'role ' || to_json(rolname), 1 FROM pg_roles WHERE rolname !~ '^pg_'"
in_each_database "SELECT format('SELECT %L, count(*) FROM ONLY %s', 'the rows of table '
    || to_json(concat_ws('.', current_database(), nspname, relname)), c.oid::regclass)
  FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
  WHERE relkind = 'r' AND nspname !~ '^(pg_|information_schema$)' AND NOT EXISTS (SELECT
    FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e') \gexec
  SELECT 'the large objects of ' || to_json(current_database()), count(*)
    FROM pg_largeobject_metadata;
  SELECT 'the version of TimescaleDB in ' || to_json(current_database()), extversion
    FROM pg_extension WHERE extname = 'timescaledb';"
"""

AWAIT_SERVER = POSTGRES_LOGIN + POSTGRES_WAIT
LIST_SETTINGS = _BEGIN + 'sql -d template1 -c "SELECT lower(name) FROM pg_settings"'
REPLACE_FILE, EXTEND_FILE = 'cat >"$PGDATA/$1"', 'cat >>"$PGDATA/$1"'
AWAIT_FORMER = _AT_FORMER + "timeout 3600 sh -c 'until pg_isready -q; do sleep 0.1; done'"
COUNT, COUNT_FORMER = _BEGIN + _COUNT, _BEGIN + _AT_FORMER + _COUNT
# The minor releases of November 2026 keep a column option of their own, which an earlier release of
# the new version would dump and then reject.
_DROP_OWN_OPTION = r"""LC_ALL=C sed -E -e '/^COPY .* FROM stdin;$/,/^\\\.$/b' \
  -e '/^ALTER (FOREIGN )?TABLE ONLY .* SET \(.*\);$/!b' \
  -e '/\(pg_attver=[0-9]+\);$/d; s/, pg_attver=[0-9]+//; s/\(pg_attver=[0-9]+, /(/'"""
# Not every `sh` has `pipefail`. The last line arrives only if each part of the pipe has succeeded.
TRANSFER = rf"""{_BEGIN}
last=$({{ PGHOST={FORMER_SOCKET_PATH} {POSTGRES_DUMP} && printf '%s\n' '\echo loaded'; }} |
{_DROP_OWN_OPTION} | {{ set -e
{POSTGRES_LOAD}
}} | tail -n 1)
test "$last" = loaded
in_each_database "SET default_transaction_read_only = off; ANALYZE;"
sql -d template1 -c CHECKPOINT
"""

_SETTING = re.compile(r"\s*([A-Za-z_][\w.$]*)")
_PLACES = frozenset({"data_directory", "hba_file", "ident_file"})


def carry_settings(text: str, known: Collection[str]) -> str:
    """Return the lines of a settings file; those that do not suit the new version as comments."""
    lines = ["", "# From the former version:"]
    for line in text.splitlines():
        if found := _SETTING.match(line):
            name = found[1].lower()
            is_valid = name in known or "." in name or name.startswith("include")
            lines.append(line if is_valid and name not in _PLACES else f"# dropped: {line}")
    return "\n".join([*lines, ""])


def parse_counts(output: str) -> dict[str, str]:
    """Return what `COUNT` has found, by its subject."""
    return dict(line.rpartition("|")[::2] for line in output.split("\n") if line)


def list_differences(former: dict[str, str], loaded: dict[str, str]) -> list[str]:
    """Return the subjects that the new server lacks, or has with another count."""
    return sorted(subject for subject, count in former.items() if loaded.get(subject) != count)


def choose_error(lines: Collection[str]) -> str:
    """Return the line that names the cause of a failure; those after it are its effects."""
    errors = [line for line in lines if re.search("ERROR|FATAL|PANIC|[Ee]rror:", line)]
    return next(iter(errors or list(lines)[-1:]), "it gave no reason")
