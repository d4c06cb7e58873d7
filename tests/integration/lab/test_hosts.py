"""Hosts, the switch between them, and what is left of them, without a swarm."""

import contextlib
import itertools
import os
import select
import signal
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

import pytest

from lab.footprint import read_machine_footprint
from lab.processes import marks
from lab.state import HostState
from tests.integration.cli.terminals import Terminal

pytestmark = pytest.mark.long

ECHO = """
import socket
listener = socket.create_server(("0.0.0.0", 9000))
print("listening", flush=True)
while True:
    connection, _ = listener.accept()
    while data := connection.recv(100):
        connection.sendall(data)
"""
TALK = """
import socket, sys
connection = socket.create_connection((sys.argv[1], 9000), 60)
connection.settimeout(60)
for line in sys.stdin:
    connection.sendall(line.encode())
    print(connection.recv(100).decode(), end="", flush=True)
"""
ADDRESS = "/sys/class/net/eth0/address"
PING = ("busybox", "ping", "-c", "1", "-W", "1")


@pytest.fixture(scope="module")
def shared_hosts(make_module_command):
    """Two managers and a worker, in no swarm."""
    command = make_module_command("h")
    command("up", "--managers", "2", "--workers", "1", "--no-form")
    return command


@pytest.fixture
def hosts(shared_hosts, eventually):
    """The shared lab, in which all daemons run and all hosts reach each other."""
    lab = shared_hosts.lab
    lab.heal()
    names = [host.name for host in lab.state.hosts]
    for name in names:
        if not lab.host(name).is_up or lab.host(name).daemon is None:
            shared_hosts("start", name)
    lab = shared_hosts.lab
    for source, target in itertools.permutations(names, 2):
        ask = partial(lab.running(source).exec, *PING, target, check=False)
        eventually(lambda ask=ask: ask().returncode == 0, what=f"{source} reaches {target}")
    return shared_hosts


def python(command, host, text, *arguments):
    """Start a Python program in a host."""
    there = command.lab.running(host)
    return subprocess.Popen(
        there.enter([sys.executable, "-c", text, *arguments]),
        env=there.environment,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )


@contextlib.contextmanager
def ended(process):
    """End a program and the one that it started in a host with the block."""
    try:
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.communicate(timeout=60)


def answers(process, within):
    """Tell whether a line comes in time, and return it."""
    ready, _, _ = select.select([process.stdout], [], [], within)
    return process.stdout.readline() if ready else None


def say(process, line):
    """Write a line to a program."""
    process.stdin.write(f"{line}\n")
    process.stdin.flush()


def ping(command, source, target):
    """Tell whether one host reaches another."""
    return command.run("exec", source, *PING, target, check=False).returncode == 0


def test_hosts_are_machines(hosts):
    """Each has a name, an address, processes, a daemon of its own, and reaches the others."""
    assert hosts.rows() == {
        "m1": ["10.77.0.1", "manager", "up", "inactive"],
        "m2": ["10.77.0.2", "manager", "up", "inactive"],
        "w1": ["10.77.0.3", "worker", "up", "inactive"],
    }
    assert hosts("exec", "w1", "--", "hostname") == "w1\n"
    assert hosts("exec", "w1", "cat", "/proc/1/comm") == "tini\n"
    assert "Swarm: inactive" in hosts("exec", "m2", "swarm", "info")
    assert ping(hosts, "m1", "w1")
    assert hosts.run("exec", "m1", "sh", "-c", "exit 7", check=False).returncode == 7


def test_a_cut_is_silent(hosts):
    """What is on its way in a TCP connection stops, nobody is told, and it goes on when healed."""
    with ended(python(hosts, "m1", ECHO)) as echo, contextlib.ExitStack() as stack:
        assert answers(echo, 60) == "listening\n"
        talk = stack.enter_context(ended(python(hosts, "w1", TALK, "m1")))
        say(talk, "before")
        assert answers(talk, 60) == "before\n"
        hosts("cut", "m1", "w1")
        assert hosts.rows()["m1"][-1] == "w1"
        say(talk, "during")
        assert answers(talk, 1.5) is None
        assert talk.poll() is None, "the connection was not reset"
        assert not ping(hosts, "w1", "m1")
        assert ping(hosts, "m1", "m2")
        assert ping(hosts, "w1", "m2")
        hosts("heal", "w1", "m1")
        assert answers(talk, 60) == "during\n"


