"""Moves projects with real programs, which have been in use under Docker Compose, to three nodes.

Each is then used again, edited, rebooted and rolled back, and may get other mounts. Its twin stays
under Compose and goes through the same steps.
A repository has no data, so from git the first use is on the cluster too.
"""

import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import yaml

from tests.integration.access import teams
from tests.integration.cluster.conftest import _eventually
from tests.long.peers.scenarios.programs import write_image
from tests.long.peers.test_same_project import BIN, Docker, run
from tests.support.gitcluster import run_git_lab

PROJECTS = yaml.safe_load(Path(__file__).with_name("scenarios").joinpath("used.yml").read_bytes())
NODES = ("m1", "w1", "w2")
READY_SECONDS_MAX = 180
FOLLOW_OPTIONS = ("--account", "commits", "--collection", teams.SHOP)


def write_files(folder, files):
    """Add files to a project's folder."""
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


class Copy:
    """One project in one place. `reports` has what it has shown after each step."""

    def __init__(self, name, folder):
        self.name, self.folder, self.project, self.reports = name, folder, PROJECTS[name], {}

    def execute(self, script):
        """Return the output of a script, as soon as the project is ready for it."""
        deadline = time.monotonic() + READY_SECONDS_MAX
        while True:
            command = [*self.enter(self.project["inside"]), "/bin/busybox", "sh", "-ec", script]
            done = subprocess.run(command, capture_output=True, text=True, timeout=180, check=False)
            if done.returncode == 0:
                return done.stdout
            assert time.monotonic() < deadline, done.stdout + done.stderr + self.describe()
            time.sleep(3)

    def report(self, step):
        """Run the probe."""
        self.reports[step] = self.execute(self.project["probe"])

    def use(self, word):
        """Let the programs store a word."""
        self.execute(f"WORD={word}\n{self.project['use']}")

    def create(self):
        """Write the project, and use it for the first time."""
        compose = yaml.dump({"services": self.project["services"]})
        write_files(self.folder, {"compose.yaml": compose, **self.project["files"]})
        self.deploy()
        self.use("first")
        if "later" in self.project:
            write_files(self.folder, self.project["later"])
            self.deploy()

    def replace_text(self, name, old, new):
        """Change a file in place, and deploy."""
        path = self.folder / name
        path.write_text(path.read_text().replace(old, new))
        self.deploy()

    def use_and_edit(self):
        """Take the steps before the reboot."""
        self.report("moved")
        self.use("second")
        self.replace_text(*self.project["edit"])
        self.use("third")
        self.report("edited")

    def use_and_undo(self):
        """Take the steps after the reboot."""
        self.report("rebooted")
        self.use("fourth")
        self.roll_back()
        self.report("rolled back")
        services, name = dict(self.project["services"]), self.project["edit"][0]
        if "changes" in self.project:  # A rollback leaves the edit in the project's folder.
            write_files(self.folder, {name: self.project["files"][name]})
        for step, change in self.project.get("changes", {}).items():
            if change.get("down"):
                self.clean_up()
            services |= change["services"]
            write_files(self.folder, {"compose.yaml": yaml.dump({"services": services})})
            self.deploy()
            self.execute(f"WORD={step}\n{change.get('use', self.project['use'])}")
            self.reports[step] = self.execute(change["probe"])


class Twin(Copy):
    """Under Docker Compose. `stopped` is its folder as the first use has left it."""

    def __init__(self, name, engine, docker):
        super().__init__(name, docker.root / name)
        self._engine, self._docker = engine, docker
        self.stopped = docker.root / f"{name}.stopped"

    def enter(self, service):
        """Return the start of a command in a service."""
        return "docker", "-H", f"unix://{self._engine.socket}", "exec", f"{self.name}-{service}-1"

    def describe(self):
        """Return the logs."""
        return self._docker.compose(self.name, "logs", "--tail=20").stdout

    def deploy(self):
        """Start anew, since programs read their files only once."""
        self._docker.compose(self.name, "up", "-d", "--force-recreate")

    def roll_back(self):
        """Undo the edit by hand."""
        name, old, new = self.project["edit"]
        self.replace_text(name, new, old)

    def clean_up(self):
        """Remove it with its volumes."""
        self._docker.compose(self.name, "down", "-v")

    def prepare(self):
        """Use it, and stop it."""
        self.create()
        self.report("moved")
        self._docker.compose(self.name, "stop")
        run("cp", "-a", self.folder, self.stopped)

    def finish(self):
        """Take the other steps, and return the reports."""
        self.deploy()
        self.use_and_edit()
        self._docker.compose(self.name, "restart")
        self.use_and_undo()
        self._docker.remove(self.name)
        return self.reports


