"""Containers with user IDs of their own, by the stock client, with and without a swarm."""

import io
import tarfile

import pytest

from lab.host import CLIENT_ADDRESS

OPTION = ("--userns-remap", "default")


@pytest.fixture
def remapped(bare_node, rootfs):
    """A node in no swarm whose containers have user IDs of their own."""
    # The container's root is a stranger on the machine, and has to get to its files.
    bare_node.host.root.chmod(0o711)
    bare_node.start_daemon(*OPTION)
    bare_node.docker("import", str(rootfs), "bb:1")
    return bare_node


def first_id(node, *options):
    """Return which ID of the node is 0 in a new container."""
    done = node.docker("run", "--rm", *options, "bb:1", "cat", "/proc/self/uid_map")
    return int(done.stdout.split()[1])


def test_who_has_ids_of_its_own(remapped):
    """Everybody but those that want the node's; `info` shows it; the refusals are Docker's."""
    assert "name=userns" in remapped.api.info()["SecurityOptions"]
    assert first_id(remapped) > 65_535
    assert first_id(remapped, "--network", "none") > 65_535
    for options in ((), ("--privileged",), ("--network", "host"), ("--pid", "host")):
        assert first_id(remapped, "--userns", "host", *options) == 0
        if options:
            done = remapped.docker("run", "--rm", *options, "bb:1", "true", check=False)
            assert done.returncode == 125
            assert "user namespaces" in done.stderr
    remapped.docker("run", "--rm", "--ipc", "host", "--uts", "host", "bb:1", "true")
    assert not list((remapped.host.run / "users").iterdir())


def test_files(remapped, tmp_path):
    """Owners are right in volumes, binds, copies, commits, and what `diff` shows."""
    bound = remapped.host.root / "bound"
    bound.mkdir()
    script = "echo x > /v/a; chown 5:6 /v/a; touch /b/b; chown 7 /root; "
    script += "head -c 5000 /dev/zero > /big; exec sleep 1000"
    remapped.docker(
        *("run", "-d", "--name", "one", "-v", "vol:/v", "-v", f"{bound}:/b", "--tmpfs", "/t"),
        *("bb:1", "sh", "-c", script),
    )
    (tmp_path / "in").write_text("in\n")
    remapped.docker("cp", str(tmp_path / "in"), "one:/t/in")
    chunks, _ = remapped.api.containers.get("one").get_archive("/v/a")
    with tarfile.open(fileobj=io.BytesIO(b"".join(chunks))) as archive:
        (member,) = archive.getmembers()
        assert (member.uid, member.gid, member.size) == (5, 6, 2)
    seen = remapped.docker("exec", "one", "stat", "-c", "%u:%g %n", "/t/in", "/v", "/v/a", "/b/b")
    assert seen.stdout.splitlines() == ["0:0 /t/in", "0:0 /v", "5:6 /v/a", "0:0 /b/b"]
    assert (bound / "b").stat().st_uid == 0
    changed = remapped.docker("diff", "one").stdout.splitlines()
    assert changed == ["A /b", "A /big", "C /root", "A /t", "A /v"]
    remapped.docker("commit", "one", "two:1")
    command = ("two:1", "stat", "-c", "%u", "/root")
    assert remapped.docker("run", "--rm", *command).stdout == "7\n"
    assert remapped.docker("run", "--rm", "--userns", "host", *command).stdout == "7\n"
    size = remapped.api.api.df()["Containers"][0]["SizeRw"]
    assert size == 8192  # in blocks


def test_networks(remapped, eventually):
    """Names, published ports, and networks of other containers work as for others."""
    remapped.docker("network", "create", "net")
    page = "echo hello > /index.html; exec httpd -f -h /"
    remapped.docker(
        *("run", "-d", "--name", "web", "--network", "net", "-p", "8080:80"),
        *("bb:1", "sh", "-c", page),
    )
    fetch = ("wget", "-q", "-O", "-", "http://web/index.html")

    def fetched(*options, command=fetch):
        return remapped.docker("run", "--rm", *options, "bb:1", *command, check=False).stdout

    eventually(lambda: fetched("--network", "net") == "hello\n", what="the name leads there")
    local = ("wget", "-q", "-O", "-", "http://127.0.0.1/index.html")
    assert fetched("--network", "container:web", command=local) == "hello\n"
    published = remapped.host.exec(
        "busybox", "wget", "-q", "-O", "-", "http://127.0.0.1:8080/"
    ).stdout
    assert "hello" in published
    ping = ("ping", "-c", "1", "-W", "5", CLIENT_ADDRESS)
    assert "1 packets received" in fetched(command=ping)


def test_over_restarts(remapped, eventually):
    """A container runs on when the daemon is killed, is started again, and may lose its own IDs."""
    script = "touch /$(ls / | wc -l); sleep 1000"
    remapped.docker("run", "-d", "--name", "one", "--restart", "always", "bb:1", "sh", "-c", script)
    read = ("exec", "one", "cat", "/proc/self/uid_map")
    before = remapped.docker(*read).stdout
    remapped.host.kill_daemon()
    remapped.start_daemon(*OPTION)
    assert remapped.docker(*read).stdout == before
    assert first_id(remapped) != int(before.split()[1])
    remapped.docker("restart", "-t", "0", "one")
    assert remapped.docker(*read).stdout == before
    remapped.host.restart()
    remapped.start_daemon(*OPTION)
    eventually(
        lambda: remapped.docker(*read, check=False).stdout == before,
        what="it is started after a reboot",
    )
    remapped.host.kill_daemon()
    remapped.start_daemon()
    assert remapped.docker(*read).stdout == before
    remapped.docker("restart", "-t", "0", "one")
    assert remapped.docker(*read).stdout.split()[1] == "0"
    remapped.docker("rm", "-f", "one")
    assert not list((remapped.host.run / "users").iterdir())


@pytest.mark.capability("user namespaces")
def test_tasks(remapped, eventually):
    """Tasks of a swarm have IDs of their own, too, and their secrets belong to their users."""
    remapped.init()
    remapped.docker("secret", "create", "s", "-", stdin="word")
    remapped.docker("network", "create", "-d", "overlay", "net")
    secret = "source=s,target=word,uid=1000,gid=7,mode=0400"
    remapped.create("web", "--replicas", "2", "--secret", secret, "--network", "net")
    remapped.wait_running("web", 2)
    found = set()

    def has_answer(container):
        return container.exec_run(["ping", "-c", "1", "tasks.web"]).exit_code == 0

    for container in remapped.api.containers.list():
        command = "cat /proc/self/uid_map; stat -c %u:%g /run/secrets/word"
        _, output = container.exec_run(["sh", "-c", command])
        lines = output.decode().splitlines()
        found.add(lines[0].split()[1])
        assert lines[1] == "1000:7"
        # The name is known a moment after the tasks run.
        eventually(lambda container=container: has_answer(container), what="the others answer")
    assert len(found) == 2
    assert "0" not in found
    remapped.create("plain", "--network", "host")
    remapped.wait_running("plain", 1)
    remapped.docker("service", "rm", "web", "plain")
