"""The program `swarm` in tasks of other nodes: `exec`, `port-forward` and `cp`."""

import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

MEGABYTE = 1 << 20


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs):
    """A manager that leads, one that does not, and a worker with two tasks."""
    cluster = make_cluster("t2p", 2, 1, is_formed=True)
    cluster.docker("w1", "import", str(rootfs), "bb:1")
    where = ("--constraint", "node.hostname==w1")
    command = ("bb:1", "sleep", "10000")
    cluster.docker("m1", "service", "create", "--name", "web", "--replicas", "2", *where, *command)
    return cluster


def line(cluster, name, *arguments):
    """Return the command line of `swarm` for a host's daemon."""
    host = f"unix://{cluster.host(name).socket}"
    return [sys.executable, "-m", "cli.start", "-H", host, *arguments]


def run(cluster, name, *arguments, data=b""):
    """Run `swarm` with input from a pipe."""
    return subprocess.run(
        line(cluster, name, *arguments), input=data, capture_output=True, timeout=60, check=False
    )


def container_of(cluster, slot):
    """Return the ID of the container of a slot, as the worker has it."""
    found = cluster.api("w1", "GET", "/containers/json")
    (one,) = [each["Id"] for each in found if each["Names"][0].startswith(f"/web.{slot}.")]
    return one


def test_exec_runs_a_command_in_a_task_by_any_of_its_names(cluster):
    """With input from a pipe, both outputs and the exit code."""
    container = container_of(cluster, 2)
    (task,) = cluster.api("m1", "GET", "/tasks?filters={%22name%22:[%22web.2%22]}")
    script = "hostname; cat; echo y >&2; exit 7"
    for name in ("web.2", task["ID"], container[:12]):
        done = run(cluster, "m2", "exec", name, "--", "sh", "-c", script, data=b"x\n")
        expected = (7, container[:12].encode() + b"\nx\n", b"y\n")
        assert (done.returncode, done.stdout, done.stderr) == expected
    data = os.urandom(16 * MEGABYTE)
    assert run(cluster, "m2", "exec", "web", "cat", data=data).stdout == data
    assert run(cluster, "w1", "exec", container, "true").returncode == 0


def test_exec_says_what_is_wrong(cluster):
    """What does not exist, and that a worker does not know services."""
    done = run(cluster, "m2", "exec", "nosuch", "true")
    assert (done.returncode, done.stderr) == (1, b"no such service, task or container: nosuch\n")
    assert b"web.3 has no task" in run(cluster, "m2", "exec", "web.3", "true").stderr
    assert b"not a swarm manager" in run(cluster, "w1", "exec", "web", "true").stderr
    assert run(cluster, "m2", "exec", "web", "nosuch").returncode == 127


