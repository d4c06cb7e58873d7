"""The shop with PostgreSQL."""

import secrets
import shutil

import pytest

from tests.long.application.conftest import failures, opened

OURS = ("stack.yml", "database.yml", "needs.yml", "needs-database.yml")
DOCKERS = ("stack.yml", "database.yml", "needs-docker.yml", "needs-database-docker.yml")


@pytest.fixture(scope="module")
def place(tmp_path_factory):
    """A directory with the secrets of the stack."""
    place = tmp_path_factory.mktemp("shop")
    (place / "owner").write_text(secrets.token_hex())
    (place / "first_login").write_text(f"blue:{secrets.token_hex()}")
    shutil.copy(place / "first_login", place / "login")
    return place


@pytest.fixture(scope="module")
def shop(place):
    """The shop, deployed by Docker's client."""
    with opened(place, workers=3, has_database=True) as shop:
        shop.deploy_by_docker(*DOCKERS, variables={"SECRETS": str(place)})
        shop.wait(lambda: len(shop.running("proxy")) == 2, "the shop is open")
        yield shop


def check(shop, orders):
    """Check that all orders of a while were answered, and that none was ever lost."""
    assert failures(orders) == []
    assert len(orders) > 0
    print(len(orders), "orders")
    shop.check_orders("w2")


def test_both_clients_mean_the_same(shop, place):
    """A stack of Docker's client is taken over by ours, and back, without a restart."""
    assert shop.began("database") < shop.began("web") < shop.began("proxy")
    names = ("proxy", "web", "redis", "database")
    before = {name: shop.running(name) for name in names}
    with shop.customers("w1", "w2", "w3") as orders:
        shop.deploy(*OURS, variables={"SECRETS": str(place)})
        shop.deploy_by_docker(*DOCKERS, variables={"SECRETS": str(place)})
    assert {name: shop.running(name) for name in names} == before
    check(shop, orders)


def test_an_update_fails_no_order(shop, place):
    """By either client."""
    with shop.customers("w1", "w2", "w3") as orders:
        shop.deploy(*OURS, variables={"SECRETS": str(place), "VERSION": "2"})
        assert shop.ask("/version", "w1") == "2"
        shop.deploy_by_docker(*DOCKERS, variables={"SECRETS": str(place), "VERSION": "3"})
        shop.wait(shop.is_updated, "the shop is updated")
        assert shop.ask("/version", "w1") == "3"
    check(shop, orders)


def test_new_passwords_fail_no_order(shop, place):
    """A new role gets one, the file is swapped in the running tasks, and the old role goes.

    First by `secret update`, then by Docker's client, which deploys the stack with a changed file.
    """
    before = shop.running("web")
    variables = {"SECRETS": str(place), "VERSION": "3"}
    with shop.customers("w1", "w2", "w3") as orders:
        for old, new in (("blue", "green"), ("green", "red")):
            password = secrets.token_hex()
            shop.query(f"CREATE ROLE {new} LOGIN PASSWORD '{password}' IN ROLE shop;")
            (place / "login").write_text(f"{new}:{password}")
            if new == "green":
                shop.swarm("secret", "update", "shop_login", str(place / "login"))
            else:
                shop.deploy_by_docker(*DOCKERS, variables=variables)
            sessions = f"SELECT count(*) FROM pg_stat_activity WHERE usename = '{old}';"
            shop.wait(lambda asked=sessions: shop.query(asked) == ["0"], f"nobody uses {old}")
            shop.query(f"DROP ROLE {old};")
    assert shop.running("web") == before
    check(shop, orders)


def test_a_drained_node_fails_no_order(shop):
    """Its tasks are answered for by others, and it comes back."""
    with shop.customers("w1", "w2", "w3") as orders:
        shop.empty("w2")
        shop.swarm("node", "update", "--availability", "active", "w2")
        shop.empty("w3")
        shop.swarm("node", "update", "--availability", "active", "w3")
    check(shop, orders)


def test_a_lost_leader_fails_no_order(shop):
    """Another one decides at once."""
    with shop.customers("w1", "w2", "w3") as orders:
        shop.lose_leader()
    check(shop, orders)


def test_the_databases_own_node_comes_back_with_all_orders(shop):
    """Nothing can be ordered meanwhile, and `service ps` says why."""
    with shop.customers("w2", "w3") as orders:
        shop.lab.kill("w1")
        shop.wait(lambda: "no suitable node" in shop.tasks(), "the database waits for its node")
        shop.lab.start("w1")
        shop.wait(lambda: shop.running("database") and shop.running("redis"), "both run again")
        shop.wait(shop.is_open, "the shop is open again")
    assert failures(orders)
    with shop.customers("w1", "w2", "w3") as orders:
        shop.swarm("service", "update", "-d", "--force", "shop_web")
        shop.wait(shop.is_updated, "the shop is updated")
    check(shop, orders)
