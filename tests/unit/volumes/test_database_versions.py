"""Which new images a database's data can follow."""

import pytest
from msgspec.structs import replace

from manager.backups.settings import list_rewrites
from manager.databases.passwords import end_change
from proto.databases import upgrades
from proto.databases.versions import read_server_major, read_version
from proto.errors import ConflictError
from proto.objects import (
    BackupEntry,
    BackupSet,
    BackupTarget,
    ContainerSpec,
    DatabaseUpgrade,
    LogChain,
    Mount,
    PasswordChange,
)
from proto.services.consequences import Harm
from tests.unit.access.conftest import with_container
from tests.unit.volumes.conftest import service
from tests.unit.volumes.test_consequences import (
    PGDATA,
    accepting,
    deploy,
    refused,
    set_refusals,
    world,
)
from worker.volume.postgres import check_replaceable, check_same_version, find_data

__all__ = ["world"]
MYSQL, HOME = "/var/lib/mysql", "/var/lib/postgresql"


def describe(image, target, **mount):
    """Return the spec of a database."""
    mounts = (Mount(source="rows", target=target, **mount),)
    return with_container(image=image, mounts=mounts)(service("db"))


async def start(world, spec):
    """Run a database with data."""
    await deploy(world, spec)
    await world.fill(*world.locate("db"), "rows")


@pytest.mark.parametrize(
    ("image", "expected"),
    [
        ("postgres:16.4-alpine3.20@sha256:00", "PostgreSQL 16"),
        ("registry.test:5000/postgis/postgis:17-3.5", "PostgreSQL 17"),
        ("timescale/timescaledb:2.17.2-pg16-oss", "PostgreSQL 16"),
        ("pgvector/pgvector:pg18", "PostgreSQL 18"),
        ("mariadb:10.11.9-jammy", "MariaDB 10.11"),
        ("mysql:9", "MySQL 9"),
        *(
            (image, None)
            for image in ("postgres", "postgres:alpine", "postgres:20260101", "web:16")
        ),
    ],
)
def test_tag_names_the_major_version(image, expected):
    """A date is none."""
    version = read_version(ContainerSpec(image=image))
    assert (version and version.describe()) == expected


@pytest.mark.parametrize(
    ("old", "new", "target", "harm"),
    [
        ("mariadb:11.4", "mariadb:10.11", MYSQL, Harm.DOWNGRADE_DATABASE),
        ("mysql:8.4", "mysql:8.0.40", MYSQL, Harm.DOWNGRADE_DATABASE),
        ("postgres:17", "postgres:16", PGDATA, Harm.DOWNGRADE_DATABASE),
        ("mariadb:11.4", "mariadb:11", MYSQL, None),
        ("mariadb:10.6", "mariadb:10.11", MYSQL, None),
        ("postgres:17.4", "postgres:17.2", PGDATA, None),
    ],
)
async def test_image_that_cannot_read_the_data_is_refused_in_every_cluster(
    world, old, new, target, harm
):
    """Consent lets it pass, and changes no data."""
    await start(world, describe(old, target))
    await set_refusals(world, False)
    if harm:
        assert (await refused(deploy(world, describe(new, target))))[0] == {harm}
    await deploy(world, describe(new, target), consent=accepting(*filter(None, [harm])))
    assert world.service("db").spec.task.container.image == new
    assert not len(world.view.table(DatabaseUpgrade))


async def test_upgrade_begins_only_with_consent_and_not_in_a_dry_run(world):
    """The row names the volume and its node."""
    await start(world, describe("postgres:17", PGDATA))
    new, consent = describe("postgres:18", HOME), accepting(Harm.UPGRADE_DATABASE)
    assert (await refused(deploy(world, new)))[0] == {Harm.UPGRADE_DATABASE}
    await deploy(world, new, consent=consent, is_dry_run=True)
    assert not len(world.view.table(DatabaseUpgrade))
    await deploy(world, new, consent=consent)
    (row,) = world.view.table(DatabaseUpgrade)
    assert (row.volume, row.former_image, row.image) == ("rows", "postgres:17", "postgres:18")
    third = replace(new.task.container, image="postgres:19")
    with pytest.raises(ConflictError, match="is changing its data"):
        await deploy(world, replace(new, task=replace(new.task, container=third)), consent=consent)


