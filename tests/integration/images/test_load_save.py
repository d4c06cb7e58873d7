"""Archives in and out: what skopeo writes is loaded, and what is saved skopeo reads."""

from __future__ import annotations

import asyncio
import gzip
import io
import json
import os
import subprocess
import tarfile
import time
from pathlib import Path
from typing import Any

import pytest

from proto.errors import InvalidError, NotFoundError
from worker.images.store import ImageStore

pytestmark = pytest.mark.integration


def left_over(root: Path) -> list[str]:
    """Return what a store has beside its fixed files and metadata."""
    return sorted(
        str(path.relative_to(root))
        for folder in ("tmp", "l", "blobs/sha256")
        for path in (root / folder).iterdir()
    )


async def test_docker_archive_of_skopeo(store: ImageStore, tmp_path: Path, tools: Any) -> None:
    """A docker-archive that skopeo wrote is loaded with its name, layers and configuration."""
    layers = [tools.busybox_layer(), tools.tar(tools.Entry("etc/motd", b"hello\n"))]
    tools.oci_layout(tmp_path / "oci", layers, name="x:1")
    archive = tmp_path / "archive.tar"
    tools.skopeo("copy", f"oci:{tmp_path}/oci:x:1", f"docker-archive:{archive}:web:1")

    assert await store.load(archive) == ["web:1"]

    image = store.resolve("web:1")
    assert image.diff_ids == tuple(tools.digest(layer) for layer in layers)
    assert image.config.cmd == ("/bin/sh",)
    assert image.config.labels == {"tier": "web"}
    assert (Path(image.layer_dirs[1]) / "etc/motd").read_bytes() == b"hello\n"
    ran = await asyncio.to_thread(
        subprocess.run,
        ["chroot", image.layer_dirs[0], "/bin/sh", "-c", "echo works"],
        check=True,
        capture_output=True,
        text=True,
    )
    assert ran.stdout == "works\n"


@pytest.mark.parametrize("outer", ["plain", "gzip", "zstd", "xz", "bzip2"])
async def test_oci_layout_archive(
    store: ImageStore, tmp_path: Path, tools: Any, outer: str
) -> None:
    """An OCI layout is loaded, however it is compressed, with the ID that it says."""
    layers = [tools.tar(tools.Entry("a", b"1"))]
    image_id = tools.oci_layout(tmp_path / "oci", layers, name="registry.example/team/web:1")
    archive = tools.tar_of(tmp_path / "oci", tmp_path / "archive.tar")
    if outer != "plain":
        await asyncio.to_thread(subprocess.run, [outer, "-kq", str(archive)], check=True)
        suffix = {"gzip": "gz", "zstd": "zst", "xz": "xz", "bzip2": "bz2"}[outer]
        archive = archive.with_name(f"archive.tar.{suffix}")

    assert await store.load(archive) == ["registry.example/team/web:1"]

    assert store.resolve("registry.example/team/web:1").id == image_id


async def test_stream_is_loaded(store: ImageStore, tmp_path: Path, tools: Any, chunks: Any) -> None:
    """An archive may come as a stream, and an image without a name is known by its ID."""
    image_id = tools.oci_layout(tmp_path / "oci", [tools.busybox_layer()])
    archive = tools.tar_of(tmp_path / "oci", tmp_path / "archive.tar")

    assert await store.load(chunks(archive.read_bytes())) == [image_id]

    assert store.resolve(image_id).repo_tags == ()
    assert store.resolve(image_id[7:13]).id == image_id


async def test_saved_archive_comes_back(
    store: ImageStore, root: Path, tmp_path: Path, tools: Any, chunks: Any
) -> None:
    """What is saved is the same image to skopeo and to another store, byte by byte."""
    layers = [tools.busybox_layer(), tools.tar(tools.Entry("x", b"y" * 3000))]
    image_id = tools.oci_layout(tmp_path / "oci", layers, name="web:1")
    await store.load(tools.tar_of(tmp_path / "oci", tmp_path / "in.tar"))
    await store.tag("web:1", "web:2")
    data = b"".join([chunk async for chunk in store.save(["web"])])
    archive = tmp_path / "out.tar"
    archive.write_bytes(data)

    inspected = json.loads(tools.skopeo("inspect", f"docker-archive:{archive}:web:1"))
    assert inspected["Layers"] == [tools.digest(layer) for layer in layers]
    config = tools.skopeo("inspect", "--config", "--raw", f"docker-archive:{archive}:web:2")
    assert tools.digest(config.encode()) == image_id
    tools.skopeo("copy", f"oci-archive:{archive}:1", f"dir:{tmp_path}/copied")

    await store.remove("web:1")
    await store.remove("web:2")
    assert left_over(root) == []
    assert await store.load(chunks(data)) == ["web:1", "web:2"]
    assert store.resolve("web:2").id == image_id


