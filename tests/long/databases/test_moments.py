"""Restores to a moment, across upgrades and changes of the password."""

import re
from datetime import UTC, datetime

import pytest

from tests.integration.backups.conftest import wait_for
from tests.long.databases.shop import FIRST, SECONDS_MAX, Shop
from tests.support.databases.images import POSTGRES_15, POSTGRES_18

PASSWORD = "--accept=change-password"


@pytest.fixture
def shop(server, tmp_path):
    """Its log has no regular round during a test."""
    shop = Shop(server, tmp_path, labels={"swarm.backup.continuous": "1h"})
    yield shop
    shop.swarm("stack", "rm", shop.name)


def await_periods(shop, count):
    """Wait until the log of the present history has a backup, and more than that."""

    def count_periods():
        listing = shop.swarm("volume", "backups", shop.db, check=False).stdout
        return len(re.findall(r"from \S+ to \S+ can", listing))

    def has_periods():
        shop.swarm("volume", "backup", shop.db, check=False)
        return count_periods() >= count

    wait_for(has_periods, "the period has begun", SECONDS_MAX)


def mark(shop, note):
    """Commit a row; return a moment between it and the next such row."""
    shop.query(f"INSERT INTO ledger (note) VALUES ('mark {note}')")
    moment = datetime.now(UTC).isoformat()
    shop.query(f"INSERT INTO ledger (note) VALUES ('mark after {note}')")
    return moment


def read_marks(shop):
    """Return the rows of `mark`."""
    rows = shop.query("SELECT substr(note, 6) FROM ledger WHERE note ~ '^mark' ORDER BY id")
    return rows.split("\n")


def test_last_moment_of_each_version_is_restored_after_an_upgrade_and_its_rollback(shop, tmp_path):
    """The versions differ in their mount's path, and one has an option that the other rejects."""
    versions = {
        15: {"image": POSTGRES_15, "command": ["-c", "old_snapshot_threshold=60"]},
        18: {"image": POSTGRES_18, "command": ["-c", "io_method=sync"]},
    }

    def up(major, *flags):
        file = shop.write(**versions[major])
        shop.swarm("up", "--resolve-image=never", "-p", shop.name, "-f", file, *flags)

    def restore_copy(moment, major):
        assert (
            "with --to"
            in shop.swarm("volume", "restore", "--at", moment, shop.db, check=False).stderr
        )
        copy = Shop(shop.cluster, tmp_path)
        shop.swarm("volume", "restore", "--at", moment, "--to", copy.db, shop.db)
        copy.deploy(**versions[major])
        marks = read_marks(copy)
        copy.swarm("stack", "rm", copy.name)
        return marks

    up(15)
    await_periods(shop, 1)
    moment = mark(shop, "15")
    up(18, "--accept=upgrade-database")
    assert restore_copy(moment, 15) == ["15"]

    await_periods(shop, 2)
    moment = mark(shop, "18")
    up(15, "--accept=downgrade-database")
    assert restore_copy(moment, 18) == ["15", "after 15", "18"]


def test_moment_with_another_password_than_its_backup_gets_the_present_one(shop):
    """The backup has the present one."""
    shop.deploy()
    await_periods(shop, 1)
    shop.deploy(PASSWORD, password="second")
    moment = mark(shop, "second")
    shop.deploy(PASSWORD)
    shop.swarm("volume", "restore", "--at", moment, shop.db)
    assert (read_marks(shop), shop.accepts(FIRST)) == (["second"], True)
    shop.await_commits()