def test_a_host_is_cut_from_all(hosts, eventually):
    """One name is enough; `heal` undoes everything, and twice is no error."""
    hosts("cut", "m1")
    assert not ping(hosts, "m1", "m2")
    assert not ping(hosts, "m1", "w1")
    assert ping(hosts, "m2", "w1")
    hosts("cut", "m1", "m2")
    hosts("heal")
    hosts("heal")
    # Whom a host asked for in vain it asks again only after a second.
    eventually(lambda: ping(hosts, "m1", "m2"))
    eventually(lambda: ping(hosts, "m1", "w1"))


def test_power_is_lost_and_comes_back(hosts, eventually):
    """Everything in the host ends at once; its disk, its name and its addresses stay."""
    hardware = hosts("exec", "w1", "cat", ADDRESS)
    w1 = hosts.lab.running("w1")
    (w1.state / "kept").write_text("kept")
    (w1.run / "lost").write_text("lost")
    daemon = w1.daemon
    assert daemon.is_alive
    with ended(python(hosts, "w1", "input()")) as program:
        hosts("kill", "w1")
        assert program.wait(60) != 0
    assert not daemon.is_alive
    assert hosts.rows()["w1"][2] == "off"
    assert "host w1 is off" in hosts.refused("exec", "w1", "true")
    assert "host w1 is off" in hosts.refused("kill", "w1")
    assert ping(hosts, "m1", "m2")
    assert not ping(hosts, "m1", "w1")
    hosts("start", "w1")
    assert hosts("exec", "w1", "cat", ADDRESS) == hardware
    eventually(lambda: ping(hosts, "m1", "w1"))
    assert (w1.state / "kept").read_text() == "kept"
    assert not (w1.run / "lost").exists()
    assert "and its daemon are already running" in hosts.refused("start", "w1")


def test_a_cut_outlives_a_restart(hosts):
    """A host that comes back is still cut off: the cable is the switch's."""
    hosts("cut", "m1", "w1")
    hosts("kill", "w1")
    hosts("start", "w1")
    assert not ping(hosts, "m1", "w1")
    assert ping(hosts, "m2", "w1")


def test_the_gateway_stays_reachable_when_hosts_come_and_go(hosts):
    """Its hardware address stays, so that no host sends to one that nobody has any more."""
    switch = hosts.lab.switch()

    def address():
        return subprocess.check_output(switch.enter(["ip", "-brief", "link", "show", "switch"]))

    before = address()
    for name in ("m1", "m2", "w1"):
        hosts("kill", name)
        assert address() == before
        hosts("start", name)
        assert address() == before


def test_a_daemon_ends_alone(hosts):
    """The host and what else runs in it do not notice."""
    with ended(python(hosts, "m2", "print('on', flush=True); input()")) as program:
        assert answers(program, 60) == "on\n"
        hosts("kill", "--daemon", "m2")
        assert program.poll() is None
        assert hosts.rows()["m2"][2] == "daemon stopped"
        assert "swarmd is not running" in hosts.refused("kill", "--daemon", "m2")
        hosts("start", "m2")
        assert program.poll() is None
    assert hosts.rows()["m2"][2] == "up"


@pytest.mark.parametrize("verb", ["down", "kill"])
def test_a_daemon_that_was_stopped_keeps_nothing_up(make_command, eventually, verb):
    """SIGSTOP also stops who entered the host for it, and SIGCONT wakes only the daemon."""
    hosts = make_command("s")
    hosts("up", "--managers", "1", "--workers", "0", "--no-form")
    host = hosts.lab.running("m1")
    daemon = host.daemon
    daemon.kill(signal.SIGSTOP)
    # Its parent notices, and stops as well.
    status = Path(f"/proc/{daemon.pid}/stat")
    parent = Path("/proc", status.read_text().rpartition(")")[2].split()[1], "stat")
    eventually(lambda: parent.read_text().rpartition(")")[2].split()[0] == "T")
    daemon.kill(signal.SIGCONT)
    if verb == "kill":
        hosts("kill", "m1")
        hosts("start", "m1")
        hosts.lab.running("m1")
    hosts("down")
    assert hosts.name not in {mark.rpartition("/")[0].rpartition("/")[2] for mark in marks("/")}


