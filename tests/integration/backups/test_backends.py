"""Each kind of target, without a cluster. tests/long/restores/test_providers.py has more."""

import asyncio
import contextlib
import hashlib
import os
import stat
import sys
from functools import partial
from pathlib import Path

import pytest
from h2 import events
from h2.connection import H2Connection
from msgspec.structs import replace

from manager.backups.targets.requestfilter import Access
from manager.backups.targets.validation import list_fingerprints
from manager.controllers.backups.backends import durability, sftpwire
from manager.controllers.backups.probe import probe_target
from manager.controllers.backups.setup import complete_target
from manager.controllers.backups.target import ERRORS_MAX, Storage
from proto.errors import DeniedError, ProviderError
from proto.objects import BackupTarget
from proto.volumes.backupwire import TargetAccess
from tests.support import needs
from tests.support.providers import DENIED, PROVIDERS, serve_bucket
from tests.support.sshd import SFTPServer, create_key
from tests.support.targets import (
    REPOSITORY,
    build_sftp_target,
    load,
    open_restic,
    run_life_cycle,
    save,
)
from worker.backups.activity import Activity

NAME = hashlib.sha256(b"content").hexdigest()
INDEX, OTHER = f"/index/{NAME}", f"/index/{'0' * 64}"


@pytest.fixture(scope="module")
def sshd(tmp_path_factory):
    """OpenSSH with a small disk."""
    needs.root()
    (server := SFTPServer(tmp_path_factory.mktemp("sshd"), size_bytes=32 << 20)).start()
    yield server
    server.stop()


@pytest.fixture
def bucket():
    """A bucket with the peculiarities of all providers."""
    with serve_bucket() as mock:
        yield mock


@pytest.fixture(params=["directory", "sftp", "s3"])
def target(request, tmp_path):
    """An empty target of each kind."""
    if request.param == "sftp":
        return build_sftp_target(request.getfixturevalue("sshd"))
    if request.param == "s3":
        return request.getfixturevalue("bucket").target
    return BackupTarget(url=str(tmp_path / "target"))


async def send_requests(storage, access, *requests, statuses=None):
    """Send methods, paths and bodies as one run of restic does; return the statuses."""
    state, statuses = H2Connection(), [] if statuses is None else statuses
    state.initiate_connection()
    async with storage.connect("db", access, partial(asyncio.sleep, 0)) as client:
        source, sink = await asyncio.open_connection(sock=client.dup())
        with contextlib.closing(sink), contextlib.suppress(ConnectionError):
            for count, (method, path, *body) in enumerate(requests):
                head = {":method": method, ":path": path, ":scheme": "http", ":authority": "x"}
                head["content-length"] = str(len(data := b"".join(body)))
                state.send_headers(2 * count + 1, list(head.items()))
                state.send_data(2 * count + 1, data, end_stream=True)
                sink.write(state.data_to_send())
                while len(statuses) == count and (data := await source.read(1 << 16)):
                    statuses += [
                        int(dict(event.headers)[b":status"])
                        for event in state.receive_data(data)
                        if isinstance(event, events.ResponseReceived)
                    ]
    return statuses


async def test_backups_are_pruned_and_restored_on_the_strictest_provider(bucket, tmp_path):
    """Its key has only the four permissions that the manual names."""
    await run_life_cycle(bucket.target, tmp_path)


async def test_each_provider_passes_the_probe():
    """Nothing stays behind."""
    for provider in PROVIDERS.values():
        with serve_bucket(provider) as mock:
            await probe_target(Storage(mock.target))
            assert mock.objects == {}


async def test_probe_names_the_missing_permission(bucket):
    """What a failed probe could not delete, the next one does."""
    for denied in ("s3:ListBucket", "s3:GetObject", "s3:PutObject", "s3:DeleteObject"):
        bucket.refuse = lambda action, _, denied=denied: action == denied and DENIED
        with pytest.raises(ProviderError, match=f"this needs {denied}"):
            await probe_target(Storage(bucket.target))
    bucket.refuse = lambda *_: None
    await probe_target(Storage(bucket.target))
    assert bucket.objects == {}


async def test_files_are_written_replaced_listed_and_deleted(target):
    """Missing and empty files are no errors, and a large one takes several chunks."""
    await probe_target(storage := Storage(target))
    assert (await storage.read_file("a/b/c"), await storage.list_files("a")) == (b"", [])
    for content in (os.urandom(storage.backend.chunk_bytes + 5), b"", b"short"):
        await storage.write_file(f"a/b/{NAME}", content)
        assert await storage.read_file(f"a/b/{NAME}") == content
        assert await storage.list_sizes("a") == {f"b/{NAME}": len(content)}
        assert await storage.find_truncated("a", [f"b/{NAME}", "b/absent"]) == [f"b/{NAME}"]
    assert await storage.list_files("") == ["a/"]
    await storage.delete_files("a/b", [NAME, "absent"])
    assert await storage.list_sizes("") == {}


