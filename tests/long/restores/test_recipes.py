"""The recipes of docs/backups.md, with real servers under write load."""

import pytest

from tests.integration.backups.conftest import list_backups, run_cluster, set_directory_target
from tests.long.restores.databases import Database, Databases
from tests.support import needs

DATABASES = (
    *(Database(kind, "dump") for kind in ("postgres", "mariadb", "redis", "sqlite")),
    Database("redis", "dump", is_append_only=True),
    Database("redis", "pause", is_append_only=True),
)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """A cluster with a target, and its databases."""
    needs.root()
    with run_cluster("recipes", 1, 1) as cluster:
        stack = Databases(cluster, directory := tmp_path_factory.mktemp("recipes"), DATABASES)
        stack.deploy()
        set_directory_target(cluster, directory)
        stack.wait_until_writing()
        yield cluster, stack


@pytest.mark.parametrize("database", DATABASES, ids=lambda database: database.key)
def test_backup_has_all_confirmed_transactions_and_the_service_runs_on_it(site, database):
    """It is restored to another volume for the check, and then in place."""
    cluster, stack = site
    confirmed = stack.count_confirmed(database)
    cluster.swarm("m1", "volume", "backup", database.name)
    assert [backup["Method"] for backup in list_backups(cluster, database.name)] == [
        database.method
    ]
    cluster.swarm("m1", "volume", "restore", database.name, "--to", f"copy-{database.key}")
    restored = stack.check_volume(database, f"copy-{database.key}")
    assert 0 < confirmed <= restored < stack.count_confirmed(database)

    cluster.swarm("m1", "volume", "restore", database.name)
    stack.wait_until_writing()
    assert stack.find_last_rewind(database) == restored + 1
