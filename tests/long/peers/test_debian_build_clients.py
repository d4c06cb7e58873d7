"""Debian's build clients against Swarm: Docker 20.10 with `/build?version=2`, and buildx 0.13."""

import os
import subprocess

import pytest

from lab.host import Host
from lab.image import make_rootfs_tar
from tests.support import needs
from tests.support.packages import ROOT

DOCKERFILE = "FROM bb:1\nCOPY f /\nRUN --mount=type=secret,id=s echo got $(cat /f /run/secrets/s)\n"


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    """A node with the image `bb:1`."""
    needs.root()
    directory = tmp_path_factory.mktemp("swt")
    make_rootfs_tar(directory / "rootfs.tar")
    host = Host("m1", directory / "h")
    try:
        host.start()
        host.start_daemon()
        load = ("docker", "-H", f"unix://{host.socket}", "import", directory / "rootfs.tar", "bb:1")
        subprocess.run(load, check=True, timeout=60)
        yield host
    finally:
        host.stop()


@pytest.fixture(scope="module", params=["bookworm", "trixie"])
def docker(request, host, tmp_path_factory):
    """Run one of the clients, and return both its outputs."""
    config = tmp_path_factory.mktemp("config")
    if request.param == "trixie":
        subprocess.run([ROOT / "tools/docker-peer"], check=True)
        tree = ROOT / "dist/systems/docker-trixie"
        (config / "cli-plugins").symlink_to(tree / "usr/libexec/docker/cli-plugins")
    else:
        tree = tmp_path_factory.mktemp("package")
        unpack = "apt-get download -q docker.io && dpkg-deb -x docker.io_*.deb ."
        subprocess.run(["sh", "-c", unpack], cwd=tree, check=True)
        if not (tree / "usr/bin/docker").exists():
            pytest.skip("only Debian 12's docker.io has a client with its own BuildKit support")

    def run(*arguments, data=b""):
        return subprocess.check_output(
            [tree / "usr/bin/docker", "-H", f"unix://{host.socket}", *arguments],
            env={**os.environ, "DOCKER_CONFIG": str(config)},
            input=data,
            stderr=subprocess.STDOUT,
            timeout=120,
        ).decode()

    return run


def test_a_directory_and_an_archive_are_built(docker, tmp_path):
    """With a secret, with -q, and with the files as output."""
    context = tmp_path / "context"
    context.mkdir()
    (context / "Dockerfile").write_text(DOCKERFILE)
    (context / "f").write_text("1")
    (tmp_path / "secret").write_text("2")
    build = ("build", "--no-cache", "--secret", f"id=s,src={tmp_path}/secret")
    assert "got 12" in docker(*build, context)
    archive = subprocess.check_output(["tar", "-cz", "-C", context, "."])
    assert "got 12" in docker(*build, "-", data=archive)
    image_id = docker(*build, "-q", "-t", "built", context)
    assert image_id == docker("image", "inspect", "-f", "{{.Id}}", "built")
    docker(*build, "-o", tmp_path / "out", context)
    assert (tmp_path / "out/f").read_text() == "1"
