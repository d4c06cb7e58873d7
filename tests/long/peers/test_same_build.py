"""Builds the same Dockerfiles with dockerd's BuildKit and with Swarm, and compares the images.

The files with their types, owners, modes, links and contents must be equal, and so must the
configuration and the history, except for the times of the build.
"""

import hashlib
import io
import json
import posixpath
import subprocess
import sys
import tarfile
import textwrap
from pathlib import Path

import pytest

from lab.host import Host
from lab.processes import wait_for
from tests.long.peers.docker_swarm.engines import IMAGE
from tests.long.peers.scenarios.builds import CASES, CONTEXT, SECRET, SITE
from tests.support import needs

SWARM = str(Path(sys.executable).with_name("swarm"))
INSIDE = "/var/lib/swarm"
FIXED_TIMES_END = 1_577_836_800


def docker(host, *words):
    """Run the stock client against a host."""
    return subprocess.check_output(["docker", "-H", f"unix://{host.socket}", *words], timeout=120)


@pytest.fixture(scope="module")
def hosts(make_docker, tmp_path_factory):
    """Docker's host, which has the context, and Swarm's, both with the same base image."""
    needs.program("docker")
    (engine,) = make_docker(swarm=False)
    theirs, ours = engine.host, Host("m1", tmp_path_factory.mktemp("swt") / "h")
    context = theirs.state / "context"
    context.mkdir()
    subprocess.run(["sh", "-ec", CONTEXT], cwd=context, check=True)
    (theirs.state / "secret").write_text(SECRET)
    servers = []
    try:
        ours.start()
        ours.start_daemon()
        docker(theirs, "save", "-o", theirs.state / "base.tar", IMAGE)
        docker(ours, "load", "-i", theirs.state / "base.tar")
        for host in (theirs, ours):
            network = ["nsenter", "-t", str(host.init_pid), "--net"]
            serve = ["busybox", "httpd", "-f", "-p", SITE, "-h", context / "site"]
            servers.append(subprocess.Popen([*network, *serve]))
            listening = [*network, "ss", "-Hlnt", "src", SITE]
            wait_for(lambda ask=listening: subprocess.check_output(ask), "httpd did not start")
        yield theirs, ours
    finally:
        for server in servers:
            server.terminate()
            server.wait()
        ours.stop()


def apply_layer(files, layer):
    """Apply a layer to a mapping from paths to descriptions."""
    members = [(posixpath.normpath(f"/{member.name}"), member) for member in layer]
    for path, member in members:
        parent, name = posixpath.split(path)
        is_whiteout = name.startswith(".wh.")
        root = (
            parent if name == ".wh..wh..opq" else posixpath.join(parent, name.removeprefix(".wh."))
        )
        if is_whiteout or not member.isdir():
            for gone in [other for other in files if other.startswith(f"{root}/")]:
                del files[gone]
        if is_whiteout and root != parent:
            files.pop(root, None)
    for path, member in members:
        if path != "/" and not posixpath.basename(path).startswith(".wh."):
            files[path] = described(layer, member)


def described(layer, member):
    """Describe an entry. A hard link counts as a copy of its file."""
    is_file = member.isfile() or member.islnk()
    return {
        "type": "file" if is_file else member.type.decode(),
        "mode": f"{member.mode & 0o7777:o}",
        "owner": (member.uid, member.gid),
        "content": content_of(layer.extractfile(member).read()) if is_file else member.linkname,
        "device": (member.devmajor, member.devminor),
        "time": int(member.mtime) if is_file and member.mtime < FIXED_TIMES_END else "of the build",
    }


def content_of(data):
    """Return short contents as they are, so that a difference can be read."""
    return data if len(data) < 1000 else hashlib.sha256(data).hexdigest()


def image_of(host, name):
    """Return what is compared of an image, as a flat mapping."""
    saved = docker(host, "save", name)
    assert SECRET.encode() not in saved
    files = {}
    with tarfile.open(fileobj=io.BytesIO(saved)) as archive:
        (manifest,) = json.load(archive.extractfile("manifest.json"))
        image = json.load(archive.extractfile(manifest["Config"]))
        for path in manifest["Layers"]:
            with tarfile.open(fileobj=archive.extractfile(path)) as layer:
                apply_layer(files, layer)
    return {
        **files,
        **{key: image.get(key) for key in ("architecture", "os", "variant", "author")},
        **{f"config.{key}": value for key, value in image["config"].items() if value},
        **{f"history.{i}": entry | {"created": ""} for i, entry in enumerate(image["history"])},
        "layers": len(image["rootfs"]["diff_ids"]),
    }


@pytest.mark.parametrize("name", CASES)
def test_images_are_equal(hosts, name):
    """Docker builds with its own client and buildx, Swarm with `swarm build`."""
    theirs, ours = hosts
    text = textwrap.dedent(CASES[name]).lstrip("\n")
    (theirs.state / "context/Dockerfile").write_text(text)
    flags = text.partition("\n")[0].partition("# options:")[2]

    def arguments(top):
        given = flags.replace("SECRET_FILE", f"{top}/secret").replace("CONTEXT", f"{top}/context")
        return ["build", "-t", name, *given.split(), f"{top}/context"]

    theirs.exec("docker", *arguments(INSIDE))
    subprocess.run([SWARM, "-H", f"unix://{ours.socket}", *arguments(theirs.state)], check=True)

    expected, found = image_of(theirs, name), image_of(ours, name)
    differences = [
        f"{key}\n  Docker: {expected.get(key)}\n  Swarm:  {found.get(key)}"
        for key in sorted(expected | found)
        if expected.get(key) != found.get(key)
    ]
    assert not differences, "\n".join(differences)
