"""A rolling upgrade from the last release, with all features in use. The tests build on each other.

While daemons restart, no task does, no request fails, and no acknowledged write is lost.
"""

import contextlib
import subprocess

import pytest

from lab.image import make_rootfs_tar
from proto.levels import PREVIOUS_LEVEL
from tests.integration.backups.conftest import list_running, set_directory_target, wait_for
from tests.integration.backups.test_drills import drill
from tests.integration.cluster.conftest import _eventually as eventually
from tests.integration.registry.site import Site as Registry
from tests.integration.registry.site import image_of
from tests.integration.replication.conftest import run_in_task, wait_for_copies
from tests.long.migration.upgrading import (
    PRESENT,
    await_level,
    check_logs,
    install,
    keep_writing,
    return_to_copy,
    start,
    stop,
)
from tests.support.gitcluster import DOCKERFILE, run_git_lab
from tests.support.releases import LAST_RELEASE, extract_release, using
from tests.support.rulenames import list_unprefixed

MANAGERS = ("m1", "m2", "m3")
NODES = (*MANAGERS, "w1")
SHOP = "shop.example.com"
COMPOSE = """
services:
  web:
    build: .
    secrets: [password]
    volumes: ["data:/data"]
    deploy:
      labels: {swarm.route: "shop.example.com:8000"}
      placement: {constraints: [node.hostname!=m1, node.hostname!=m2]}
      update_config: {monitor: 1ms}
secrets:
  password: {environment: PASSWORD}
volumes:
  data: {driver: replicated, driver_opts: {size: 256M, interval: 1s, max-loss: 2m}}
"""
NOTES = """
services:
  app:
    build: .
    volumes: ["./title:/title:ro", "./data:/data"]
    deploy: {placement: {constraints: [node.hostname==m2]}, update_config: {monitor: 1ms}}
"""
STREAM = r"#!/bin/sh\necho Content-Type: text/plain; echo; while echo tick; do sleep 0.2; done\n"
SERVE = f"printf '{STREAM}' >/www/cgi-bin/s; chmod +x /www/cgi-bin/s; exec httpd -f -p 80 -h /www"
SERVER = ("bb:1", "sh", "-c", SERVE)
CURL = ("curl", "--silent", "--show-error", "--noproxy", "*")


