"""The checks of docs/backup-drills.md, with real servers under write load."""

import pytest

from tests.integration.backups.conftest import find_content, run_cluster, set_directory_target
from tests.long.restores.databases import Database, Databases
from tests.support import needs

DATABASES = tuple(
    Database(kind, method)
    for kind in ("postgres", "mariadb", "sqlite")
    for method in ("pause", "dump")
)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """A cluster with a target, and its databases."""
    needs.root()
    with run_cluster("checks", 1, 1) as cluster:
        stack = Databases(cluster, directory := tmp_path_factory.mktemp("checks"), DATABASES)
        stack.deploy(has_checks=True)
        set_directory_target(cluster, directory)
        stack.wait_until_writing()
        yield cluster


def corrupt_table(content, kind):
    """Overwrite a page of the table of accounts, which a server does not read when it starts."""
    if kind == "postgres":
        tables = [path for path in content.glob("base/16384/163??") if path.stat().st_size > 30_000]
        path, offset = min(tables), 16384
    elif kind == "mariadb":
        path, offset = content / "shop/accounts.ibd", 4 * 16384
    else:
        for log in content.glob("app.db-*"):
            log.unlink()
        path, offset = content / "app.db", 0
    with path.open("r+b") as file:
        file.seek(offset + 100)
        file.write(b"\x55" * 3000)


@pytest.mark.parametrize("database", DATABASES, ids=lambda database: database.key)
def test_check_passes_for_a_good_database_and_fails_for_a_corrupt_one(site, database):
    """The backup of the corrupt one is whole, so only the check can tell."""
    site.swarm("m1", "volume", "backup", database.name)
    command = ("m1", "backup-target", "drill", database.name)
    assert "its check has passed" in site.swarm(*command).stdout
    site.swarm("m1", "service", "scale", f"{database.name}=0")
    if database.method == "pause":
        corrupt_table(find_content(site, "w1", database.name), database.kind)
        site.swarm("m1", "volume", "backup", database.name)
        done = site.swarm(*command, check=False)
        print(done.stderr)
        assert done.returncode
        assert "the check command has exited with" in done.stderr
