"""`swarm adopt` against a real Docker Swarm, that of Debian's docker.io."""

import shlex
import subprocess

import pytest

from tests.support import debian

STACK = """
version: "3.8"
services:
  web:
    image: bb:1
    command: [sleep, "10000"]
    init: true
    ports: ["8080:80", "81"]
    networks: {front: {aliases: [www]}}
    configs: [{source: page, target: /page}]
    volumes: ["data:/data"]
    deploy:
      replicas: 2
      placement: {constraints: [node.labels.zone==a]}
  vault:
    image: bb:1
    command: [sleep, "10000"]
    init: true
    networks: [front]
    secrets: [password]
networks:
  front: {attachable: true, ipam: {config: [{subnet: 10.88.0.0/24}]}}
volumes: {data: {}}
configs: {page: {external: true}}
secrets: {password: {external: true}}
"""
SERVICE = "service create -d --no-resolve-image --replicas 0 --name"
UNUSUAL = (
    (
        "network create -d overlay --opt encrypted --internal --subnet 10.89.0.0/24 "
        "--ip-range 10.89.0.128/25 --aux-address router=10.89.0.9 sealed"
    ),
    "network create -d overlay --opt secure odd",
    f"{SERVICE} on_odd --network odd bb:1",
    f"{SERVICE} cloud --log-driver awslogs bb:1",
    f"{SERVICE} bridged --network bridge bb:1",
    f"{SERVICE} direct --endpoint-mode dnsrr -p mode=host,target=53,protocol=udp bb:1",
    (
        f"{SERVICE} rich --network sealed -p 9000-9002:9000-9002 -p 9000:9000/udp "
        "--ulimit nofile=99:999 --sysctl net.core.somaxconn=9 --limit-pids 9 --limit-memory 64m "
        "--health-cmd true --host a:192.0.2.1 --dns 192.0.2.2 --hostname {{.Node.Hostname}} "
        "--placement-pref spread=node.labels.zone --generic-resource gpu=1 -l swarm.cronjob=1 "
        "--log-driver json-file --log-opt max-size=1m --log-opt tag={{.Name}} "
        "--log-opt compress=true --log-opt max-file=2 --mount type=tmpfs,dst=/t,tmpfs-size=1m "
        "--mount type=bind,src=/var/run/docker.sock,dst=/s,consistency=cached bb:1"
    ),
    f"{SERVICE} once --replicas 1 --restart-condition none bb:1",
)
# The engine takes the host name of the lab's manager, as if that machine had moved.
ENGINE = """
hostname m1
mkdir -p /run/docker && mount -t tmpfs tmpfs /run/docker
exec dockerd --data-root "$1/data" --exec-root /run/docker --pidfile "$1/pid" --cgroup-parent "$2" \
  --host "unix://$1/sock" --storage-driver vfs --bridge none --iptables=false
"""


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs):
    """A swarm of one manager, and a host for Docker."""
    cluster = make_cluster("ado", 1, 1, is_formed=False)
    cluster.lab.kill_daemon("w1", "TERM")
    cluster.init("m1")
    cluster.docker("m1", "import", str(rootfs), "bb:1")
    return cluster


@pytest.fixture(scope="module")
def source(cluster, eventually, tmp_path_factory):
    """The address of a Docker Swarm with a stack, a job and a service on the host's network."""
    folder, host = tmp_path_factory.mktemp("d"), cluster.host("w1")
    address = f"unix://{folder}/sock"

    def docker(*arguments, data="", check=True):
        command = ["docker", "-H", address, *arguments]
        done = subprocess.run(
            command, input=data, text=True, capture_output=True, timeout=120, check=False
        )
        assert not (check and done.returncode), done.stderr
        return done

    command = host.enter(["sh", "-c", ENGINE, "engine", str(folder), host.cgroup_parent])
    with subprocess.Popen(command, env={"PATH": debian.engine_path(folder)}):
        try:
            eventually(lambda: docker("version", check=False).returncode == 0)
            docker("swarm", "init", "--advertise-addr", host.address)
            docker("node", "update", "--availability", "pause", "--label-add", "zone=a", "m1")
            docker("config", "create", "page", "-", data="hello")
            docker("secret", "create", "password", "-", data="sesame")
            docker("stack", "deploy", "--resolve-image", "never", "-c", "-", "shop", data=STACK)
            create = ("service", "create", "-d", "--no-resolve-image", "--name")
            pinned = "node.id==" + docker("node", "ls", "-q").stdout.strip()
            docker(
                *create, "agent", "--network=host", "--constraint", pinned, "bb:1", "sleep", "999"
            )
            docker(*create, "migrate", "--mode", "replicated-job", "bb:1", "true")
            yield address
        finally:
            cluster.lab.kill("w1")


def running(cluster):
    """Return how many tasks each service has running."""
    services = cluster.api("m1", "GET", "/services?status=true")
    return {one["Spec"]["Name"]: one["ServiceStatus"]["RunningTasks"] for one in services}


def test_the_plan_comes_first(cluster, source):
    """Without a yes nothing is made."""
    done = cluster.swarm("m1", "adopt", "--from", source, data="n\n", check=False)
    plan = " ".join(done.stdout.split())
    assert "make service shop_web the data in shop_data is not copied" in plan, done.stderr
    assert "cannot service shop_vault it depends on the secret password" in plan
    assert "cannot service migrate the job would run again" in plan
    assert (done.returncode, running(cluster)) == (1, {})


def test_a_second_run_makes_what_the_first_could_not(cluster, source, eventually, tmp_path):
    """In the end the stack runs, with its names, addresses, ports and files."""
    done = cluster.swarm("m1", "adopt", "--from", source, "--yes", check=False)
    assert done.stderr.startswith("3 of 8 objects were not migrated")
    (tmp_path / "password").write_text("sesame")
    cluster.swarm("m1", "adopt", "--from", source, "--yes", "--jobs", "--secrets", tmp_path)
    eventually(
        lambda: running(cluster) == {"shop_web": 2, "shop_vault": 1, "agent": 1, "migrate": 0}
    )
    assert cluster.swarm("m1", "exec", "shop_web", "cat", "/page").stdout == "hello"
    script = "cat /run/secrets/password; nslookup -type=a www"
    seen = cluster.swarm("m1", "exec", "shop_vault", "--", "sh", "-c", script).stdout
    assert seen.startswith("sesame")
    assert "10.88.0." in seen
    ports = cluster.api("m1", "GET", "/services/shop_web")["Endpoint"]["Ports"]
    assert {one["PublishedPort"] for one in ports} == {8080, 30000}
    assert cluster.swarm("m1", "stack", "ls").stdout.split()[-2:] == ["shop", "2"]


def test_the_plan_says_what_would_be_refused(cluster, source):
    """All that it promises is made, also of less usual specs."""
    for line in UNUSUAL:
        subprocess.run(["docker", "-H", source, *shlex.split(line)], check=True, timeout=120)
    done = cluster.swarm("m1", "adopt", "--from", source, "--yes", check=False)
    left = {line.split()[2] for line in done.stdout.splitlines() if line.startswith("cannot")}
    assert left == {"odd", "on_odd", "cloud", "once"}, done.stdout
    assert running(cluster).keys() >= {"bridged", "direct", "rich"}, done.stderr
