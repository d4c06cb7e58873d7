"""A new password reaches PostgreSQL, and a restored one does not outlast the restore."""

from tests.integration.backups.conftest import wait_for
from tests.long.databases.shop import FIRST, SECONDS_MAX, Shop
from tests.support.databases.images import POSTGRES_18

SECOND, ACCEPT = "sécond $pass 'word'", "--accept=change-password"


def test_new_password_is_one_deployment(shop):
    """The server asks even local clients for one, and logs each statement."""
    options = {"command": ["-c", "log_statement=all"], "image": POSTGRES_18}

    def deploy(password, *flags, check=True):
        variables = {"POSTGRES_USER": "shop", "POSTGRES_PASSWORD": password.replace("$", "$$")}
        variables["POSTGRES_INITDB_ARGS"] = "--auth=scram-sha-256"
        return shop.deploy(*flags, password=password, environment=variables, check=check, **options)

    deploy(FIRST)
    assert "Swarm changes it in the database too" in deploy(SECOND, check=False).stderr
    deploy(SECOND, ACCEPT)
    assert (shop.accepts(SECOND), shop.accepts(FIRST)) == (True, False)
    shop.await_commits()
    done = shop.swarm("service", "logs", shop.db)
    logs = done.stdout + done.stderr
    assert ("INSERT INTO ledger" in logs, "sécond" in logs, "SCRAM" in logs) == (True, False, False)
    shop.swarm("stack", "rollback", ACCEPT, "--detach=false", shop.name)
    assert shop.accepts(FIRST)
    shop.await_commits()


def test_database_that_cannot_be_asked_is_deployed_with_a_warning(shop):
    """Its superuser has another name by now."""
    shop.deploy()
    shop.query("CREATE ROLE boss SUPERUSER LOGIN; ALTER ROLE shop NOLOGIN;")
    done = shop.deploy(ACCEPT, password=SECOND)
    assert "the password could not be changed in the database" in done.stderr
    assert "is not permitted to log in" in done.stderr


def test_restored_database_has_the_present_password(shop, tmp_path):
    """One that was changed by hand stays while the variable is that of the backup."""
    shop.deploy()
    shop.query("ALTER ROLE shop PASSWORD 'by hand'")
    shop.swarm("volume", "backup", shop.db)
    shop.swarm("volume", "restore", shop.db)
    assert shop.accepts("by hand")

    shop.deploy(ACCEPT, password=SECOND)
    shop.swarm("volume", "restore", shop.db)
    assert shop.accepts(SECOND)

    other = Shop(shop.cluster, tmp_path)
    shop.swarm("volume", "restore", "--to", other.db, shop.db)
    other.deploy(password="third")
    wait_for(lambda: other.accepts("third"), "the copy has its own password", SECONDS_MAX)
    other.swarm("stack", "rm", other.name)
