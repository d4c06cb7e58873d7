"""Linked volumes work with nodes of 0.2.0, and share a moment once those are upgraded."""

from tests.integration.backups.conftest import list_running, wait_for
from tests.integration.replication.conftest import inspect_volume, wait_for_copies
from tests.integration.replication.test_takeover import STACK, check_moment
from tests.long.migration.test_binding_upgrade import folder, upgrade  # noqa: F401 -- a fixture
from tests.long.migration.test_upgrade import using


def test_linked_volumes_move_between_versions_and_then_fail_over(make_cluster, folder):  # noqa: F811 -- that fixture
    """Each version is the owner once, with the other as its standby."""
    with using(folder):
        cluster = make_cluster("cutsup", 1, 2, is_formed=True)
    for name in ("w1", "w2"):
        cluster.swarm(name, "image", "load", "--input", str(folder / "web.tar"))
    (file := folder / "stack.yml").write_text(STACK.format(version=1))
    cluster.swarm("m1", "stack", "deploy", "--resolve-image=never", "--wait", "-c", file, "shop")
    new, old = wait_for_copies(cluster, "shop_wal")
    tasks = list_running(cluster, "shop_db")
    for name in ("m1", new):
        upgrade(cluster, name)
    assert list_running(cluster, "shop_db") == tasks
    assert "at different moments" in cluster.swarm("m1", "doctor", check=False).stdout
    for name in (old, new):
        cluster.swarm("m1", "volume", "migrate", "shop_data", name)
        check_moment(cluster, name)

    upgrade(cluster, old)

    def has_cut():
        volume = inspect_volume(cluster, "shop_wal")
        return not volume["Problems"] and (volume["Copies"][1]["AgeSeconds"] or 2) < 2

    wait_for(has_cut, "the upgraded standby has a whole cut")
    cluster.host(new).cut_power()
    check_moment(cluster, old)