class Site:
    """A stack from git on a replicated volume, a project, backups, users, and web servers."""

    def __init__(self, cluster, folder, rootfs):
        self.cluster, self.folder, self.release = cluster, folder, folder / "release"
        self.rows = []
        self._registry = Registry(cluster)
        self._robot = self._registry.account("robot", "restricted-control")
        self._stranger = self._registry.account("stranger")
        self._pushed = self._registry.alice.push("ops/app", image_of(rootfs.read_bytes()), "1")
        self.swarm("access", "update", "--schedule-on-managers")
        self.swarm("update", "--snapshot-interval=50")
        set_directory_target(cluster, folder)
        self._create_servers(rootfs)
        self._write_project()
        self._repository = cluster.create_repository("shop", "opensesame")
        self._repository.commit({"compose.yml": COMPOSE, "Dockerfile": DOCKERFILE, "page": ""})
        cluster.stack("env", "set", "shop", "PASSWORD", "--secret", data="hidden")
        source = ("--git", self._repository.url, "--interval=5s", "--token-stdin")
        cluster.stack("follow", "shop", *source, data="opensesame")
        self.copies = wait_for_copies(cluster, "shop_data")
        self.work()
        self.first_backup = self.swarm("volume", "backups", "-q", "shop_data").split()[0]
        self._certificate = self._read_certificate()

    def swarm(self, *arguments):
        """Run a command on m1."""
        return self.cluster.swarm("m1", *arguments).stdout

    def create(self, name, node, *options):
        """Create a web server on a node, and wait until it runs."""
        self.swarm(
            *("service", "create", "--no-resolve-image", "--name", name, "--network=back"),
            *("--stop-signal=KILL", "--update-monitor=1s", f"--constraint=node.hostname=={node}"),
            *(*options, *SERVER),
        )

    def _create_servers(self, rootfs):
        for node in ("m1", "w1"):
            self.cluster.docker(node, "import", str(rootfs), "bb:1")
        self.swarm("network", "create", "-d", "overlay", "back")
        # nftables lists a set of two ports in another form than one port.
        self.create("web", "w1", "--publish=8080:80", "--publish=8070:80", "--route=web.test:80")
        self.create("client", "m1")
        (self._client,) = self.cluster.host("m1").run.glob("netns/" + "[0-9a-f]" * 64)
        self.cluster.docker("w1", "network", "create", "own")
        self.cluster.docker("w1", "run", "-d", "--network=own", "-p", "9070-9090:70-90", *SERVER)
        self.cluster.wait_for("https://web.test/")

    def _write_project(self):
        (project := self.folder / "notes").joinpath("data").mkdir(parents=True)
        files = {"compose.yaml": NOTES, "Dockerfile": DOCKERFILE, "page": ""}
        for name, text in (files | {"data/rows": "laptop\n"}).items():
            (project / name).write_text(text)
        make_rootfs_tar(project / "rootfs.tar")

    def _read_certificate(self):
        options = ("-o/dev/null", "-w%{certs}\n%{http_code}")
        chain = self.cluster.get("w1", "https://web.test/", *options)[1]
        assert "BEGIN CERTIFICATE" in chain
        return chain

    def check_data(self):
        """The shop has its secret, and all rows."""
        script = "cat /run/secrets/password; echo; cat /data/rows"
        assert run_in_task(self.cluster, "shop_web", script).split() == ["hidden", *self.rows]

    def work(self):
        """Deploy a commit and an edit of the project, add a row to both, and back up."""
        cluster, text = self.cluster, f"page{len(self.rows)}"
        commit = self._repository.commit({"page": text})
        assert cluster.await_commit("shop", commit)["State"] == "deployed"
        cluster.await_page(SHOP, text)
        cluster.wait_for(f"https://{SHOP}/", NODES)
        (self.folder / "notes/title").write_text(text)
        self.swarm("up", "--quiet", "-c", str(self.folder / "notes/compose.yaml"))
        script = f"cat /title; echo; cat /data/rows; echo {text} >>/data/rows"
        assert run_in_task(cluster, "notes_app", script).split() == [text, "laptop", *self.rows]
        run_in_task(cluster, "shop_web", f"echo {text} >>/data/rows")
        self.rows.append(text)
        self.check_data()
        self.swarm("backup-target", "run")

    def check_access(self):
        """Passwords, tokens and grants hold on each manager, and the route has its certificate."""
        registry = self._registry
        for manager in MANAGERS:
            for client in (registry.alice.at(manager), self._robot.at(manager)):
                eventually(lambda client=client: client.has("ops/app", self._pushed))
            for client in (self._stranger, registry.anonymous, registry.client("alice", "wrong")):
                assert not client.at(manager).has("ops/app", self._pushed)
        assert self._read_certificate() == self._certificate

    def find_vip(self, service):
        """Return a service's VIP on the network `back`."""
        addresses = self.cluster.api("m1", "GET", f"/services/{service}")["Endpoint"]["VirtualIPs"]
        back = self.cluster.api("m1", "GET", "/networks/back")["Id"]
        return next(row["Addr"].partition("/")[0] for row in addresses if row["NetworkID"] == back)

    def _list_clients(self):
        """Return curl's command for each way to a server: one long connection, and new ones."""
        cluster = self.cluster
        outside = cluster.lab.switch().enter(list(CURL))
        inside = cluster.host("m1").enter(["nsenter", f"--net={self._client}", *CURL])
        manager, worker = (cluster.host(node).address for node in ("m1", "w1"))
        ca = ("--cacert", str(cluster.lab.data / "proxy-ca.pem"), "--connect-to", f"::{manager}:")
        proxy = [*outside, *ca, "--http1.1", "-HConnection: close"]
        many = ("--fail", "--fail-early", "--max-time", "10", "--rate", "10/s")
        clients = {"shop": [*proxy, *many, f"https://{SHOP}/?[1-10000]"]}
        for way, (curl, url) in {
            "port": (outside, f"http://{worker}:8080"),
            "mesh": (outside, f"http://{manager}:8080"),
            "range": (outside, f"http://{worker}:9080"),
            "vip": (inside, f"http://{self.find_vip('web')}"),
            "route": (proxy, "https://web.test"),
        }.items():
            clients[f"{way}-long"] = [*curl, "--max-time", "900", f"{url}/cgi-bin/s"]
            clients[f"{way}-new"] = [*curl, *many, f"{url}/?[1-10000]"]
        return clients

    @contextlib.contextmanager
    def keep_requesting(self):
        """Run the clients, each of which ends at its first failure."""
        clients = {}

        def check_traffic():
            sizes = {path: path.stat().st_size for path in clients}

            def has_grown():
                for path, client in clients.items():
                    assert client.poll() is None, f"{path.name}: {path.read_text()[-200:]}"
                return all(path.stat().st_size > size for path, size in sizes.items())

            eventually(has_grown)

        with contextlib.ExitStack() as stack:
            for name, command in self._list_clients().items():
                output = stack.enter_context((path := self.folder / name).open("w"))
                client = subprocess.Popen([*command, "--no-buffer"], stdout=output, stderr=output)
                clients[path] = client
                stack.callback(client.wait)
                stack.callback(client.kill)
            check_traffic()
            yield
            check_traffic()

    def install(self, **versions):
        """Restart some daemons under load, each with its code; then use all features."""
        cluster, tasks = self.cluster, self.cluster.pids("m1")
        with self.keep_requesting(), keep_writing(cluster, MANAGERS):
            for node, code in versions.items():
                install(cluster, node, code)
            assert wait_for_copies(cluster, "shop_data") == self.copies
        assert cluster.pids("m1") == tasks
        self.check_access()
        # The client is that of m1.
        is_old = not (cluster.host("m1").state / "feature-level").exists()
        with using(self.release if is_old else PRESENT):
            self.work()
        check_logs(cluster, NODES)

    def list_rules(self, node):
        """Return the JSON of the rules of a node, and of each of its containers."""
        host = self.cluster.host(node)
        paths = host.run.glob("netns/" + "[0-9a-f]" * 64)
        enters = [(), *(("nsenter", f"--net={path}") for path in paths)]
        return [host.exec(*enter, "nft", "-j", "list", "ruleset").stdout for enter in enters]


