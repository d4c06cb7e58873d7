"""What a node gives to its containers: defaults of its configuration file, volumes, devices."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from lab.host import HOST_ADDRESS
from lab.processes import ProcessRef, first_child
from tests.integration.node.conftest import eventually
from tests.support.registries import serving

pytestmark = pytest.mark.long

PROJECT = Path(__file__).parents[3]


@pytest.fixture
def configured(bare_node, rootfs):
    """Starts the daemon with a file as dockerd has it."""

    def start(**keys):
        file = bare_node.host.root / "daemon.json"
        file.write_text(json.dumps(keys))
        bare_node.start_daemon("--config-file", str(file))
        bare_node.docker("import", str(rootfs), "bb:1")
        return bare_node

    return start


def test_the_file_of_dockerd(configured):
    """Containers and networks get what its keys say, unless they choose themselves."""
    node = configured(
        **{
            "log-driver": "local",
            "log-opts": {"max-size": "1m"},
            "default-ulimits": {"nofile": {"Name": "nofile", "Hard": 2048, "Soft": 512}},
            "dns": ["10.1.2.3"],
            "dns-search": ["example"],
            "labels": ["disk=ssd"],
            "default-address-pools": [{"base": "10.66.0.0/16", "size": 24}],
            "icc": False,
            "storage-driver": "overlay2",
        }
    )
    info = node.api.info()
    assert (info["LoggingDriver"], info["Labels"]) == ("local", ["disk=ssd"])
    assert "configuration_keys_without_effect" in node.host.log.read_text()
    script = "ulimit -Sn; ulimit -Hn; cat /etc/resolv.conf"
    seen = node.docker("run", "--name", "one", "bb:1", "sh", "-c", script).stdout
    assert seen.split() == ["512", "2048", "nameserver", "10.1.2.3", "search", "example"]
    log = node.api.api.inspect_container("one")["HostConfig"]["LogConfig"]
    assert log == {"Type": "local", "Config": {"max-size": "1m"}}
    own = ("--dns", "10.9.9.9", "--ulimit", "nofile=99", "--log-driver", "json-file")
    seen = node.docker("run", "--name", "two", *own, "bb:1", "sh", "-c", script).stdout
    assert seen.split()[:4] == ["99", "99", "nameserver", "10.9.9.9"]
    log = node.api.api.inspect_container("two")["HostConfig"]["LogConfig"]
    assert log == {"Type": "json-file", "Config": {}}
    node.docker("network", "create", "net")
    (subnet,) = node.api.api.inspect_network("net")["IPAM"]["Config"]
    assert subnet["Subnet"] == "10.66.0.0/24"
    # Containers on the network `bridge` do not reach each other, but the node reaches them.
    page = "echo hello > /index.html; exec httpd -f -h /"
    node.docker("run", "-d", "--name", "web", "-p", "8080:80", "bb:1", "sh", "-c", page)
    address = node.api.api.inspect_container("web")["NetworkSettings"]["Networks"]["bridge"]
    eventually(
        lambda: node.host.exec("curl", "-s", "http://127.0.0.1:8080/", check=False).stdout,
        what="the page is served",
    )
    ping = ("run", "--rm", "bb:1", "ping", "-c", "1", "-W", "2")
    assert "0 packets received" in node.docker(*ping, address["IPAddress"], check=False).stdout
    assert "1 packets received" in node.docker(*ping, address["Gateway"]).stdout


def test_registries(configured, tmp_path):
    """One without TLS is used if the file says so; a mirror has and lists Docker Hub's images."""
    address = f"{HOST_ADDRESS}:5000"
    keys = {"insecure-registries": [address], "registry-mirrors": [f"http://{address}"]}
    node = configured(**keys)
    shown = node.docker("info").stdout
    assert f"Insecure Registries:\n  {address}\n" in shown
    assert f"Registry Mirrors:\n  http://{address}\n" in shown
    command = serving(tmp_path / "registry", "0.0.0.0:5000", is_locked=False)
    network = ("nsenter", "-t", str(node.host.init_pid), "--net")
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    with subprocess.Popen([*network, *command], **quiet) as registry:
        name = f"{address}/library/swarm-test:1"
        node.docker("tag", "bb:1", name)
        eventually(
            lambda: node.docker("push", name, check=False).returncode == 0, what="it is pushed"
        )
        node.docker("rmi", name, "bb:1")
        assert "docker.io/library/swarm-test" in node.docker("pull", "-a", "swarm-test").stdout
        assert node.docker("run", "--rm", "swarm-test:1", "echo", "here").stdout == "here\n"
        registry.terminate()


