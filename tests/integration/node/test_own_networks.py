"""Networks that users create for single containers, and a project of docker-compose on them."""

import contextlib
import os
import subprocess
import time
from pathlib import Path

import docker
import pytest

from lab.host import HOST_ADDRESS
from tests.support import needs

pytestmark = pytest.mark.long

PROJECT = """
services:
  web:
    image: bb:1
    command: httpd -f -p 80 -h /www
    ports: ["8080:80"]
    networks: [front, back]
    volumes: ["data:/www"]
    depends_on: {db: {condition: service_healthy}}
  db:
    image: bb:1
    command: sh -c 'touch /ready; exec sleep 1000'
    healthcheck: {test: ["CMD", "test", "-e", "/ready"], interval: 200ms}
    networks: [back]
networks: {front: {}, back: {internal: true}}
volumes: {data: {}}
"""


@pytest.fixture
def idle_node(shared_idle_node):
    """All tests of this file share one node."""
    return shared_idle_node


def test_names_lead_to_containers_of_the_same_network(idle_node):
    """With aliases and chosen addresses; other networks are out of reach."""
    idle_node.docker("network", "create", "front")
    idle_node.docker("network", "create", "--internal", "--subnet", "10.9.0.0/24", "back")
    web = ("--network", "front", "--network-alias", "www", "-p", "8080:80")
    idle_node.docker(
        *("run", "-d", "--name", "web", *web, "bb:1", "httpd", "-f", "-p", "80", "-h", "/etc")
    )
    database = ("--network", "back", "--ip", "10.9.0.77")
    idle_node.docker("run", "-d", "--name", "db", *database, "bb:1", "sleep", "1000")
    ping = ("ping", "-c", "1", "-W", "1")
    for name in ("web", "www"):
        idle_node.docker("run", "--rm", "--network", "front", "bb:1", *ping, name)
    done = idle_node.docker(
        "run", "--rm", "--network", "front", "bb:1", *ping, "10.9.0.77", check=False
    )
    assert done.returncode == 1

    idle_node.docker("run", "-d", "--name", "old", "bb:1", "sleep", "1000")
    for link in (("--link", "old:db"), ("--network", "front", "--link", "web:db")):
        assert "db" in idle_node.docker("run", "--rm", *link, "bb:1", *ping, "db").stdout
    idle_node.docker("rm", "-f", "old")

    idle_node.docker("network", "connect", "back", "web")
    assert "(10.9.0.77)" in idle_node.docker("exec", "web", *ping, "db").stdout
    idle_node.docker("exec", "db", *ping, "web")
    done = idle_node.docker("network", "rm", "back", check=False)
    assert "has active endpoints" in done.stderr
    idle_node.docker("network", "disconnect", "back", "web")
    done = idle_node.docker("exec", "web", *ping, "db", check=False)
    assert "bad address" in done.stderr

    idle_node.host.kill_daemon()
    idle_node.start_daemon()
    idle_node.docker("run", "--rm", "--network", "front", "bb:1", *ping, "web")
    ask = ("sh", "-c", 'printf "GET /hostname HTTP/1.0\\r\\n\\r\\n" | nc 127.0.0.1 8080')
    said = idle_node.docker("run", "--rm", "--network", "host", "bb:1", *ask).stdout
    assert "200 OK" in said
    idle_node.docker("rm", "-f", "web", "db")
    for kind in ("network", "container", "system"):
        kept = idle_node.docker(kind, "prune", "-f", "--filter", "until=1h").stdout
        assert "back" not in kept
    pruned = idle_node.docker("network", "prune", "-f", "--filter", "until=0s").stdout
    assert {"front", "back"} <= set(pruned.split())


