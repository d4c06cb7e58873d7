"""Builds that use other servers, all on the node's loopback: a registry, git, and HTTP."""

import base64
import contextlib
import hashlib
import json
import subprocess

from tests.integration.node.conftest import eventually
from tests.support import needs
from tests.support.registries import PASSWORD, USER, serving


@contextlib.contextmanager
def server(node, port, *command):
    """Run a server in the node's network until the block ends."""
    network = ("nsenter", "-t", str(node.host.init_pid), "--net")
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    with subprocess.Popen([*network, *map(str, command)], **quiet) as process:
        try:
            eventually(lambda: node.host.exec("ss", "-Hlnt", "sport", f":{port}").stdout)
            yield
        finally:
            process.terminate()


def test_bases_and_caches_are_pulled_with_the_clients_credentials(node, tmp_path):
    """A pushed image is compressed, and still works as a cache."""
    registry = "127.0.0.1:5000"
    name = f"{registry}/app:1"
    dockerfile = "FROM bb:1\nRUN cat /proc/sys/kernel/random/uuid > /id\n"
    pair = base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()
    (tmp_path / "config.json").write_text(json.dumps({"auths": {registry: {"auth": pair}}}))
    login = {"DOCKER_CONFIG": str(tmp_path)}
    with server(node, 5000, *serving(tmp_path / "registry", registry, is_locked=True)):
        node.build(dockerfile, "-t", name)
        pushed = node.image()["Id"]
        node.api.images.push(name, auth_config={"username": USER, "password": PASSWORD})
        node.docker("rmi", "out", name)
        node.prune()
        assert "Dockerfile:1: cannot pull" in node.build(f"FROM {name}", fails=True)
        assert "is not used" in node.build("FROM bb:1", "--cache-from", name)
        node.build(dockerfile, "--cache-from", name, env=login)
        assert node.image()["Id"] == pushed
        built = node.sh("cat /id")
        node.docker("tag", "bb:1", name)
        node.build(f"FROM {name}\nRUN test ! -e /id")
        node.build(f"FROM {name}\nRUN cp /id /copy", "--pull", env=login)
    assert node.sh("cat /copy") == built


def test_add_of_a_repository_and_of_a_url(node, tmp_path):
    """A new commit is noticed, and a download with a checksum is not repeated."""
    needs.program("git")
    repository = tmp_path / "repository.git"
    repository.mkdir()
    git = ["git", "-C", repository, "-c", "user.name=a", "-c", "user.email=a@example.com"]
    subprocess.run([*git, "init", "-q"], check=True)
    helpers = subprocess.check_output(["git", "--exec-path"], text=True).strip()
    daemon = (f"{helpers}/git-daemon", "--listen=127.0.0.1", f"--base-path={tmp_path}")
    with server(node, 9418, *daemon, "--export-all"):
        for text in ("first", "second"):
            (repository / "file").write_text(text)
            subprocess.run([*git, "add", "."], check=True)
            subprocess.run([*git, "commit", "-qm", text], check=True)
            node.build("FROM bb:1\nADD git://127.0.0.1/repository.git /src")
            assert node.sh("ls -A /src; cat /src/file") == f"file\n{text}"
    add = "FROM bb:1\nADD --checksum=sha256:{} http://127.0.0.1:8099/file /got"
    right = add.format(hashlib.sha256(b"second").hexdigest())
    with server(node, 8099, "busybox", "httpd", "-f", "-p", "127.0.0.1:8099", "-h", repository):
        assert "Dockerfile:2: " in node.build(add.format("0" * 64), fails=True)
        node.build(right)
    node.build(right)
    assert node.sh("cat /got") == "second"