def test_tasks_have_the_settings_too(configured):
    """The engine's labels choose nodes, and its log driver serves services without one."""
    node = configured(**{"log-driver": "none", "labels": ["disk=ssd"]})
    node.init()
    node.create("here", "--constraint", "engine.labels.disk == ssd")
    node.create("nowhere", "--constraint", "engine.labels.disk == hdd")
    node.wait_running("here", 1)
    (container,) = node.api.containers.list()
    assert container.attrs["HostConfig"]["LogConfig"]["Type"] == "none"
    assert not node.running("nowhere")


@pytest.fixture
def plugin(idle_node):
    """A volume plugin in the host, by the name `disks`; returns its directory, and ends it."""
    directory = idle_node.host.root / "disks"
    command = [sys.executable, "-m", "tests.support.plugins", "/run/docker/plugins/disks.sock"]
    process = subprocess.Popen(idle_node.host.enter([*command, str(directory)]), cwd=PROJECT)

    def end():
        child = first_child(process.pid)
        if child is not None:
            ProcessRef.of(child).kill()
        process.wait()

    eventually(
        lambda: "disks" in idle_node.api.info()["Plugins"]["Volume"], what="the plugin listens"
    )
    yield directory, end
    end()


def test_a_plugin_that_hangs_delays_nobody_else(idle_node, plugin):
    """Other containers start while more requests wait for it than the daemon has shared threads."""
    directory, end = plugin
    threads = min(32, (os.cpu_count() or 1) + 4)
    create = ["docker", "-H", f"unix://{idle_node.host.socket}", "volume", "create"]
    create += ["-d", "disks", "--opt", "hang=1000"]
    waiting = [
        subprocess.Popen(
            [*create, f"slow{number}"],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        for number in range(threads)
    ]
    eventually(
        lambda: len(list(directory.parent.glob("hanging-*"))) == threads, what="the plugin hangs"
    )
    idle_node.docker("run", "--rm", "bb:1", "true")
    assert [one.poll() for one in waiting] == [None] * threads
    end()
    assert all(one.wait() for one in waiting)


def test_volumes_are_given_back_when_nobody_runs(idle_node, plugin):
    """Those of a container that a killed daemon was starting, and of a task that has ended."""
    directory, _ = plugin
    mounted = idle_node.host.state / "worker/mounted"

    def marks():
        # `Path.glob` fails if the daemon removes a directory meanwhile; `os.walk` skips it.
        return [name for _, _, names in os.walk(mounted) for name in names]

    idle_node.docker("volume", "create", "-d", "disks", "data")
    slow = "type=volume,source=slow,target=/b,volume-driver=disks,volume-opt=hang=1000"
    data = ("--mount", "type=volume,source=data,target=/a")
    idle_node.docker("create", "--name", "one", *data, "--mount", slow, "bb:1", "true")
    client = ["docker", "-H", f"unix://{idle_node.host.socket}", "start", "one"]
    with subprocess.Popen(client, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
        eventually(directory.with_name("hanging-slow").exists, what="the container is starting")
        assert marks() == ["data"]
        idle_node.host.kill_daemon()
    idle_node.start_daemon()
    eventually(lambda: not marks(), what="the volume is given back")
    idle_node.init()
    idle_node.create("job", "--restart-condition", "none", *data, command=("true",))
    eventually(lambda: idle_node.states("job") == [("complete", "")], what="the task has ended")
    eventually(lambda: not marks(), what="the task's volume is given back")
    assert "job.1" in idle_node.docker("ps", "--all").stdout


@pytest.mark.capability("volume plugins")
def test_volumes_of_a_plugin(idle_node, plugin):
    """They are created, used, listed and removed as others; a dead plugin gives a sentence."""
    directory, end = plugin
    idle_node.docker("volume", "create", "-d", "disks", "data")
    write = ("bb:1", "sh", "-c", "echo kept > /v/file")
    idle_node.docker("run", "--rm", "-v", "data:/v", *write)
    assert (directory / "data/file").read_text() == "kept\n"
    idle_node.docker("run", "--rm", "--volume-driver", "disks", "-v", "other:/v", *write)
    listed = idle_node.docker("volume", "ls", "--format", "{{.Driver}} {{.Name}}").stdout
    assert listed.splitlines() == ["disks data", "disks other"]
    (directory / "elsewhere").mkdir()
    assert idle_node.api.api.inspect_volume("elsewhere")["Driver"] == "disks"
    idle_node.docker("volume", "rm", "elsewhere")
    idle_node.docker("run", "-d", "--name", "one", "-v", "data:/v", "bb:1", "sleep", "1000")
    assert "in use" in idle_node.docker("volume", "rm", "data", check=False).stderr
    inspected = idle_node.api.api.inspect_volume("data")
    assert (inspected["Driver"], inspected["Mountpoint"]) == ("disks", str(directory / "data"))
    idle_node.host.kill_daemon()
    idle_node.start_daemon()
    idle_node.docker("rm", "-f", "one")
    idle_node.docker("volume", "rm", "data")
    assert not (directory / "data").exists()
    end()
    done = idle_node.docker("run", "--rm", "-v", "other:/v", "bb:1", "true", check=False)
    assert "volume driver disks is not responding" in done.stderr
    assert "is not responding" in idle_node.docker("volume", "rm", "other", check=False).stderr
    assert "other" in idle_node.docker("volume", "ls").stdout
    idle_node.docker("volume", "rm", "-f", "other")


def test_tasks_use_such_volumes(idle_node, plugin):
    """They are given back when a task has gone; without the plugin the task says why."""
    directory, end = plugin
    idle_node.init()
    volume = "type=volume,source=data,target=/v,volume-driver"
    memory = f"{volume}=local,volume-opt=type=tmpfs,volume-opt=device=tmpfs"
    idle_node.create("db", "--mount", f"{volume}=disks", command=("sh", "-c", "cp -r /bin /v; top"))
    idle_node.create("memory", "--mount", memory.replace("source=data", "source=memory"))
    idle_node.wait_running("db", 1)
    idle_node.wait_running("memory", 1)
    assert (directory / "data").is_dir()
    mounted = idle_node.host.exec("cat", "/proc/self/mountinfo").stdout
    assert "/volumes/memory/_data " in mounted
    idle_node.docker("service", "rm", "db", "memory")
    eventually(lambda: not idle_node.docker("ps", "-aq").stdout, what="no container is left")
    eventually(
        lambda: not idle_node.docker("volume", "rm", "data", "memory", check=False).returncode,
        what="nobody uses the volumes",
    )
    assert not (directory / "data").exists()
    end()
    idle_node.create("late", "--mount", f"{volume}=disks")
    eventually(
        lambda: (
            ("rejected", "volume driver disks is not responding")
            in [(state, error.partition(" (")[0]) for state, error in idle_node.states("late")]
        ),
        what="the task says what is missing",
    )


def test_volumes_with_a_file_system(idle_node):
    """Containers share it while one of them runs; one that the kernel lacks gives a sentence."""
    options = ("--opt", "type=tmpfs", "--opt", "device=tmpfs", "--opt", "o=size=1m,mode=0700")
    idle_node.docker("volume", "create", *options, "memory")
    idle_node.docker("run", "-d", "--name", "one", "-v", "memory:/v", "bb:1", "sleep", "1000")
    idle_node.docker("exec", "one", "sh", "-c", "echo shared > /v/file")
    read = ("run", "--rm", "-v", "memory:/v", "bb:1", "sh", "-c", "cat /v/*; stat -c %a /v")
    assert idle_node.docker(*read).stdout == "shared\n700\n"
    idle_node.docker("rm", "-f", "one")
    assert "/volumes/memory" not in idle_node.host.exec("cat", "/proc/self/mountinfo").stdout
    assert idle_node.docker(*read, check=False).stdout == "700\n"
    idle_node.docker("volume", "rm", "memory")
    nfs = ("--opt", "type=nosuchfs", "--opt", "device=:/x", "--opt", "o=addr=127.0.0.1")
    idle_node.docker("volume", "create", *nfs, "far")
    done = idle_node.docker("run", "--rm", "-v", "far:/v", "bb:1", "true", check=False)
    assert "failed to mount local volume" in done.stderr
    assert "the kernel does not support this filesystem type" in done.stderr
    assert done.returncode == 125


def test_disks_and_gpus(idle_node):
    """Limits of disks are shown; without GPUs the sentence says what is missing."""
    disk = "/dev/null"
    done = idle_node.docker(
        *("run", "--name", "one", "--device-read-bps", f"{disk}:1mb", "bb:1", "true"), check=False
    )
    assert f'cannot limit the throughput of "{disk}": not a block device' in done.stderr
    shown = idle_node.api.api.inspect_container("one")["HostConfig"]
    assert shown["BlkioDeviceReadBps"] == [{"Path": disk, "Rate": 1 << 20}]
    done = idle_node.docker("run", "--blkio-weight", "300", "--rm", "bb:1", "true")
    assert "Weight discarded" in done.stderr or not done.stderr
    done = idle_node.docker("run", "--name", "two", "--gpus", "all", "bb:1", "true", check=False)
    assert 'could not select device driver "" with capabilities: [[gpu]]' in done.stderr
    assert done.returncode == 125
    (request,) = idle_node.api.api.inspect_container("two")["HostConfig"]["DeviceRequests"]
    assert (request["Count"], request["Capabilities"]) == (-1, [["gpu"]])