async def test_node_can_add_files_but_neither_replace_nor_delete_them(target):
    """Its locks are the exception."""
    storage, lock = Storage(target), f"/locks/{NAME}"
    serve = storage.serve
    storage.serve = lambda *given, confirm, **_: serve(*given, is_trusted=False, confirm=confirm)
    requests = [("POST", INDEX, b"content"), ("POST", lock, b"content"), ("DELETE", lock)]
    requests += [("DELETE", INDEX), ("GET", lock), ("GET", INDEX)]
    assert await send_requests(storage, Access.APPEND, *requests) == [200, 200, 200, 403, 404, 200]
    with pytest.raises(DeniedError, match="checksum"):
        await send_requests(storage, Access.APPEND, ("POST", INDEX, b"another"))
    with pytest.raises(DeniedError, match="not allowed"):
        await send_requests(storage, Access.READ, ("POST", lock, b"content"))
    assert await storage.read_file(REPOSITORY + INDEX) == b"content"


async def test_refused_file_is_an_error_of_the_target_and_stops_deletions(bucket):
    """It is not taken for a missing or a damaged one, also while all others can be read."""
    storage, statuses = Storage(bucket.target), []
    bucket.objects = {f"prod/{REPOSITORY}{path}": b"content" for path in (INDEX, OTHER)}
    bucket.refuse = lambda _, key: key.endswith(NAME) and (403, "InvalidObjectState")
    requests = [("GET", INDEX), ("DELETE", OTHER), *[("GET", INDEX)] * (ERRORS_MAX - 1)]
    for attempt in (
        partial(storage.read_file, REPOSITORY + INDEX),
        partial(storage.find_truncated, REPOSITORY),
        partial(send_requests, storage, Access.FULL, *requests, statuses=statuses),
        partial(storage.check_readable, "db"),
    ):
        with pytest.raises(ProviderError, match="archive storage class"):
            await attempt()
    assert (statuses, len(bucket.objects)) == ([500] * ERRORS_MAX, 2)


async def test_errors_that_a_retry_overcomes_do_not_add_up(bucket):
    """A long run meets many of them."""
    storage, errors = Storage(bucket.target), [None, DENIED] * ERRORS_MAX
    bucket.refuse = lambda action, _: action == "s3:PutObject" and errors.pop()
    requests = [("POST", INDEX, b"content")] * len(errors)
    assert await send_requests(storage, Access.APPEND, *requests) == [500, 200] * ERRORS_MAX
    await storage.check_readable("db")


async def test_failed_listing_is_not_an_empty_one(bucket):
    """Restic 0.16.0 would take 404 for that, and prune everything."""
    bucket.refuse, statuses = lambda *_: (404, "NoSuchBucket"), []
    with pytest.raises(ProviderError, match="does not exist"):
        await send_requests(
            Storage(bucket.target), Access.FULL, ("GET", "/snapshots/"), statuses=statuses
        )
    assert statuses == [500]


async def test_file_is_synced_before_it_gets_its_name_and_the_directory_after(
    tmp_path, monkeypatch
):
    """A deletion is synced too, and takes along what an interrupted upload has left."""
    (file := Path(f"{tmp_path}/{REPOSITORY}{INDEX}")).parent.mkdir(parents=True)
    file.with_name(".partial-0").touch()
    seen = []
    monkeypatch.setattr(
        os, "fsync", lambda fd: seen.append((stat.S_IFMT(os.fstat(fd).st_mode), file.exists()))
    )
    requests = ("POST", INDEX, b"content"), ("GET", "/index/"), ("DELETE", INDEX)
    await send_requests(Storage(BackupTarget(url=str(tmp_path))), Access.FULL, *requests)
    assert seen == [(stat.S_IFREG, False), (stat.S_IFDIR, True), (stat.S_IFDIR, False)]
    assert list(file.parent.iterdir()) == []


async def test_jobs_share_one_ssh_connection(sshd):
    """A Storage Box allows ten."""
    log, target = sshd.root.with_name("sshd.log"), build_sftp_target(sshd)
    before = log.read_text().count("Accepted publickey")
    requests = ("POST", f"/data/{NAME}", b"content"), ("GET", "/data/")
    jobs = (send_requests(Storage(target), Access.APPEND, *requests) for _ in range(16))
    assert await asyncio.gather(*jobs) == [[200, 200]] * 16
    assert await Storage(target).backend.can_sync()
    assert log.read_text().count("Accepted publickey") == before + 1


