"""What needs a distribution's own kernel: cgroup v2, AppArmor, WireGuard, and default limits."""

import json

from tests.long.vm.cluster import HOSTS, eventually


def test_cgroup_v2_limits_apply(cluster, host):
    """A container sees its limits in its own cgroup namespace, and is killed above its memory."""
    assert cluster.get(host, "/info")["CgroupVersion"] == "2"
    limits = ("--memory=32m", "--memory-swap=32m", "--cpus=0.5", "--pids-limit=50")
    script = "cd /sys/fs/cgroup; cat /proc/self/cgroup memory.max cpu.max pids.max; tail /dev/zero"
    create = ("create", "--network=none", *limits, "web:1", "sh", "-c", script)
    container = cluster.docker(host, *create).strip()
    output = cluster.docker(host, "start", "--attach", container, check=False)
    state = cluster.get(host, f"/containers/{container}/json")["State"]
    cluster.docker(host, "rm", container)
    assert output.splitlines() == ["0::/", str(32 * 2**20), "50000 100000", "50"]
    assert (state["OOMKilled"], state["ExitCode"]) == (True, 137)


def test_parent_cgroup_covers_memory_reservations(cluster, host):
    """Otherwise the kernel would cap a container's protection at 0."""

    def protected():
        return int(cluster.sh(host, "cat /sys/fs/cgroup/swarm/memory.low"))

    before = protected()
    start = ("run", "--detach", "--network=none", "--memory-reservation=48m")
    container = cluster.docker(host, *start, "web:1", "sleep", "1000").strip()
    try:
        assert protected() == before + (48 << 20)
        cluster.docker(host, "update", "--memory-reservation=16m", container)
        assert protected() == before + (16 << 20)
    finally:
        cluster.docker(host, "rm", "--force", container)
    assert protected() == before


def test_apparmor_confines_containers_and_is_reported(cluster, host):
    """The profile forbids a mount even to a container with CAP_SYS_ADMIN."""
    web = cluster.container(host, "web")
    profile = cluster.docker(host, "exec", web, "cat", "/proc/1/attr/current")
    assert profile.strip() == "swarm-default (enforce)"
    inspected = cluster.get(host, f"/containers/{web}/json")
    assert inspected["AppArmorProfile"] == "swarm-default"
    assert inspected["HostConfig"]["CgroupnsMode"] == "private"
    assert {"name=apparmor", "name=cgroupns"} <= set(cluster.get(host, "/info")["SecurityOptions"])
    start = ("run", "--rm", "--network=none", "--cap-add=SYS_ADMIN")
    mount = ("web:1", "sh", "-c", "mount -t tmpfs none /tmp && echo mounted || echo denied")
    assert cluster.docker(host, *start, *mount) == "denied\n"
    assert cluster.docker(host, *start, "--security-opt=apparmor=unconfined", *mount) == "mounted\n"


def test_signals_work_with_no_new_privileges(cluster, host):
    """AppArmor 4 has a profile for crun, on which crun may stack the container's."""
    script = (
        "grep NoNewPrivs /proc/self/status; sleep 1000 & kill $! && echo signalled; "
        "trap 'exit 7' TERM; echo ready; while :; do sleep 1; done"
    )
    start = ("run", "--detach", "--init", "--network=none", "--security-opt=no-new-privileges")
    container = cluster.docker(host, *start, "web:1", "sh", "-c", script).strip()
    try:
        expected = ["NoNewPrivs:", "1", "signalled", "ready"]
        eventually(lambda: cluster.docker(host, "logs", container).split(), expected)
        assert "swarm-default" in cluster.docker(
            host, "exec", container, "cat", "/proc/1/attr/current"
        )
        # The first command needs ptrace access. The init forwards the signal to the shell.
        cluster.docker(host, "exec", container, "readlink", "/proc/1/cwd")
        cluster.docker(host, "exec", container, "sh", "-c", "kill 1", check=False)
        eventually(
            lambda: cluster.get(host, f"/containers/{container}/json")["State"]["ExitCode"], 7
        )
    finally:
        cluster.docker(host, "rm", "--force", container)


def test_encrypted_network_uses_kernel_wireguard(cluster, host):
    """Traffic between the two nodes' tasks passes a device of the kernel's own driver."""

    def received():
        links = json.loads(cluster.sh(host, "ip -json -stats link show type wireguard"))
        return sum(link["stats64"]["rx"]["packets"] for link in links if link)

    before = received()
    eventually(lambda: cluster.peers_seen(host), len(HOSTS))
    assert received() > before
    assert cluster.sh(host, "pgrep wireguard-go", check=False) == ""


def test_default_limits_are_raised(cluster, host):
    """Debian starts with 1,024 neighbours, 128 inotify instances and 1,024 open files."""
    for name, least in {
        "net.ipv4.neigh.default.gc_thresh3": 65_536,
        "net.ipv6.neigh.default.gc_thresh3": 65_536,
        "fs.inotify.max_user_instances": 1_024,
    }.items():
        assert int(cluster.sh(host, f"sysctl --values {name}")) >= least, name
    pid = "$(systemctl show --property=MainPID --value swarmd)"
    files = cluster.sh(host, f"prlimit --pid {pid} --nofile --output=SOFT --noheadings")
    assert int(files) >= 65_536


def test_doctor_is_content_and_notices_lowered_limits(cluster, host):
    """It has no complaint about a fresh host."""
    eventually(lambda: cluster.complaints(host), [], seconds=60)
    name = "fs.inotify.max_user_instances"
    raised = cluster.sh(host, f"sysctl --values {name}; sysctl --quiet {name}=128").strip()
    try:
        assert name in json.dumps(cluster.complaints(host))
    finally:
        cluster.sh(host, f"sysctl {name}={raised}")
