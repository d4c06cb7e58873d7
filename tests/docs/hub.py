"""A mirror beside a lab's hosts, with stand-ins for the images that the guides pull."""

import contextlib
import gzip
from functools import partial
from types import SimpleNamespace

from lab.switch import CLIENT_ADDRESS
from tests.long.application.images import make_image
from tests.support.mockregistry import MockRegistry, listener_in

PORT = 5000
DAEMON_OPTIONS = (
    f"--registry-mirror=http://{CLIENT_ADDRESS}:{PORT}",
    f"--insecure-registry={CLIENT_ADDRESS}:{PORT}",
)
_PATH = "PATH=/usr/lib/postgresql/15/bin:/usr/bin:/bin"
# As in the official image, a temporary server without TCP does not count as ready.
_POSTGRES = """#!/bin/sh
set -eu
export PGDATA=/var/lib/postgresql/18/docker
if mountpoint -q /var/lib/postgresql/data; then echo "mount /var/lib/postgresql" >&2; exit 1; fi
mkdir -p $PGDATA /var/run/postgresql
chown postgres $PGDATA /var/run/postgresql
chmod 700 $PGDATA
if [ ! -s $PGDATA/PG_VERSION ]; then
  echo "${POSTGRES_PASSWORD:-$(cat $POSTGRES_PASSWORD_FILE)}" >/dev/shm/password
  su -p postgres -c "initdb --no-sync --wal-segsize=1 -E UTF8 --locale=C \\
    --auth-local=trust --auth-host=scram-sha-256 --pwfile=/dev/shm/password"
  rm /dev/shm/password
  su -p postgres -c "pg_ctl -w -o --listen_addresses= start"
  for script in /docker-entrypoint-initdb.d/*.sql; do
    [ ! -e $script ] || su -p postgres -c "psql -U postgres -v ON_ERROR_STOP=1 -f $script"
  done
  su -p postgres -c "pg_ctl -w stop"
  echo "host all all all scram-sha-256" >>$PGDATA/pg_hba.conf
  sync -f $PGDATA
fi
exec su -p postgres -c "exec postgres -h 0.0.0.0"
"""
# The lab has no package index, so the image has the library already.
_PIP = """#!/bin/sh
test "$*" = "install psycopg[binary]" && exec python3 -c "import psycopg"
"""
# ctypes looks for a library with ldconfig, which the image lacks.
_FIND_LIBPQ = "import ctypes.util; ctypes.util.find_library = lambda _name: 'libpq.so.5'"


def _make_registry(directory):
    registry, archive = MockRegistry(), directory / "root.tar"
    pack = partial(gzip.compress, compresslevel=1)
    make_image(archive, ["postgresql-15"], programs={"start": _POSTGRES}, users={"postgres": 999})
    volumes = {"/var/lib/postgresql": {}}
    config = {"Env": [_PATH], "Cmd": ["/start"], "StopSignal": "SIGINT", "Volumes": volumes}
    registry.image("18", [archive.read_bytes()], config, pack=pack)
    files = {"bin/pip": _PIP, "usr/lib/python3/dist-packages/usercustomize.py": _FIND_LIBPQ}
    make_image(archive, ["python3-psycopg", "libpq5"], programs=files)
    registry.image("3.13-slim", [archive.read_bytes()], {"Env": [_PATH]}, pack=pack)
    archive.unlink()
    return registry


@contextlib.contextmanager
def run_mirror(lab, directory):
    """Serve `postgres:18` and `python:3.13-slim`, which are made of Debian's packages."""
    switch = SimpleNamespace(init_pid=lab.switch().pid)
    with _make_registry(directory).serving(listener_in(switch, PORT)):
        yield