async def test_host_key_is_learned_on_the_one_connection_and_then_pinned(sshd, tmp_path):
    """`ufw limit` counts TCP connections. A restore of a cluster asks for the key several times."""
    clients, relays = [], []

    async def copy(source, sink):
        with contextlib.closing(sink), contextlib.suppress(ConnectionError):
            while data := await source.read(1 << 16):
                sink.write(data)

    async def relay(reader, writer):
        clients.append(writer)
        relays.append(asyncio.current_task())
        source, sink = await asyncio.open_connection("127.0.0.1", sshd.port)
        await asyncio.gather(copy(reader, sink), copy(source, writer))

    async with await asyncio.start_server(relay, "127.0.0.1", 0) as server:
        known = build_sftp_target(sshd, server.sockets[0].getsockname()[1])
        for _ in range(3):
            target = await complete_target(TargetAccess(url=known.url, ssh_key=known.ssh_key), None)
            await probe_target(Storage(target))
        assert len(clients) == 1
        (learned,) = list_fingerprints(target.host_keys)
        assert learned in list_fingerprints(known.host_keys)

        # Other lines need a connection of their own, on which ssh checks them.
        await probe_target(Storage(replace(target, host_keys=f"# kept\n{target.host_keys}")))
        other = create_key(tmp_path / "other").with_suffix(".pub").read_text()
        wrong = replace(target, host_keys=f"{target.host_keys.split()[0]} {other}")
        with pytest.raises(ProviderError, match="shows another host key"):
            await probe_target(Storage(wrong))
        with pytest.raises(ProviderError, match="host keys cannot be read"):
            await probe_target(Storage(replace(target, host_keys="")))
        for client in clients:
            client.close()
        await asyncio.wait(relays)


@pytest.mark.parametrize("server", ["synology", "without realpath"])
async def test_path_in_the_home_works_with_peculiar_servers(sshd, monkeypatch, server):
    """One does not find the files to delete by a relative path; the other knows only such paths."""
    encode, paths = sftpwire.encode_packet, []

    def distort(kind, *fields):
        if kind is sftpwire.Kind.REMOVE:
            paths.append(fields[1])
            if server == "synology" and not fields[1].startswith("/"):
                fields = (fields[0], f"/missing/{fields[1]}")
        elif kind is sftpwire.Kind.REALPATH and server != "synology":
            kind, fields = sftpwire.Kind.EXTENDED, (fields[0], b"unknown")
        return encode(kind, *fields)

    monkeypatch.setattr(sftpwire, "encode_packet", distort)
    await probe_target(Storage(build_sftp_target(sshd)))
    assert {path.startswith("/") for path in paths} == {server == "synology"}


async def test_full_sftp_server_keeps_the_former_file_and_no_part_of_the_new_one(sshd):
    """The error names the likely cause."""
    storage = Storage(build_sftp_target(sshd))
    await storage.write_file("file", b"former")
    with pytest.raises(ProviderError, match="disk may be full"):
        await storage.write_file("file", bytes(33 << 20))
    assert await storage.read_file("file") == b"former"
    await storage.write_file("file", bytes(1 << 20))


async def test_deletions_wait_on_a_server_without_extensions(sshd, monkeypatch):
    """The wait counts as progress. The probe and locks do not wait."""
    monkeypatch.setattr(sftpwire.Reply, "read_extensions", lambda _: set())
    monkeypatch.setattr(durability, "DELAY_SECONDS", 3600)
    await probe_target(storage := Storage(target := build_sftp_target(sshd)))
    requests = [("POST", INDEX, b"content")] * 2 + [("DELETE", f"/locks/{NAME}")]
    assert await send_requests(storage, Access.APPEND, *requests) == [200] * 3
    for delete in (
        partial(send_requests, storage, Access.FULL, ("DELETE", INDEX)),
        partial(Storage(target).delete_files, f"{REPOSITORY}/index", [NAME]),
    ):
        async with (activity := Activity()).measure(), asyncio.timeout(60):
            deleting = asyncio.create_task(delete())
            while not activity.unmeasured:
                assert await storage.read_file(REPOSITORY + INDEX) == b"content"
            deleting.cancel()
            await asyncio.wait([deleting])
    monkeypatch.setattr(durability, "DELAY_SECONDS", 0.1)
    await delete()
    assert await storage.list_sizes("") == {}


async def test_restic_runs_with_a_cat_that_splices(tmp_path, monkeypatch):
    """That of uutils 0.8 holds the pipe's lock while the socket is silent. Paths may be odd."""
    (programs := tmp_path / 'a, "b" *').mkdir()
    loop = "import os\nwhile os.splice(0, 1, 1 << 20): pass\n"
    (programs / "cat").write_text(f"#!{sys.executable}\n{loop}")
    (programs / "cat").chmod(0o755)
    (programs / "python").symlink_to(sys.executable)
    monkeypatch.setenv("PATH", f"{programs}:{os.environ['PATH']}")
    monkeypatch.setattr(sys, "executable", str(programs / "python"))
    restic = open_restic(Storage(BackupTarget(url=str(tmp_path / "target"))), tmp_path)
    async with asyncio.timeout(120):
        await restic.run("init")
        assert await load(restic, await save(restic, data := os.urandom(3 << 20))) == data
