"""Mounts, options and faults of single containers, all on one node to save time.

Its mounts are shared, as they are under systemd, and its disk is small.
"""

import json
import tarfile
import tempfile
from pathlib import Path

import pytest

from tests.integration.node.conftest import NodeUnderTest
from tests.support import needs

SLEEP = ("bb:1", "sleep", "1000")


def shell(node, script):
    """Run a script on the node, and return its output."""
    return node.host.exec("sh", "-ec", script).stdout


def mount_disk(node, path):
    """Mount a file system on the node, with a file `kept` in it."""
    shell(node, f"mkdir -p {path}; mount -t tmpfs disk {path}; echo kept > {path}/kept")


@pytest.fixture(scope="module")
def common_node(rootfs):
    """The node, with a file system at /run/data/disk."""
    needs.program("docker")
    node = NodeUnderTest(Path(tempfile.mkdtemp(prefix="swt-")))
    try:
        node.host.root.chmod(0o711)  # Containers with IDs of their own are strangers there.
        node.host.start()
        shell(node, f"mount -t tmpfs -o size=100m small {node.host.state}")
        mount_disk(node, "/run/data/disk")
        node.start_daemon()
        node.docker("import", str(rootfs), "bb:1")
        yield node
    finally:
        node.close_client()
        node.host.stop()


@pytest.fixture
def node(common_node):
    """The node without containers."""
    yield common_node
    for one in common_node.api.api.containers(all=True):
        common_node.api.api.remove_container(one, force=True, v=True)


def test_the_node_keeps_its_mounts(node):
    """After a copy from a stopped container, a part of a volume, and a start with mapped IDs."""
    kept = "/run/data/disk/kept"
    node.docker("create", "--name", "one", "-v", "/run/data:/data", *SLEEP)
    assert "kept\n" in node.docker("cp", "one:/data/disk/kept", "-").stdout
    assert shell(node, f"cat {kept}") == "kept\n"
    node.api.volumes.create("run", driver_opts={"type": "none", "o": "bind", "device": "/run"})
    node.docker("run", "--rm", "--mount", "src=run,dst=/data,volume-subpath=data", "bb:1", "true")
    assert shell(node, f"cat {kept}") == "kept\n"
    node.host.kill_daemon()
    node.start_daemon("--userns-remap", "default")
    node.docker("run", "--rm", "-v", "/run/data:/data", "bb:1", "true")
    node.host.kill_daemon()
    node.start_daemon()
    assert shell(node, f"cat {kept}") == "kept\n"


def test_mounts_are_passed_on_as_asked(node):
    """Into a container by `rslave`, out of it by `rshared`, and nowhere without an option."""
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
    shell(node, "mount --make-private /run/data/late")
    done = node.docker("run", "-v", "/run/data/late:/late:rshared", "bb:1", "true", check=False)
    assert "not on a shared mount" in done.stderr


def test_a_copy_sees_a_stopped_container_as_a_running_one(node, tmp_path):
    """What is read-only is refused; files, parts of volumes and inner mounts are where they go."""
    new = tmp_path / "new"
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


def test_nothing_that_confines_a_container_is_ignored(node, eventually, tmp_path):
    """It has an effect or is refused. Annotations and the terminal's size arrive, too."""
    api, profile = node.api.api, tmp_path / "profile.json"
    links = node.api.containers.run("bb:1", "ls /sys/class/net", network_disabled=True)
    assert b"eth0" not in links
    rule = {"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"}
    profile.write_text(json.dumps({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule]}))
    for option, said in (
        (f"seccomp={profile}", "Operation not permitted"),
        ("label=type:strict_t", "SELinux labels are not supported"),
        ("apparmor=no-such-profile", "apparmor"),
    ):
        options = ("--rm", "--privileged", "--security-opt", option)
        assert said in node.docker("run", *options, "bb:1", "mkdir", "/x", check=False).stderr
    host = {"ConsoleSize": [33, 99], "Annotations": {"a": "b"}, "SecurityOpt": ["label=disable"]}
    script = 'until [ "$(stty size)" = "33 99" ]; do sleep 0.1; done; echo sized; sleep 1000'
    body = {"Image": "bb:1", "Cmd": ["sh", "-c", script], "Tty": True, "HostConfig": host}
    made = api.create_container_from_config(body)["Id"]
    api.start(made)
    eventually(lambda: b"sized" in api.logs(made), what="the terminal has its size")
    bundle = Path(api.inspect_container(made)["HostsPath"]).with_name("config.json")
    assert json.loads(shell(node, f"cat {bundle}"))["annotations"]["a"] == "b"


