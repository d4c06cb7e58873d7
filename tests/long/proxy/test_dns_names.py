"""Names at a real PowerDNS follow real servers, as a visitor behind Unbound sees them."""

import contextlib
import json
import shutil
import sqlite3
import subprocess
import sys
import time
from pathlib import Path

import pytest

from manager.certificates import privateca
from tests.integration.cluster.conftest import _eventually as until
from tests.integration.cluster.conftest import make_cluster, rootfs  # noqa: F401 -- fixtures

# ruff: noqa: F811 -- imported fixtures

pytestmark = pytest.mark.skipif(
    not (shutil.which("pdns_server") and shutil.which("unbound")),
    reason="needs Debian's packages pdns-server, pdns-backend-sqlite3 and unbound",
)

MANAGERS, KEY = ("m1", "m2", "m3"), "the-api-key"
_SCHEMA = Path("/usr/share/pdns-backend-sqlite3/schema/schema.sqlite3.sql")
_LOOK_UP = "import socket; print(*sorted(socket.gethostbyname_ex('shop.example.com')[2]))"


def _write_servers(folder, zone_host, cache_host):
    """Return the commands of PowerDNS and Pebble, and that of Unbound."""
    with contextlib.closing(sqlite3.connect(folder / "zones.db")) as database, database:
        database.executescript(_SCHEMA.read_text())
        database.execute("INSERT INTO domains (id, name, type) VALUES (1, 'example.com', 'NATIVE')")
        database.executemany(
            "INSERT INTO records (domain_id, name, type, content, ttl) VALUES (1, ?, ?, ?, 1)",
            [
                ("example.com", "SOA", "ns.example.com admin.example.com 1 1 1 1 1"),
                ("example.com", "NS", "ns.example.com"),
                ("ns.example.com", "A", zone_host),
            ],
        )
    (folder / "pdns.conf").write_text(
        f"launch=gsqlite3\ngsqlite3-database={folder}/zones.db\nlocal-address={zone_host}\n"
        f"socket-dir={folder}\napi=yes\napi-key={KEY}\nwebserver-address={zone_host}\n"
        "webserver-allow-from=0.0.0.0/0\nsecurity-poll-suffix=\n"
    )
    (folder / "unbound.conf").write_text(
        f"server:\n interface: {cache_host}\n access-control: 0.0.0.0/0 allow\n"
        ' username: ""\n chroot: ""\n pidfile: ""\n module-config: iterator\n'
        + "".join(
            f'stub-zone:\n name: "{n}"\n stub-addr: {zone_host}\n' for n in (".", "example.com")
        )
    )
    ca = privateca.create_ca("test", time.time())
    (own,) = privateca.issue(ca, ["ns.example.com"], time.time())
    (folder / "ca.pem").write_text(ca.certificate_pem)
    (pem := folder / "own.pem").write_text(own.chain_pem + own.key_pem)
    config = {
        "certificate": str(pem),
        "privateKey": str(pem),
        "listenAddress": f"{zone_host}:14000",
    }
    (folder / "pebble.json").write_text(json.dumps({"pebble": config}))
    pebble = ["pebble", "-config", f"{folder}/pebble.json", "-dnsserver", f"{zone_host}:53"]
    return [
        ("w1", ["pdns_server", f"--config-dir={folder}"]),
        ("w1", ["env", "PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0", *pebble]),
        ("w2", ["unbound", "-d", "-c", f"{folder}/unbound.conf"]),
    ]


