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
    node.docker("run", "--rm", "-v", "/run/data:/data", "bb:1", "true")
    assert shell(node, f"cat {kept}") == "kept\n"


def test_mounts_are_passed_on_as_asked(shared):
    """Into a container by `rslave`, out of it by `rshared`, and nowhere without an option."""
    node = shared
    mounts = ("-v", "/run/data:/slave:rslave", "-v", "/run/data:/private")
    node.docker("run", "-d", "--name", "one", *mounts, *SLEEP)
    mount_disk(node, "/run/data/late")
    both = ("--privileged", "-v", "/run/data:/data:rshared", "-v", "/run/data:/private", "bb:1")
    script = "for at in data/out private/in; do mkdir /$at; mount -t tmpfs x /$at; >/$at/kept; done"
    node.docker("run", "--rm", *both, "sh", "-ec", script)
    found = node.docker("exec", "one", "sh", "-c", "ls /slave/*/kept /private/*/kept").stdout
    assert found.split() == [
        *("/private/disk/kept", "/slave/disk/kept", "/slave/late/kept", "/slave/out/kept")
    ]
    node.docker("rm", "-f", "one")
    assert shell(node, "cd /run/data; echo */kept") == "disk/kept late/kept out/kept\n"
    shell(node, "mount --make-private /run")
    assert "not on a shared mount" in node.docker("run", *both, "true", check=False).stderr


def test_a_copy_sees_a_stopped_container_as_a_running_one(shared, tmp_path):
    """What is read-only is refused; files, parts of volumes and inner mounts are where they go."""
    node, new = shared, tmp_path / "new"
    new.write_text("new")
    node.docker("create", "-v", "site:/www", *SLEEP)  # This alone fills the volume.
    mounts = (
        *("-v", "inner:/www/in/ner", "-v", "/www", "-v", "/run/data:/data:ro"),
        *("-v", "/run/data/disk/kept:/file", "--mount", "src=site,dst=/cgi,volume-subpath=cgi-bin"),
    )
    script = "cat /www/index.html /www/new /www/in/ner/new /cgi/new"
    node.docker("create", "--name", "one", "--read-only", *mounts, "bb:1", "sh", "-c", script)
    one = node.api.containers.get("one")
    for target in ("/", "/data", "/data/disk"):
        assert (
            "read-only" in node.docker("cp", str(new), f"one:{target}", check=False).stderr.lower()
        )
    for target in ("/www", "/www/in/ner", "/cgi"):
        node.docker("cp", str(new), f"one:{target}")
    assert b"kept\n" in b"".join(one.get_archive("/file")[0])
    assert node.docker("start", "-a", "one").stdout == "hello from swarm\nnewnewnew"
    done = node.docker("create", "--mount", "type=bind,src=/run/no,dst=/no", *SLEEP, check=False)
    assert "bind source path does not exist" in done.stderr
    assert len(node.api.api.containers(all=True)) == 2
