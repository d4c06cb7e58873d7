"""A reader follows the guides, one after another in one lab. The tests build on each other.

`tests/long/migration/test_guides.py` has those on upgrading and on moving from Docker Swarm.
`SWARM_GUIDES="first-server git worker"` follows them in another order; `worker` joins a worker.
"""

import contextlib
import os
import shutil
import subprocess
from types import SimpleNamespace

import pytest

from lab.lab import Lab, known_names
from lab.processes import run, wait_for
from lab.switch import CLIENT_ADDRESS
from tests.docs import hub
from tests.docs.pages import Step
from tests.docs.reader import Reader
from tests.long.machines.environments import conda_program
from tests.support import needs
from tests.support.alertreceiver import URL, run_receiver
from tests.support.gitserver import ENVIRONMENT, run_git_server
from tests.support.labnames import own_name, remove_leftovers
from tests.support.packages import ROOT
from tests.support.sshd import create_key

pytestmark = [pytest.mark.integration, pytest.mark.long]
TOKEN = "sesame"


@contextlib.contextmanager
def serve_target(lab, directory):
    """Run an SFTP server outside the cluster; provide the arguments that name it as a target."""
    (directory / "target").mkdir()
    host_key, key = create_key(directory / "host-key"), create_key(directory / "target-key")
    command = [
        *("rclone", "serve", "sftp", str(directory / "target"), "--config=/dev/null", "--quiet"),
        *(f"--addr={CLIENT_ADDRESS}:2222", f"--key={host_key}", f"--authorized-keys={key}.pub"),
    ]
    enter = lab.switch().enter
    with subprocess.Popen(enter(command)) as server:
        try:
            wait_for(lambda: ":2222" in run(enter(["ss", "-Hlnt"])), "rclone did not start")
            yield f"sftp://backup@{CLIENT_ADDRESS}:2222/prod --ssh-key {key}"
        finally:
            server.kill()


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    """Five servers in no cluster, with Docker Hub, a git server, a chat and a backup target."""
    needs.root()
    remove_leftovers()
    lab, directory = Lab(own_name("guides")), tmp_path_factory.mktemp("guides")
    try:
        lab.up(5, 0, is_formed=False, daemon_options=hub.DAEMON_OPTIONS)
        with (
            hub.run_mirror(lab, directory),
            run_receiver(lab) as receiver,
            serve_target(lab, directory) as target,
            run_git_server(directory / "git", CLIENT_ADDRESS, 8000, lab.switch().enter) as git,
        ):
            repository = git.create("shop", TOKEN)
            repository.git("config", "http.receivepack", "true")
            repository.git("config", "receive.denyCurrentBranch", "ignore")
            replacements = {
                "origin https://git.example.com/acme/shop.git": "origin "
                + repository.url.replace("//", f"//reader:{TOKEN}@"),
                "https://git.example.com/acme/shop.git": repository.url,
                "YOUR_TOKEN": TOKEN,
                "s3://backups/prod --endpoint https://s3.example.com": target,
                "https://hooks.slack.com/services/YOUR/WEBHOOK": f"{URL}/hook",
                "https://monitor.example.com/ping/YOUR-CHECK": f"{URL}/ping",
                "10G": "256M",
            }
            if ORDER != GUIDES:  # The guide on git changes the greeting.
                replacements["We sell tea"] = "…e sell tea"
            identity = {name: text for name, text in ENVIRONMENT.items() if name != "PATH"}
            reader = Reader(lab.name, directory, replacements, identity)
            yield SimpleNamespace(reader=reader, receiver=receiver, followed=[])
    finally:
        if lab.name in known_names():
            Lab(lab.name).down()


GUIDES = (
    "first-server",
    "three-servers",
    "git",
    "ci",
    "team",
    "migrations",
    "staging",
    "server-died",
    "all-servers-died",
)
ORDER = tuple(os.environ.get("SWARM_GUIDES", "").split()) or GUIDES


def join_worker(reader):
    """The application still has its data afterwards, also in new tasks."""
    for step in (
        Step("m1", "swarm join-token worker", []),
        Step("m5", "swarm join --token SWMTKN-1-… 192.0.2.1:2377", []),
        Step("m1", "swarm service update --quiet --force shop_db", []),
        Step("m1", "swarm service update --quiet --force shop_web", []),
        Step("m1", "curl https://shop.example.com", ["We sell tea"]),
    ):
        reader.carry_out(step)


@pytest.mark.parametrize("guide", ORDER)
def test_a_reader_can_follow(guide, world):
    """Each guide goes on from where the previous one has ended."""
    before = list(ORDER[: ORDER.index(guide)])
    assert world.followed == before, "the guides before this one have to pass first"
    if guide == "ci" and shutil.which("micromamba"):  # Runners have buildx.
        plugin = world.reader.home("outside") / ".docker/cli-plugins/docker-buildx"
        plugin.parent.mkdir(parents=True)
        plugin.symlink_to(conda_program(plugin.name, "0.34"))
    if guide == "worker":
        join_worker(world.reader)
    else:
        world.reader.follow(guide)
    world.followed.append(guide)


def test_the_chat_and_the_monitor_were_called(world):
    """The first guide has set them up."""
    assert world.receiver.read("/hook")
    assert world.receiver.read("/ping")


def test_each_guide_is_followed_somewhere():
    """A new guide needs a test."""
    migration = (ROOT / "tests/long/migration/test_guides.py").read_text()
    guides = {path.stem for path in (ROOT / "docs/guides").iterdir()}
    assert {guide for guide in guides if f'.follow("{guide}"' not in migration} == set(GUIDES)
