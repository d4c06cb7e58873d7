# An application that creates its database, and keeps it open.
sql() { sqlite3 -bail -separator " " -cmd ".timeout 30000" /data/app.db "$@"; }
is_initialized() { test -s /data/app.db; }
is_healthy() { is_initialized && sql "SELECT count(*) FROM accounts"; }
initialize() {
  sql "PRAGMA journal_mode = WAL; BEGIN;
    CREATE TABLE ledger (id INTEGER PRIMARY KEY, note text UNIQUE);
    CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance int);
    INSERT INTO accounts SELECT value, 0 FROM generate_series(0, 999); COMMIT"
}
serve() {
  trap exit TERM
  { echo "SELECT count(*) FROM accounts;"; sleep 86400; } | sql &
  wait
}
load() {
  { printf "%s\n" ".once /dev/null" "PRAGMA wal_autocheckpoint = 20;"
    while echo "BEGIN IMMEDIATE; INSERT INTO ledger (note) VALUES (hex(randomblob(16)));
      UPDATE accounts SET balance = balance + 1 WHERE id = last_insert_rowid() * 37 % 1000;
      COMMIT; SELECT max(id) FROM ledger;"; do usleep 50000; done
  } | sql
}
check() {
  test "$(sql "PRAGMA integrity_check")" = ok
  sql "SELECT count(*), max(id), (SELECT sum(balance) FROM accounts) FROM ledger"
}