async def test_save_names_what_is_missing(store: ImageStore) -> None:
    """A name that leads nowhere is refused before the first byte, in Docker's words."""
    with pytest.raises(NotFoundError, match=r"^No such image: web:latest$"):
        store.save(["web"])


async def test_import_with_changes(
    store: ImageStore, busybox_tar: Path, tmp_path: Path, tools: Any
) -> None:
    """A file system becomes an image that is run as the changes say; gzip makes no difference."""
    image = await store.import_rootfs(
        busybox_tar,
        "app:1",
        changes=['CMD ["sh"]', "ENV A=1 B=two", "EXPOSE 80", "LABEL tier=web", "USER 7"],
        message="from a tar",
    )
    assert image.repo_tags == ("app:1",)
    assert image.config.cmd == ("sh",)
    assert image.config.env == ("A=1", "B=two")
    assert image.config.exposed_ports == ("80/tcp",)
    assert image.history[0].comment == "from a tar"
    with tarfile.open(busybox_tar) as archive:
        archive.getmembers()
        whole = busybox_tar.read_bytes()[: archive.offset + 2 * tarfile.BLOCKSIZE]
    assert image.diff_ids == (tools.digest(whole),)
    assert image.history[0].size_bytes == image.size_bytes > 1_000_000

    packed = tmp_path / "rootfs.tar.gz"
    packed.write_bytes(gzip.compress(busybox_tar.read_bytes()))
    again = await store.import_rootfs(packed, "app:2")
    assert again.layer_dirs == image.layer_dirs


async def test_shared_layers_are_stored_once(
    store: ImageStore, root: Path, tmp_path: Path, tools: Any
) -> None:
    """Two images on the same base have one directory of it, which goes with the last of them."""
    base = tools.busybox_layer()
    for name in ("a", "b"):
        layers = [base, tools.tar(tools.Entry(name, name.encode()))]
        tools.oci_layout(tmp_path / name, layers, name=f"{name}:1")
    loads = [
        store.load(tools.tar_of(tmp_path / name, tmp_path / f"{name}.tar")) for name in ("a", "b")
    ]
    await asyncio.gather(*loads)

    a, b = store.resolve("a:1"), store.resolve("b:1")
    assert a.layer_dirs[0] == b.layer_dirs[0]
    assert len(list((root / "l").iterdir())) == 3
    await store.remove("a:1")
    assert Path(b.layer_dirs[0]).is_dir()
    assert not Path(a.layer_dirs[1]).exists()
    await store.remove("b:1")
    assert left_over(root) == []


async def test_a_removal_during_a_load_leaves_its_layers(
    store: ImageStore, tmp_path: Path, tools: Any
) -> None:
    """An image loaded while another with the same layers is removed has all of its layers."""
    base = tools.busybox_layer()
    for name in ("a", "b"):
        layers = [base, tools.tar(tools.Entry(name, name.encode()))]
        tools.oci_layout(tmp_path / name, layers, name=f"{name}:1")
    archives = [tools.tar_of(tmp_path / name, tmp_path / f"{name}.tar") for name in ("a", "b")]
    for _ in range(5):
        await store.load(archives[0])
        await asyncio.gather(store.load(archives[1]), store.remove("a:1"))
        image = store.resolve("b:1")
        assert all(Path(layer).is_dir() for layer in image.layer_dirs)
        await store.remove("b:1")


@pytest.mark.parametrize("cut", [100, 5000, 600_000, -700])
async def test_truncated_archive_leaves_nothing(
    store: ImageStore, root: Path, tmp_path: Path, tools: Any, chunks: Any, *, cut: int
) -> None:
    """An archive that ends too early is refused in a sentence, and nothing of it stays."""
    tools.oci_layout(tmp_path / "oci", [tools.busybox_layer()], name="web:1", gzipped=False)
    data = tools.tar_of(tmp_path / "oci", tmp_path / "archive.tar").read_bytes().rstrip(b"\0")

    with pytest.raises(InvalidError, match="archive"):
        await store.load(chunks(data[:cut]))

    assert store.images() == []
    assert left_over(root) == []


