"""A lab with the proxy, and a git server beside it."""

import contextlib
import json
import subprocess
import sys
from pathlib import Path

from lab.image import make_rootfs_tar
from lab.lab import Lab
from lab.switch import CLIENT_ADDRESS
from tests.integration.cluster.conftest import _eventually
from tests.integration.proxy.conftest import ProxyCluster
from tests.support.gitserver import run_git_server
from tests.support.labnames import own_name, remove_leftovers

DOCKERFILE = """FROM scratch
ADD rootfs.tar /
COPY page /www/index.html
EXPOSE 8000
STOPSIGNAL KILL
CMD ["httpd", "-f", "-p", "8000", "-h", "/www"]
"""


class GitCluster(ProxyCluster):
    """`manager` is the one that is asked."""

    manager, server = "m1", None

    def stack(self, *arguments, data="", check=True):
        """Run a command of `swarm stack`, and return all its output."""
        done = self.swarm(self.manager, "stack", *arguments, data=data, check=check)
        assert check or done.returncode, done.stdout
        return done.stdout + done.stderr

    def create_repository(self, name, token="", directory="."):
        """Create a repository; the base image's files are in a directory of it."""
        repository = self.server.create(name, token)
        (repository.path / directory).mkdir(exist_ok=True)
        make_rootfs_tar(repository.path / directory / "rootfs.tar")
        return repository

    def source(self, stack):
        """Return what a stack follows."""
        return self.api(self.manager, "GET", f"/stacks/v1/{stack}/follow")

    def deployments(self, stack):
        """Return the deployments of a stack, the newest first."""
        return self.api(self.manager, "GET", f"/stacks/v1/{stack}/deployments")

    def await_commit(self, stack, commit):
        """Return the deployment of a commit when it has ended."""

        def find():
            rows = self.deployments(stack)
            return next((r for r in rows if r["Commit"] == commit and r["FinishedAt"]), None)

        return _eventually(find, what=f"the deployment of {commit}")

    def await_page(self, host, text):
        """Wait until the proxy serves a text."""
        _eventually(
            lambda: self.get(self.manager, f"https://{host}/") == (200, text),
            what=f"{host}: {text}",
        )

    def list_names(self, kind):
        """Return the names of the objects of a kind, such as `secret`."""
        return self.swarm(self.manager, *kind.split(), "ls", "--format", "{{.Name}}").stdout.split()

    def list_alerts(self):
        """Return the rule and the object of each alert."""
        lines = self.swarm(self.manager, "alert", "ls", "--format", "json").stdout.splitlines()
        return [(row["Rule"], row["Object"]) for row in map(json.loads, lines)]

    def as_user(self, directory, *arguments, data=""):
        """Run `swarm` beside the lab, with the client certificate in a directory."""
        address = f"tcp://{self.host(self.manager).address}:2377"
        command = [str(Path(sys.executable).with_name("swarm")), "-H", address, *arguments]
        return subprocess.run(
            self.lab.switch().enter(["env", f"SWARM_CERT_PATH={directory}", *command]),
            input=data,
            capture_output=True,
            text=True,
            timeout=180,
            check=False,
        )


@contextlib.contextmanager
def run_git_lab(name, managers, workers):
    """Provide the cluster, with its `server`."""
    remove_leftovers()
    cluster = GitCluster(own_name(name), managers, workers, is_formed=True)
    try:
        cluster.enable()
        folder, enter = cluster.lab.data / "repositories", cluster.lab.switch().enter
        with run_git_server(folder, CLIENT_ADDRESS, 8090, enter) as cluster.server:
            yield cluster
    finally:
        Lab(cluster.lab.name).down()
