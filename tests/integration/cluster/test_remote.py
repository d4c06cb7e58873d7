"""`docker exec`, `logs`, `cp` and the like of tasks on other nodes, through the stock client."""

import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

pytestmark = pytest.mark.long

MEGABYTE = 1 << 20


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs):
    """Three managers and two workers with a task on each node."""
    cluster = make_cluster("t2r", 3, 2, is_formed=True)
    for host in cluster.lab.state.hosts:
        cluster.docker(host.name, "import", str(rootfs), "bb:1")
    command = ("sh", "-c", "echo hello; exec sleep 10000")
    cluster.docker("m1", "service", "create", "--name", "web", "--mode", "global", "bb:1", *command)
    return cluster


def container_on(cluster, name):
    """Return the container of the task on a node."""
    (found,) = cluster.api(name, "GET", "/containers/json")
    return found


def client(cluster, name, *arguments):
    """Return the command line of the stock client for a host's daemon."""
    return ["docker", "-H", f"unix://{cluster.host(name).socket}", *arguments]


def run(cluster, name, *arguments, data=b""):
    """Run the stock client with input from a pipe."""
    return subprocess.run(
        client(cluster, name, *arguments), input=data, capture_output=True, timeout=60, check=False
    )


def processes(cluster, name):
    """Return what runs in the container on a node, as the node itself has it."""
    found = container_on(cluster, name)
    rows = cluster.api(name, "GET", f"/containers/{found['Id']}/top")["Processes"]
    return [row[-1] for row in rows]


@pytest.mark.parametrize("asked", ["m1", "m2", "m3"])
@pytest.mark.parametrize("place", ["m1", "w1"])
def test_a_command_runs_in_a_task_of_any_node(cluster, asked, place):
    """With input from a pipe, both outputs and the exit code; by ID, its beginning and name."""
    found = container_on(cluster, place)
    data = os.urandom(MEGABYTE)
    assert run(cluster, asked, "exec", "-i", found["Id"], "cat", data=data).stdout == data
    script = "echo x; echo y >&2; hostname; exit 7"
    for name in (found["Id"][:7], found["Names"][0].removeprefix("/")):
        done = run(cluster, asked, "exec", name, "sh", "-c", script)
        hostname = found["Id"][:12].encode()
        assert (done.returncode, done.stdout, done.stderr) == (7, b"x\n" + hostname + b"\n", b"y\n")
    done = run(cluster, asked, "exec", found["Id"], "nosuch")
    assert done.returncode == 127


def test_what_else_a_manager_shows_of_a_task(cluster):
    """Its output, state, processes and usage."""
    found = container_on(cluster, "w1")
    assert cluster.docker("m2", "logs", found["Id"]).stdout == "hello\n"
    shown = cluster.docker("m2", "inspect", "--format", "{{.Name}} {{.State.Status}}", found["Id"])
    assert shown.stdout == f"{found['Names'][0]} running\n"
    assert "sleep 10000" in cluster.docker("m2", "top", found["Id"]).stdout
    usage = cluster.docker("m2", "stats", "--no-stream", "--format", "{{.PIDs}}", found["Id"])
    assert usage.stdout == "1\n"