def test_links_are_names_for_one_container(idle_node):
    """By DNS on a network with names, through restarts; by variables on the network `bridge`."""
    sleep = ("bb:1", "sleep", "1000")
    idle_node.docker("network", "create", "front")
    idle_node.docker("run", "-d", "--name", "db", "--network", "front", *sleep)
    idle_node.docker("run", "-d", "--name", "web", "--network", "front", "--link", "db:x", *sleep)
    links = {"front": idle_node.api.api.create_endpoint_config(links={"next": "y"})}
    idle_node.api.containers.run(
        "bb:1", "sleep 1000", detach=True, name="late", network="front", networking_config=links
    )

    def asked(name, alias="x"):
        done = idle_node.docker("exec", name, "nslookup", alias, check=False)
        return done.returncode == 0

    assert not asked("late", "y")
    idle_node.docker("run", "-d", "--name", "next", "--network", "front", *sleep)
    assert asked("late", "y")
    assert [asked(name) for name in ("web", "late")] == [True, False]
    idle_node.host.kill_daemon()
    idle_node.start_daemon()
    idle_node.docker("rename", "db", "db2")
    idle_node.docker("restart", "-t", "0", "db2")
    idle_node.docker("network", "disconnect", "front", "late")
    idle_node.docker("network", "connect", "--link", "db2:x", "front", "late")
    assert [asked(name) for name in ("web", "late")] == [True, True]

    idle_node.docker("run", "-d", "--name", "old", "--expose", "80", "-e", "A=1", *sleep)
    idle_node.docker("run", "-d", "--name", "new", "--link", "old:db", "-e", "DB_ENV_A=2", *sleep)
    address = idle_node.api.containers.get("old").attrs["NetworkSettings"]["Networks"]["bridge"]
    for command in (("exec", "new", "env"), ("run", "--rm", "--link", "old:db", "bb:1", "env")):
        said = idle_node.docker(*command).stdout.splitlines()
        assert f"DB_PORT=tcp://{address['IPAddress']}:80" in said
        assert ("DB_ENV_A=2" if "new" in command else "DB_ENV_A=1") in said
    idle_node.docker("exec", "new", "grep", "-w", "db", "/etc/hosts")
    idle_node.docker("rm", "--link", "new/db")
    assert idle_node.docker("exec", "new", "grep", "-w", "db", "/etc/hosts", check=False).returncode
    for link in ("new/db", "nobody/db", "new"):
        assert idle_node.docker("rm", "--link", link, check=False).returncode == 1
    assert {"old", "new"} <= {one.name for one in idle_node.api.containers.list()}


def test_names_of_networks_are_free(idle_node):
    """As in Docker, whose users have spaces in them, or dots."""
    for name in ("my front 1", "shop.example"):
        idle_node.docker("network", "create", name)
        idle_node.docker("run", "-d", "--name", "web", "--network", name, "bb:1", "sleep", "1000")
        ping = ("ping", "-c", "1", "-W", "1", "web")
        idle_node.docker("run", "--rm", "--network", name, "bb:1", *ping)
        idle_node.docker("rm", "-f", "web")
        assert idle_node.api.api.inspect_network(name, scope="local")["Name"] == name
        for scope in ("global", "swarm"):
            with pytest.raises(docker.errors.NotFound):
                idle_node.api.api.inspect_network(name, scope=scope)
        idle_node.docker("network", "rm", name)


def test_networks_that_cannot_be(idle_node):
    """Names and subnets that are taken, and those of others."""
    idle_node.docker("network", "create", "--subnet", "10.9.0.0/24", "one")
    for arguments, text in (
        (("one",), "network with name one already exists"),
        (("--subnet", "10.9.0.0/25", "two"), "overlaps"),
        (("--subnet", "10.9.1.1/24", "two"), "10.9.1.1/24"),
        (("bridge",), "predefined"),
        (("-d", "overlay", "two"), "not a swarm manager"),
    ):
        done = idle_node.docker("network", "create", *arguments, check=False)
        assert text in done.stderr, arguments
    done = idle_node.docker("run", "--rm", "--network", "two", "bb:1", "true", check=False)
    assert "network two not found" in done.stderr


def test_networks_have_events(idle_node):
    """Programs that write the configuration of a proxy follow them."""
    since = time.time()
    idle_node.docker("network", "create", "front")
    idle_node.docker("run", "-d", "--name", "web", "bb:1", "sleep", "1000")
    idle_node.docker("network", "connect", "front", "web")
    idle_node.docker("network", "disconnect", "front", "web")
    idle_node.docker("rm", "-f", "web")
    idle_node.docker("network", "rm", "front")
    span = {"since": since, "until": time.time() + 1}
    found = idle_node.api.events(**span, decode=True, filters={"type": "network"})
    with contextlib.closing(found) as events:
        said = [(one["Action"], one["Actor"]["Attributes"]["name"]) for one in events]
    assert said == [
        ("create", "front"),
        ("connect", "bridge"),
        ("connect", "front"),
        ("disconnect", "front"),
        ("disconnect", "bridge"),
        ("destroy", "front"),
    ]


