"""A lab of real daemons with two teams, whose users have the stock client and a certificate."""

import contextlib
import json
import os
import subprocess

from lab.image import make_rootfs_tar
from lab.lab import Lab
from tests.integration.cluster.conftest import Cluster
from tests.support import needs
from tests.support.labnames import own_name

IMAGE = "bb:1"
SHOP, BANK = "/Shared/shop", "/Shared/bank"
SLEEP = (IMAGE, "sleep", "10000")


def label(collection):
    """Return the options by which the stock client names a collection."""
    return "--label", f"com.docker.ucp.access.label={collection}"


@contextlib.contextmanager
def cluster_with_teams(name, managers, workers, folder):
    """Provide a cluster with the two collections, and an image on each node."""
    needs.program("docker")
    cluster = Cluster(own_name(name), managers, workers, is_formed=True)
    try:
        # On a busy machine, no node may count as down: its tasks would be replaced.
        cluster.docker("m1", "swarm", "update", "--dispatcher-heartbeat", "20s")
        make_rootfs_tar(folder / "rootfs.tar")
        for host in cluster.lab.state.hosts:
            cluster.docker(host.name, "import", str(folder / "rootfs.tar"), IMAGE)
        for path in (SHOP, BANK):
            cluster.swarm("m1", "collection", "create", path)
        yield cluster
    finally:
        Lab(cluster.lab.name).down()


def grant(cluster, subject, role, collection):
    """Give a subject a role; return the grant's ID."""
    options = ("--subject", subject, "--role", role, "--collection", collection)
    return cluster.swarm("m1", "grant", "create", *options).stdout.strip()


class Caller:
    """The stock client with one caller's way to the API."""

    def __init__(self, cluster, command, request=None):
        self.command = command
        self._request = request
        self._config = str(cluster.lab.data / "docker-config")

    def run(self, *arguments, data=""):
        """Run a command, whatever its result."""
        return subprocess.run(
            [*self.command, *arguments],
            env={**os.environ, "DOCKER_CONFIG": self._config},
            input=data,
            capture_output=True,
            text=True,
            timeout=90,
            check=False,
        )

    def __call__(self, *arguments, data=""):
        """Return the output of a command that must succeed."""
        done = self.run(*arguments, data=data)
        assert done.returncode == 0, f"docker {arguments}: {done.stderr}{done.stdout}"
        return done.stdout.strip()

    def error(self, *arguments):
        """Return the message of a command that must fail."""
        done = self.run(*arguments)
        assert done.returncode != 0, f"docker {arguments}: {done.stdout}"
        return done.stderr

    def api(self, method, path, body=None):
        """Make a request that the stock client has no command for; return the JSON."""
        needs.program("curl")
        data = ("-H", "Content-Type: application/json", "-d", json.dumps(body)) if body else ()
        command = self._request(path, "-X", method, *data)
        return json.loads(subprocess.check_output(command, timeout=90))

    def inspect(self, kind, name):
        """Return an object's JSON."""
        (found,) = json.loads(self("inspect", "--type", kind, name))
        return found


def administrator(cluster, host="m1"):
    """Return the client of a node's own socket."""
    return Caller(cluster, ["docker", "-H", f"unix://{cluster.host(host).socket}"])


def user(cluster, name, role, collection):
    """Create a user who works in a collection, and return their client for m1's API port."""
    folder = cluster.lab.data / f"bundle-{name}"
    cluster.swarm("m1", "user", "create", name, "--default-collection", collection)
    grant(cluster, name, role, collection)
    cluster.swarm("m1", "client", "create", name, "--user", name, "-o", str(folder))
    files = {"cacert": "ca.pem", "cert": "cert.pem", "key": "key.pem"}
    options = [f"--tls{option}={folder / file}" for option, file in files.items()]
    address = f"{cluster.host('m1').address}:2377"

    def request(path, *more):
        curl = ["curl", "-s", "--noproxy", "*", *more, f"https://{address}{path}"]
        curl += [word for option, file in files.items() for word in (f"--{option}", folder / file)]
        return cluster.lab.outside(list(map(str, curl)))

    docker = ["docker", "-H", f"tcp://{address}", "--tlsverify", *options]
    return Caller(cluster, cluster.lab.outside(docker), request)
