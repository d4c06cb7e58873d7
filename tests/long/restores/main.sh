#!/bin/sh
# The entrypoint of the databases' image: main.sh KIND serve|inspect
# Beside a running server: main.sh KIND publish|check. `publish` prepares it for remote clients.
# KIND.sh has the functions. Each transaction adds a row to a ledger and 1 to an account, and `load`
# prints the number of rows after it. `check` prints the rows, their highest ID, and the balance.
set -eu
. "/srv/$1.sh"
wait_until_healthy() { until is_healthy >/dev/null 2>&1; do usleep 200000; done; }
case $2 in
serve)
  case $SERVICE in
  db_*) # but not the task that restores a dump
    (wait_until_healthy; while :; do load >>"/progress/$SERVICE" || sleep 1; done) &
  esac
  is_initialized || initialize
  serve ;;
inspect)
  is_initialized
  (serve >&2 || kill $$) &
  trap "exit 1" TERM
  wait_until_healthy
  check ;;
publish | check)
  wait_until_healthy
  $2 ;;
esac
