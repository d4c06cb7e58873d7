"""Containers with user IDs of their own: what they see, what is on the disk, and what is left."""

import asyncio
import contextlib
import io
import os
import shutil
import tempfile
from pathlib import Path

import msgspec
import pytest

from proto.errors import ConflictError, RuntimeFailedError
from proto.objects import Mount
from proto.sessions.logs import LogOptions
from worker.files.owners import RANGE_IDS
from worker.runtime.api import ContainerFile, ContainerMount, ExecCommand
from worker.runtime.namespaces import userns
from worker.standalone.files import ContainerFiles

STEPS = ["mount", "content", "files", "staged", "mapped root", "mapped mounts", "created"]


@pytest.fixture
def has_user_ranges() -> bool:
    """They may."""
    return True


@pytest.fixture
def tmp_path():
    """A directory that others can enter, unlike those of pytest."""
    path = Path(tempfile.mkdtemp(prefix="swarm-test-", dir="/run"))
    path.chmod(0o755)
    yield path
    shutil.rmtree(path)


@pytest.fixture
def begin(runtime):
    """Starts a container with IDs of its own."""

    async def start(wanted, files=()):
        own = await runtime.make_namespaces(wanted.id)
        wanted = msgspec.structs.replace(wanted, user_namespace=own, netns_path=own.network_path)
        await runtime.create(wanted, files)
        await runtime.start(wanted.id)
        return wanted

    return start


@pytest.fixture
def end(runtime):
    """Waits for a container's end; returns what it has written."""

    async def wait(wanted) -> str:
        async with asyncio.timeout(120):
            await runtime.wait(wanted.id)
        return b"".join([one.data async for one in runtime.logs(wanted.id, LogOptions())]).decode()

    return wait


async def test_root_is_nobody_on_the_node(runtime, config, begin, end):
    """Its IDs are 0 to 65535 inside, and others outside; files have the owners that it expects."""
    script = """
    cat /proc/self/uid_map
    stat -c '%u:%g %n' / /bin/busybox /data/first /etc/hosts /new/dir
    echo 1.2.3.4 x >> /etc/hosts && touch /mine && echo written > /dev/stdout
    """
    wanted = await begin(config(script, working_dir="/new/dir"))
    lines = (await end(wanted)).splitlines()
    first_id = wanted.user_namespace.first_id
    assert lines[0].split() == ["0", str(first_id), str(RANGE_IDS)]
    assert first_id >= RANGE_IDS
    assert lines[1:] == [
        "0:0 /",
        "0:0 /bin/busybox",
        "1000:1000 /data/first",
        "0:0 /etc/hosts",
        "0:0 /new/dir",
        "written",
    ]
    mine = Path(runtime.upper_of(wanted.id)) / "mine"
    assert (mine.stat().st_uid, mine.stat().st_gid) == (0, 0)


async def test_mounts_and_secrets(config, begin, end, tmp_path):
    """Volumes, binds and files in memory show the owners that they have on the disk."""
    for name in ("volume", "record", "tree/part"):
        (tmp_path / name).mkdir(parents=True)
    file = tmp_path / "file"
    file.write_text("a file\n")
    os.chown(file, 7, 8)
    script = """
    stat -c '%u:%g %n' /data /data/first /file /part /memory /run/secrets /run/secrets/s /c
    cat /file /run/secrets/s
    touch /data/own /part/own /memory/own && chown 5:6 /data/own
    touch /read-only/x 2>/dev/null || echo refused
    """
    mounts = (
        ContainerMount(
            *("bind", "/data", str(tmp_path / "volume")), fill_record=str(tmp_path / "record")
        ),
        ContainerMount("bind", "/file", str(file)),
        ContainerMount("bind", "/part", str(tmp_path / "tree"), "part"),
        ContainerMount("bind", "/read-only", str(tmp_path / "tree"), read_only=True),
        ContainerMount("tmpfs", "/memory", options=Mount(type="tmpfs")),
    )
    files = (
        ContainerFile("/run/secrets/s", b"secret\n", uid=3, gid=4, mode=0o400),
        ContainerFile("/c", b"config\n", uid=1000),
    )
    wanted = await begin(config(script, mounts=mounts), files)
    assert (await end(wanted)).splitlines() == [
        "0:0 /data",
        "1000:1000 /data/first",
        "7:8 /file",
        "0:0 /part",
        "0:0 /memory",
        "0:0 /run/secrets",
        "3:4 /run/secrets/s",
        "1000:0 /c",
        "a file",
        "secret",
        "refused",
    ]
    own = (tmp_path / "volume/own").stat()
    assert (own.st_uid, own.st_gid) == (5, 6)
    assert (tmp_path / "tree/part/own").stat().st_uid == 0


async def test_commands_and_new_secrets(runtime, config, begin):
    """`exec` has the container's users, and a secret's new content keeps its owner."""
    old = ContainerFile("/run/secrets/s", b"old", uid=1000)
    wanted = await begin(config("sleep 60"), (old,))
    await runtime.swap_files(wanted.id, (msgspec.structs.replace(old, data=b"new"),))
    argv = ("sh", "-c", "id -u; cat /run/secrets/s; stat -c ' %u' /run/secrets/s")
    assert await runtime.exec(wanted.id, argv, user="web", timeout=30) == (0, b"1000\nnew 1000\n")
    command = await runtime.begin(wanted.id, ExecCommand(("sh", "-c", "id -u"), is_privileged=True))
    assert await command.outputs["stdout"].read() == b"0\n"
    assert await command.wait() == 0
    command.close()


