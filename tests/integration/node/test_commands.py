"""`docker exec`, `logs` and `inspect` of a task's container, by the stock client and docker-py."""

import subprocess
import time

import docker
import pytest


@pytest.fixture
def node(shared_node):
    """These tests share a node."""
    return shared_node


@pytest.fixture
def container(node, eventually):
    """Have the container of a running task."""
    node.create("web", command=("sh", "-c", "echo hello; echo wrong >&2; exec sleep 1000"))
    node.wait_running("web", 1)
    (found,) = node.api.containers.list()
    eventually(lambda: found.logs() == b"hello\nwrong\n", what="it has written")
    return found


def hang_up(connection):
    """Close a connection that docker-py has taken from a response."""
    response = connection._response
    response.close()
    connection.close()


def test_a_command_gets_all_input_and_gives_all_output(node, container):
    """A megabyte goes in and comes out, after the client has closed its input; so does the code."""
    data = "0123456789abcde\n" * (1 << 16)
    done = node.docker("exec", "-i", container.name, "cat", stdin=data)
    assert done.stdout == data
    done = node.docker(
        "exec", container.name, "sh", "-c", "echo x; echo y >&2; exit 7", check=False
    )
    assert (done.returncode, done.stdout, done.stderr) == (7, "x\n", "y\n")
    options = ("-e", "A=b", "-w", "/etc", "-u", "7:8")
    done = node.docker(
        "exec", *options, container.id[:7], "sh", "-c", "echo $A $PWD $(id -u):$(id -g)"
    )
    assert done.stdout == "b /etc 7:8\n"


def test_what_cannot_be_run_says_why(node, container, eventually):
    """With the exit code of a shell; a container that has ended, or is none, is refused."""
    done = node.docker("exec", container.name, "nosuch", check=False)
    assert done.returncode == 127
    assert 'exec: "nosuch": executable file not found in $PATH' in done.stdout + done.stderr
    done = node.docker("exec", "nobody", "true", check=False)
    assert "No such container: nobody" in done.stderr
    with pytest.raises(docker.errors.APIError, match="No exec command specified"):
        node.api.api.exec_create(container.id, [])
    with pytest.raises(docker.errors.NotFound, match="No such exec instance: x"):
        node.api.api.exec_inspect("x")
    node.docker("service", "scale", "-d", "web=0")
    eventually(lambda: node.api.containers.list() == [], what="no container runs")
    done = node.docker("exec", container.id, "true", check=False)
    assert "is not running" in done.stderr or "No such container" in done.stderr


def test_detached_commands_and_their_end(node, container, eventually):
    """They go on without a client, and can be asked for."""
    created = node.api.api.exec_create(
        container.id, ["sh", "-c", "until [ -e /go ]; do :; done; exit 3"]
    )
    node.api.api.exec_start(created, detach=True)
    assert node.api.api.exec_inspect(created)["Running"]
    with pytest.raises(docker.errors.APIError, match="is already running"):
        node.api.api.exec_start(created)
    node.docker("exec", "-d", container.name, "touch", "/go")
    eventually(lambda: node.api.api.exec_inspect(created)["ExitCode"] == 3, what="it has ended")
    assert not node.api.api.exec_inspect(created)["Running"]


def test_what_a_command_leaves_behind_costs_nothing(node, container):
    """Its outputs are closed when the command ends, though other programs still have them."""

    def descriptors():
        folder = f"/proc/{node.host.daemon_pid}/fd"
        return len(node.host.exec("ls", folder).stdout.split())

    node.docker("exec", container.name, "true")
    before = descriptors()
    for _ in range(10):
        done = node.docker("exec", container.name, "sh", "-c", "sleep 300 & echo begun")
        assert done.stdout == "begun\n"
    assert descriptors() < before + 10


@pytest.mark.parametrize("script", ["sleep 4321; true", "while true; do echo x; sleep 0.1; done"])
def test_a_command_goes_on_without_its_user(node, container, eventually, script):
    """Whether it prints or not: the stock client also hangs up when its user presses the keys."""
    commands = []
    for has_terminal in (False, True):
        created = node.api.api.exec_create(
            container.id, ["sh", "-c", script], stdin=True, tty=has_terminal
        )
        connection = node.api.api.exec_start(created, socket=True, tty=has_terminal)
        eventually(lambda one=created: node.api.api.exec_inspect(one)["Pid"], what="it runs")
        hang_up(connection)
        commands.append(created)
    time.sleep(3)
    assert [node.api.api.exec_inspect(one)["Running"] for one in commands] == [True, True]


def test_a_terminal_has_the_size_of_the_clients(node, container):
    """The stock client on a terminal of its own."""
    command = f"stty rows 41 cols 99; docker -H unix://{node.host.socket} exec -it {container.name}"
    script = "for i in $(seq 500); do stty size | grep '41 99' && exit 4; sleep 0.02; done"
    done = subprocess.run(
        ["script", "-qec", f'{command} sh -c "{script.replace("$", chr(92) + "$")}"', "/dev/null"],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert (done.returncode, "41 99" in done.stdout) == (4, True), done


def test_a_daemon_that_ends_leaves_no_command(node, container, eventually):
    """Nobody could ask for it any more."""
    created = node.api.api.exec_create(container.id, ["sleep", "4321"])
    socket = node.api.api.exec_start(created, socket=True)
    eventually(lambda: node.api.api.exec_inspect(created)["Pid"], what="it runs")
    node.host.kill_daemon("TERM")
    hang_up(socket)
    node.start_daemon()
    eventually(
        lambda: "4321" not in node.docker("exec", container.name, "ps", check=False).stdout,
        what="the command is gone",
    )


def test_a_container_shows_what_it_is(node, container):
    """`docker inspect` has its state, settings and service; `docker logs` its output."""
    container.reload()
    state = container.attrs["State"]
    assert (state["Status"], state["Running"], state["ExitCode"]) == ("running", True, 0)
    assert state["Pid"] in node.running("web").values()
    assert container.labels["com.docker.swarm.service.name"] == "web"
    assert container.attrs["Config"]["Image"] == "bb:1"
    assert node.docker("logs", "--tail", "1", container.name).stderr == "wrong\n"
    assert container.logs(stderr=False) == b"hello\n"