class Moved(Copy):
    """On the cluster, by an administrator's `swarm up`."""

    def __init__(self, name, cluster, folder):
        super().__init__(name, folder / name)
        self.cluster, self.stack = cluster, f"{name}-{type(self).__name__.lower()}"
        self.client = self._admin = (BIN / "swarm", "-H", f"unix://{cluster.host('m1').socket}")

    def enter(self, service):
        """Return the start of a command in a service."""
        return *self._admin, "exec", f"{self.stack}_{service}", "--"

    def describe(self):
        """Return the tasks and the logs."""
        logs = ("service", "logs", "--tail=20", f"{self.stack}_{self.project['inside']}")
        commands = (("stack", "ps", "--no-trunc", self.stack), logs)
        results = (self.cluster.swarm("m1", *words, check=False) for words in commands)
        return "".join(done.stdout + done.stderr for done in results)

    def arrive(self, prepared):
        """Deploy the folder that the twin has used."""
        run("cp", "-a", prepared.result().stopped, self.folder)
        self.deploy()

    def deploy(self):
        """Bring it up. The images are only on the nodes."""
        options = ("--quiet", "--resolve-image=never", self.stack)
        run(*self.client, "up", *options, cwd=self.folder)

    def roll_back(self):
        """Return to the revision before the edit."""
        run(*self.client, "stack", "rollback", "--wait", self.stack)

    def clean_up(self):
        """Remove it with its volumes, and prune what is left of them."""
        run(*self._admin, "down", "-v", "--yes", "-p", self.stack)
        label = f"--filter=label=com.docker.stack.namespace={self.stack}"
        for node in NODES:
            self.cluster.swarm(node, "volume", "prune", "--all", "--force", label)

    def remove(self):
        """Free its ports."""
        self.cluster.swarm("m1", "stack", "rm", "--wait", self.stack, check=False)


class Restricted(Moved):
    """By a user with Restricted Control, through the API port."""

    def __init__(self, name, cluster, folder):
        super().__init__(name, cluster, folder)
        bundle = f"SWARM_CERT_PATH={cluster.lab.data / 'bundle-alice'}"
        address = f"tcp://{cluster.host('m1').address}:2377"
        self.client = cluster.lab.outside(["env", bundle, str(BIN / "swarm"), "-H", address])


class Followed(Moved):
    """From git, with the rights of a commit."""

    def arrive(self, _prepared):
        """Create the repository."""
        self._repository, self._is_followed = self.cluster.server.create(self.name), False
        self.folder = self._repository.path
        self.create()

    def deploy(self):
        """Commit, and wait for the rollout."""
        self._repository.commit({})
        follow = ("follow", "--compose", "--git", self._repository.url, *FOLLOW_OPTIONS)
        self.cluster.stack(*(("redeploy",) if self._is_followed else follow), self.stack)
        self._is_followed = True
        _eventually(self._is_rolled_out, within=READY_SECONDS_MAX, what=self.stack)

    def clean_up(self):
        """That also ends the deployments from git."""
        super().clean_up()
        self._is_followed = False

    def _is_rolled_out(self):
        time.sleep(1)
        wanted = {
            service["ID"]: service["Spec"]["TaskTemplate"]["ContainerSpec"]
            for service in self.cluster.api("m1", "GET", "/services")
            if service["Spec"]["Name"].startswith(f"{self.stack}_")
        }
        return wanted == {
            task["ServiceID"]: task["Spec"]["ContainerSpec"]
            for task in self.cluster.api("m1", "GET", "/tasks")
            if task["ServiceID"] in wanted and task["Status"]["State"] == "running"
        }