@pytest.fixture(scope="module")
def site(tmp_path_factory, rootfs):
    """Three managers and a worker of the last release, filled by its own client."""
    folder = tmp_path_factory.mktemp("site")
    with contextlib.ExitStack() as stack:
        with using(extract_release(LAST_RELEASE, folder / "release")):
            made = Site(stack.enter_context(run_git_lab("rolling", 3, 1)), folder, rootfs)
        yield made


def test_upgraded_nodes_work_beside_a_manager_of_the_release(site):
    """That manager restarts last, so an upgraded one leads, and writes only what it reads."""
    assert all(map(list_unprefixed, site.list_rules("w1")))
    site.install(m2=PRESENT, w1=PRESENT, m3=PRESENT, m1=site.release)
    assert not any(map(list_unprefixed, site.list_rules("w1")))
    await_level(site.cluster, PREVIOUS_LEVEL)
    assert "stays at feature level" in site.cluster.swarm("m2", "doctor", check=False).stdout


def test_manager_and_worker_go_back_meanwhile(site):
    """A container that is older than both changes reaches a new service."""
    site.install(m2=site.release, w1=site.release)
    assert '"sw_' not in "".join(site.list_rules("w1"))
    site.create("later", "w1", "--publish=8081:80", "--detach")  # The release gives no verdict.
    site.cluster.wait_for("http://node:8081/")
    fetch = ("exec", "web", "wget", "-qO-", f"http://{site.find_vip('later')}/")
    eventually(lambda: "hello" in site.cluster.swarm("m1", *fetch, check=False).stdout)


def test_level_rises_with_the_last_manager(site):
    """The worker goes on with the release, and so cannot become a manager."""
    site.install(m2=PRESENT, m1=PRESENT)
    await_level(site.cluster)
    refused = site.cluster.swarm("m1", "node", "promote", "w1", check=False)
    assert "upgrade swarmd on it" in refused.stderr


def test_worker_is_upgraded_last(site):
    """Containers of the release find a new service by its name."""
    site.install(w1=PRESENT)
    site.create("last", "w1")
    for service in ("client", "web"):
        fetch = ("exec", service, "sh", "-c", r"printf 'GET / HTTP/1.0\n\n' | nc -w3 last 80")
        eventually(lambda f=fetch: "hello" in site.cluster.swarm("m1", *f, check=False).stdout)
    assert not any(list_unprefixed(rules) for node in NODES for rules in site.list_rules(node))


def test_release_rejects_the_converted_state(site):
    """It changes nothing, so the present code goes on."""
    stop(site.cluster, "m2")
    start(site.cluster, "m2", site.release, connects=False)
    assert "would lose data" in site.cluster.api("m2", "GET", "/info")["Swarm"]["Error"]
    install(site.cluster, "m2")


def test_backups_and_the_standby_of_the_release_work(site):
    """The volume fails over, and then returns to its first backup."""
    cluster = site.cluster
    site.swarm("backup-target", "verify")
    drill(cluster)
    site.swarm("update", "--dispatcher-heartbeat=2s")
    tasks = list_running(cluster, "shop_web")
    cluster.lab.kill(site.copies[0])
    wait_for(lambda: set(list_running(cluster, "shop_web")) - set(tasks), "the fail-over", 180)
    cluster.await_page(SHOP, site.rows[-1])
    site.check_data()
    site.swarm("volume", "restore", "--id", site.first_backup, "shop_data")
    del site.rows[1:]
    site.check_data()
    start(cluster, site.copies[0])


def test_managers_return_to_the_copy_of_their_state(site):
    """These are the steps of the guide. What was created after the conversion is gone."""
    cluster = site.cluster
    stop(cluster, *MANAGERS)
    with using(site.release):
        return_to_copy(cluster, "m1", site.release)
        site.swarm("init", "--force-new-cluster")
        for name in ("m2", "m3"):
            return_to_copy(cluster, name, site.release)
            eventually(lambda n=name: cluster.state(n) == "active" and not cluster.is_manager(n))
            site.swarm("node", "promote", name)
            eventually(lambda name=name: cluster.is_manager(name))
        await_level(cluster, PREVIOUS_LEVEL)
        names = cluster.list_names("service")
    assert ("later" in names, "last" in names) == (True, False)
    cluster.wait_for("https://web.test/", NODES)
