#!/bin/sh
# Starts PostgreSQL; makes the database first if the volume has none. What an interrupted start has
# left is thrown away. The passwords are in files and pass through no command line.
set -eu
bin=/usr/lib/postgresql/15/bin
if [ ! -e /data/main ]; then
  rm -rf /data/new
  "$bin/initdb" -D /data/new -U owner --pwfile=/run/secrets/owner --auth-local=trust \
    --auth-host=scram-sha-256 --encoding=UTF8 --locale=C
  echo "host all all all scram-sha-256" >>/data/new/pg_hba.conf
  IFS=: read -r user password </run/secrets/first_login || true
  "$bin/postgres" --single -D /data/new -j postgres <<SQL
CREATE DATABASE shop;

SQL
  "$bin/postgres" --single -D /data/new -j shop <<SQL
CREATE TABLE orders (id text PRIMARY KEY);

CREATE ROLE shop;

GRANT SELECT, INSERT ON orders TO shop;

CREATE ROLE $user LOGIN PASSWORD '$password' IN ROLE shop;

SQL
  mv /data/new /data/main
fi
exec "$bin/postgres" -D /data/main -c listen_addresses='*' -c unix_socket_directories=/tmp
