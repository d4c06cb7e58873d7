"""Nodes in LXC containers with the settings that Proxmox gives them, in one VM of their own.

The containers share the VM's /usr, where the package is installed, and get copies of its /etc.
With SWARM_LXC_LAB=NAME the lab has that name and stays up for the next run.

Source of the settings: pve-container, src/PVE/LXC.pm.
"""

import os
import re
import shlex
import subprocess
import tarfile

import pytest

from lab.lab import known_names
from tests.long.vm.cluster import PAGE, SECONDS_MAX, SWARM, Cluster, eventually, run
from tests.support import needs
from tests.support.labnames import own_name

MEMORY_BYTES = 1 << 30
NODES = {"unprivileged": "10.0.3.11", "privileged": "10.0.3.12"}
COMMON = f"""
lxc.include = /usr/share/lxc/config/common.conf
lxc.apparmor.profile = generated
lxc.cgroup2.memory.max = {MEMORY_BYTES}
lxc.mount.entry = /usr usr none bind,ro,create=dir
lxc.net.0.type = veth
lxc.net.0.link = lxcbr0
lxc.net.0.flags = up
lxc.net.0.ipv4.gateway = 10.0.3.1
lxc.tty.max = 0
"""
UNPRIVILEGED = """
lxc.include = /usr/share/lxc/config/userns.conf
lxc.idmap = u 0 100000 65536
lxc.idmap = g 0 100000 65536
lxc.mount.auto = sys:mixed
lxc.seccomp.profile = /etc/lxc/no-keyctl.seccomp
"""
NESTING = "lxc.apparmor.allow_nesting = 1\n"
NO_NESTING = "lxc.apparmor.raw = deny mount -> /proc/,\nlxc.apparmor.raw = deny mount -> /sys/,\n"
PREPARE = """
systemctl stop swarmd.socket swarmd.service
mkdir -p /srv/template
cd /srv/template
mkdir -p dev proc root run sys tmp var/lib var/log var/tmp
cp -a /bin /sbin /lib /lib64 /etc .
ln -sfn /run var/run
: >etc/fstab
: >etc/machine-id
systemctl --root=. mask ssh systemd-networkd systemd-networkd.socket systemd-logind haproxy \
    systemd-networkd-wait-online apparmor console-getty ldconfig
"""
CONFIGURE = """
systemctl start lxcfs
echo root:100000:65536 | tee /etc/subuid >/etc/subgid
(cat /usr/share/lxc/config/common.seccomp; echo keyctl errno 38) >/etc/lxc/no-keyctl.seccomp
"""


class Node:
    """A container, which is created and started. The client runs on this machine."""

    def __init__(self, vm, name, address, *, is_privileged, has_nesting):
        self.vm, self.name = vm, name
        home = f"/var/lib/lxc/{name}"
        config = COMMON + UNPRIVILEGED * (not is_privileged)
        config += NESTING if has_nesting else NO_NESTING
        config += f"lxc.rootfs.path = {home}/rootfs\nlxc.net.0.ipv4.address = {address}/24\n"
        owner = 0 if is_privileged else 100_000
        script = f"""
            mkdir {home}; cd {home}; cp -a /srv/template rootfs
            echo {name} >rootfs/etc/hostname
            chown -hR {owner}:{owner} rootfs
            echo {shlex.quote(config)} >config
            systemctl start lxc@{name}
            lxc-wait {name} --state RUNNING --timeout 300
            echo /proc/$(lxc-info {name} --pid --no-humanize)/root/run/swarm/docker.sock
        """
        inner = vm.sh("m1", script).strip()
        eventually(lambda: vm.sh("m1", f"ls {inner}", check=False).strip(), inner)
        host = vm.host("m1")
        self._socket = host.root / f"{os.urandom(4).hex()}.sock"
        host.forward_socket(self._socket, inner)

    def swarm(self, *arguments):
        """Return the output of a command."""
        return run(SWARM, "-H", f"unix://{self._socket}", *arguments)

    def docker(self, *arguments):
        """Return the output of Docker's client."""
        return run(needs.program("docker"), "-H", f"unix://{self._socket}", *arguments)

    def fail(self, program, *arguments):
        """Return the error of a command that has to fail."""
        command = (program, "-H", f"unix://{self._socket}", *arguments)
        done = subprocess.run(
            command, capture_output=True, text=True, check=False, timeout=SECONDS_MAX
        )
        assert done.returncode, done.stdout
        return done.stderr

    def remove(self):
        """Stop and delete the container."""
        self.vm.sh("m1", f"lxc-stop --kill {self.name}; rm -r /var/lib/lxc/{self.name}")


