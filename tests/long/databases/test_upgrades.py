"""From PostgreSQL 15 to 18, and back, under a client's commits."""

import pytest
import yaml

from tests.integration.backups.conftest import list_running, wait_for
from tests.long.databases.shop import FIRST, INIT_SCRIPT, SECONDS_MAX, Shop
from tests.support.databases.images import POSTGRES_15, POSTGRES_18

UPGRADE, DOWNGRADE = "--accept=upgrade-database", "--accept=downgrade-database"


def test_upgrade_is_one_deployment_and_a_rollback_says_what_it_loses(shop):
    """The password changes with it, and the settings that no dump has come along."""
    shop.deploy()
    shop.query("ALTER SYSTEM SET work_mem = '7MB'; ALTER SYSTEM SET old_snapshot_threshold = 60;")
    shop.swarm(
        "exec", shop.db, "sh", "-c", "echo 'host all nobody ::1/128 reject' >>$PGDATA/pg_hba.conf"
    )
    tasks = list_running(shop.cluster, shop.db)
    assert UPGRADE.replace("=", " ") in shop.deploy(image=POSTGRES_18, check=False).stderr
    done = shop.deploy(UPGRADE, image=POSTGRES_18, path=POSTGRES_15.volume, check=False)
    assert "mount it at /var/lib/postgresql, and accept" in done.stderr
    assert list_running(shop.cluster, shop.db) == tasks

    shop.await_commits()
    before = set(shop.list_commits())
    shop.deploy(f"{UPGRADE},change-password", image=POSTGRES_18, password="second")
    shop.check(18)
    assert (shop.accepts("second"), shop.accepts(FIRST)) == (True, False)
    found = shop.query("""
        SHOW work_mem; SELECT user_name FROM pg_hba_file_rules WHERE auth_method = 'reject';
        SELECT convert_from(lo_get(7), 'utf8');
        SELECT count(*) > 0 FROM pg_stats WHERE tablename = 'ledger';
    """)
    assert found.split() == ["7MB", "{nobody}", "large", "t"]
    shop.swarm("exec", shop.db, "pg_amcheck", "-Ushop", "--all", "--install-missing")
    shop.await_tidiness()
    wait_for(lambda: f"{shop.db}-replaced-" in shop.swarm("volume", "trash", "ls").stdout, "trash")

    later = shop.list_commits()[-1]
    done = shop.deploy(password="second", check=False)
    assert "the database loses all commits since 20" in done.stderr
    shop.deploy(DOWNGRADE, password="second")
    shop.await_commits()
    notes = set(shop.query("SELECT note FROM ledger").split())
    assert (before <= notes, later in notes) == (True, False)
    assert shop.query("SHOW server_version").startswith("15.")
    shop.await_tidiness()


@pytest.mark.parametrize(
    ("sql", "error"),
    [
        ("CREATE EXTENSION adminpack", 'extension "adminpack" is not available'),
        ("CREATE DATABASE shut ALLOW_CONNECTIONS false", 'differs in database "shut"'),
        ("ALTER SYSTEM SET shared_preload_libraries = adminpack", "new version does not start"),
    ],
    ids=["load", "check", "start"],
)
def test_failed_upgrade_leaves_the_old_version_on_its_data(shop, sql, error):
    """What fails before the dump stops nothing."""
    shop.deploy()
    shop.query(sql)
    tasks = list_running(shop.cluster, shop.db)
    done = shop.deploy(UPGRADE, image=POSTGRES_18, check=False)
    assert (done.returncode, error in done.stderr) == (1, True), done.stderr
    shop.check(15)
    assert (list_running(shop.cluster, shop.db) == tasks) == ("not start" in error)
    shop.await_tidiness()


def test_node_refuses_an_image_whose_tag_names_no_version(shop):
    """The old task runs on, and the same deployment with consent upgrades it."""
    shop.deploy(tag="own:old")
    tasks = list_running(shop.cluster, shop.db)
    done = shop.deploy(image=POSTGRES_18, tag="own:new", check=False)
    assert (done.returncode, "--accept upgrade-database" in done.stderr) == (1, True), done.stderr
    assert list_running(shop.cluster, shop.db) == tasks
    shop.deploy(UPGRADE, image=POSTGRES_18, tag="own:new")
    shop.check(18)
    done = shop.swarm("service", "rollback", shop.db, check=False)
    assert "the database loses all commits since" in done.stderr


def test_project_folder_is_upgraded_by_up_and_its_old_backup_is_refused(shop):
    """The database would stay down on those files."""

    def up(image, *flags):
        file = shop.write(
            image, volumes=[f"./data:{image.volume}", f"./schema.sql:{INIT_SCRIPT}:ro"]
        )
        shop.swarm("up", "--resolve-image=never", "-p", shop.name, "-f", file, *flags)

    up(POSTGRES_15)
    shop.await_commits()
    rows = shop.swarm("volume", "ls", "-q").stdout.split()
    (name,) = (row for row in rows if row.startswith(f"{shop.name}_") and "data" in row)
    shop.swarm("volume", "backup", name)
    up(POSTGRES_18, UPGRADE)
    done = shop.swarm("volume", "restore", name, check=False)
    assert "the backup is of PostgreSQL 15" in done.stderr
    shop.check(18)


def test_dockers_client_gives_its_consent_with_the_label(shop):
    """It is told so."""

    def deploy(**contents):
        file = shop.write(**contents)
        stack = yaml.safe_load(file.read_text())
        del stack["services"]["web"]["depends_on"]
        file.write_text(yaml.safe_dump(stack | {"version": "3.8"}))
        command = ("stack", "deploy", "--resolve-image=never", "-c", str(file), shop.name)
        return shop.cluster.docker("m1", *command, check=False)

    assert deploy().returncode == 0
    shop.await_commits()
    assert "swarm.accept=upgrade-database" in deploy(image=POSTGRES_18).stderr
    labels = {"swarm.accept": "upgrade-database,change-password"}
    assert deploy(image=POSTGRES_18, password="second", deploy={"labels": labels}).returncode == 0
    wait_for(lambda: shop.read_update().get("State") == "completed", "it is upgraded", SECONDS_MAX)
    shop.check(18)
    assert shop.accepts("second")


def test_replicated_volume_is_upgraded_and_returns_to_its_snapshot(server, tmp_path):
    """The label gives the consent."""
    shop = Shop(server, tmp_path, driver="replicated", driver_opts={"size": "1G", "copies": "1"})
    shop.deploy()
    shop.await_commits()
    file = shop.write(POSTGRES_18, deploy={"labels": {"swarm.accept": "upgrade-database"}})
    shop.swarm("stack", "deploy", "--resolve-image=never", "--detach=false", "-c", file, shop.name)
    shop.check(18)
    shop.await_tidiness()
    later = shop.list_commits()[-1]
    shop.swarm("service", "rollback", DOWNGRADE, shop.db)
    shop.await_commits()
    assert shop.query("SHOW server_version").startswith("15.")
    assert later not in shop.query("SELECT note FROM ledger")
    shop.swarm("stack", "rm", shop.name)