@pytest.fixture
def cluster(make_cluster):
    """Three managers. Outside the cluster, `w1` has the zone, and `w2` is a visitor's cache."""
    cluster = make_cluster("names", 3, 2, is_formed=False)
    (folder := cluster.lab.data / "dns").mkdir()
    zone_host, cache_host = (cluster.host(name).address for name in ("w1", "w2"))
    (folder / "resolv.conf").write_text(f"nameserver {cache_host}\n")
    for name, key in (("right", KEY), ("wrong", "a-wrong-key")):
        text = f'auth_token = "{key}"\r\npdns_server = "http://{zone_host}:8081"\r\n'
        (folder / name).write_text(text, "utf-8-sig")

    def use_cache(name):
        mount = ["mount", "--bind", f"{folder}/resolv.conf", "/etc/resolv.conf"]
        subprocess.run(cluster.host(name).enter(mount), check=True)

    cluster.folder, cluster.use_cache = folder, use_cache
    for name in (*MANAGERS, "w1", "w2"):
        use_cache(name)
    cluster.swarm("m1", "init", "--advertise-addr", cluster.host("m1").address)
    for name in MANAGERS:
        if name != "m1":
            cluster.join(name, "m1", cluster.tokens("m1")["Manager"])
        label = f"--label-add=swarm.public-address={cluster.host(name).address}"
        cluster.swarm("m1", "node", "update", label, name)
    servers = [
        subprocess.Popen(cluster.host(name).enter(command))
        for name, command in _write_servers(folder, zone_host, cache_host)
    ]
    yield cluster
    for name in ("w1", "w2"):
        cluster.lab.kill(name)
    for server in servers:
        server.wait(30)


def _look_up(cluster):
    command = cluster.host("w2").enter([sys.executable, "-c", _LOOK_UP])
    found = subprocess.run(command, capture_output=True, text=True, check=False).stdout.split()
    return [name for name in MANAGERS if cluster.host(name).address in found]


def _check_restore(cluster):
    """A restored cluster leaves the names alone until it is told, and then replaces its nodes."""
    file, passphrase = cluster.folder / "backup", "a long passphrase for the test"
    cluster.swarm("m1", "backup", "--passphrase-file=-", str(file), data=passphrase)
    for name in MANAGERS:
        cluster.lab.kill_daemon(name)
    shutil.rmtree(cluster.host("m2").state)
    cluster.lab.reboot("m2")
    cluster.use_cache("m2")
    before, own = _look_up(cluster), cluster.host("m2").address
    restore = ("restore", "--passphrase-file=-", f"--advertise-addr={own}", str(file))
    cluster.swarm("m2", *restore, data=passphrase)
    cluster.swarm("m2", "node", "update", f"--label-add=swarm.public-address={own}", "self")
    until(lambda: "running" in cluster.swarm("m2", "proxy", "status").stdout)
    assert "leaves the DNS names to its original" in cluster.swarm("m2", "proxy", "status").stdout
    time.sleep(40)
    assert _look_up(cluster) == before != ["m2"]
    cluster.swarm("m2", "proxy", "enable", "--dns-name=*.example.com")
    until(lambda: _look_up(cluster) == ["m2"], within=120)


def test_visitor_stops_meeting_a_dead_server(cluster):
    """Each is powered off in turn. A wildcard is ordered through the same provider."""
    folder = cluster.folder
    enable = ["proxy", "enable", "--dns-provider=powerdns", "--dns-ttl=10s", "--dns-wait=0s"]
    enable += ["--dns-name=example.com", "--dns-name=*.example.com", f"--acme-ca={folder}/ca.pem"]
    enable += ["--acme-directory=https://ns.example.com:14000/dir"]

    def try_wrong():
        return cluster.swarm("m2", *enable, f"--dns-credentials={folder}/wrong", check=False).stderr

    until(lambda: "status 401" in try_wrong())
    assert "disabled" in cluster.swarm("m1", "proxy", "status").stdout
    cluster.swarm("m2", *enable, f"--dns-credentials={folder}/right")
    until(lambda: _look_up(cluster) == list(MANAGERS))
    route = ("--route=*.example.com:80", "--replicas=0", "--no-resolve-image", "web:1")
    cluster.swarm("m1", "service", "create", "-d", *route)
    served = ("certificate", "ls", "--format={{.Host}} {{.Issuer}} {{.State}}")
    until(lambda: "*.example.com acme valid" in cluster.swarm("m1", *served).stdout)

    for name in MANAGERS:
        began = time.monotonic()
        cluster.lab.kill(name)
        until(lambda name=name: _look_up(cluster) == [m for m in MANAGERS if m != name], within=120)
        print(f"{name} was withdrawn for visitors after {time.monotonic() - began:.0f} s")
        cluster.lab.start(name)
        cluster.use_cache(name)
        until(lambda: _look_up(cluster) == list(MANAGERS), within=120)
    _check_restore(cluster)
    assert not any(KEY in cluster.host(name).log.read_text() for name in MANAGERS)
