"""The models that backups use behave like restic, an SFTP server, and the shell that thaws."""

import asyncio
import contextlib
import socket
from functools import partial
from types import SimpleNamespace
from unittest import mock

import pytest

from manager.backups.targets.requestfilter import Access
from manager.backups.targets.validation import parse_location
from manager.controllers.backups.backends import ssh
from manager.controllers.backups.backends.files import FileBackend
from manager.controllers.backups.backends.sftp import SFTPFileSystem
from manager.controllers.backups.probe import probe_target
from manager.controllers.backups.statereader import _read_blobs
from manager.controllers.backups.target import Storage
from proto.errors import RuntimeFailedError
from proto.objects import BackupTarget
from tests.sim.cluster.models.files import read_tree, write_tree
from tests.sim.cluster.models.freezer import Freezer
from tests.sim.cluster.models.mixed import replace_programs
from tests.sim.cluster.models.restic import Restic
from tests.sim.cluster.models.sftp import serve_sftp
from tests.sim.cluster.outside import Outage
from tests.support import needs
from worker.backups import restic
from worker.copying.freezer import freeze_containers
from worker.runtime.exec.pauses import Pauses

pytestmark = pytest.mark.parametrize("is_model", [True, False])


async def test_restic_restores_finds_lost_data_and_prunes(is_model, tmp_path):
    """It runs against our own server, as in a job."""
    needs.root()
    needs.program("restic")
    storage, top = Storage(BackupTarget(url=str(tmp_path))), tmp_path / "repositories/db"
    connect = partial(storage.connect, "db", Access.FULL, partial(asyncio.sleep, 0))
    client, stack = restic.Restic(tmp_path, "password", connect), contextlib.ExitStack()
    client.cache = None

    def find_socket(number):
        sock = stack.enter_context(socket.fromfd(number, socket.AF_UNIX, socket.SOCK_STREAM))
        sock.setblocking(False)
        return sock

    async def feed(sink):
        sink.write(b"rows" * 50_000)

    with stack, replace_programs(Restic(find_socket, 0).programs if is_model else {}):
        await client.run("init")
        write_tree(tmp_path, files := {"_data/a": b"one", "_data/b/c": b"two"})
        made = (await client.save_directory(tmp_path / "_data", "", max)).snapshot
        (first,), packs = read_tree(top / "snapshots"), read_tree(top / "data")
        assert (first.startswith(made.id), made.size_bytes) == (True, 6)
        await client.run("restore", "--no-lock", "--target", str(tmp_path / "out"), first)
        assert read_tree(tmp_path / "out") == files
        await client.save_stream(feed, max)
        (second,) = read_tree(top / "snapshots").keys() - {first}
        (top / "data" / min(packs, key=lambda name: len(packs[name]))).unlink()
        with pytest.raises(RuntimeFailedError):
            await client.run("check", "--no-lock", "--read-data")
        await client.run("rebuild-index")
        with pytest.raises(RuntimeFailedError, match="not found"):
            await client.measure_snapshot(first, "raw-data")
        (top / "snapshots" / first).unlink()
        await client.run("prune")
        assert packs.keys().isdisjoint(read_tree(top / "data"))
        assert [blob async for blob in _read_blobs(client, second)] == [b"rows" * 50_000]
        assert not read_tree(top / "locks")


async def test_sftp_server_stores_lists_and_deletes(is_model, tmp_path):
    """It passes the test of a new target."""
    needs.program("rclone")
    command = ["rclone", "--config=/dev/null", "serve", "sftp", "--stdio", str(tmp_path)]
    model = partial(serve_sftp, tmp_path, Outage(asyncio.get_running_loop()))
    storage = Storage(BackupTarget(url="/unused"))
    login = ssh.Login(parse_location("sftp://user@nas.example.com/top"), "", "")
    storage.backend = FileBackend(SFTPFileSystem(login), "/top")
    with (
        replace_programs({"rclone": model} if is_model else {}),
        mock.patch.object(ssh, "build_ssh_command", return_value=command),
    ):
        await probe_target(storage)
        for data in (b"old", bytes(100_000)):
            await storage.write_file("a/b", data)
            assert await storage.read_file("a/b") == data
        assert await storage.list_files("") == ["a/"]
        assert read_tree(tmp_path) == {"top/a/b": data}
        (connection := ssh._connections[login])._close()
        await connection._task


async def test_guard_thaws_when_the_daemon_hangs(is_model, tmp_path):
    """Nothing but the time limit ends this pause."""
    freezer = Freezer(tmp_path, asyncio.get_running_loop().call_later, [])
    runtime = SimpleNamespace(
        reserve_for_pause=Pauses().reserve,
        find_thaw_setting=freezer.find_thaw_setting,
        freeze=freezer.freeze,
    )
    with replace_programs({"bash": freezer.run_guard} if is_model else {}):
        async with freeze_containers(runtime, ["a"], tmp_path, 0), asyncio.timeout(60):
            assert freezer.is_frozen("a")
            while freezer.is_frozen("a"):  # noqa: ASYNC110 -- another process writes the file
                await asyncio.sleep(0.05)