def test_a_terminal_has_the_size_of_the_clients(cluster):
    """At its beginning, and when that changes."""
    found = container_on(cluster, "w1")
    loop = "while ! stty size | grep -q '{}'; do sleep 0.05; done; echo saw {};"
    script = loop.format("41 99", "one") + loop.format("30 70", "two") + "exit 4"
    line = " ".join(client(cluster, "m2", "exec", "-it", found["Id"], "sh", "-c"))
    resize = "(sleep 2; stty -F /dev/tty rows 30 cols 70) &"
    done = subprocess.run(
        ["script", "-qec", f'stty rows 41 cols 99; {resize} {line} "{script}"', "/dev/null"],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 4, done
    assert "saw one" in done.stdout
    assert "saw two" in done.stdout


def test_files_are_copied_in_and_out(cluster, tmp_path):
    """Larger than any buffer; what cannot be copied says why."""
    found = container_on(cluster, "w1")
    data, back = tmp_path / "data", tmp_path / "back"
    data.write_bytes(os.urandom(16 * MEGABYTE))
    cluster.docker("m2", "cp", str(data), f"{found['Id']}:/tmp/data")
    cluster.docker("m3", "cp", f"{found['Id']}:/tmp/data", str(back))
    assert back.read_bytes() == data.read_bytes()
    done = cluster.docker("m2", "cp", f"{found['Id']}:/nosuch", str(back), check=False)
    assert "Could not find the file /nosuch" in done.stderr


def test_a_worker_only_reaches_its_own_containers(cluster):
    """Neither those of another worker nor a manager's."""
    for place in ("m1", "w2"):
        done = cluster.docker("w1", "exec", container_on(cluster, place)["Id"], "true", check=False)
        assert "No such container" in done.stderr
    cluster.docker("w1", "exec", container_on(cluster, "w1")["Id"], "true")


def test_only_tasks_are_reached(cluster):
    """The container of a user belongs to its node."""
    made = cluster.docker("w1", "run", "-d", "--name", "own", "bb:1", "sleep", "1000").stdout
    done = cluster.docker("m1", "exec", made.strip(), "true", check=False)
    assert "No such container" in done.stderr
    cluster.docker("w1", "rm", "-f", "own")


def resident_bytes(cluster, name):
    """Return the private memory of a node's daemon, without the pages of libraries."""
    pid = cluster.host(name).daemon.pid
    with open(f"/proc/{pid}/statm") as statm:  # noqa: PTH123 -- the kernel's
        _, resident, shared, *_ = map(int, statm.read().split())
    return (resident - shared) * os.sysconf("SC_PAGE_SIZE")


def test_a_client_that_does_not_read_makes_its_command_wait(cluster):
    """It costs neither node memory, and others are served."""
    found = container_on(cluster, "w1")
    before = [resident_bytes(cluster, name) for name in ("m2", "w1")]
    stalled = [
        subprocess.Popen(
            client(cluster, "m2", "exec", found["Id"], "cat", "/dev/zero"), stdout=subprocess.PIPE
        )
        for _ in range(10)
    ]
    try:
        time.sleep(5)
        after = [resident_bytes(cluster, name) for name in ("m2", "w1")]
        assert max(b - a for a, b in zip(before, after, strict=True)) < 64 * MEGABYTE
        assert run(cluster, "m2", "exec", found["Id"], "echo", "x").stdout == b"x\n"
    finally:
        for one in stalled:
            one.kill()
            one.communicate()
        run(cluster, "m2", "exec", found["Id"], "killall", "cat")


@pytest.mark.parametrize("data", [b"", bytes(8 * MEGABYTE)], ids=["silent", "with_input"])
def test_a_manager_that_dies_ends_what_its_clients_have_begun(cluster, eventually, data):
    """Nobody could reach the command again, which may not have taken all of its input."""
    found = container_on(cluster, "w1")
    command = client(cluster, "m3", "exec", "-i", found["Id"], "sleep", "4321")
    with ThreadPoolExecutor(1) as pool:
        user = pool.submit(subprocess.run, command, input=data, check=False, capture_output=True)
        eventually(lambda: "sleep 4321" in processes(cluster, "w1"), what="it runs")
        cluster.lab.kill_daemon("m3")
        assert user.result(30).returncode != 0
    eventually(lambda: "sleep 4321" not in processes(cluster, "w1"), what="it has ended")
    cluster.lab.start("m3")
    eventually(lambda: run(cluster, "m3", "exec", found["Id"], "true").returncode == 0, what="m3")


def test_a_demoted_manager_reaches_no_other_node(cluster, eventually):
    """It keeps nothing that it has begun there."""
    found = container_on(cluster, "w1")
    with subprocess.Popen(client(cluster, "m3", "exec", found["Id"], "sleep", "4321")) as user:
        eventually(lambda: "sleep 4321" in processes(cluster, "w1"), what="it runs")
        cluster.docker("m1", "node", "demote", "m3")
        assert user.wait(30) != 0
    eventually(lambda: "sleep 4321" not in processes(cluster, "w1"), what="it has ended")
    done = cluster.docker("m3", "exec", found["Id"], "true", check=False)
    assert "No such container" in done.stderr


def test_a_worker_that_dies_ends_the_clients_commands(cluster, eventually):
    """With an error; afterwards the reason is told."""
    found = container_on(cluster, "w2")
    with subprocess.Popen(client(cluster, "m2", "exec", found["Id"], "sleep", "4321")) as user:
        eventually(lambda: "sleep 4321" in processes(cluster, "w2"), what="it runs")
        cluster.lab.kill("w2")
        assert user.wait(30) != 0

    def reason():
        return cluster.docker("m2", "exec", found["Id"], "true", check=False).stderr

    eventually(lambda: "is down" in reason(), what="the reason is told")
    cluster.docker("m1", "node", "rm", "--force", "w2")
    eventually(lambda: "No such container" in reason(), what="the node is forgotten")
