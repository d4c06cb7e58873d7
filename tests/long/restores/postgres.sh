# As in the official image, root starts it, and a temporary server without TCP creates the database.
export PGDATA=/data PGUSER="$POSTGRES_USER" PGDATABASE=shop
mkdir -p /var/run/postgresql
chown postgres /data /var/run/postgresql
as_postgres="su -p postgres -c"
is_initialized() { test -s /data/PG_VERSION; }
is_healthy() { pg_isready -q -h 127.0.0.1; }
initialize() {
  $as_postgres "initdb -U $PGUSER --no-sync --data-checksums --wal-segsize=1 -E UTF8 --locale=C"
  $as_postgres "pg_ctl -w -o '-c listen_addresses=' start"
  psql -v ON_ERROR_STOP=1 -d postgres -c "CREATE DATABASE shop"
  $as_postgres "pg_ctl -w -m fast stop"
}
serve() { exec $as_postgres "exec postgres -h 0.0.0.0 -c max_wal_size=4MB -c min_wal_size=2MB"; }
print_schema() {
  echo "DO \$\$ BEGIN IF to_regclass('ledger') IS NULL THEN
      CREATE ROLE clerk;
      CREATE TABLE ledger (id int PRIMARY KEY, note text UNIQUE);
      CREATE TABLE accounts AS SELECT generate_series(0, 999) id, 0 balance;
      ALTER TABLE accounts ADD PRIMARY KEY (id), OWNER TO clerk;
    END IF; END \$\$;"
}
publish() {
  echo "host all all all trust" >>/data/pg_hba.conf
  { print_schema; echo "SELECT pg_reload_conf();"; } | psql -q -v ON_ERROR_STOP=1
  sync /data/pg_hba.conf
}
load() {
  { print_schema
    yes "BEGIN; INSERT INTO ledger SELECT coalesce(max(id), 0) + 1, md5(random()::text) FROM ledger;
      UPDATE accounts SET balance = balance + 1 WHERE id = (SELECT max(id) * 37 % 1000 FROM ledger);
      COMMIT; SELECT max(id) FROM ledger, pg_sleep(0.05);"
  } | psql -qtA -v ON_ERROR_STOP=1
}
check() {
  pg_amcheck --install-missing --heapallindexed --parent-check shop >&2
  test "$(psql -qtA -c "SELECT tableowner FROM pg_tables WHERE tablename = 'accounts'")" = clerk
  psql -qtAF " " -c "SELECT count(*), max(id), (SELECT sum(balance) FROM accounts) FROM ledger"
}