async def test_the_end_of_a_rootfs_does_not_matter(
    store: ImageStore, busybox_tar: Path, chunks: Any
) -> None:
    """Without its marker, or padded for a tape, it is the same layer; padding is not stored."""
    data = busybox_tar.read_bytes()
    with tarfile.open(busybox_tar) as archive:
        archive.getmembers()
        end = archive.offset
    images = [
        await store.import_rootfs(chunks(variant), f"app:{number}")
        for number, variant in enumerate((data, data[:end], data + bytes(9_000_000)))
    ]
    assert len({image.layer_dirs for image in images}) == 1
    saved = b"".join([piece async for piece in store.save(["app:2"])])
    assert len(saved) < len(data) + 20_000
    empty = [await store.import_rootfs(chunks(data), "empty:1") for data in (b"", bytes(10_240))]
    assert empty[0].layer_dirs == empty[1].layer_dirs


async def test_damaged_rootfs_is_refused(
    store: ImageStore, root: Path, busybox_tar: Path, chunks: Any
) -> None:
    """A damaged header in the middle is no end."""
    data = busybox_tar.read_bytes()
    with tarfile.open(busybox_tar) as archive:
        boundary = archive.getmembers()[-1].offset

    broken = data[:boundary] + b"\xff" * 512 + data[boundary + 512 :]
    with pytest.raises(InvalidError, match="not a complete tar archive"):
        await store.import_rootfs(chunks(broken), "app:1")

    assert left_over(root) == []


async def test_changed_blob_is_refused(
    store: ImageStore, root: Path, tmp_path: Path, tools: Any
) -> None:
    """A blob that is not what its digest says is named, and so is a layer of another image."""
    layer = tools.tar(tools.Entry("a", b"1"))
    tools.oci_layout(tmp_path / "oci", [layer], gzipped=False)
    blob = tmp_path / "oci/blobs/sha256" / tools.digest(layer)[7:]
    blob.write_bytes(layer.replace(b"1", b"2"))
    with pytest.raises(InvalidError, match=f"its blob {tools.digest(layer)} has the digest"):
        await store.load(tools.tar_of(tmp_path / "oci", tmp_path / "archive.tar"))

    config = json.dumps({"rootfs": {"diff_ids": [tools.digest(b"other")]}}).encode()
    manifest = json.dumps([{"Config": "c.json", "Layers": ["l.tar"], "RepoTags": ["w:1"]}])
    docker = tools.tar(
        tools.Entry("c.json", config),
        tools.Entry("l.tar", layer),
        tools.Entry("manifest.json", manifest.encode()),
    )
    path = tmp_path / "docker.tar"
    path.write_bytes(docker)
    with pytest.raises(InvalidError, match=f"the layer {tools.digest(b'other')} is corrupt"):
        await store.load(path)
    assert left_over(root) == []


async def test_old_archives_link_equal_layers(
    store: ImageStore, tmp_path: Path, tools: Any
) -> None:
    """A layer.tar may be a symbolic link to another, and both are one directory of the mount."""
    layer = tools.tar(tools.Entry("a", b"1"))
    diff_id = tools.digest(layer)
    config = json.dumps({"rootfs": {"diff_ids": [diff_id, diff_id]}}).encode()
    manifest = [{"Config": "c.json", "Layers": ["x/layer.tar", "y/layer.tar"], "RepoTags": None}]
    path = tmp_path / "docker.tar"
    path.write_bytes(
        tools.tar(
            tools.Entry("c.json", config),
            tools.Entry("x/layer.tar", layer),
            tools.Entry("y/layer.tar", type=tarfile.SYMTYPE, linkname="../x/layer.tar"),
            tools.Entry("manifest.json", json.dumps(manifest).encode()),
        )
    )
    (image_id,) = await store.load(path)
    image = store.resolve(image_id)
    assert image.diff_ids == (diff_id, diff_id)
    assert len(image.layer_dirs) == 1


