"""What the containers of a user of 0.4 reach during and after the upgrade."""

from tests.integration.access.teams import SHOP, user
from tests.long.migration.upgrading import await_level, check_logs, install
from tests.support.releases import extract_release, using

RELEASE = "de48d22e"
SERVER = ("bb:1", "httpd", "-f", "-p", "9100", "-h", "/www")
STAND_IN = "169.254.77.77"


def test_service_keeps_the_nodes_ports_until_they_are_closed(
    make_cluster, rootfs, eventually, tmp_path
):
    """Link-local addresses close at once, and no task restarts."""
    code = extract_release(RELEASE, tmp_path)
    with using(code):
        cluster = make_cluster("reach", 1, 0, is_formed=True)
        cluster.swarm("m1", "collection", "create", SHOP)
        alice = user(cluster, "alice", "restricted-control", SHOP)
        cluster.docker("m1", "import", str(rootfs), "bb:1")
        cluster.swarm("m1", "image", "tag", "--collection", SHOP, "bb:1", "bb:1")
    host = cluster.host("m1")
    host.exec("ip", "address", "add", f"{STAND_IN}/32", "dev", "lo")
    cluster.docker("m1", "run", "-d", "--network", "host", *SERVER)
    create = ("service", "create", "--quiet", "--no-resolve-image", "--name")
    alice(*create, "app", *SERVER)
    alice("run", "-d", "--name", "alone", *SERVER)
    script = "".join(
        f"wget -qO/dev/null {to}:9100 && echo {to}; " for to in (host.address, STAND_IN)
    )

    def find(name):
        return cluster.docker("m1", "ps", "-q", "--filter", f"name={name}").stdout.strip()

    def reached(container):
        return cluster.docker("m1", "exec", container, "sh", "-c", f"{script}true").stdout.split()

    def doctor():
        return cluster.swarm("m1", "doctor", check=False)

    task = find("app")
    assert reached(task) == [host.address, STAND_IN]
    install(cluster, "m1")
    await_level(cluster)
    alice(*create, "new", *SERVER)
    eventually(lambda: reached(find("new")) == [])
    assert reached(task) == reached("alone") == [host.address]
    report = doctor()
    assert report.returncode != 0
    assert "Service app still reaches" in report.stdout
    assert "host.access: alone" in report.stdout
    cluster.swarm("m1", "update", "--reach", "app=none")
    eventually(lambda: reached(task) == [])
    assert "Service app" not in doctor().stdout
    install(cluster, "m1")
    assert (reached(task), find("app")) == ([], task)
    check_logs(cluster, ["m1"])
