#!/bin/busybox sh
# Behaves like the entrypoint of the official image `postgres`.
set -e
. /srv/common.sh
case $1 in -*) set -- postgres "$@" ;; postgres) ;; *) exec "$@" ;; esac
read_setting POSTGRES_PASSWORD
read_setting POSTGRES_USER postgres
read_setting POSTGRES_DB "$POSTGRES_USER"
become postgres "$PGDATA /var/run/postgresql" "$@"
chmod 700 "$PGDATA"
run_sql() { psql -Xqw -v ON_ERROR_STOP=1 -U "$POSTGRES_USER" -d "$POSTGRES_DB" "$@"; }

if [ ! -s "$PGDATA/PG_VERSION" ]; then
  [ -n "$POSTGRES_PASSWORD" ] || [ "$POSTGRES_HOST_AUTH_METHOD" = trust ] || fail "no password"
  if [ "$PGDATA" = "/var/lib/postgresql/$PG_MAJOR/docker" ]; then
    for former in /var/lib/postgresql /var/lib/postgresql/data /var/lib/postgresql/*/docker; do
      [ ! -s "$former/PG_VERSION" ] || fail "$former has the data of another version"
    done
    ! grep -q " /var/lib/postgresql/data " /proc/self/mountinfo || fail "mount the volume at /var/lib/postgresql"
  fi
  echo "$POSTGRES_PASSWORD" >/dev/shm/password
  initdb -U "$POSTGRES_USER" --pwfile=/dev/shm/password --no-sync --wal-segsize=1 -E UTF8 --locale=C \
    $POSTGRES_INITDB_ARGS
  rm /dev/shm/password
  echo "host all all all ${POSTGRES_HOST_AUTH_METHOD:-scram-sha-256}" >>"$PGDATA/pg_hba.conf"
  echo "listen_addresses = '0.0.0.0'" >>"$PGDATA/postgresql.conf"
  export PGPASSWORD="${PGPASSWORD:-$POSTGRES_PASSWORD}"
  options=$(shift; for option; do printf "'%s' " "$option"; done)
  pg_ctl -w -o "$options --listen_addresses=" start
  [ "$POSTGRES_DB" = postgres ] || run_sql -d postgres -c "CREATE DATABASE \"$POSTGRES_DB\""
  run_init_scripts
  pg_ctl -w -m fast stop
  unset PGPASSWORD
fi
unset POSTGRES_PASSWORD POSTGRES_USER POSTGRES_DB
exec "$@"