async def test_copies(runtime, config, begin, tmp_path):
    """Archives of its files have its own IDs, and what is copied into it belongs to its users."""
    wanted = await begin(config("touch /ready; sleep 60"))
    scratch = tmp_path / "scratch"
    scratch.mkdir()
    files = ContainerFiles(runtime, wanted.id, scratch)
    archive = b"".join([data async for data in files.read("/data")])
    await files.write("/etc", lambda _stop: io.BytesIO(archive), keeps_kinds=False)
    argv = ("stat", "-c", "%u:%g", "/etc/data", "/etc/data/first")
    assert await runtime.exec(wanted.id, argv, timeout=30) == (0, b"0:0\n1000:1000\n")
    copied = Path(runtime.upper_of(wanted.id)) / "etc/data/first"
    assert copied.stat().st_uid == 1000


async def test_network_of_its_own(config, begin, end):
    """Its root may change its network, if it has the capability, and open low ports."""
    script = "cat /proc/sys/net/ipv4/ip_unprivileged_port_start; ip link set lo up && echo y"
    wanted = config(script, capability_add=("NET_ADMIN",))
    assert (await end(await begin(wanted))).splitlines() == ["0", "y"]


async def test_ranges_are_given_back(runtime, make, config, begin):
    """No two containers share one; a new daemon knows them; removal returns them."""
    one = await begin(config("sleep 60"))
    # This one would like the same range.
    other = await begin(
        config("sleep 60", id=one.id[:32] + "0" * 32),
    )
    first = {each.user_namespace.first_id for each in (one, other)}
    assert len(first) == 2
    await runtime.remove(one.id)
    next_runtime = make()
    again = await next_runtime.make_namespaces(one.id)
    assert again.first_id == one.user_namespace.first_id
    third = await next_runtime.make_namespaces(one.id[:33] + "1" * 31)
    assert third.first_id not in first
    for container_id in (one.id, one.id[:33] + "1" * 31, other.id):
        await next_runtime.remove(container_id)


async def test_what_it_has_written_stays(runtime, config, begin, end):
    """One that is started again finds its files, also without IDs of its own, and the reverse."""
    wanted = config(
        "touch /a$(ls / | grep -c ^a); chown 9 /a0; stat -c '%u %n' /a*", is_lasting=True
    )
    assert await end(await begin(wanted)) == "9 /a0\n"
    await runtime.clear(wanted.id)
    await runtime.create(wanted)
    await runtime.start(wanted.id)
    assert (await end(wanted)).endswith("9 /a0\n0 /a1\n")
    await runtime.clear(wanted.id)
    assert (await end(await begin(wanted))).endswith("9 /a0\n0 /a1\n0 /a2\n")


async def test_joined_container(runtime, config, begin, end):
    """One that joins another's network has the same users, and may outlive it."""
    one = await begin(config("sleep 60"))
    (state,) = await runtime.list_containers()
    wanted = config("cat /proc/self/uid_map; sleep 60", netns_path=f"/proc/{state.pid}/ns/net")
    shared = await runtime.make_namespaces(wanted.id, one.id)
    wanted = msgspec.structs.replace(wanted, user_namespace=shared)
    await runtime.create(wanted)
    await runtime.start(wanted.id)
    await runtime.remove(one.id)
    assert await runtime.exec(wanted.id, ("id", "-u"), timeout=30) == (0, b"0\n")
    await runtime.kill(wanted.id, "KILL")
    assert (
        (await end(wanted)).split()[1] == str(shared.first_id) == str(one.user_namespace.first_id)
    )
    other = await runtime.make_namespaces(one.id)
    assert other.first_id != shared.first_id
    await runtime.remove(one.id)
    # The users of the node would be more than was asked for.
    with pytest.raises(ConflictError, match="cannot join USER namespace of a non running"):
        await runtime.make_namespaces(wanted.id, one.id)


@pytest.mark.parametrize("step", STEPS)
async def test_killed_in_creation(make, config, die, step, tmp_path):
    """The next daemon removes whatever was made, or creates the container again."""
    (tmp_path / "bound").mkdir()
    mounts = (ContainerMount("bind", "/bound", str(tmp_path / "bound")),)
    wanted = config("touch /bound/x; sleep 60", mounts=mounts)
    assert die(wanted, "create", step)
    runtime = make()
    assert not list((tmp_path / "swarm/run/users").glob("*/stage/*/*"))
    assert [one.state for one in await runtime.list_containers()] == ["broken"]
    own = await runtime.make_namespaces(wanted.id)
    whole = msgspec.structs.replace(wanted, user_namespace=own, netns_path=own.network_path)
    await runtime.create(whole)
    await runtime.start(wanted.id)
    assert [one.state for one in await runtime.list_containers()] == ["running"]
    await runtime.remove(wanted.id)


test_killed_in_creation.has_orphans = True


async def test_directory_that_others_cannot_enter(runtime, config, tmp_path):
    """The sentence says which, and what to do; nothing is left."""
    wanted = config("true")
    own = await runtime.make_namespaces(wanted.id)
    tmp_path.chmod(0o700)
    with pytest.raises(RuntimeFailedError, match=rf"run chmod o\+x {tmp_path}"):
        await runtime.create(msgspec.structs.replace(wanted, user_namespace=own))
    with pytest.raises(RuntimeFailedError, match=rf"cannot access {tmp_path}"):
        userns.check_kernel(tmp_path / "swarm/run/users/check", tmp_path)
    tmp_path.chmod(0o755)
    userns.check_kernel(tmp_path / "swarm/run/users/check", tmp_path)
    with contextlib.suppress(FileNotFoundError):
        assert [path.name for path in (tmp_path / "swarm/run/users").iterdir()] == [wanted.id]
    await runtime.remove(wanted.id)
