"""One node that builds, shared by all tests of a module."""

import contextlib
import itertools
import json
import shutil
import subprocess
import tarfile
import tempfile
from pathlib import Path

import pytest

from lab.image import make_rootfs_tar
from tests.integration.node.conftest import NodeUnderTest, eventually
from tests.support import needs


def pytest_collection_modifyitems(items):
    """Everything here runs real containers."""
    for item in items:
        if Path(__file__).parent in item.path.parents:
            item.add_marker(pytest.mark.integration)


class BuildNode(NodeUnderTest):
    """A node with the image `bb:1`."""

    def __init__(self, root):
        super().__init__(root)
        self._numbers = itertools.count()

    def context(self, dockerfile, files=None):
        """Write a build context; a text that begins with `->` is a link."""
        directory = self.host.root / f"context{next(self._numbers)}"
        for name, content in {"Dockerfile": dockerfile, **(files or {})}.items():
            path = directory / name
            path.parent.mkdir(parents=True, exist_ok=True)
            if isinstance(content, bytes):
                path.write_bytes(content)
            elif content.startswith("->"):
                path.symlink_to(content[2:])
            else:
                path.write_text(content)
        return directory

    def begin_build(self, context, *options, env=None):
        """Start `swarm build`, with both streams in one pipe."""
        return subprocess.Popen(
            ["swarm", "build", "--progress", "plain", *options, str(context)],
            env={**self.host.environment, "DOCKER_CONFIG": str(self.host.root), **(env or {})},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def build(self, context, *options, fails=False, env=None):
        """Build a directory or the text of a Dockerfile as `out`, and return the output."""
        context = self.context(context) if isinstance(context, str) else context
        with self.begin_build(context, "-t", "out", *options, env=env) as process:
            output = process.communicate(timeout=120)[0]
        assert bool(process.returncode) == fails, output + self.host.log.read_text()[-3000:]
        return output

    def sh(self, script, image="out"):
        """Return the output of a script in an image."""
        done = self.api.containers.run(
            image, ["sh", "-c", script], user="0", network_mode="none", remove=True
        )
        return done.decode()

    def image(self, name="out"):
        """Inspect an image."""
        return self.api.api.inspect_image(name)

    def layers(self, name="out"):
        """Return the members of each layer of an image, by their names."""
        archive = self.host.root / "saved.tar"
        self.docker("save", "-o", str(archive), name)
        with tarfile.open(archive) as saved:
            found = []
            for path in json.load(saved.extractfile("manifest.json"))[0]["Layers"]:
                with tarfile.open(fileobj=saved.extractfile(path)) as layer:
                    found.append({member.name: member for member in layer})
        return found

    def cache(self):
        """Return the entries of the build cache, without the contexts."""
        return [
            record for record in self.api.df()["BuildCache"] if record["Type"] != "source.local"
        ]

    def prune(self):
        """Empty the build cache."""
        self.api.api.prune_builds(all=True)

    def is_running(self, argument):
        """Tell whether a `sleep` with this argument runs."""
        return self.host.exec("pgrep", "-fx", f"sleep {argument}", check=False).returncode == 0

    def leftovers(self):
        """Return the containers, temporary files, mounts and links of builds."""
        script = (
            'ls -A "$1/containers"; find "$1/build/work" "$1/build/scratch" -mindepth 1; '
            'grep -F "$1/" /proc/self/mountinfo; ip -o link show type veth | grep master'
        )
        return self.host.exec("sh", "-c", script, "sh", str(self.host.state), check=False).stdout

    def wait_until_clean(self):
        """Wait until no build has left anything."""
        eventually(lambda: not self.leftovers(), what="nothing is left of builds")


@contextlib.contextmanager
def build_node(*options, disk_bytes=0):
    """Provide a node; with `disk_bytes`, its state is on a disk of that size."""
    needs.program("docker")
    root = Path(tempfile.mkdtemp(prefix="swt-"))
    node = BuildNode(root)
    try:
        node.host.start()
        if disk_bytes:
            node.host.state.mkdir(exist_ok=True)
            size = f"size={disk_bytes}"
            node.host.exec("mount", "-t", "tmpfs", "-o", size, "none", str(node.host.state))
        node.start_daemon(*options)
        make_rootfs_tar(root / "rootfs.tar")
        node.docker("import", str(root / "rootfs.tar"), "bb:1")
        yield node
    finally:
        node.close_client()
        node.host.stop()
        shutil.rmtree(root, ignore_errors=True)


@pytest.fixture(scope="module")
def node():
    """A node with the default options."""
    with build_node() as found:
        yield found