async def test_hostile_layer_leaves_nothing(
    store: ImageStore, root: Path, tmp_path: Path, tools: Any
) -> None:
    """A layer that writes to the outside is refused by name, without a trace."""
    outside = tmp_path / "outside"
    outside.mkdir()
    layer = tools.tar(
        tools.Entry("ok", b"fine"),
        tools.Entry("way", type=tarfile.SYMTYPE, linkname=str(outside)),
        tools.Entry("way/evil", b"evil"),
        tools.Entry("../evil", b"evil"),
    )
    tools.oci_layout(tmp_path / "oci", [layer], name="evil:1")
    with pytest.raises(InvalidError, match='the entry "\\.\\./evil", which is rejected'):
        await store.load(tools.tar_of(tmp_path / "oci", tmp_path / "archive.tar"))
    assert list(outside.iterdir()) == []
    assert left_over(root) == []


@pytest.mark.parametrize("after_bytes", [0, 100_000, 1_000_000])
async def test_cancelled_load_leaves_nothing(
    store: ImageStore, root: Path, tmp_path: Path, tools: Any, after_bytes: int
) -> None:
    """A client that goes away in the middle of its stream leaves no trace."""
    tools.oci_layout(tmp_path / "oci", [tools.busybox_layer()], name="web:1", gzipped=False)
    data = tools.tar_of(tmp_path / "oci", tmp_path / "archive.tar").read_bytes()
    reached = asyncio.Event()

    async def stalling() -> Any:
        source = io.BytesIO(data[:after_bytes])
        while chunk := source.read(65536):
            yield chunk
        reached.set()
        await asyncio.Event().wait()

    task = asyncio.create_task(store.load(stalling()))
    await asyncio.wait_for(reached.wait(), 30)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert left_over(root) == []
    assert await store.load(tmp_path / "archive.tar") == ["web:1"]


async def test_refusal_does_not_wait_for_the_stream(
    store: ImageStore, root: Path, tools: Any
) -> None:
    """A hostile entry ends an import at once, though its sender has more and says nothing."""
    data = tools.tar(tools.Entry("../evil", b"x"), tools.Entry("more", os.urandom(500_000)))
    packed = (
        await asyncio.to_thread(
            subprocess.run, ["zstd", "-cq"], input=data, capture_output=True, check=True
        )
    ).stdout

    async def stalling() -> Any:
        yield packed[:300_000]
        await asyncio.Event().wait()

    async with asyncio.timeout(120):
        with pytest.raises(InvalidError, match='the entry "\\.\\./evil", which is rejected'):
            await store.import_rootfs(stalling(), "web:1")
    assert left_over(root) == []


async def test_broken_stream_is_passed_on(store: ImageStore, root: Path, busybox_tar: Path) -> None:
    """The error of a stream reaches the caller as it is, and nothing stays."""

    async def broken() -> Any:
        yield busybox_tar.read_bytes()[:300_000]
        raise ConnectionResetError("the client went away")

    with pytest.raises(ConnectionResetError):
        await store.import_rootfs(broken(), "web:1")
    assert left_over(root) == []


async def test_the_loop_is_never_held(store: ImageStore, tmp_path: Path, tools: Any) -> None:
    """While a layer of 3,000 files and 24 MB is loaded and saved, the work is done elsewhere.

    Processor time is compared with processor time, so that it does not matter how fast the machine
    is, and what else it does. One step of the loop may look for garbage among all that pytest has.
    """
    entries = [tools.Entry(f"d/{number}", bytes(4096)) for number in range(3000)]
    entries.append(tools.Entry("big", bytes(12_000_000)))
    tools.oci_layout(tmp_path / "oci", [tools.tar(*entries)], name="web:1")
    archive = tools.tar_of(tmp_path / "oci", tmp_path / "archive.tar")
    turns: list[float] = []

    async def watch() -> None:
        while True:
            before = time.thread_time()
            try:
                await asyncio.sleep(0.001)
            finally:  # the last one, too
                turns.append(time.thread_time() - before)

    begun = time.process_time()
    watcher = asyncio.create_task(watch())
    await store.load(archive)
    async for _ in store.save(["web:1"]):
        pass
    watcher.cancel()
    await asyncio.gather(watcher, return_exceptions=True)
    assert max(turns) < (time.process_time() - begun) / 4
