"""New contents of secrets and configs in containers that run."""

import errno
import os
import signal
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from proto.errors import RuntimeFailedError
from worker.runtime.api import ContainerFile
from worker.runtime.linux import syscalls

DAEMON = Path(__file__).with_name("daemon.py")
STEPS = ("written", "renamed", "mounted beneath", "unmounted")
TARGETS = ("/run/secrets/a", "/run/secrets/deep/b", "/etc/app/c", "/d")


def files(text):
    """Give all files of the container the same content."""
    return tuple(ContainerFile(target=target, data=text.encode()) for target in TARGETS)


@pytest.fixture
async def started(runtime, config, until_said):
    """Start a container with secrets, which may do something first; return its ID and its PID."""

    async def start(script="true", then="sleep 60", **fields):
        wanted = config(f"{script} && echo begun && exec {then}", **fields)
        await runtime.create(wanted, files("1"))
        pid = await runtime.start(wanted.id)
        await until_said(wanted.id, "begun")
        return wanted.id, pid

    return start


def read(pid):
    """Return what the container's paths lead to."""
    found = [Path(f"/proc/{pid}/root{target}").read_text() for target in TARGETS]
    return "".join(found)


def mounts(pid):
    """Return the places of a container's mounts."""
    return [line.split()[4] for line in Path(f"/proc/{pid}/mountinfo").read_text().splitlines()]


async def test_all_files_are_swapped_and_mounts_do_not_pile_up(runtime, started):
    """With other owners, modes and sizes."""
    container_id, pid = await started()
    before = mounts(pid)
    for number in range(100):
        await runtime.swap_files(container_id, files(str(number)))
        assert read(pid) == f"{number}" * 4
    assert sorted(mounts(pid)) == sorted(before)
    large = [ContainerFile(t, b"x" * 1_000_000, uid=7, gid=8, mode=0o750) for t in TARGETS]
    await runtime.swap_files(container_id, large)
    for target in TARGETS:
        found = Path(f"/proc/{pid}/root{target}").stat()
        assert (found.st_uid, found.st_gid, found.st_mode & 0o7777) == (7, 8, 0o750)
        assert found.st_size == 1_000_000


@pytest.fixture
def die(place, binaries, cgroup_parent):
    """Runs a daemon that is killed after a step of a swap."""

    def run(container_id, text, step):
        command = (DAEMON, place, binaries.name, binaries.runtime, binaries.conmon, cgroup_parent)
        finished = subprocess.run(
            [sys.executable, *map(str, command), "swap", step],
            input=msgspec.json.encode((container_id, files(text))),
            timeout=60,
            check=False,
        )
        assert finished.returncode == -signal.SIGKILL

    return run


@pytest.mark.parametrize("step", STEPS)
@pytest.mark.parametrize("last", ["1", "2", "3"], ids=["taken back", "again", "another"])
async def test_killed_in_a_swap(make, started, die, step, last):
    """The next daemon brings the container to the content that is wanted by then."""
    container_id, pid = await started()
    before = mounts(pid)
    die(container_id, "2", step)
    assert set(read(pid)) <= {"1", "2"}
    runtime = make()
    await runtime.swap_files(container_id, files(last))
    assert read(pid) == last * 4
    assert sorted(mounts(pid)) == sorted(before)


async def test_the_container_leads_the_daemon_nowhere(runtime, started, tmp_path):
    """It may remount its secrets, and put links there: nothing outside of them is written."""
    victim = tmp_path / "victim"
    victim.write_text("precious")
    script = (
        "mount -o remount,rw,bind /run/secrets && cd /run/secrets && rm -r a deep"
        f" && ln -s {victim} a && ln -s {tmp_path} deep"
    )
    container_id, pid = await started(script, is_privileged=True)
    secrets = Path(f"/proc/{pid}/root/run/secrets")
    with pytest.raises(RuntimeFailedError, match="cannot write the new contents"):
        await runtime.swap_files(container_id, files("2"))
    assert (secrets / "a").read_text() == "2"
    assert victim.read_text() == "precious"
    assert list(tmp_path.glob("b")) == []


@pytest.mark.parametrize(
    "change",
    [
        "umount /run/secrets",
        "umount /etc/app/c",
        "mount -t tmpfs none /run/secrets",
        "mount -t tmpfs none /etc/app",
        "mount -o bind /bin /run/secrets",
    ],
)
async def test_what_the_container_has_mounted_itself_stays(runtime, started, change):
    """The swap fails, so that another task takes its place."""
    container_id, pid = await started(change, is_privileged=True)
    before = mounts(pid)
    with pytest.raises(RuntimeFailedError, match="the container has changed what is mounted at"):
        await runtime.swap_files(container_id, files("2"))
    assert mounts(pid) == before


@pytest.mark.parametrize("target", ["/run/secrets/a", "/etc/app/c"])
async def test_what_hides_a_file_goes_with_it(runtime, started, target):
    """The kernel unmounts what is mounted on a file that is replaced."""
    container_id, pid = await started(f"mount -o bind /bin/busybox {target}", is_privileged=True)
    await runtime.swap_files(container_id, files("2"))
    assert read(pid) == "2222"


async def test_a_process_with_another_root_is_no_hindrance(runtime, started):
    """Servers such as HAProxy change their root when they have read their files."""
    jail = "mkdir -p /jail/bin && cp /bin/busybox /jail/bin/sleep"
    container_id, _ = await started(jail, "chroot /jail /bin/sleep 60")
    await runtime.swap_files(container_id, files("2"))
    other = await runtime.exec(container_id, ("cat", *TARGETS), timeout=30)
    assert other == (0, b"2222")


async def test_an_old_kernel_is_named(runtime, started, monkeypatch):
    """It knows no mount beneath another one; the files in /run/secrets do not need that."""

    def refuse(_mount, _top):
        raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))

    monkeypatch.setattr(syscalls, "mount_beneath", refuse)
    container_id, pid = await started()
    before = mounts(pid)
    sentence = "cannot replace the mount of /etc/app/c .*this requires Linux 6.5 or newer"
    with pytest.raises(RuntimeFailedError, match=sentence):
        await runtime.swap_files(container_id, files("2"))
    assert read(pid) == "2211"
    assert mounts(pid) == before


async def test_a_namespace_that_cannot_be_entered_is_told(runtime, started, monkeypatch):
    """A daemon may lack a right."""

    def refuse(_namespace):
        raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))

    monkeypatch.setattr(syscalls, "enter_mounts", refuse)
    container_id, _ = await started()
    with pytest.raises(RuntimeFailedError, match="in the container: Operation not permitted"):
        await runtime.swap_files(container_id, files("2"))


async def test_a_container_that_has_ended_is_told(runtime, started):
    """There is nothing to swap."""
    container_id, _ = await started(then="true")
    await runtime.wait(container_id)
    with pytest.raises(RuntimeFailedError):
        await runtime.swap_files(container_id, files("2"))
