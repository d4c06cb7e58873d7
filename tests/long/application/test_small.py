"""The shop without PostgreSQL: part of what each change must pass, so it has to be quick."""

from tests.long.application.conftest import failures, opened

OURS = ("stack.yml", "needs.yml")
DOCKERS = ("stack.yml", "needs-docker.yml")


def test_no_order_fails_or_is_lost(tmp_path):
    """While the shop is updated, a node is drained, and the leader loses its power."""
    with opened(tmp_path, workers=2) as shop:
        shop.deploy(*OURS)
        shop.wait(lambda: len(shop.running("proxy")) == 2, "the shop is open")
        assert shop.began("redis") < shop.began("web") < shop.began("proxy")
        with shop.customers("w1", "w2") as orders:
            shop.deploy_by_docker(*DOCKERS, variables={"VERSION": "2"})
            shop.wait(shop.is_updated, "the shop is updated")
            shop.empty("w2")
            shop.lose_leader()
        assert shop.ask("/version", "w1") == "2"
        assert failures(orders) == []
        assert shop.check_orders("w2") == (len(orders), 0)
