"""Tasks without limits exhaust a manager and a worker with one core and 1 GiB.

All load is inside the VMs. With SWARM_VM_LAB=NAME the lab is NAME-small, and stays up.
"""

import contextlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from lab.lab import Lab
from proto.states import MEMORY_LIMIT_REACHED, NODE_OUT_OF_MEMORY
from tests.long.vm.cluster import HOSTS, eventually, open_lab, read_kept_name, run

HEARTBEAT_SECONDS = 5
LOAD_SECONDS = 4 * HEARTBEAT_SECONDS
CREATE = ("service", "create", "--detach", "--no-resolve-image", "--stop-grace-period=1s")
PYTHON = [f"--mount=type=bind,src={path},dst={path},ro" for path in ("/usr", "/lib", "/lib64")]
SERVERS = "pgrep -f '[h]aproxy -D|[f]rom resolver.process'"
OOM_ERROR = f"task: non-zero exit (137): {NODE_OUT_OF_MEMORY}"

CPU = "for i in $(seq 32); do while :; do :; done & done; wait"
DISK = """
for mode in conv=notrunc conv=fsync oflag=direct; do
    while :; do dd if=/dev/zero of=/$mode bs=1M count=400 $mode; done &
done; wait
"""
# Zombies hold a PID each and little memory, so that PIDs run out first.
PIDS = """exec /usr/bin/python3 -Sc '
import os, time
while True:
    try: os.posix_spawn("/bin/true", ["true"], {})
    except BlockingIOError: time.sleep(0.1)'
"""
MEMORY = {
    "process": "exec dd if=/dev/zero of=/dev/null bs=900M",
    "children": "while :; do dd if=/dev/zero bs=20M count=1 | sleep 9999 & sleep 0.3; done",
    "tmpfs": "cat /dev/zero >/scratch/file; sleep 9999",
}
# It hardly grows while it waits for its code, so the OOM killer is minutes away at any speed.
THRASH = """dd if=/dev/zero of=/file bs=1M count=30 conv=fsync; exec /usr/bin/python3 -Sc '
import mmap, os, resource, time
data = mmap.mmap(os.open("/file", os.O_RDONLY), 0, prot=mmap.PROT_READ | mmap.PROT_EXEC)
held = []
while True:
    start, blocks = time.monotonic(), resource.getrusage(resource.RUSAGE_SELF).ru_inblock
    data[::4096]
    has_waited = resource.getrusage(resource.RUSAGE_SELF).ru_inblock > blocks
    held.append(b"x" * (int((time.monotonic() - start) * 400_000) if has_waited else 4 << 20))'
"""
DOCKERFILE = """FROM web:1
RUN for i in $(seq 16); do while :; do :; done & done; sleep 15
RUN dd if=/dev/zero of=/large bs=1M count=300
RUN tail /dev/zero
"""


@pytest.fixture(scope="module")
def small():
    """The cluster, with the proxy, and an innocent task on each node."""
    options = ("--memory=1024", "--disk-rate=40", "--managers=1", "--workers=1")
    with open_lab("small", *options, kept=read_kept_name("-small")) as lab:
        for name in HOSTS:
            # An OOM report on the emulated serial console stops the only core for seconds.
            lab.sh(name, "dmesg --console-level alert")
        if not lab.get("m1", "/services"):
            deploy_sites(lab)
        eventually(lambda: [fetch_site(lab, host) for host in HOSTS], ["ok", "ok"])
        yield lab


@pytest.fixture(params=HOSTS, ids=["manager", "worker"])
def host(request):
    """The node under load."""
    return request.param


def deploy_sites(lab):
    """Give each node a site that needs its proxy and its DNS server."""
    lab.swarm("m1", "update", f"--dispatcher-heartbeat={HEARTBEAT_SECONDS}s")
    lab.swarm("m1", "proxy", "enable", "--issuer=cluster")
    lab.swarm("m1", "network", "create", "--driver=overlay", "inner")
    command = ("/usr/bin/python3", "-Sc", Path(__file__).with_name("bystander.py").read_text())
    for host in HOSTS:
        options = (f"--name=site-{host}", f"--constraint=node.hostname=={host}", *PYTHON)
        network = ("--network=name=inner,alias=site", f"--route={host}.test:80")
        lab.swarm("m1", *CREATE, *options, *network, "web:1", *command)