def test_logs_are_shown_and_followed(hosts):
    """The daemon's log, from the beginning, its end, or as it grows."""
    assert "daemon_started" in hosts("logs", "m1")
    assert len(hosts("logs", "-n", "1", "m1").splitlines()) == 1
    with ended(
        subprocess.Popen(
            ["swarm", "lab", "logs", "--name", hosts.name, "-f", "-n", "1", "m1"],
            executable=str(Path(sys.executable).parent / "swarm"),
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
    ) as following:
        assert answers(following, 60)
        hosts("kill", "--daemon", "m1")
        hosts("start", "m1")
        assert answers(following, 60)


@pytest.mark.parametrize("shell", ["/bin/sh", "/bin/bash"])
def test_the_docker_client_works_in_a_shell(hosts, shell):
    """`shell` is a terminal in the host, whose daemon both clients find."""
    program = str(Path(sys.executable).parent / "swarm")
    command = [program, "lab", "shell", "--name", hosts.name, "m2"]
    with contextlib.closing(Terminal(command, os.environ | {"SHELL": shell})) as terminal:
        terminal.type("docker info -f {{.Name}}-{{.NCPU}}; swarm info | grep Name:; exit 3\n")
        terminal.read_until(f"m2-{os.cpu_count()}")
        terminal.read_until("Name: m2")
        assert terminal.exit_code() == 3


def test_two_labs_at_a_time(hosts, make_command):
    """The same addresses, and no traffic between them."""
    other = make_command("i")
    other("up", "--managers", "1", "--workers", "0", "--no-form")
    assert hosts("exec", "m1", "--", "hostname") == other("exec", "m1", "--", "hostname")
    assert not ping(other, "m1", "10.77.0.2")
    assert ping(hosts, "m1", "10.77.0.2")
    shown = subprocess.run(
        [str(Path(sys.executable).parent / "swarm"), "lab", "ls"],
        capture_output=True,
        text=True,
        check=True,
        timeout=30,
    ).stdout
    assert {hosts.name, other.name} <= {line.split()[0] for line in shown.splitlines()}
    other("down")
    assert set(hosts.rows()) == {"m1", "m2", "w1"}


def test_misuse_is_told(hosts):
    """Every wrong word gets a sentence and exit code 1."""
    assert "is up already, with 3 hosts" in hosts.refused("up")
    assert "has no host x9; its hosts are m1, m2, w1" in hosts.refused("kill", "x9")
    assert "has no host x9" in hosts.refused("cut", "m1", "x9")
    assert "cannot be cut from itself" in hosts.refused("cut", "m1", "m1")
    assert "no command specified" in hosts.refused("exec", "m1", "--")
    assert "at least one manager" in hosts.refused("up", "--managers", "0")
    assert set(hosts.rows()) == {"m1", "m2", "w1"}


def test_daemon_options_reach_every_host(make_command):
    """Also after a restart."""
    command = make_command("o")
    command("up", "--managers", "1", "--workers", "1", "--daemon-option=--label=rack=7")
    command("kill", "w1")
    command("start", "w1")
    for host in ("m1", "w1"):
        assert (
            "rack=7" in command.lab.running(host).exec("swarm", "info", "--format", "json").stdout
        )


def test_nothing_is_left(make_command):
    """After `down` the machine has the links, mounts, routes, rules and switches it had."""
    command = make_command("f")
    ours = (f"swarm-lab.{command.name}.*",)
    before = read_machine_footprint(ours)
    command("up", "--managers", "1", "--workers", "1", "--no-form")
    while_up = read_machine_footprint(("none*",)).difference(before)
    data = command.lab.data
    command("kill", "w1")
    command("down")
    assert while_up == []
    assert read_machine_footprint(ours).difference(before) == []
    assert not data.exists()
    assert marks(f"{data}/") == set()
    assert "there is no lab" in command.refused("down")


@pytest.mark.parametrize("seconds", [0.15, 0.4, 1.0])
def test_a_killed_up_leaves_nothing_for_long(make_command, seconds):
    """The next `up` of that name removes what the killed one had made, wherever it was."""
    command = make_command("k")
    program = str(Path(sys.executable).parent / "swarm")
    making = subprocess.Popen(
        [program, "lab", "up", "--name", command.name, "--no-form", "-q"],
        start_new_session=True,
    )
    time.sleep(seconds)  # not a wait for something: where the kill falls is the point
    making.send_signal(signal.SIGKILL)
    making.wait()
    data = command.lab.data
    done = command.run("up", "--managers", "1", "--workers", "0", "--no-form", check=False)
    if done.returncode:  # it was far enough to be a lab: then it is one that can be ended
        assert "is up already" in done.stderr
        command("down")
        command("up", "--managers", "1", "--workers", "0", "--no-form")
    assert {Path(mark).name for mark in making_hosts(data)} == {"switch", "reboots", "m1"}
    command("down")
    assert making_hosts(data) == set()


def making_hosts(data):
    """Return the marks of a lab's holders."""
    return marks(f"{data}/")


def test_hosts_that_died_are_seen(hosts, eventually):
    """A lab whose processes were killed from outside is shown as it is, and can be started."""
    state = hosts.lab.state
    kept: HostState = state.host("w1")
    kept.init.kill()
    assert hosts.rows()["w1"][2] == "off"
    hosts("start", "w1")
    eventually(lambda: ping(hosts, "w1", "m1"))
