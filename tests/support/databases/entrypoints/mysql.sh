#!/bin/busybox sh
# Behaves like the entrypoints of the official images `mysql` and `mariadb`.
set -e
. /srv/common.sh
server=$(command -v mariadbd || command -v mysqld)
client=$(command -v mariadb || command -v mysql)
is_mariadb() { [ "${server##*/}" = mariadbd ]; }
for name in ROOT_PASSWORD ROOT_HOST DATABASE USER PASSWORD; do
  read_setting "MYSQL_$name"
  if is_mariadb; then
    read_setting "MARIADB_$name" "$(printenv "MYSQL_$name")"
    export "MYSQL_$name=$(printenv "MARIADB_$name")"
  fi
done
if is_mariadb; then
  read_setting MARIADB_ROOT_PASSWORD_HASH
  : "${MYSQL_RANDOM_ROOT_PASSWORD:=$MARIADB_RANDOM_ROOT_PASSWORD}"
  : "${MYSQL_ALLOW_EMPTY_PASSWORD:=$MARIADB_ALLOW_EMPTY_ROOT_PASSWORD}"
fi
become mysql "/var/lib/mysql /run/mysqld"
draw_password() { head -c 16 /dev/urandom | md5sum | cut -c -32; }
quote() { printf '%s' "$1" | sed "s/['\\\\]/&&/g"; }
run_sql() { MYSQL_PWD=$MYSQL_ROOT_PASSWORD $client -uroot $MYSQL_DATABASE; }

print_accounts() {
  if is_mariadb; then
    echo "DELETE FROM mysql.global_priv WHERE User = 'root' AND Host != 'localhost'; FLUSH PRIVILEGES;"
    own=$(draw_password)
    printf '[client]\nuser=healthcheck\npassword=%s\n' "$own" >/var/lib/mysql/.my-healthcheck.cnf
    echo "CREATE USER healthcheck@'127.0.0.1' IDENTIFIED BY '$own', healthcheck@localhost IDENTIFIED BY '$own';"
  fi
  login="IDENTIFIED BY '$(quote "$MYSQL_ROOT_PASSWORD")'"
  echo "ALTER USER root@localhost $login;"
  [ -z "$MARIADB_ROOT_PASSWORD_HASH" ] || login="IDENTIFIED BY PASSWORD '$MARIADB_ROOT_PASSWORD_HASH'"
  remote="root@'${MYSQL_ROOT_HOST:-%}'"
  [ "$MYSQL_ROOT_HOST" = localhost ] ||
    echo "CREATE USER $remote $login; GRANT ALL ON *.* TO $remote WITH GRANT OPTION;"
  [ -z "$MYSQL_DATABASE" ] || echo "CREATE DATABASE $MYSQL_DATABASE;"
  [ -z "$MYSQL_USER" ] || echo "CREATE USER $MYSQL_USER IDENTIFIED BY '$(quote "$MYSQL_PASSWORD")';
    GRANT ALL ON $MYSQL_DATABASE.* TO $MYSQL_USER;"
}

if [ ! -d /var/lib/mysql/mysql ]; then
  ways=$MYSQL_ROOT_PASSWORD$MARIADB_ROOT_PASSWORD_HASH$MYSQL_RANDOM_ROOT_PASSWORD$MYSQL_ALLOW_EMPTY_PASSWORD
  [ -n "$ways" ] || fail "no password"
  [ -z "$MYSQL_RANDOM_ROOT_PASSWORD" ] || MYSQL_ROOT_PASSWORD=$(draw_password)
  if is_mariadb; then
    mariadb-install-db --auth-root-authentication-method=normal --skip-test-db
  else
    $server --initialize-insecure
  fi
  $server --skip-networking &
  temporary=$!
  until $client -uroot -e "DO 1" 2>/dev/null; do kill -0 $temporary; usleep 200000; done
  print_accounts | $client -uroot
  run_init_scripts
  [ -z "$MARIADB_ROOT_PASSWORD_HASH" ] || echo "SET PASSWORD = '$MARIADB_ROOT_PASSWORD_HASH'" | run_sql
  kill $temporary
  wait $temporary
fi
exec $server