@pytest.fixture(scope="module")
def vm():
    """A VM with LXC."""
    needs.root()
    kept = os.environ.get("SWARM_LXC_LAB")
    lab = Cluster(kept or own_name("lxc"))
    is_new = lab.name not in known_names()
    if is_new:
        options = ["--vm", "--accel=tcg", "--managers=1", "--workers=0", "--memory=3072"]
        if packages := os.environ.get("SWARM_PACKAGES"):
            options.append(f"--package={packages}")
        lab.lab("up", *options, "--no-form", "--download=lxc")
    try:
        if is_new:
            lab.sh("m1", PREPARE)
            lab.install("m1", "lxc", "lxcfs", "uidmap")
            lab.sh("m1", CONFIGURE)
        yield lab
    finally:
        if not kept:
            lab.lab("down")


@pytest.mark.parametrize("kind", NODES)
def test_without_nesting_init_names_the_setting(vm, kind):
    """The daemon cannot start, and still responds."""
    node = Node(vm, "flat", "10.0.3.10", is_privileged=kind == "privileged", has_nesting=False)
    try:
        assert "--features nesting=1" in node.fail(SWARM, "init")
    finally:
        node.remove()


@pytest.fixture(scope="module")
def nodes(vm):
    """A swarm of an unprivileged manager and a privileged worker, both with nesting."""
    nodes = {}
    try:
        for name, address in NODES.items():
            node = Node(vm, name, address, is_privileged=name == "privileged", has_nesting=True)
            nodes[name] = node
            node.swarm("image", "load", "--input", str(vm.host("m1").root.parent / "web.tar"))
        printed = nodes["unprivileged"].swarm("init", "--dispatcher-heartbeat=60s")
        nodes["privileged"].swarm(*re.search(r"join --token .*", printed)[0].split())
        yield nodes
    finally:
        for node in nodes.values():
            node.remove()


@pytest.fixture(params=NODES)
def node(nodes, request):
    """Each node in turn."""
    return nodes[request.param]


def test_limits_apply(node):
    """The scheduler counts with the container's memory, and not with the machine's."""
    assert int(node.docker("info", "--format={{.MemTotal}}")) == MEMORY_BYTES
    limits = ("--memory=64m", "--pids-limit=50", "--cpus=0.5", "--workdir=/sys/fs/cgroup")
    read = ("web:1", "cat", "memory.max", "pids.max", "cpu.max")
    assert node.docker("run", "--rm", *limits, *read) == "67108864\n50\n50000 100000\n"
    assert node.docker("run", "--rm", "--privileged", "--init", "web:1", "id", "-u") == "0\n"


def test_replaced_directory_stays_replaced(nodes, tmp_path):
    """The two kinds of node mark it with different extended attributes."""
    (tmp_path / "Dockerfile").write_text("FROM web:1\nRUN rm -r /www; mkdir /www; touch /www/new\n")
    manager, archive = nodes["unprivileged"], str(tmp_path / "image.tar")
    manager.swarm("build", "--tag=built:1", str(tmp_path))
    manager.docker("save", "--output", archive, "built:1")
    nodes["privileged"].docker("load", "--input", archive)
    for node in nodes.values():
        assert node.docker("run", "--rm", "built:1", "ls", "/www") == "new\n"


