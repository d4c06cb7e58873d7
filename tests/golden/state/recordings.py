"""The files that each release has stored, and a lab whose hosts can run on them."""

import contextlib
import json
import subprocess
from pathlib import Path
from unittest import mock

from lab.lab import Lab
from tests.integration.proxy.conftest import ProxyCluster
from tests.support.labnames import own_name, remove_leftovers
from tests.support.releases import RELEASES

# The first recorded level with each feature.
BINDINGS = CONTAINERS = STACKS = BACKUP_FILES = 3
REVISIONS = USERS = REGISTRY = PROXY = 9
ALERTS = TARGETS = GIT = REPLICATION = 13
PROJECTS = 19
MOVING_VOLUMES = PURGING = 20

HOSTS = ("m1", "w1")
NODE = Path("/run/node")
"""Where each host sees its own directory, since a state contains absolute paths."""
PASSPHRASE = "sesame"
BUSYBOX = "/bin/busybox"
"""Containers mount the machine's, so the images contain no program."""
VOLUMES = {
    "web": ("pages", "w1"),
    "left": ("split", "m1"),
    "right": ("split", "w1"),
    "moved": ("travel", "w1"),
    "stopped": ("resting", "w1"),
    "removed": ("orphan", "w1"),
    "paused": ("served", "w1"),
}
"""The local volume of each service, and its node. Its file `note` has these two words."""
_TAR = ("tar", "--xz", "--sparse", "--numeric-owner", "--xattrs", "--xattrs-include=*")


def list_releases(level):
    """Return the releases from a level on."""
    return [commit for commit in RELEASES if RELEASES[commit] >= level]


class Recording:
    """The folder of one release."""

    def __init__(self, commit):
        self.level = RELEASES[commit]
        self.folder = Path(__file__).with_name(f"release-{commit}")
        self.backup = self.folder / "cluster.backup"

    def read_answers(self):
        """Return the responses of the release's API, by host and URL."""
        return json.loads((self.folder / "answers.json").read_text())

    def pack(self, name, directory, *members):
        """Write an archive."""
        archive = self.folder / f"{name}.tar.xz"
        subprocess.run(
            [*_TAR, "--warning=no-file-ignored", "-cf", archive, "-C", directory, *members],
            check=True,
        )

    def unpack(self, name, directory, *members):
        """Extract an archive, or some of its members; return the directory."""
        archive = self.folder / f"{name}.tar.xz"
        subprocess.run([*_TAR, "-xf", archive, "-C", directory, *members], check=True)
        return directory


def assert_contains(actual, recorded, path=""):
    """Assert that JSON has all recorded values. Later versions may add members."""
    if isinstance(recorded, dict):
        for key, value in recorded.items():
            assert key in actual, f"{path}.{key} is missing"
            assert_contains(actual[key], value, f"{path}.{key}")
    elif isinstance(recorded, list):
        assert len(actual) == len(recorded), f"{path}: {actual} != {recorded}"
        for item, value in zip(actual, recorded, strict=True):
            assert_contains(item, value, f"{path}[]")
    else:
        assert actual == recorded, f"{path}: {actual!r} != {recorded!r}"


class RecordedCluster(ProxyCluster):
    """The hosts m1 and w1, whose daemons are not started yet."""

    def __init__(self, name):
        self.lab = Lab(own_name(name))
        options = ("--state-dir", f"{NODE}/state", "--run-dir", f"{NODE}/run")
        with mock.patch("lab.lab._start_daemons"):
            self.lab.up(1, 1, is_formed=False, daemon_options=options)
        for host in map(self.host, HOSTS):
            host.exec("mount", "--bind", "--mkdir", str(host.root), str(NODE))

    def start(self, *names):
        """Start some daemons together."""
        for name in names:
            self.host(name).begin_daemon(*self.lab.state.daemon_options)
        for name in names:
            self.host(name).wait_daemon()

    def has_level(self, level):
        """Tell whether the cluster has a feature level, by the words of `swarm doctor`."""
        return f"the cluster has level {level}" in self.swarm("m1", "doctor", check=False).stdout

    def find_volume(self, host, name):
        """Return the directory of a local volume, as this process sees it."""
        path = Path(self.api(host, "GET", f"/volumes/{name}")["Mountpoint"])
        return self.host(host).root / path.relative_to(NODE)

    def list_running(self, service):
        """Return the tasks of a service that run, and are to run."""
        wanted = json.dumps({"service": [service]}, separators=(",", ":"))
        tasks = self.api("m1", "GET", f"/tasks?filters={wanted}")
        return [t for t in tasks if t["Status"]["State"] == t["DesiredState"] == "running"]


@contextlib.contextmanager
def run_recorded_cluster(name):
    """Provide a `RecordedCluster`."""
    remove_leftovers()
    cluster = RecordedCluster(name)
    try:
        yield cluster
    finally:
        Lab(cluster.lab.name).down()