def test_exec_gives_a_command_the_users_terminal(cluster, tmp_path):
    """Without a flag; its size, also when that changes, and its keys."""
    loop = "while ! stty size | grep -q '{}'; do sleep 0.05; done; echo saw {};"
    script = loop.format("41 99", "one") + loop.format("30 70", "two") + "exit 4"
    command = " ".join(line(cluster, "m2", "exec", "web", "sh", "-c"))
    log = tmp_path / "screen"
    wait = f"timeout 60 sh -c \"until grep -q '^saw one' {log}; do sleep 0.05; done\""
    shrink = f"({wait}; stty -F /dev/tty rows 30 cols 70) &"
    done = subprocess.run(
        ["script", "-qfec", f'stty rows 41 cols 99; {shrink} {command} "{script}"', log],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 4, done
    assert "saw one" in done.stdout
    assert "saw two" in done.stdout


@contextmanager
def forwarded(cluster, port, name="web"):
    """Forward a free port of this machine to one of the service; yield its address."""
    command = line(cluster, "m2", "port-forward", name, f":{port}")
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as running:
        try:
            words = running.stdout.readline().split()
            assert words[:2] == ["Forwarding", "from"]
            host, own = words[2].split(":")
            yield host, int(own)
        finally:
            running.terminate()


def conversation(address, data):
    """Send data to a port and close this direction; return everything that comes back.

    None if nobody listens inside.
    """
    with socket.create_connection(address, 30) as connection, ThreadPoolExecutor(1) as pool:

        def send():
            connection.sendall(data)
            connection.shutdown(socket.SHUT_WR)

        sending = pool.submit(send)
        try:
            received = b"".join(iter(lambda: connection.recv(1 << 16), b""))
            sending.result()
        except ConnectionError:
            return None
        return received


@pytest.mark.capability("port forwarding")
def test_port_forward_leads_to_a_program_inside(cluster, eventually):
    """In both directions at once; also to the container that takes the place of the first one."""
    listen = ("exec", "-d", "web.1", "nc", "-ll", "-p", "81", "-e", "cat")
    run(cluster, "m2", *listen)
    with forwarded(cluster, 81) as address:
        eventually(lambda: conversation(address, b"x") == b"x", what="it listens")
        data = os.urandom(16 * MEGABYTE)
        assert conversation(address, data) == data
        before = container_of(cluster, 1)
        cluster.docker("w1", "rm", "-f", before)
        eventually(lambda: run(cluster, "m2", *listen).returncode == 0, what="there is another")
        eventually(lambda: conversation(address, b"x") == b"x", what="it leads there")
        assert container_of(cluster, 1) != before


def test_port_forward_serves_many_clients_at_once(cluster, eventually):
    """Of a program that only listens to its own container."""
    server = "cd /tmp; mkdir x; for i in $(seq 40); do echo $i >x/$i; done; httpd -p 127.0.0.1:80"
    assert run(cluster, "m2", "exec", "web.2", "sh", "-c", server).returncode == 0
    with forwarded(cluster, 80, "web.2") as address:

        def fetched(number):
            return conversation(address, b"GET /x/%d HTTP/1.0\r\n\r\n" % number)

        eventually(lambda: b"200 OK" in (fetched(1) or b""), what="it listens")
        with ThreadPoolExecutor(20) as pool:
            answers = list(pool.map(fetched, range(1, 41)))
        bodies = [answer.partition(b"\r\n\r\n")[2] for answer in answers]
        assert bodies == [b"%d\n" % number for number in range(1, 41)]


def test_port_forward_says_what_is_wrong(cluster):
    """Where nobody listens, and for what is no port."""
    container = container_of(cluster, 1)
    path = f"/containers/{container}/connect?port="
    assert "cannot connect to port 82" in cluster.refused("m2", "POST", path + "82")
    assert "not '0'" in cluster.refused("w1", "POST", path + "0")
    done = run(cluster, "m2", "port-forward", "nosuch", "80")
    assert (done.returncode, done.stderr) == (1, b"no such service, task or container: nosuch\n")


@pytest.mark.capability("copying files")
def test_cp_copies_files_in_and_out(cluster, tmp_path):
    """Directories with their links, larger than any buffer; by the names of `exec`."""
    tree, back = tmp_path / "tree", tmp_path / "back"
    (tree / "below").mkdir(parents=True)
    (tree / "below" / "data").write_bytes(os.urandom(16 * MEGABYTE))
    (tree / "link").symlink_to("/etc/passwd")
    assert run(cluster, "m2", "cp", str(tree), "web.1:/tmp").returncode == 0
    assert run(cluster, "m1", "cp", "web.1:/tmp/tree", str(back)).returncode == 0
    assert (back / "below" / "data").read_bytes() == (tree / "below" / "data").read_bytes()
    assert (back / "link").readlink() == (tree / "link").readlink()
    archive = run(cluster, "m2", "cp", "web.1:/etc/passwd", "-").stdout
    assert run(cluster, "m2", "cp", "-", "web.1:/tmp", data=archive).returncode == 0
    done = run(cluster, "m2", "exec", "web.1", "cmp", "/tmp/passwd", "/etc/passwd")
    assert done.returncode == 0, done


def test_cp_says_what_is_wrong(cluster, tmp_path):
    """On either side."""
    for arguments, sentence in [
        (("web.1:/nosuch", str(tmp_path)), b"no such file or directory in the container: /nosuch"),
        (("web.1:/etc/passwd", str(tmp_path / "no" / "x")), b"no such directory"),
        ((str(tmp_path), "web.1:/etc/passwd"), b"which is a file"),
        ((str(tmp_path / "nosuch"), "web.1:/tmp"), b"no such file"),
        ((str(tmp_path), "web.1:/no/such"), b"Could not find the file /no"),
        (("web.1:/etc", "web.2:/etc"), b"between containers"),
    ]:
        done = run(cluster, "m2", "cp", *arguments)
        assert done.returncode == 1
        assert sentence in done.stderr


def test_explain_says_why_a_task_waits_and_where_another_would_go(cluster, eventually):
    """With the last words of a task that has failed."""
    where = ("-d", "--constraint", "node.role==worker", "--restart-condition", "none")
    command = ("bb:1", "sh", "-c", "echo last words; exit 3")
    cluster.docker("m1", "service", "create", *where, "--name", "bad", *command)
    reserved = ("--reserve-cpu", "1000")
    cluster.docker("m1", "service", "create", *where, *reserved, "--name", "big", "bb:1")

    def said(*arguments):
        return run(cluster, "m2", *arguments).stdout.decode()

    big = said("service", "explain", "big")
    assert "big: 0 of 1 tasks run" in big
    assert "1000 are requested" in big
    assert "no node can take another task" in big
    eventually(lambda: "| last words" in said("service", "explain", "bad"), what="it has failed")
    bad = said("service", "explain", "bad")
    assert "non-zero exit (3)" in bad
    assert "non-zero exit (3); output: last words" in said("service", "ps", "--no-trunc", "bad")
    assert "node.role==worker is not satisfied: the node's value is 'manager'" in bad
    rows = {
        line.split()[0]: line.split()[1:3] for line in said("node", "explain", "w1").splitlines()
    }
    assert (rows["web"], rows["big"]) == (["2", "possible"], ["0", "no"])
    cluster.docker("m1", "service", "rm", "bad", "big")
