"""On servers that have only IPv6, each feature works or says at once why not."""

import json
import subprocess

import pytest

from lab.processes import run
from tests.integration.backups.conftest import wait_for
from tests.integration.cluster.traffic import Traffic
from tests.integration.replication.conftest import OPTIONS, run_in_task, wait_for_copies
from tests.long.ipv6.conftest import ADDRESSES, IMAGE, SERVER, read_join_command
from tests.support.sshd import create_key

PAGE = "hello from swarm\n"
# Like many programs, it tries only one address of a name, and prefers IPv4.
DOWNLOAD = "wget -q -O - http://dual.test:5000/v2/"


def fetch(cluster, *arguments):
    """Return what a client outside gets."""
    curl = cluster.lab.outside(["curl", "-sS", "--noproxy", "*", "-m", "20", *arguments])
    done = subprocess.run(curl, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


def create_service(cluster, name, *options, image=IMAGE):
    """Create a service, and wait until it runs."""
    cluster.swarm("m1", "service", "create", f"--name={name}", *options, image)


def test_nodes_advertise_their_ipv6_addresses(cluster):
    """The IPv4 address of dockerd's bridge on m1 is of no use to the others."""
    nodes = cluster.nodes("m2")
    assert {name: node["Status"]["Addr"] for name, node in nodes.items()} == ADDRESSES


@pytest.mark.parametrize(
    ("name", "options"), [("plain", ()), ("secret", ("--opt=encrypted",)), ("both", ("--ipv6",))]
)
def test_overlay_and_service_discovery(cluster, name, options):
    """A megabyte needs packets of the full size."""
    cluster.swarm("m2", "network", "create", "--driver=overlay", *options, name)
    for host in ("m1", "w1"):
        place = f"--constraint=node.hostname=={host}"
        create_service(cluster, f"{name}-{host}", f"--network={name}", place)
    run_in_task(cluster, f"{name}-w1", "head -c 1000000 /dev/urandom >/www/large")
    script = f"timeout 60 wget -q -O - http://{name}-w1/large | wc -c; {DOWNLOAD}"
    assert run_in_task(cluster, f"{name}-m1", script).split() == ["1000000", "{}"]


@pytest.mark.parametrize(("port", "listen"), [(8080, "80"), (8090, "0.0.0.0:80")])
def test_published_ports(cluster, port, listen):
    """Through the routing mesh and in host mode, also to a program that listens on IPv4 only."""
    ports = (f"--publish={port}:80", f"--publish=published={port + 1},target=80,mode=host")
    place = "--constraint=node.hostname==w1"
    create_service(cluster, f"port{port}", *ports, place, f"--env=LISTEN={listen}")
    for address in ADDRESSES.values():
        assert fetch(cluster, f"http://[{address}]:{port}/") == PAGE
    assert fetch(cluster, f"http://[{ADDRESSES['w1']}]:{port + 1}/") == PAGE
    assert run_in_task(cluster, f"port{port}", DOWNLOAD) == "{}"


def test_https_proxy(cluster, tmp_path):
    """Each node serves a route whose task is on one of them."""
    cluster.swarm("m1", "proxy", "enable", "--issuer=cluster")
    create_service(cluster, "site", "--route=site.test:80", "--env=LISTEN=0.0.0.0:80")
    (ca := tmp_path / "ca.pem").write_text(cluster.swarm("m1", "proxy", "ca").stdout)
    for address in ADDRESSES.values():
        ask = ("--cacert", str(ca), "--resolve", f"site.test:443:[{address}]", "https://site.test")
        wait_for(lambda ask=ask: fetch(cluster, *ask) == PAGE, f"{address} serves the route")


def test_standalone_containers_reach_servers(cluster):
    """On the default bridge and on a user's."""
    cluster.docker("w1", "network", "create", "own")
    for network in ("bridge", "own"):
        command = ("run", "--rm", f"--network={network}", IMAGE, *DOWNLOAD.split())
        assert cluster.docker("w1", *command).stdout == "{}"


def test_build_downloads_and_its_image_reaches_another_node(cluster, tmp_path):
    """By `RUN` and by `ADD`."""
    steps = f"FROM {IMAGE}\nRUN {DOWNLOAD} >/run.json\nADD http://dual.test:5000/v2/ /add.json\n"
    (tmp_path / "Dockerfile").write_text(steps)
    cluster.swarm("m1", "build", "--tag=built:1", str(tmp_path))
    create_service(cluster, "built", "--constraint=node.hostname==w1", image="built:1")
    assert run_in_task(cluster, "built", "cat /run.json /add.json") == "{}{}"


@pytest.mark.parametrize(
    "command", [("image", "pull", "old.test/web:1"), ("build", "https://old.test/site.git")]
)
@pytest.mark.parametrize("host", ["m1", "w2"])
def test_server_without_ipv6_is_explained(cluster, host, command):
    """A registry and a git server. Not even a bridge of w2 has an IPv4 address."""
    done = cluster.swarm(host, *command, check=False)
    assert done.returncode
    assert "this node has only IPv6" in done.stderr


@pytest.fixture
def sftp(cluster, tmp_path):
    """The arguments for a backup target on a server outside."""
    key, enter = create_key(tmp_path / "id"), cluster.lab.switch().enter
    (files := tmp_path / "files").mkdir()
    options = (f"--addr=[{SERVER}]:2222", f"--key={key}", f"--authorized-keys={key}.pub")
    with subprocess.Popen(enter(["rclone", "serve", "sftp", "-q", *options, files])) as server:
        try:
            wait_for(lambda: ":2222" in run(enter(["ss", "-ltn"])), "the server listens")
            yield f"sftp://backup@[{SERVER}]:2222/prod", f"--ssh-key={key}"
        finally:
            server.kill()


def test_backup_and_restore(cluster, sftp, tmp_path):
    """A worker's volume goes through a manager to SFTP. A target without IPv6 is rejected."""
    mount = "--mount=source=data,target=/data"
    create_service(cluster, "store", mount, "--constraint=node.hostname==w1")
    run_in_task(cluster, "store", "echo first >/data/note")
    cluster.swarm("m1", "backup-key", f"{tmp_path}/key")
    target = ("backup-target", "set", f"--recipient={tmp_path}/key.pub")
    s3 = ("s3://bucket/prod", "--endpoint=http://old.test", "--access-key=a", "--secret-key-stdin")
    done = cluster.swarm("m1", *target, *s3, data="hidden", check=False)
    assert "network is unreachable" in done.stderr
    cluster.swarm("m1", *target, *sftp)
    cluster.swarm("m1", "volume", "backup", "data")
    run_in_task(cluster, "store", "echo mistake >/data/note")
    cluster.swarm("m1", "volume", "restore", "data")
    assert run_in_task(cluster, "store", "cat /data/note") == "first"


def test_replicated_volume_moves(cluster):
    """Its data is sent to the standby."""
    cluster.swarm("m1", "volume", "create", "--driver=replicated", *OPTIONS, "db")
    create_service(cluster, "db", "--mount=source=db,target=/data")
    run_in_task(cluster, "db", "echo kept >/data/note")
    _, standby = wait_for_copies(cluster, "db")
    cluster.swarm("m1", "volume", "migrate", "db", standby)
    assert wait_for_copies(cluster, "db")[0] == standby
    assert run_in_task(cluster, "db", "cat /data/note") == "kept"


def test_traffic_is_encrypted_and_changes_over(cluster, tmp_path):
    """Inside the tunnels it is IPv6 too."""
    traffic = Traffic(cluster, IMAGE, tmp_path, ADDRESSES["m1"])
    with traffic.record(is_readable=False), traffic.connect() as await_progress:
        await_progress()
    traffic.change_over()


def test_doctor_finds_no_failure_and_names_the_limit(cluster):
    """It also probes the overlay networks."""
    output = cluster.swarm("m1", "doctor", "--format=json", check=False).stdout
    checks = [json.loads(line) for line in output.splitlines()]
    assert [check for check in checks if check["Grade"] == "failure"] == []
    assert [check["Grade"] for check in checks if "only IPv6" in check["What"]] == ["advice"]


def test_mixed_families(cluster):
    """A node with both families can join by either, but its data path has to use IPv6."""
    for name in ("m1", "w2"):
        host = cluster.host(name)
        host.exec("ip", "addr", "add", f"{host.address}/24", "dev", "eth0")
    worker, manager = (read_join_command(cluster, role) for role in ("worker", "manager"))
    spare, by_ipv4 = cluster.host("w2"), cluster.host("m1").address

    def join_in_vain(*command):
        error = cluster.swarm("w2", *command, check=False).stderr
        assert cluster.state("w2") == "inactive"
        assert cluster.nodes("m1").keys() == ADDRESSES.keys()
        return error

    assert "--data-path-addr and an IPv6" in join_in_vain(
        *worker, "--data-path-addr", spare.address
    )
    assert "--advertise-addr and an IPv6" in join_in_vain(*manager[:-1], by_ipv4)

    cluster.swarm("w2", *worker[:-1], by_ipv4)
    create_service(cluster, "dual", "--publish=8070:80", "--constraint=node.hostname==w1")
    assert fetch(cluster, f"http://{spare.address}:8070/") == PAGE
    cluster.swarm("w2", "leave")
    cluster.swarm("m1", "node", "rm", "--force", "w2")

    spare.exec("sh", "-c", "echo 1 >/proc/sys/net/ipv6/conf/eth0/disable_ipv6")
    assert "IPv4 or IPv6" in join_in_vain(*worker)
    assert "IPv4 or IPv6" in join_in_vain(*worker[:-1], by_ipv4)
