# As in the official image, root starts it, a temporary server without TCP sets the passwords, and
# each volume has a random one for the health check.
mkdir -p /run/mysqld
chown mysql /data /run/mysqld
password=$(cat "$MARIADB_ROOT_PASSWORD_FILE")
options="--no-defaults --user=mysql --datadir=/data --innodb-log-file-size=8M --skip-name-resolve"
is_initialized() { test -d /data/mysql; }
is_healthy() { mariadb --defaults-file=/data/.my-healthcheck.cnf -e "DO 1"; }
initialize() {
  mariadb-install-db $options --auth-root-authentication-method=normal --skip-test-db
  mariadbd $options --skip-networking &
  until mariadb-admin --silent ping; do usleep 200000; done
  own=$(head -c 16 /dev/urandom | md5sum | cut -c -32)
  printf '[client]\nuser=healthcheck\npassword=%s\nhost=127.0.0.1\n' "$own" >/data/.my-healthcheck.cnf
  mariadb <<SQL
DELETE FROM mysql.global_priv WHERE User = 'root' AND Host != 'localhost'; FLUSH PRIVILEGES;
CREATE USER healthcheck@'127.0.0.1' IDENTIFIED BY '$own';
CREATE USER root@'%' IDENTIFIED BY '$password'; SET PASSWORD = PASSWORD('$password');
CREATE DATABASE shop; SHUTDOWN;
SQL
  wait $!
}
serve() { exec mariadbd $options; }
print_schema() {
  echo "CREATE USER IF NOT EXISTS clerk;
      CREATE TABLE IF NOT EXISTS ledger (id int PRIMARY KEY, note char(32) UNIQUE);
      CREATE TABLE IF NOT EXISTS accounts (id int PRIMARY KEY, balance int)
        SELECT seq id, 0 balance FROM seq_0_to_999;"
}
publish() { { print_schema; echo "GRANT ALL ON *.* TO root@'%';"; } | MYSQL_PWD=$password mariadb -uroot shop; }
load() {
  { print_schema
    yes "BEGIN; SELECT coalesce(max(id), 0) + 1 INTO @id FROM ledger;
      INSERT INTO ledger VALUES (@id, md5(uuid()));
      UPDATE accounts SET balance = balance + 1 WHERE id = @id * 37 % 1000;
      COMMIT; SELECT @id; DO sleep(0.05);"
  } | MYSQL_PWD=$password mariadb -uroot --unbuffered -N shop
}
check() {
  export MYSQL_PWD="$password"
  report=$(mariadb-check -uroot --extended shop)
  echo "$report" >&2
  test "$(echo $report)" = "shop.accounts OK shop.ledger OK"
  mariadb -uroot -e "SHOW GRANTS FOR clerk" >&2
  mariadb -uroot -N shop -e "SELECT count(*), max(id), (SELECT sum(balance) FROM accounts) FROM ledger"
}
