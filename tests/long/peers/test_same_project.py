"""Runs the same projects with Docker Compose on Docker, and with `swarm up` on three nodes.

A probe reports a container's environment and files, and whether it was restarted, before and after
an edit. Only the client's own mount namespace has the project's folder at its path.
"""

import io
import shutil
import subprocess
import sys
import tarfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import yaml

from lab.image import make_rootfs_tar
from lab.lab import Lab
from tests.integration.cluster.conftest import Cluster
from tests.support.labnames import own_name, remove_leftovers

PROJECTS = yaml.safe_load(
    Path(__file__).with_name("scenarios").joinpath("projects.yml").read_bytes()
)
BIN = Path(sys.executable).parent
INSIDE = "/var/lib/swarm"
IDLE = b"""#!/bin/sh
env > /tmp/environment
trap 'exit 0' TERM
httpd -f -p 80 -h /www & wait
"""
PROBE = """exec 2>&1
grep -v '^HOSTNAME=' /tmp/environment | sort
find /p | sort | while read -r path; do
  stat -c '%N %a' "$path"
  [ ! -f "$path" ] || cat "$path"
done
"""
MARK = "mkdir /tmp/seen 2>/dev/null && echo new || echo same"


def run(*command, **options):
    """Return the output of a command that has to succeed."""
    done = subprocess.run(command, capture_output=True, timeout=300, check=False, **options)
    assert done.returncode == 0, (done.stdout + done.stderr).decode()
    return done.stdout.decode()


class Docker:
    """Docker Compose in the host of a dockerd."""

    def __init__(self, engine):
        self._engine, self.root = engine, engine.host.state / "projects"
        shutil.copy(BIN / "docker-compose", engine.host.state)

    def compose(self, name, *words):
        """Run a command of Compose in a project's folder."""
        # Debian's buildx is older than this Compose accepts.
        command = ["env", "-C", f"{INSIDE}/projects/{name}", "DOCKER_BUILDKIT=0"]
        return self._engine.host.exec(*command, f"{INSIDE}/docker-compose", *words, timeout=300)

    def deploy(self, name):
        """Bring a project up."""
        self.compose(name, "up", "-d")

    def execute(self, name, script):
        """Return the output of a script in the service `app`."""
        container = self.compose(name, "ps", "-q", "app").stdout.strip()
        address = f"unix://{self._engine.socket}"
        return run("docker", "-H", address, "exec", container, "sh", "-c", script)

    def remove(self, name):
        """Take a project down."""
        self.compose(name, "down")


class Swarm:
    """`swarm up` beside a lab."""

    def __init__(self, cluster, folder):
        self._client = (BIN / "swarm", "-H", f"unix://{cluster.host('m1').socket}")
        self.root, self._laptop = folder / "projects", folder / "laptop"
        self._laptop.mkdir()

    def deploy(self, name):
        """Bring a project up."""
        script = (
            f'mount --bind {self.root} {self._laptop}; cd {self._laptop}/{name}; exec env -i "$@"'
        )
        run("unshare", "--mount", "sh", "-ec", script, "sh", *self._client, "up", "--quiet")

    def execute(self, name, script):
        """Return the output of a script in the service `app`."""
        return run(*self._client, "exec", f"{name}_app", "sh", "-c", script)

    def remove(self, name):
        """Take a project down."""
        run(*self._client, "stack", "rm", name)


def import_images(hosts, archive):
    """Give each host `probe:1`, and `stateful:1`, which has a VOLUME."""
    make_rootfs_tar(archive)
    with tarfile.open(archive, "a") as tar:
        info = tarfile.TarInfo("bin/idle")
        info.size, info.mode = len(IDLE), 0o755
        tar.addfile(info, io.BytesIO(IDLE))
        info = tarfile.TarInfo("p")  # crun would create it with the sticky bit, unlike runc.
        info.type, info.mode = tarfile.DIRTYPE, 0o755
        tar.addfile(info)
    for host in hosts:
        command = ("docker", "-H", f"unix://{host.socket}", "import", "-c", 'CMD ["idle"]')
        run(*command, archive, "probe:1")
        run(*command, "-c", "VOLUME /p/state", archive, "stateful:1")


def write_project(folder, project):
    """Create a project's files."""
    app = {"labels": {"edition": "first"}, **project.get("app", {})}
    listed = {"app": app, **project.get("services", {})}
    services = {name: {"image": "probe:1", **keys} for name, keys in listed.items()}
    folder.mkdir(parents=True)
    (folder / "compose.yaml").write_text(
        yaml.dump({"services": services, **project.get("top", {})})
    )
    run("sh", "-ec", project.get("setup", ""), cwd=folder)


def collect_reports(sides, name):
    """Return each side's reports before and after the edit, and whether it restarted `app`."""
    project, reports = PROJECTS[name], {side: [] for side in sides}
    probe = f"{PROBE}{project.get('probe', '')}\ntrue"
    for side in sides:
        write_project(side.root / name, project)
        side.deploy(name)
    for side in sides:
        reports[side].append(side.execute(name, probe))
        side.execute(name, f"{MARK}; {project.get('write', '')}")
        edit = project.get("edit", "sed -i 's/edition: first/edition: second/' compose.yaml")
        run("sh", "-ec", edit, cwd=side.root / name)
        side.deploy(name)
    for side in sides:
        reports[side] += [side.execute(name, probe), side.execute(name, MARK).strip()]
        side.remove(name)
    return list(reports.values())


@pytest.fixture(scope="module")
def reports(make_docker, tmp_path_factory, request):
    """The selected projects, of which a few run at a time, since they mostly wait."""
    (engine,) = make_docker(swarm=False)
    remove_leftovers()
    cluster, folder = Cluster(own_name("up"), 1, 2, is_formed=True), tmp_path_factory.mktemp("up")
    pool = ThreadPoolExecutor(4)
    try:
        cluster.swarm("m1", "update", "--dispatcher-heartbeat", "20s")
        import_images([engine.host, *map(cluster.host, ("m1", "w1", "w2"))], folder / "rootfs.tar")
        sides = Docker(engine), Swarm(cluster, folder)
        names = [item.callspec.id for item in request.session.items if item.path == request.path]
        yield {name: pool.submit(collect_reports, sides, name) for name in names}
    finally:
        pool.shutdown(cancel_futures=True)
        Lab(cluster.lab.name).down()


@pytest.mark.parametrize("name", PROJECTS)
def test_reports_agree(reports, name):
    """The one difference: Docker shows an edited file to the running container."""
    theirs, ours = reports[name].result()
    assert PROJECTS[name]["shows"] in theirs[1]
    if PROJECTS[name].get("restarts-only-here"):
        assert (theirs.pop(), ours.pop()) == ("same", "new")
    assert "\n---\n".join(ours) == "\n---\n".join(theirs)