def fetch_site(lab, host):
    """Return what a client outside gets from a node's site."""
    curl = ["curl", "--silent", "--insecure", "--noproxy", "*", "--max-time", "30"]
    target = ["--resolve", f"{host}.test:443:{lab.host(host).address}", f"https://{host}.test"]
    return run(*Lab(lab.name).outside([*curl, *target]), check=False)


def list_containers(lab, host):
    """Return the IDs of a node's running containers."""
    return sorted(container["Id"] for container in lab.get(host, "/containers/json"))


def read_state(lab, host):
    """Return what no load may change. A node that was down for a moment has a line in the log."""
    node = lab.get("m1", f"/nodes/{host}")
    assert node["Status"]["State"] == "ready"
    lines = lab.sh("m1", "journalctl -qu swarmd | sed -n '/node_down/p; /session_ended/p'")
    return {
        "log": [line for line in lines.splitlines() if node["ID"] in line],
        "processes": lab.sh(host, f"pgrep -ox swarmd; {SERVERS}"),
        "containers": list_containers(lab, host),
    }


@contextlib.contextmanager
def assert_unharmed(lab, host):
    """Query the site and the daemon during the block, and compare the node's state afterwards."""
    before, done = read_state(lab, host), threading.Event()

    def probe(name, request):
        seconds = []
        while not done.wait(2):
            start = time.monotonic()
            assert request(), f"the {name} failed"
            seconds.append(time.monotonic() - start)
        print(f"{name}: {len(seconds)} requests, slowest {max(seconds, default=0):.1f} s")

    with ThreadPoolExecutor() as pool:
        probes = [
            pool.submit(probe, "site", lambda: fetch_site(lab, host) == "ok"),
            pool.submit(probe, "daemon", lambda: lab.get(host, "/version")),
        ]
        try:
            yield
        finally:
            done.set()
    assert read_state(lab, host) == before
    for future in probes:
        future.result()


@contextlib.contextmanager
def run_task(lab, host, name, script, *options):
    """Run a script as a service; provide a function that returns its error in `service ps`."""
    name += f"-{host}"
    options += (f"--name={name}", f"--constraint=node.hostname=={host}", *PYTHON)
    options += ("--restart-condition=none", "--mount=type=tmpfs,dst=/scratch,tmpfs-size=2g")
    lab.swarm("m1", *CREATE, *options, "web:1", "/bin/sh", "-c", f"PATH=/bin; {script}")

    def list_states():
        containers = lab.get(host, "/containers/json?all=1")
        return {c["State"] for c in containers if c["Names"][0].startswith(f"/{name}.")}

    ps = ("service", "ps", "--no-trunc", "--format={{.Error}}", name)
    try:
        eventually(lambda: bool(list_states() & {"running", "exited"}), True)
        yield lambda: lab.swarm("m1", *ps).strip('"\n')
    finally:
        lab.swarm("m1", "service", "rm", name)
        eventually(list_states, set())


def assert_protected(lab, host, daemon_cgroup):
    """Check where the daemon and the servers are, and what their cgroups have."""
    script = f"for p in $(pgrep -ox swarmd; {SERVERS}); do cut -d/ -f2- /proc/$p/cgroup; done"
    eventually(lambda: set(lab.sh(host, script).split()), {daemon_cgroup, "swarm.servers"})
    for cgroup in (daemon_cgroup, "swarm.servers"):
        files = (
            f"cd /sys/fs/cgroup/{cgroup}; cat cpu.weight io.weight; sed s/^[1-9].*/set/ memory.min"
        )
        eventually(lambda files=files: lab.sh(host, files), "400\ndefault 400\nset\n")


def list_gaps(lab, host):
    """Return what the doctor says is not protected."""
    return [c["What"] for c in lab.doctor(host) if c["Topic"] == "cgroups" and c["Grade"] != "ok"]


def test_settings_survive_systemd_and_doctor_names_the_disk(small):
    """A reload resets the attributes of a unit's cgroup."""
    small.sh("w1", "systemctl daemon-reload")
    assert_protected(small, "w1", "swarmd.service")
    (gap,) = list_gaps(small, "w1")
    assert "vda ignores weights" in gap
    scheduler = "/sys/block/vda/queue/scheduler"
    default = small.sh("w1", rf"sed 's/.*\[//; s/].*//' {scheduler}; echo bfq >{scheduler}")
    try:
        assert list_gaps(small, "w1") == []
        weight = "cat /sys/fs/cgroup/swarmd.service/io.bfq.weight"
        eventually(lambda: small.sh("w1", weight), "default 400\n")
    finally:
        small.sh("w1", f"echo {default.strip()} >{scheduler}")


