"""Archives for `docker cp` on the node's socket, which go past aiohttp if they can."""

from __future__ import annotations

import asyncio
import contextlib
import io
import os
import tarfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from engine.gate import uploads
from proto.ids import ContainerID, TaskID
from proto.objects import ServiceSpec, Task, TaskStatus
from proto.states import TaskState
from tests.support.containers import DirectoryRuntime, container_of
from tests.unit.engine.conftest import parse_answer
from worker.standalone.files import ContainerFiles

if TYPE_CHECKING:
    from tests.unit.engine.conftest import Answer, Served

LARGE = os.urandom(3 << 20)
ARCHIVE_PATH = "/v1.41/containers/one/archive?path=%2F"


@pytest.fixture
def root(served: Served, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Give the node a container with an empty root."""
    directory, scratch = tmp_path / "root", tmp_path / "scratch"
    directory.mkdir()
    scratch.mkdir()
    task = Task(id=TaskID("t"), status=TaskStatus(state=TaskState.RUNNING))
    one = container_of(task, ServiceSpec(name="one"), id=ContainerID("c" * 64), name="one")
    served.backend.present_containers = (one,)

    @contextlib.asynccontextmanager
    async def files_of(_: object) -> AsyncIterator[ContainerFiles]:
        runtime: Any = DirectoryRuntime(directory)
        yield ContainerFiles(runtime, one.id, scratch)

    monkeypatch.setattr(served.backend, "files_of", files_of, raising=False)
    return directory


def archive_of(**files: bytes) -> bytes:
    """Pack files."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            archive.addfile(entry, io.BytesIO(data))
    return packed.getvalue()


async def put(served: Served, data: bytes, path: str = ARCHIVE_PATH, before: bytes = b"") -> Answer:
    """Send an upload as the docker client does; `before` is a request on the same connection."""
    head = f"PUT {path} HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n"
    async with asyncio.timeout(20):
        reader, writer = await asyncio.open_unix_connection(str(served.listener.path))
        if before:
            writer.write(before)
            await reader.readuntil(b"\r\n\r\n")
        writer.write(f"{head}Connection: close\r\n\r\n".encode())
        for start in range(0, len(data), 1 << 15):
            piece = data[start : start + (1 << 15)]
            writer.write(b"%x\r\n%b\r\n" % (len(piece), piece))
            await writer.drain()
        writer.write(b"0\r\n\r\n")
        answer = await reader.read()
        writer.close()
    return parse_answer(answer)


async def test_an_upload_is_read_from_the_socket(
    served: Served, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing of it comes through the event loop."""
    monkeypatch.delattr(uploads, "upload_of")
    answer = await put(served, archive_of(small=b"x", large=LARGE))
    assert (answer.status, answer.body) == (200, b"")
    assert (root / "large").read_bytes() == LARGE
    assert (root / "small").read_bytes() == b"x"


async def test_an_upload_after_another_request(served: Served, root: Path) -> None:
    """Only the beginning of a connection is certainly that of a request."""
    before = b"HEAD /_ping HTTP/1.1\r\nHost: x\r\n\r\n"
    assert (await put(served, archive_of(large=LARGE), before=before)).status == 200
    assert (root / "large").read_bytes() == LARGE


@pytest.mark.parametrize(
    ("data", "path", "sentence"),
    [
        (archive_of(a=LARGE), ARCHIVE_PATH.replace("one", "two"), "No such container: two"),
        (archive_of(a=LARGE), ARCHIVE_PATH + "missing", "Could not find the file /missing"),
        (b"x" * len(LARGE), ARCHIVE_PATH, "the archive is not a complete tar archive"),
    ],
)
async def test_a_refused_upload(
    served: Served, root: Path, data: bytes, path: str, sentence: str
) -> None:
    """The client can send all of it, and gets the reason."""
    answer = await put(served, data, path)
    assert answer.json()["message"].startswith(sentence)
    assert list(root.iterdir()) == []


async def test_a_client_that_leaves(served: Served, root: Path) -> None:
    """What it was sending is given up, and the next client is served."""
    _, writer = await asyncio.open_unix_connection(str(served.listener.path))
    head = f"PUT {ARCHIVE_PATH} HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
    writer.write(head.encode() + b"100000\r\n" + archive_of(a=LARGE)[:5000])
    async with asyncio.timeout(20):
        while not (root / "a").exists():  # noqa: ASYNC110 -- nobody tells
            await asyncio.sleep(0.01)
    writer.close()
    assert (await put(served, archive_of(b=b"1"))).status == 200
    assert (root / "b").read_bytes() == b"1"


async def test_a_large_file_comes_out(served: Served, root: Path) -> None:
    """It goes from the disk to the socket, and the files around it as usual."""
    (root / "all").mkdir()
    for name, data in (("a", b"1"), ("b", LARGE), ("c", b"2")):
        (root / "all" / name).write_bytes(data)
    answer = await served.ask("GET", ARCHIVE_PATH + "all")
    assert answer.status == 200
    with tarfile.open(fileobj=io.BytesIO(answer.body)) as archive:
        found = {one.name: archive.extractfile(one) for one in archive if one.isreg()}
        assert found["all/b"] is not None
        assert found["all/b"].read() == LARGE
    assert sorted(found) == ["all/a", "all/b", "all/c"]


async def test_a_file_that_becomes_shorter(served: Served, root: Path) -> None:
    """What its header has promised is completed with zeros."""
    (root / "a").write_bytes(LARGE)
    reader, writer = await served.open("GET", ARCHIVE_PATH + "a")
    async with asyncio.timeout(60):
        begin = await reader.readexactly(1024)
        os.truncate(root / "a", 1 << 20)
        answer = parse_answer(begin + await reader.read())
        writer.close()
    with tarfile.open(fileobj=io.BytesIO(answer.body)) as archive:
        (member,) = archive.getmembers()
        assert member.size == len(LARGE)
    assert len(answer.body) == 1024 + 512 + len(LARGE)
