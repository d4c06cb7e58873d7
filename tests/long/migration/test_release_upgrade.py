"""A cluster of a release whose users, images, routes and certificates are in use."""

import pytest

from lab.image import make_rootfs_tar
from lab.lab import Lab
from proto.levels import FEATURE_LEVEL
from tests.integration.proxy.conftest import ProxyCluster
from tests.integration.registry.site import SHOP, Site, image_of
from tests.long.migration.test_proxy_upgrade import RELEASE
from tests.long.migration.test_upgrade import PRESENT, has_risen, using
from tests.support import certificates
from tests.support.labnames import own_name
from tests.support.releases import extract_release, list_release_parameters

HOSTS = ("m1", "m2", "m3", "w1")
SERVER = ("httpd", "-f", "-p", "80", "-h", "/www")
PAGES = {"built.test": "built\n", "pushed.test": "pushed"}


@pytest.fixture(params=list_release_parameters(RELEASE))
def cluster(request, tmp_path):
    """Three managers and a worker of the release."""
    with using(extract_release(request.param, tmp_path / "code")):
        cluster = ProxyCluster(own_name("rlup"), 3, 1, is_formed=True)
    yield cluster
    Lab(cluster.lab.name).down()


def create_services(site, folder):
    """Run a built image behind the private CA, and a pushed one behind a supplied certificate."""
    make_rootfs_tar(folder / "rootfs.tar", page=PAGES["pushed.test"])
    pushed = site.alice.push("ops/pushed", image_of((folder / "rootfs.tar").read_bytes()), "1")
    (folder / "Dockerfile").write_text(
        "FROM scratch\nADD rootfs.tar /\nRUN echo built >/www/index.html"
    )
    site.swarm("build", "--quiet", "--collection", SHOP, "--tag", "built:1", str(folder))
    authority = certificates.issue("authority", is_ca=True)
    own = certificates.issue("pushed.test", authority, days=90)
    site.swarm("secret", "create", "--collection", SHOP, "tls", "-", data=own.pem + own.key_pem)
    with (site.cluster.lab.data / "proxy-ca.pem").open("a") as trusted:
        trusted.write(authority.pem)
    for name, image, option in (("built", "built:1", ""), ("pushed", "ops/pushed:1", ",cert=tls")):
        site.swarm(
            *("service", "create", "--detach", "--no-resolve-image", "--name", name),
            *("--replicas=2", "--stop-signal=KILL", "--update-monitor=1s"),
            *("--route", f"{name}.test:80{option}", image, *SERVER),
        )
    return pushed


def read_certificate(cluster, node, name):
    """Return the chain that a node presents for a host."""
    return cluster.get(node, f"https://{name}/", "-o/dev/null", "-w%{certs}\n%{http_code}")[1]


def test_nothing_in_use_changes_while_the_nodes_are_upgraded(cluster, eventually, tmp_path):
    """After each node, every route answers everywhere, and passwords, tokens and grants hold."""
    site, folder = Site(cluster), tmp_path / "app"
    folder.mkdir()
    cluster.enable()
    robot, reader = site.account("robot", "restricted-control"), site.account("reader")
    pushed = create_services(site, folder)

    def check():
        for name, page in PAGES.items():
            cluster.wait_for(f"https://{name}/", HOSTS)
            assert {cluster.get(node, f"https://{name}/") for node in HOSTS} == {(200, page)}
        for manager in HOSTS[:3]:
            for client in (site.alice.at(manager), robot.at(manager)):
                eventually(lambda client=client: client.has("ops/pushed", pushed))
            for client in (reader, site.anonymous, site.client("alice", "wrong password")):
                assert not client.at(manager).has("ops/pushed", pushed)

    def read_state():
        images = cluster.api("m1", "GET", "/imagestore/v1/images")
        return (
            cluster.pids("m1"),
            sorted((row["Names"], row["Digest"]) for row in images),
            {name: read_certificate(cluster, "w1", name) for name in PAGES},
            site.swarm("grant", "ls", "--quiet").stdout,
        )

    check()
    eventually(lambda: len(cluster.pids("m1")) == 2 * len(PAGES))
    before = read_state()
    assert all("BEGIN CERTIFICATE" in chain for chain in before[2].values())
    for node in ("m2", "w1", "m1", "m3"):
        log = cluster.host(node).log
        cluster.lab.kill_daemon(node, "TERM")
        sessions = log.read_text().count("session_opened")
        with using(PRESENT):
            cluster.lab.start(node)
        eventually(lambda log=log, count=sessions: log.read_text().count("session_opened") > count)
        check()
    eventually(lambda: has_risen(cluster, FEATURE_LEVEL))
    assert read_state() == before

    # Nodes that have never had the images get them from the store.
    site.swarm("node", "update", "--label-add", "new=yes", "m2")
    for name in ("built", "pushed"):
        move = ("--no-resolve-image", "--constraint-add", "node.labels.new==yes")
        site.swarm("service", "update", *move, name)
    site.alice.push("ops/pushed", pushed, "2")
    check()