def test_no_link_moves_a_mount(node, rootfs, tmp_path):
    """Those in the place of the usual mounts are replaced, and one into /proc is refused."""
    archive, victim = tmp_path / "links.tar", tmp_path / "victim"
    victim.mkdir()
    links = {"dev": victim, "sys": "/proc", "etc/resolv.conf": victim / "a", "in": "proc/sys"}
    with tarfile.open(rootfs) as old, tarfile.open(archive, "w") as new:
        for member in old:
            if member.name not in links:
                new.addfile(member, old.extractfile(member) if member.isreg() else None)
        for name, target in links.items():
            link = tarfile.TarInfo(name)
            link.type, link.linkname = tarfile.SYMTYPE, str(target)
            new.addfile(link)
    node.docker("import", "--change", "VOLUME relative", str(archive), "links:1")
    script = "ls /dev/null /sys/class; grep -q ' /etc/resolv.conf ' /proc/mounts; ls /relative"
    node.docker("run", "--rm", "links:1", "sh", "-ec", script)
    done = node.docker("run", "--rm", "-v", "/in", "links:1", "true", check=False)
    assert '"/proc/sys", which cannot be mounted over' in done.stderr
    assert "nocopy" in node.docker("run", "-v", "/dev", "bb:1", "true", check=False).stderr
    assert list(victim.iterdir()) == []


def test_a_removal_that_has_begun_is_completed(node, eventually):
    """The container is dead meanwhile: neither a user nor its restart policy starts it again."""
    node.docker("run", "-d", "--restart", "always", "--name", "one", *SLEEP)
    node.docker("stop", "-t", "0", "one")
    upper = node.api.containers.get("one").attrs["GraphDriver"]["Data"]["UpperDir"]
    node.host.exec("mount", "--mkdir", "-t", "tmpfs", "obstacle", f"{upper}/obstacle")
    assert "cannot delete" in node.docker("rm", "one", check=False).stderr
    assert "marked for removal" in node.docker("start", "one", check=False).stderr
    node.host.kill_daemon()
    node.host.exec("sh", "-c", "umount $(awk '/^obstacle/ { print $2 }' /proc/mounts)")
    node.start_daemon()
    eventually(lambda: not node.api.api.containers(all=True), what="it is removed")
    assert shell(node, f"find {node.host.state}/standalone -name '*.removing'") == ""


def test_limits_can_be_lifted_and_are_shown(node, eventually):
    """With what a container has by default, its commands, and its health after its end."""
    options = ("-m", "32m", "--pids-limit", "50", "--cpu-quota", "50000", "--ipc", "none")
    more = ("--tmpfs", "/part:size=1%", "--health-cmd", "true", "--name", "one")
    node.docker("run", "-d", *options, *more, "bb:1", "sleep", "1000")
    node.docker("update", "--pids-limit", "-1", "--cpu-quota", "-1", "one")
    one = node.api.containers.get("one")
    script = "cd /sys/fs/cgroup; cat pids.max pids/pids.max cpu.max cpu/cpu.cfs_quota_us"
    limits = one.exec_run(["sh", "-c", script], stderr=False).output.split()
    assert limits[:2] in ([b"max", b"max"], [b"max", b"-1"])
    assert one.exec_run(["sh", "-c", "echo a; echo b >&2"], stdout=False).output == b"b\n"
    assert b"/dev/shm" not in one.exec_run("cat /proc/mounts").output
    node.docker("exec", "-d", "one", "sleep", "1000")
    eventually(lambda: len(node.api.api.inspect_container("one")["ExecIDs"] or ()) == 1)
    one.kill()
    one.reload()
    assert one.attrs["HostConfig"]["MemorySwap"] == 64 << 20
    assert one.attrs["State"]["Health"]["Status"] == "unhealthy"


def test_a_full_disk_falsifies_nothing(node, eventually):
    """An exit code survives the daemon, and a change is stored when there is room again."""
    state = node.host.state
    script = "trap 'exit 3' TERM; echo ready; sleep 1000 & wait"
    for name in ("ends", "stays"):
        node.docker("run", "-d", "--name", name, "bb:1", "sh", "-c", script)
    eventually(lambda: node.api.api.logs("ends"))
    node.host.exec("sh", "-c", f"cat /dev/zero > {state}/filler", check=False)
    node.docker("stop", "ends")
    node.host.kill_daemon()
    node.start_daemon()
    node.docker("pause", "stays")
    assert node.docker("wait", "ends").stdout == "3\n"
    node.host.exec("rm", f"{state}/filler")
    search = ("grep", "-rq", "is_paused", f"{state}/standalone")
    eventually(lambda: node.host.exec(*search, check=False).returncode == 0, what="it is stored")


def test_a_network_has_the_size_of_packets_that_its_user_names(node):
    """One that no packet can have is refused."""
    option = "--opt=com.docker.network.driver.mtu="
    refused = node.docker("network", "create", f"{option}12", "small", check=False)
    assert "from 576 to 65535" in refused.stderr
    node.docker("network", "create", f"{option}1300", "small")
    command = ("bb:1", "cat", "/sys/class/net/eth0/mtu")
    assert "1300" in node.docker("run", "--rm", "--network", "small", *command).stdout.split()
    node.docker("network", "rm", "small")
