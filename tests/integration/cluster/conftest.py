"""Several daemons on hosts of a lab, reached by their sockets."""

import os
import subprocess
import sys
import threading
import time
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from lab.engine import EngineRefusedError, HostEngine
from lab.image import make_rootfs_tar
from lab.lab import Lab
from tests.integration.cluster.sharedlab import HOSTS, SharedLab
from tests.support.labnames import own_name, remove_leftovers

PORT = 2377
WITHIN_SECONDS = 90.0


def pytest_collection_modifyitems(items):
    """Everything here runs real daemons."""
    for item in items:
        if Path(__file__).parent in item.path.parents:
            item.add_marker(pytest.mark.integration)


class Cluster:
    """A lab and the calls that its tests make."""

    def __init__(self, name, managers, workers, *, is_formed):
        self.lab = Lab(name)
        self.lab.up(managers, workers, is_formed=is_formed)

    def host(self, name):
        """Return a host of the lab."""
        return self.lab.host(name)

    def api(self, name, method, url, body=None):
        """Make a request of a host's daemon."""
        return HostEngine(self.host(name).socket)(method, url, body)

    def refused(self, name, method, url, body=None):
        """Make a request that must be refused; returns the sentence."""
        with pytest.raises(EngineRefusedError) as caught:
            self.api(name, method, url, body)
        return str(caught.value)

    def init(self, name, **more):
        """Begin a cluster on a host."""
        return self.api(name, "POST", "/swarm/init", self._init_request(name, **more))

    def _init_request(self, name, **more):
        address = self.host(name).address
        return {"ListenAddr": f"0.0.0.0:{PORT}", "AdvertiseAddr": address, **more}

    def join_request(self, name, remote, token):
        """Return what the API wants for joining."""
        return {
            "ListenAddr": f"0.0.0.0:{PORT}",
            "AdvertiseAddr": self.host(name).address,
            "RemoteAddrs": [remote],
            "JoinToken": token,
        }

    def join(self, name, to, token):
        """Let a host join by another."""
        remote = f"{self.host(to).address}:{PORT}"
        self.api(name, "POST", "/swarm/join", self.join_request(name, remote, token))

    def join_refused(self, name, to, token):
        """Join in vain, by a host's name or an address; returns the sentence."""
        remote = to if ":" in to else f"{self.host(to).address}:{PORT}"
        return self.refused(name, "POST", "/swarm/join", self.join_request(name, remote, token))

    def tokens(self, name):
        """Return the cluster's tokens."""
        return self.api(name, "GET", "/swarm")["JoinTokens"]

    def state(self, name):
        """Return what a host thinks of its membership."""
        return self.api(name, "GET", "/info")["Swarm"]["LocalNodeState"]

    def is_manager(self, name):
        """Tell whether a host manages its cluster."""
        return self.api(name, "GET", "/info")["Swarm"]["ControlAvailable"]

    def nodes(self, asked):
        """Map host names to nodes."""
        return {n["Description"]["Hostname"]: n for n in self.api(asked, "GET", "/nodes")}

    def set_role(self, asked, name, role):
        """Return the URL and the body that change a node's role."""
        node = self.nodes(asked)[name]
        url = f"/nodes/{node['ID']}/update?version={node['Version']['Index']}"
        return url, {**node["Spec"], "Role": role}

    def files(self, name):
        """List what a host's daemon keeps of a cluster."""
        state = self.host(name).state
        return sorted(
            str(p.relative_to(state))
            for top in ("certificates", "raft")
            for p in (state / top).rglob("*")
            if p.is_file()
        )

    def docker(self, name, *arguments, check=True):
        """Run the stock docker client against a host."""
        done = subprocess.run(
            ["docker", "-H", f"unix://{self.host(name).socket}", *arguments],
            env={**os.environ, "DOCKER_CONFIG": str(self.lab.data / "docker-config")},
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        if check:
            assert done.returncode == 0, f"docker {arguments}: {done.stderr}{done.stdout}"
        return done

    def swarm(self, name, *arguments, data="", check=True):
        """Run the program `swarm` against a host, with `data` as its input."""
        program = Path(sys.executable).with_name("swarm")
        done = subprocess.run(
            [program, "-H", f"unix://{self.host(name).socket}", *arguments],
            input=data,
            capture_output=True,
            text=True,
            timeout=180,
            check=False,
        )
        if check:
            assert done.returncode == 0, f"swarm {arguments}: {done.stderr}{done.stdout}"
        return done

    @contextmanager
    def follow(self, name, service):
        """Follow a service whose tasks count; yield the numbers that each has printed so far."""
        seen = {}
        with subprocess.Popen(
            ["docker", "-H", f"unix://{self.host(name).socket}", "service", "logs", "-f", service],
            stdout=subprocess.PIPE,
            text=True,
        ) as client:

            def read():
                for line in client.stdout:
                    task, _, number = line.partition("|")
                    seen.setdefault(task, []).append(int(number))

            reader = threading.Thread(target=read)
            reader.start()
            try:
                yield seen
                assert client.poll() is None, "the stream has ended"
            finally:
                client.terminate()
                reader.join(10)

    @contextmanager
    def patience(self, asked="m1"):
        """Let nodes be silent for a minute: a busy machine may keep a daemon waiting for long."""

        def expect(period):
            self.docker(asked, "swarm", "update", "--dispatcher-heartbeat", period)

        expect("20s")
        time.sleep(1.0)  # All nodes have been told, and have answered.
        try:
            yield
        finally:
            expect("1s")

    def pids(self, asked):
        """Map (host ID, task ID) to the PID of each running task."""
        return {
            (t["NodeID"], t["ID"]): t["Status"]["ContainerStatus"]["PID"]
            for t in self.api(asked, "GET", "/tasks")
            if t["Status"]["State"] == "running" and t["DesiredState"] == "running"
        }


def _eventually(condition, *, within=WITHIN_SECONDS, what=""):
    deadline = time.monotonic() + within
    while not (result := condition()):
        assert time.monotonic() < deadline, f"not within {within} s: {what or condition}"
        time.sleep(0.1)
    return result


@pytest.fixture(scope="session")
def eventually():
    """Wait until a condition holds; fail at the deadline."""
    return _eventually


@pytest.fixture
def long_heartbeat_period(cluster):
    """Keep the tasks of a node whose daemon is away; otherwise they are replaced after 3 s."""
    with cluster.patience():
        yield


@pytest.fixture(scope="session")
def rootfs(tmp_path_factory):
    """The tar of a small root file system."""
    path = tmp_path_factory.mktemp("image") / "rootfs.tar"
    make_rootfs_tar(path)
    return path


@pytest.fixture(scope="session", autouse=True)
def _without_leftovers():
    remove_leftovers()


@pytest.fixture(scope="module")
def make_cluster():
    """Make labs that end with the module."""
    made = []

    def make(name, managers, workers, *, is_formed):
        cluster = Cluster(own_name(name), managers, workers, is_formed=is_formed)
        made.append(cluster)
        return cluster

    yield make
    for cluster in made:
        # By a handle of its own, as `swarm lab down` does: one that knows the killed switch
        # as its own may look for ports in it while it ends.
        Lab(cluster.lab.name).down()


@pytest.fixture(scope="session")
def _shared_lab(rootfs):
    def make():
        cluster = Cluster(own_name("shared"), 1, 2, is_formed=True)
        for name in HOSTS:
            cluster.docker(name, "import", str(rootfs), "bb:1")
        return cluster

    with closing(SharedLab(make, _eventually)) as lab:
        yield lab


@pytest.fixture(scope="module")
def shared_lab(_shared_lab):
    """The manager m1 and the workers w1 and w2, with the image bb:1; other modules use them too.

    Their events, logs, revisions, images and users stay. A module that restarts a daemon, or leaves
    a node or the cluster's settings changed, costs the next one a new lab.
    """
    return _shared_lab.lend()
