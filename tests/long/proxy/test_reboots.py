"""`swarm node reboot --all` on three real managers, under a visitor and a database's client."""

import contextlib
import json
import subprocess
import sys
import threading
from pathlib import Path

from lab.lab import Lab
from tests.integration.cluster.conftest import _eventually as until
from tests.integration.cluster.conftest import make_cluster, rootfs  # noqa: F401 -- fixtures
from tests.long.failovers.database import Control, Database
from tests.long.proxy.test_dns_names import MANAGERS, _look_up, cluster, pytestmark  # noqa: F401

# ruff: noqa: F811 -- imported fixtures

# It resolves the name for each request, and tries only one of the addresses.
_VISITOR = """
import http.client, json, random, select, socket, sys
count, errors = 0, []
while not select.select([sys.stdin], [], [], 0.05)[0]:
    count, address = count + 1, ""
    try:
        address = random.choice(socket.gethostbyname_ex("shop.example.com")[2])
        connection = http.client.HTTPConnection(address, timeout=5)
        connection.request("GET", "/", headers={"Host": "shop.example.com"})
        if (status := connection.getresponse().status) != 200:
            errors.append([count, address, status])
        connection.close()
    except (OSError, http.client.HTTPException) as error:
        errors.append([count, address, repr(error)])
print(json.dumps([count, errors]))
"""


@contextlib.contextmanager
def _watch_boots(cluster):
    """Yield the hosts in the order of their boots, and give each its resolver again."""
    boots, is_done = [], threading.Event()
    mount = ["mount", "--bind", f"{cluster.folder}/resolv.conf", "/etc/resolv.conf"]

    def watch():
        known = {host.name: host.init for host in cluster.lab.state.hosts}
        while not is_done.wait(0.1):
            for host in (h for h in cluster.lab.state.hosts if h.init != known[h.name]):
                known[host.name] = host.init
                boots.append(host.name)
                subprocess.run(Lab(cluster.lab.name).host(host.name).enter(mount), check=True)

    (thread := threading.Thread(target=watch)).start()
    try:
        yield boots
    finally:
        is_done.set()
        thread.join()


def _count_whole_copies(cluster):
    return sum(cluster.host(name).log.read_text().count("copy_sent_whole") for name in MANAGERS)


def test_no_request_fails_no_row_is_lost_and_no_volume_is_copied_whole(cluster, rootfs, tmp_path):
    """The site has a single replica. The command follows the run through its own node's reboot."""
    control = Control(cluster.lab)
    control.import_image(tmp_path, ["postgres"])
    for name in MANAGERS:
        cluster.swarm(name, "image", "import", str(rootfs), "bb:1")
    control.swarm(
        *("proxy", "enable", "--issuer=cluster", "--dns-provider=powerdns", "--dns-ttl=10s"),
        *("--dns-wait=0s", "--dns-name=*.example.com", f"--dns-credentials={cluster.folder}/right"),
    )
    control.swarm(
        *("service", "create", "--name=shop", "--route=shop.example.com:80,http", "--init"),
        *("--no-resolve-image", "bb:1", "httpd", "-f", "-p", "80", "-h", "/www"),
    )
    database = Database(control, "postgres")
    database.create_volume("size=1G", "interval=2s", "max-loss=30s")
    database.create_service()
    database.wait_until_sent()
    whole_count = _count_whole_copies(cluster)
    until(lambda: _look_up(cluster) == list(MANAGERS))
    members, leader = set(database.wait_for_copies()), control.find_leader()

    visit = cluster.host("w2").enter([sys.executable, "-c", _VISITOR])
    reboot = [Path(sys.executable).with_name("swarm"), "-H", f"unix://{cluster.host('m2').socket}"]
    reboot += ["node", "reboot", "--all", "--yes"]
    with (
        subprocess.Popen(visit, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as visitor,
        database.client.write(),
        _watch_boots(cluster) as boots,
    ):
        first = database.wait_for_commit()
        done = subprocess.run(reboot, capture_output=True, text=True, timeout=900, check=False)
        print(done.stdout)
        assert done.returncode == 0, done.stderr
        assert database.verify() == (0, 0.0)
        count, errors = json.loads(visitor.communicate(b"\n", 30)[0])

    print(
        f"{len(errors)} of {count} requests failed; {len(database.client.commits)} commits, with a "
        f"pause of {database.measure_pause(first):.1f} s"
    )
    assert (sorted(boots), boots[-1]) == (list(MANAGERS), leader)
    assert (errors, count > 100) == ([], True)
    assert set(database.wait_for_copies()) == members
    assert _count_whole_copies(cluster) == whole_count > 0
