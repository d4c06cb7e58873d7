#!/bin/busybox sh
# Behaves like the entrypoint of the official image `redis:7`.
set -e
find . ! -user redis -exec chown redis {} +
umask 0077
exec su -p redis -c "exec $*"