async def test_part_of_a_volume_is_not_upgraded(world):
    """The swap would take its other files away."""
    await start(world, describe("postgres:16", PGDATA, volume_subpath="db"))
    new = describe("postgres:17", PGDATA, volume_subpath="db")
    assert "upgrade the files yourself" in (await refused(deploy(world, new)))[1]
    await deploy(world, new, consent=accepting(Harm.UPGRADE_DATABASE))
    assert not len(world.view.table(DatabaseUpgrade))


@pytest.mark.parametrize(
    ("argv", "variable", "major"),
    [
        (("docker-entrypoint.sh", "postgres"), "A=1", 17),
        (("/usr/local/bin/docker-entrypoint.sh", "-c", "fsync=on"), "A=1", 17),
        (("docker-entrypoint.sh", "pg_dump"), "A=1", 0),
        (("docker-entrypoint.sh", "postgres"), "PGTARGET=17", 0),
    ],
)
def test_only_a_server_is_compared_with_its_data(argv, variable, major):
    """Other programs of the image may have any data."""
    assert read_server_major(argv, ("PG_MAJOR=17", variable)) == major


def test_settings_that_the_new_version_lacks_become_comments():
    """Those of extensions are unknown until these are loaded."""
    text = "# a\nWork_Mem = 7MB\ngone = 1\ncron.x = 'y'\ndata_directory = '/old'\n"
    lines = upgrades.carry_settings(text, {"work_mem", "data_directory"}).splitlines()
    assert [line for line in lines if line.partition("#")[0]] == ["Work_Mem = 7MB", "cron.x = 'y'"]


def _create_data(directory, major):
    for name in ("pg_wal", "pg_tblspc", "base/1"):
        (directory / name).mkdir(parents=True)
    for name in ("PG_VERSION", "base/1/PG_VERSION"):
        (directory / name).write_text(f"{major}\n")


def test_volume_with_more_than_the_database_is_not_replaced(tmp_path):
    """Hidden files and empty directories do not count, and no link leads out of the volume."""
    _create_data(tmp_path / "outside", 15)
    _create_data((volume := tmp_path / "volume") / "18/docker", 18)
    (volume / "data").mkdir()
    (volume / ".psql_history").touch()
    (volume / ".link").symlink_to(tmp_path / "outside")
    assert find_data(str(volume)) == {"18/docker": 18}
    check_replaceable(str(volume), "18/docker")
    (volume / "18/dump.sql").touch()
    with pytest.raises(ConflictError, match=r"also has 18/dump\.sql"):
        check_replaceable(str(volume), "18/docker")
    (volume / "18/docker/pg_tblspc/16384").symlink_to("/fast")
    with pytest.raises(ConflictError, match="tablespace"):
        check_replaceable(str(volume), "18/docker")
    with pytest.raises(ConflictError, match="the backup is of PostgreSQL 15"):
        check_same_version(str(tmp_path / "outside"), str(volume))


async def test_new_password_reaches_the_record_of_a_volume_with_a_log(world):
    """The state from which a lost cluster is restored may be older than the change."""
    await start(world, describe("postgres:17", PGDATA))
    (task,) = world.view.tasks.find("service_id", world.service("db").id)
    row = BackupSet(id="set", name="rows", node_id=task.node_id, record="rows.1")
    row = replace(row, entries=(BackupEntry(id="base"),), chains=(LogChain(id="chain"),))

    def change(tx):
        tx.create(BackupTarget())
        tx.create(row)
        end_change(tx, PasswordChange(id=task.service_id), task)

    await world.store.update(change)
    assert world.view.table(BackupSet).get("set").password_changed_at
    assert [job.set_id for job in list_rewrites(world.view)] == ["set"]
