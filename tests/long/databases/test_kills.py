"""The task, its node's daemon and the leader are killed at each step of both changes."""

import json
import os
import signal
from contextlib import suppress

import pytest

from tests.integration.backups.conftest import run_cluster, wait_for
from tests.long.databases.shop import FIRST, SECONDS_MAX, Shop, import_images
from tests.long.restores.commits import _find_first_process
from tests.support import needs
from tests.support.databases.images import POSTGRES_18

VICTIMS = ("task", "w1", "m1")
# Building this index takes a while in the new version, so the load can be caught.
_SLOW_INDEX = """
    CREATE FUNCTION slowly(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS
      $$ BEGIN PERFORM pg_sleep(4) WHERE version() LIKE 'PostgreSQL 18%'; RETURN n; END $$;
    CREATE TABLE slow AS SELECT 1 n; CREATE INDEX ON slow (slowly(n));
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """A manager, and a worker with the images."""
    needs.root()
    with run_cluster("pgkills", 1, 1) as cluster:
        import_images(cluster, tmp_path_factory.mktemp("images"), "w1")
        yield cluster


def list_servers(shop):
    """Return the IDs of the containers of the database's task and of its helpers, by name."""
    found = {c["Names"][0][1:]: c["Id"] for c in shop.cluster.api("w1", "GET", "/containers/json")}
    return {n: key for n, key in found.items() if n.startswith((f"{shop.db}.", "swarm-restore-"))}


def kill(shop, victim):
    """Kill all servers of the database, or a daemon, which then starts again."""
    if victim == "task":
        for pid in filter(None, map(_find_first_process, list_servers(shop).values())):
            with suppress(ProcessLookupError):  # It has just been stopped.
                os.kill(pid, signal.SIGKILL)
    else:
        shop.cluster.lab.kill_daemon(victim)
        shop.cluster.lab.start(victim)


def await_step(shop, step):
    """Wait until a change has come so far, or further."""
    first, loads = list_servers(shop), []

    def is_reached():
        servers = list_servers(shop)
        helpers = [key for name, key in servers.items() if name.startswith("swarm-")]
        for key in helpers if step == "loading" and len(helpers) == 2 else ():
            rows = shop.cluster.api("w1", "GET", f"/containers/{key}/top")["Processes"]
            loads.extend(row for row in rows if "CREATE INDEX" in row[-1])
        is_restarted = bool(servers.keys() - first.keys()) and not helpers
        return (
            is_restarted
            or {
                "preparing": helpers,
                "stopped": servers.keys().isdisjoint(first),
                "loading": loads,
                "restarted": False,
            }[step]
        )

    wait_for(is_reached, step, SECONDS_MAX)


def await_end(shop, ends=("completed", "paused")):
    """Return the database's image once its update is over."""

    def is_over():
        done = shop.swarm("service", "inspect", shop.db, check=False)
        service = {} if done.returncode else json.loads(done.stdout)[0]
        state = service.get("UpdateStatus", {}).get("State", "")
        return state.endswith(ends) and service

    service = wait_for(is_over, "the update is over", SECONDS_MAX)
    return service["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"]


@pytest.mark.parametrize("victim", VICTIMS)
def test_upgrade_keeps_every_commit(cluster, tmp_path, victim):
    """The service's version runs in the end. A leader that returns completes the upgrade."""
    shop, is_upgraded = None, True
    for step in ("preparing", "stopped", "loading", "restarted"):
        if is_upgraded:
            shop = Shop(cluster, tmp_path, "w1")
            shop.deploy()
            shop.query(_SLOW_INDEX)
        shop.deploy("--detach", "--accept=upgrade-database", image=POSTGRES_18)
        await_step(shop, step)
        kill(shop, victim)
        is_upgraded = await_end(shop) == POSTGRES_18.name
        print(victim, step, shop.read_update()["Message"])
        shop.check(18 if is_upgraded else 15)
        assert is_upgraded or (victim != "m1" and step != "restarted")
        shop.await_tidiness()
        if is_upgraded:
            shop.swarm("stack", "rm", shop.name)


@pytest.mark.parametrize("victim", VICTIMS)
def test_password_reaches_the_database_and_its_client(cluster, tmp_path, victim):
    """The last kill comes when the database has it, and the client perhaps not yet."""
    shop = Shop(cluster, tmp_path, "w1")
    shop.deploy()
    for password in ("stopped", "restarted", "changed"):
        shop.deploy("--detach", "--accept=change-password", password=password)
        await_step(shop, "restarted" if password == "changed" else password)
        if password == "changed":
            shop.await_commits()
            wait_for(lambda: shop.accepts("changed"), "it has changed", SECONDS_MAX)
        kill(shop, victim)
        await_end(shop, "completed")  # A kill pauses it until the next task has proven itself.
        shop.deploy(password=password)
        shop.check(15)
        assert (shop.accepts(password), shop.accepts(FIRST)) == (True, False)
    shop.swarm("stack", "rm", shop.name)
