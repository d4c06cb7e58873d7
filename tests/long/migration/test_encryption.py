"""A cluster of the last release changes over to encrypted traffic under open connections."""

from overlay.wireguard.devices import find_wireguard
from tests.integration.cluster.conftest import _eventually as eventually
from tests.integration.cluster.traffic import Traffic
from tests.long.migration.upgrading import await_level, check_logs, install, return_to_copy, stop
from tests.support.releases import LAST_RELEASE, extract_release, using


def test_connections_survive_the_upgrade_and_the_switch(make_cluster, rootfs, tmp_path):
    """The pair waits for an administrator if this kernel has no WireGuard."""
    with using(release := extract_release(LAST_RELEASE, tmp_path / "release")):
        cluster = make_cluster("encup", 1, 1, is_formed=True)
        for name in ("m1", "w1"):
            cluster.docker(name, "import", str(rootfs), "bb:1")
        traffic = Traffic(cluster, "bb:1", tmp_path)
    tasks = cluster.pids("m1")
    with traffic.connect() as await_progress:
        install(cluster, "m1")
        await_level(cluster)
        assert traffic.await_doctor("too old to encrypt").returncode == 0
        with traffic.record(is_readable=True):
            await_progress()
        install(cluster, "w1")
        await_progress()
        if find_wireguard() == "program":
            assert traffic.await_doctor("only the slow wireguard-go").returncode == 2
            with traffic.record(is_readable=True):
                await_progress()
            cluster.swarm("m1", "update", "--encrypt-traffic=true")
        traffic.await_switch()
        with traffic.record(is_readable=False):
            await_progress()
            install(cluster, "w1")
            await_progress()
    assert "mtu 1370" in cluster.swarm("m1", "exec", "echo", "ip", "link", "show", "eth0").stdout
    assert cluster.pids("m1") == tasks
    check_logs(cluster, ("m1", "w1"))

    # The guide's way back, in which w1 stands for a manager that is still stopped.
    cluster.swarm("m1", "update", "--encrypt-traffic=false")
    stop(cluster, "m1", "w1")
    return_to_copy(cluster, "m1", release)
    eventually(lambda: cluster.is_manager("m1") and not traffic.is_tunneled("m1"))
    with traffic.connect() as await_progress, traffic.record(is_readable=True):
        await_progress()