@pytest.mark.parametrize("script", [CPU, DISK], ids=["cpu", "disk"])
def test_busy_task_keeps_running(small, host, script):
    """The load lasts longer than a node may be silent."""
    with assert_unharmed(small, host), run_task(small, host, "busy", script) as read_error:
        time.sleep(LOAD_SECONDS)
        assert read_error() == ""


@pytest.mark.parametrize("kind", MEMORY)
def test_task_that_takes_all_memory_is_killed(small, host, kind):
    """Except in the first case, the innocent task has the largest process."""
    with assert_unharmed(small, host), run_task(small, host, "leak", MEMORY[kind]) as read_error:
        eventually(read_error, OOM_ERROR)


def test_thrashing_ends(small, host):
    """The kernel alone would let it go on."""
    kills = "journalctl -qu swarmd | grep container_killed_for_memory | wc -l"
    before = int(small.sh(host, kills))
    with assert_unharmed(small, host), run_task(small, host, "thrash", THRASH) as read_error:
        eventually(read_error, OOM_ERROR)
    assert int(small.sh(host, kills)) == before + 1


def test_own_limit_is_told_apart(small):
    """The remedy is another."""
    with run_task(small, "w1", "leak", MEMORY["process"], "--limit-memory=32m") as read_error:
        eventually(read_error, f"task: non-zero exit (137): {MEMORY_LIMIT_REACHED}")


@contextlib.contextmanager
def exhaust_pids(lab, host):
    """Fork until that fails. The VM gets fewer PIDs than a task may use by default."""
    usual = lab.sh(host, "sysctl -n kernel.threads-max; sysctl -q kernel.threads-max=1100")
    try:
        eventually(lambda: int(lab.sh(host, "cat /sys/fs/cgroup/swarm/pids.max")) < 1000, True)
        with run_task(lab, host, "forks", PIDS):
            left = "sleep 5; cd /sys/fs/cgroup/swarm; expr $(cat pids.max) - $(cat pids.current)"
            eventually(lambda: int(lab.sh(host, left, check=False)) <= 0, True)
            yield
    finally:
        lab.sh(host, f"sysctl kernel.threads-max={usual}")


def test_pids_are_left_for_the_node(small, host):
    """An operator can log in, and the daemon can run the programs that the doctor needs."""
    with assert_unharmed(small, host), exhaust_pids(small, host):
        time.sleep(LOAD_SECONDS)
        assert [check for check in small.doctor(host) if check["Grade"] == "failure"] == []


def test_large_build_fails_alone(small, host, tmp_path):
    """Its steps use the CPU, the disk, and then all memory."""
    (tmp_path / "Dockerfile").write_text(DOCKERFILE)
    build = ("build", "--no-cache", "--progress=plain", f"--builder={host}", str(tmp_path))
    with assert_unharmed(small, host), pytest.raises(AssertionError, match="out of memory"):
        small.swarm("m1", *build)


def test_everything_at_once(small, host):
    """Only the task that takes the memory is killed."""
    leak = f"until [ -e /usr/local/leak ]; do read -t 1 <>/fifo; done; {MEMORY['process']}"
    small.sh(host, "rm -f /usr/local/leak")
    with (
        assert_unharmed(small, host),
        run_task(small, host, "leak", f"mkfifo /fifo; {leak}") as read_leak_error,
        run_task(small, host, "busy", f"({DISK}) & {CPU}") as read_busy_error,
        exhaust_pids(small, host),
    ):
        small.sh(host, "touch /usr/local/leak")
        eventually(read_leak_error, OOM_ERROR)
        assert read_busy_error() == ""


def test_daemon_without_systemd(small):
    """It creates a cgroup for itself, and adopts the running containers."""
    containers = list_containers(small, "w1")
    start = "echo 0 >/sys/fs/cgroup/cgroup.procs; setsid -f swarmd >swarmd.log 2>&1 </dev/null"
    small.sh("w1", f"systemctl stop swarmd.socket swarmd; {start}")
    try:
        eventually(lambda: "assignments_completed" in small.sh("w1", "cat swarmd.log"), True)
        assert_protected(small, "w1", "swarm.daemon")
        assert list_containers(small, "w1") == containers
        test_task_that_takes_all_memory_is_killed(small, "w1", "process")
    finally:
        stop = "start-stop-daemon --stop --retry 120 --pidfile /run/swarm/swarmd.pid"
        small.sh("w1", f"{stop}; systemctl start swarmd.socket swarmd")
