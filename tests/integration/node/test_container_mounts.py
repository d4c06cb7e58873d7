"""Mounts of single containers on a node whose mounts are shared, as they are under systemd."""

import pytest

SLEEP = ("bb:1", "sleep", "1000")


def shell(node, script):
    """Run a script on the node, and return its output."""
    return node.host.exec("sh", "-ec", script).stdout


def mount_disk(node, path):
    """Mount a file system on the node, with a file `kept` in it."""
    shell(node, f"mkdir -p {path}; mount -t tmpfs disk {path}; echo kept > {path}/kept")


@pytest.fixture
def shared(bare_node, rootfs):
    """A node with shared mounts, and a file system at /run/data/disk."""
    shell(bare_node, "mount --make-rshared /")
    mount_disk(bare_node, "/run/data/disk")
    bare_node.start_daemon()
    bare_node.docker("import", str(rootfs), "bb:1")
    return bare_node


def test_the_node_keeps_its_mounts(shared):
    """After a copy from a stopped container, a part of a volume, and a start with mapped IDs."""
    node, kept = shared, "/run/data/disk/kept"
    node.docker("create", "--name", "one", "-v", "/run/data:/data", *SLEEP)
    assert "kept\n" in node.docker("cp", "one:/data/disk/kept", "-").stdout
    assert shell(node, f"cat {kept}") == "kept\n"
    node.api.volumes.create("run", driver_opts={"type": "none", "o": "bind", "device": "/run"})
    node.docker("run", "--rm", "--mount", "src=run,dst=/data,volume-subpath=data", "bb:1", "true")
    assert shell(node, f"cat {kept}") == "kept\n"
    node.host.kill_daemon()
    node.host.root.chmod(0o711)
    node.start_daemon("--userns-remap", "default")
    said = node.docker("run", "--rm", "-v", "/run/data:/run/data", "bb:1", "cat", kept).stdout
    assert said == shell(node, f"cat {kept}") == "kept\n"