WAYS = {"up": Moved, "restricted": Restricted, "git": Followed}


def import_image(name, hosts, folder):
    """Give each host an image."""
    archive = folder / f"{name.partition(':')[0]}.tar"
    changes = [f"--change={change}" for change in write_image(name, archive)]
    for host in hosts:
        run("docker", "-H", f"unix://{host.socket}", "import", *changes, archive, name)
    archive.unlink()


@pytest.fixture(scope="module")
def names(request):
    """The selected projects."""
    items = (item for item in request.session.items if item.path == request.path)
    return list(dict.fromkeys(item.callspec.params["name"] for item in items))


@pytest.fixture(scope="module")
def engine(make_docker):
    """A dockerd."""
    return make_docker(swarm=False)[0]


@pytest.fixture(scope="module")
def cluster(engine, names, tmp_path_factory):
    """Three nodes and the user alice. They and the dockerd have the images."""
    with run_git_lab("used", 1, 2) as cluster:
        cluster.swarm("m1", "update", "--dispatcher-heartbeat", "20s")
        cluster.swarm("m1", "collection", "create", teams.SHOP)
        teams.user(cluster, "alice", "restricted-control", teams.SHOP)
        cluster.swarm("m1", "role", "create", "images", "--action", "image.use")
        cluster.swarm("m1", "service-account", "create", "commits")
        teams.grant(cluster, "commits", "restricted-control", teams.SHOP)
        for subject in ("alice", "commits"):
            teams.grant(cluster, subject, "images", "/")
        hosts, folder = [engine.host, *map(cluster.host, NODES)], tmp_path_factory.mktemp("images")
        services = (keys for name in names for keys in PROJECTS[name]["services"].values())
        for image in {keys["image"] for keys in services}:
            import_image(image, hosts, folder)
        yield cluster


@pytest.fixture(scope="module")
def twins(engine, cluster, names):  # noqa: ARG001 -- it imports the images
    """For each project, the futures of its prepared twin and of the twin's reports."""
    docker = Docker(engine)

    def prepare(name):
        twin = Twin(name, engine, docker)
        twin.prepare()
        return twin

    with ThreadPoolExecutor(2 * len(names)) as pool:
        prepared = {name: pool.submit(prepare, name) for name in names}
        yield {
            name: (future, pool.submit(lambda done=future: done.result().finish()))
            for name, future in prepared.items()
        }


@pytest.fixture(scope="module", params=WAYS)
def reports(request, cluster, twins, tmp_path_factory):
    """The future of each project's reports. All projects share the reboots."""
    folder = tmp_path_factory.mktemp(request.param)
    copies = {name: WAYS[request.param](name, cluster, folder) for name in twins}

    def begin(name):
        copies[name].arrive(twins[name][0])
        copies[name].use_and_edit()

    def finish(name):
        try:
            begun[name].result()
            copies[name].use_and_undo()
        finally:
            copies[name].remove()
        return copies[name].reports

    with ThreadPoolExecutor(len(copies)) as pool:
        begun = {name: pool.submit(begin, name) for name in copies}
    for node in NODES:
        cluster.lab.reboot(node)
    with ThreadPoolExecutor(len(copies)) as pool:
        return request.param, {name: pool.submit(finish, name) for name in copies}


@pytest.mark.parametrize("name", PROJECTS)
def test_reports_agree(reports, twins, name):
    """The rollback undoes the edit, and keeps what was stored before and after it."""
    way, ours = reports[0], reports[1][name]
    if way != "up" and "refused" in PROJECTS[name]:
        with pytest.raises(AssertionError, match=PROJECTS[name]["refused"]):
            ours.result()
        return
    theirs = twins[name][1].result()
    assert "edited" in theirs["rebooted"]
    for word in ("original", "first", "second", "third", "fourth"):
        assert word in theirs["rolled back"]
    assert ours.result() == theirs