def test_networks_take_settings_from_another(idle_node):
    """They are stored under a name, which no container can join and which stays while in use."""
    settings = ("--subnet", "10.9.0.0/24", "--gateway", "10.9.0.9", "--label", "team=a")
    idle_node.docker("network", "create", "--config-only", *settings, "settings")
    for arguments, text in (
        (("--config-only", "--internal", "x"), "network specific fields"),
        (("--config-only", "--config-from", "settings", "x"), "cannot depend on another"),
        (("--config-only", "--scope", "swarm", "x"), "omit --scope"),
        (("--config-only", "--subnet", "10.9.0.1/24", "x"), "host bits"),
        (("--config-from", "settings", "--subnet", "10.8.0.0/24", "x"), "not supported"),
        (("--config-from", "bridge", "x"), "does not exist"),
        (("--config-from", "settings", "--scope", "swarm", "x"), "not supported"),
    ):
        done = idle_node.docker("network", "create", *arguments, check=False)
        assert text in done.stderr, arguments
    done = idle_node.docker("run", "--rm", "--network", "settings", "bb:1", "true", check=False)
    assert "configuration-only network" in done.stderr

    idle_node.docker("network", "create", "--config-from", "settings", "front")
    idle_node.host.kill_daemon()
    idle_node.start_daemon()
    front, kept = (idle_node.api.networks.get(name).attrs for name in ("front", "settings"))
    assert (front["ConfigFrom"], front["ConfigOnly"]) == ({"Network": "settings"}, False)
    assert (kept["ConfigOnly"], kept["Driver"], kept["Scope"]) == (True, "null", "local")
    assert front["IPAM"]["Config"] == kept["IPAM"]["Config"]
    assert front["Labels"] == {"team": "a"}
    route = idle_node.docker("run", "--rm", "--network", "front", "bb:1", "ip", "route").stdout
    assert "10.9.0.0/24" in route

    done = idle_node.docker("network", "rm", "settings", check=False)
    assert "is in use by network front" in done.stderr
    idle_node.docker("network", "prune", "-f")
    assert [one.name for one in idle_node.api.networks.list(names=["front"])] == []
    idle_node.docker("network", "rm", "settings")