def test_services_networks_secrets_and_routes(vm, nodes, tmp_path):
    """Each node has a task, which reaches the other one over a plain and an encrypted network."""
    swarm = nodes["unprivileged"].swarm
    (tmp_path / "word").write_text("hidden\n")
    swarm("secret", "create", "word", str(tmp_path / "word"))
    swarm("network", "create", "--driver=overlay", "plain")
    swarm("network", "create", "--driver=overlay", "--opt=encrypted", "safe")
    swarm("proxy", "enable", "--issuer=cluster")
    for port, name in enumerate(NODES, 8080):
        swarm(
            *("service", "create", "--no-resolve-image", f"--name={name}", f"--publish={port}:80"),
            *("--network=plain", "--network=safe", "--secret=word", f"--route={name}.test:80"),
            *("--mount=source=www,target=/www", f"--constraint=node.hostname=={name}", "web:1"),
        )
    for port, (name, other) in enumerate(zip(NODES, reversed(NODES), strict=True), 8080):
        script = f"cat /run/secrets/word; wget -qO- http://{other}.plain/ http://{other}.safe/"
        assert swarm("exec", name, "sh", "-c", script) == "hidden\n" + 2 * PAGE
        curl = f"curl -ksS -m 60 --resolve {name}.test:443:{NODES[other]}"
        assert vm.sh("m1", f"{curl} http://{NODES[other]}:{port} https://{name}.test") == 2 * PAGE


def test_doctor_names_the_limits(node):
    """It finds no failure."""
    assert "The node is an LXC container" in node.swarm("doctor", "--node")


def test_task_with_a_replicated_volume_says_why_it_waits(nodes):
    """Neither kind of container has loop devices. A volume gets its nodes at its first use."""
    swarm = nodes["unprivileged"].swarm
    swarm("volume", "create", "--driver=replicated", "--opt=size=256M", "db")
    options = ("--detach", "--no-resolve-image", "--name=db", "--mount=source=db,target=/data")
    swarm("service", "create", *options, "web:1")
    eventually(lambda: swarm("service", "ps", "--no-trunc", "db").count("a virtual machine"), 2)
    swarm("service", "rm", "db")


def test_container_outlives_the_daemon(vm, nodes):
    """Its limit also outlives a reload of systemd, which owns the root of the node's cgroups."""
    docker = nodes["unprivileged"].docker
    docker("run", "--detach", "--name=kept", "--cpus=0.5", "web:1")
    for command in ("daemon-reload", "restart swarmd"):
        vm.sh("m1", f"lxc-attach unprivileged -- systemctl {command}")
    assert docker("exec", "kept", "cat", "/sys/fs/cgroup/cpu.max") == "50000 100000\n"


@pytest.mark.parametrize(
    ("option", "setting"),
    [("--ulimit=memlock=-1", "lxc.prlimit"), ("--oom-score-adj=-900", "lxc.proc.oom_score_adj")],
)
def test_option_that_needs_privileges_names_the_setting(nodes, option, setting):
    """Only the machine's root may raise these."""
    assert setting in nodes["unprivileged"].fail("docker", "run", "--rm", option, "web:1", "true")


def test_image_with_an_unmapped_owner_names_the_setting(nodes, tmp_path):
    """A device in an image is no obstacle."""
    device, file = tarfile.TarInfo("null"), tarfile.TarInfo("file")
    device.type, device.devmajor, device.devminor, file.uid = tarfile.CHRTYPE, 1, 3, 70_000
    with tarfile.open(archive := tmp_path / "root.tar", "w") as tar:
        tar.addfile(device)
        tar.addfile(file)
    assert "lxc.idmap" in nodes["unprivileged"].fail(SWARM, "image", "import", str(archive), "a:1")
