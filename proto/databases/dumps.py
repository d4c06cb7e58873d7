"""The dumps that the label `swarm.backup.dump` can name, as scripts for the official images. Pure.

The images run their init scripts with a temporary server that has no TCP, so each script waits for
TCP. A restore first removes the databases and users that those scripts have created.
"""

from __future__ import annotations

from typing import NamedTuple


class Commands(NamedTuple):
    """The two scripts of a dump, for `sh`."""

    dump: str
    restore: str


POSTGRES_LOGIN = r"""set -e
user=${POSTGRES_USER:-$(cat "${POSTGRES_USER_FILE:-/dev/null}")}
export PGUSER="${user:-postgres}"
export PGPASSWORD="${POSTGRES_PASSWORD:-$(cat "${POSTGRES_PASSWORD_FILE:-/dev/null}")}"
"""
POSTGRES_WAIT = "timeout 600 sh -c 'until pg_isready -h 127.0.0.1; do sleep 0.2; done' >&2\n"
POSTGRES_DUMP = "pg_dumpall -w --clean --if-exists"
# `sed` leaves out the two statements that would drop and create the superuser, so that any error
# can fail the restore. A server without TimescaleDB ignores its setting.
POSTGRES_LOAD = r"""psql -Xqw -v ON_ERROR_STOP=1 -v VERBOSITY=terse -d template1 <<'END'
CREATE DATABASE swarm_restore TEMPLATE template0;
\connect swarm_restore
UPDATE pg_database SET datistemplate = false WHERE datname <> 'template0';
SELECT format('DROP DATABASE %I (FORCE)', datname) FROM pg_database
  WHERE datname NOT IN ('template0', 'swarm_restore') \gexec
SELECT format('DROP TABLESPACE %I', spcname) FROM pg_tablespace WHERE spcname !~ '^pg_' \gexec
SELECT 'DROP OWNED BY ' || roles, 'DROP ROLE ' || roles
  FROM (SELECT string_agg(quote_ident(rolname), ',') FROM pg_roles
    WHERE rolname !~ '^pg_' AND rolname <> user) AS found (roles) \gexec
ALTER ROLE CURRENT_USER RESET ALL;
CREATE DATABASE template1 TEMPLATE template0 IS_TEMPLATE true;
\connect template1
ALTER DATABASE swarm_restore RENAME TO postgres;
END
sed -E "1,/^ALTER ROLE \"?$PGUSER\"? /{/^(DROP|CREATE) ROLE (IF EXISTS )?\"?$PGUSER\"?;/d;}" |
  PGOPTIONS="$PGOPTIONS -c timescaledb.restoring=on" \
  psql -Xqw -v ON_ERROR_STOP=1 -v VERBOSITY=terse -d postgres
"""

# `get` reads a variable of either image, or its file.
_MYSQL_PROGRAMS = r"""set -e
get() { for name in MARIADB_$1 MYSQL_$1; do
  printenv $name || { file=$(printenv ${name}_FILE) && cat "$file" && echo; } || :
done | grep . | sed -n 1p | grep .; }
client=$(command -v mariadb || command -v mysql)
admin=$(command -v mariadb-admin || command -v mysqladmin)
dump="$(command -v mariadb-dump || command -v mysqldump) --max-allowed-packet=1G"
dump="$dump --single-transaction --routines --events --loose-set-gtid-purged=OFF"
"""
_AS_ROOT = r"""if get RANDOM_ROOT_PASSWORD >/dev/null || get ROOT_PASSWORD_HASH >/dev/null; then
  echo "root's password is unknown: use the dump mysql-database" >&2; exit 1
fi
MYSQL_PWD=$(get ROOT_PASSWORD || :); export MYSQL_PWD
timeout 600 sh -c 'until "$0" -uroot -h 127.0.0.1 ping; do sleep 1; done' $admin >&2
"""
_DUMP_SERVER = "$dump -uroot --all-databases\n"
_LOAD_SERVER = r"""$client -uroot -e "SET GLOBAL max_allowed_packet = 1073741824,
  GLOBAL log_bin_trust_function_creators = 1"
found=$($client -uroot -Nre "SHOW DATABASES")
{ echo "SET sql_log_bin = 0, foreign_key_checks = 0;"
  printf '%s\n' "$found" |
    sed -E '/^(mysql|sys|(information|performance)_schema)$/d; s/`/``/g; s/.*/DROP DATABASE `&`;/'
  echo "$before"; cat; echo "$after"
} | $client -uroot --max-allowed-packet=1G
"""
_KEEP_NOTHING = "before= after=\n"
# MariaDB's image draws a password for its `healthcheck.sh` in each new volume.
_KEEP_HEALTH_CHECK = """before="CREATE TEMPORARY TABLE mysql.kept
  SELECT * FROM mysql.global_priv WHERE User = 'healthcheck';"
after="REPLACE INTO mysql.global_priv SELECT * FROM mysql.kept;"
"""
_AS_USER = r"""need() { get $1 || { echo "MYSQL_$1 is not set" >&2; false; }; }
user=$(need USER); db=$(need DATABASE); MYSQL_PWD=$(need PASSWORD); export MYSQL_PWD
timeout 600 sh -c 'until "$@" -h 127.0.0.1 -e "DO 1"; do sleep 1; done' \
  sh $client -u"$user" >&2 </dev/null
"""
_DUMP_DATABASE = r"""foreign=$($client -u"$user" -Ne "SELECT definer FROM (
  SELECT definer, table_schema db FROM information_schema.views
  UNION SELECT definer, trigger_schema FROM information_schema.triggers
  UNION SELECT definer, routine_schema FROM information_schema.routines
  UNION SELECT definer, event_schema FROM information_schema.events
) found WHERE db = database() AND definer <> current_user() LIMIT 1" "$db")
test -z "$foreign" ||
  { echo "only root can restore what $foreign has defined: use pause" >&2; exit 1; }
$dump -u"$user" --no-tablespaces --add-drop-database --databases "$db"
"""
_LOAD_DATABASE = '$client -u"$user" --max-allowed-packet=1G\n'

NAMED_DUMPS = {
    "postgres": Commands(
        POSTGRES_LOGIN + POSTGRES_WAIT + POSTGRES_DUMP,
        POSTGRES_LOGIN + POSTGRES_WAIT + POSTGRES_LOAD,
    ),
    "mariadb": Commands(
        _MYSQL_PROGRAMS + _AS_ROOT + _DUMP_SERVER,
        _MYSQL_PROGRAMS + _AS_ROOT + _KEEP_HEALTH_CHECK + _LOAD_SERVER,
    ),
    "mysql": Commands(
        _MYSQL_PROGRAMS + _AS_ROOT + _DUMP_SERVER,
        _MYSQL_PROGRAMS + _AS_ROOT + _KEEP_NOTHING + _LOAD_SERVER,
    ),
    "mysql-database": Commands(
        _MYSQL_PROGRAMS + _AS_USER + _DUMP_DATABASE, _MYSQL_PROGRAMS + _AS_USER + _LOAD_DATABASE
    ),
}