@pytest.mark.capability("Docker Compose")
def test_docker_compose_has_its_project(idle_node):
    """Up, scaled and down again, with networks, a volume and a health check."""
    compose = needs.program("docker-compose")
    directory = Path(idle_node.host.root) / "app"
    directory.mkdir()
    (directory / "compose.yml").write_text(PROJECT)

    def run(*arguments):
        done = subprocess.run(
            [compose, *arguments],
            cwd=directory,
            env={
                "DOCKER_HOST": f"unix://{idle_node.host.socket}",
                "HOME": str(directory),
                "PATH": os.environ["PATH"],  # Compose 1 runs `docker` for `exec`.
            },
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    run("up", "-d", "--scale", "db=2")
    assert len(run("ps", "-q").split()) == 3
    run("exec", "-T", "web", "ping", "-c", "1", "db")
    run("down", "-v", "-t", "1")
    assert idle_node.docker("ps", "-aq").stdout == ""
    assert idle_node.docker("volume", "ls", "-q").stdout == ""
    assert len(idle_node.api.networks.list()) == 3


@pytest.mark.parametrize("is_running", [True, False])
def test_files_go_in_and_out(idle_node, tmp_path, is_running):
    """Of running containers and others; links lead where they do in the container."""
    command = "ln -s /etc /link; mkdir /d; echo a > /d/a; ln /d/a /d/b; exec sleep 1000"
    idle_node.docker("run", "-d", "--name", "one", "bb:1", "sh", "-c", command)
    idle_node.docker("exec", "one", "sh", "-c", "until [ -e /d/b ]; do sleep 0.1; done")
    if not is_running:
        idle_node.docker("stop", "-t", "0", "one")
    idle_node.docker("cp", "one:/d", str(tmp_path))
    assert (tmp_path / "d/a").samefile(tmp_path / "d/b")
    (tmp_path / "new").write_text("new")
    idle_node.docker("cp", str(tmp_path / "new"), "one:/link/new")
    idle_node.docker("cp", str(tmp_path / "d"), "one:/copy")
    idle_node.docker("cp", "one:/etc/new", str(tmp_path / "back"))
    assert (tmp_path / "back").read_text() == "new"
    assert not Path("/etc/new").exists()
    done = idle_node.docker("cp", "one:/nosuch", str(tmp_path), check=False)
    assert "Could not find the file /nosuch" in done.stderr
    changes = idle_node.docker("diff", "one").stdout.splitlines()
    assert {"C /etc", "A /etc/new", "A /copy/a", "A /link"} <= set(changes)
    idle_node.docker("commit", "-c", "CMD cat /etc/new", "one", "made:1")
    assert idle_node.docker("run", "--rm", "made:1").stdout == "new"
    made, parent = (idle_node.api.images.get(name) for name in ("made:1", "bb:1"))
    assert made.attrs["Parent"] == parent.id
    assert [one["Id"] for one in made.history()] == [made.id, parent.id]


def test_networks_with_ipv6(idle_node):
    """Of the user's choice or the node's; names lead to both addresses."""
    idle_node.docker("network", "create", "--ipv6", "--subnet", "2001:db8:9::/64", "six")
    idle_node.docker("network", "create", "--ipv6", "any")
    place = ("--network", "six", "--ip6", "2001:db8:9::77")
    idle_node.docker("run", "-d", "--name", "web", *place, "bb:1", "sleep", "1000")
    ping = ("ping", "-6", "-c", "1", "-W", "2", "web")
    said = idle_node.docker("run", "--rm", "--network", "six", "bb:1", *ping).stdout
    assert "(2001:db8:9::77)" in said
    idle_node.docker("network", "connect", "any", "web")
    found = idle_node.api.containers.get("web").attrs["NetworkSettings"]["Networks"]
    assert found["six"]["GlobalIPv6Address"] == "2001:db8:9::77"
    assert found["any"]["GlobalIPv6Address"].startswith("fd")
    assert "(fd" in idle_node.docker("run", "--rm", "--network", "any", "bb:1", *ping).stdout


def test_a_container_that_lost_its_networks_gets_them_again(idle_node, eventually):
    """As after a daemon that was killed while the container changed from one to another."""
    idle_node.docker("network", "create", "front")
    for name, options in (("db", ("--network", "front")), ("web", ())):
        idle_node.docker("run", "-d", "--name", name, *options, "bb:1", "sleep", "1000")
    idle_node.host.kill_daemon()
    for line in idle_node.host.exec("ip", "-br", "link").stdout.splitlines():
        if line.startswith(("sw", "veth")):
            idle_node.host.exec("ip", "link", "delete", line.partition("@")[0])
    idle_node.start_daemon()
    ping = ("ping", "-c", "1", "-W", "1")
    for container in ("db", "web"):
        command = ("exec", container, *ping, HOST_ADDRESS)
        eventually(
            lambda command=command: idle_node.docker(*command, check=False).returncode == 0,
            what="it reaches the node",
        )
    idle_node.docker("run", "--rm", "--network", "front", "bb:1", *ping, "db")


def test_a_running_container_changes_its_networks(idle_node):
    """From `bridge` to others and back; names, the way out and published ports follow."""
    idle_node.docker("network", "create", "front")
    idle_node.docker("run", "-d", "--network", "front", "--name", "db", "bb:1", "sleep", "1000")
    web = ("bb:1", "httpd", "-f", "-p", "80", "-h", "/etc")
    idle_node.docker("run", "-d", "--name", "web", "-p", "8080:80", *web)
    idle_node.docker("run", "-d", "--name", "plain", "bb:1", "sleep", "1000")
    ping, outside = ("ping", "-c", "1", "-W", "1"), HOST_ADDRESS
    ask = ("sh", "-c", 'printf "GET /hostname HTTP/1.0\\r\\n\\r\\n" | nc 127.0.0.1 8080')

    def networks():
        return set(idle_node.api.containers.get("web").attrs["NetworkSettings"]["Networks"])

    def reaches(*names):
        found = [idle_node.docker("exec", "web", *ping, name, check=False) for name in names]
        return [one.returncode == 0 for one in found]

    def is_published():
        said = idle_node.docker("run", "--rm", "--network", "host", "bb:1", *ask, check=False)
        return "200 OK" in said.stdout

    found = idle_node.api.containers.get("plain").attrs["NetworkSettings"]
    plain = found["Networks"]["bridge"]["IPAddress"]
    assert reaches("db", plain, outside) == [False, True, True]

    idle_node.docker("network", "connect", "--alias", "www", "front", "web")
    assert networks() == {"bridge", "front"}
    assert reaches("db", plain, outside) == [True, True, True]
    idle_node.docker("exec", "db", *ping, "www")
    assert is_published()

    idle_node.host.kill_daemon()
    idle_node.start_daemon()
    assert reaches("db", plain, outside) == [True, True, True]
    assert is_published()

    idle_node.docker("network", "disconnect", "bridge", "web")
    assert networks() == {"front"}
    assert reaches("db", plain, outside) == [True, False, True]
    assert is_published()

    idle_node.docker("network", "disconnect", "front", "web")
    assert networks() == {"none"}
    assert reaches("db", plain, outside) == [False, False, False]
    assert not is_published()

    idle_node.docker("network", "connect", "bridge", "web")
    assert reaches("db", plain, outside) == [False, True, True]
    assert is_published()
    idle_node.docker("restart", "-t", "0", "web")
    assert networks() == {"bridge"}
    assert is_published()


def test_what_leads_to_a_container_follows_it(idle_node):
    """Names after a renaming, links after a restart, and ports after a change of networks."""
    idle_node.docker("network", "create", "front")
    short = idle_node.api.networks.get("front").id[:12]
    sleep = ("bb:1", "sleep", "1000")
    idle_node.docker("run", "-d", "--name", "db", "--network", short, *sleep)
    linked = ("--network", "front", "--link", "db:data")
    idle_node.docker("run", "-d", "--name", "web", *linked, *sleep)
    ping = ("ping", "-c", "1", "-W", "1")

    def address(name):
        found = idle_node.api.containers.get(name).attrs["NetworkSettings"]["Networks"]
        return found["front"]["IPAddress"]

    idle_node.docker("stop", "-t", "0", "db")
    idle_node.docker("run", "-d", "--name", "other", "--network", "front", *sleep)
    idle_node.docker("start", "db")
    assert f"({address('db')})" in idle_node.docker("exec", "web", *ping, "data").stdout

    idle_node.docker("rename", "db", "db2")
    assert f"({address('db2')})" in idle_node.docker("exec", "other", *ping, "db2").stdout
    assert idle_node.docker("exec", "other", *ping, "db", check=False).returncode == 1
    idle_node.docker("restart", "-t", "0", "web")
    idle_node.docker("exec", "web", *ping, "data")

    ports = ("-p", "80", "-p", "127.0.0.1::80", "-p", "9000-9009:81")
    idle_node.docker("run", "-d", "--name", "first", "-p", "9000:1", *sleep)
    idle_node.docker("run", "-d", "--name", "many", *ports, *sleep)
    before = idle_node.docker("port", "many").stdout
    assert len(before.splitlines()) == 5  # Two of them answer by IPv6, too.
    idle_node.docker("rm", "-f", "first")
    idle_node.docker("network", "connect", "front", "many")
    assert idle_node.docker("port", "many").stdout == before
    with pytest.raises(docker.errors.APIError, match="not valid"):
        idle_node.api.api.connect_container_to_network("many", "front", driver_opt={"a": 5})
    idle_node.docker("network", "disconnect", "front", "db2")
    idle_node.docker("network", "disconnect", "front", "many")
    idle_node.docker("network", "disconnect", "bridge", "many")
    assert idle_node.docker("port", "many").stdout == ""
