"""btrfs in an image: a subvolume is a directory, and a snapshot is a copy of it."""

import asyncio
import contextlib
import errno
import itertools
import os
import shutil
import struct
import zlib
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import msgspec

from worker.replication.btrfs import extents, space, syscalls
from worker.replication.btrfs.chunks import Allocation
from worker.replication.image import Image

from .files import read_tree, write_tree

_START, _COMMAND = b"btrfs-stream\0\1\0\0\0", struct.Struct("<IHI")
_USED_BYTES = 32 << 20


@dataclass
class _Facts:
    uuid: bytes
    parent_uuid: bytes = b""
    received_uuid: bytes = b""
    is_read_only: bool = False


def _ignore(*_arguments):
    pass


def _allocate(descriptor, offset, length):
    os.ftruncate(descriptor, offset + length)


def _differs_from_live(snapshot, _size_bytes):
    return read_tree(snapshot) != read_tree(snapshot.with_name("live"))


def _measure_allocation(root):
    size = root.with_name("image").stat().st_size
    parts = ("data_bytes", "data_used_bytes", "metadata_bytes", "metadata_used_bytes")
    return Allocation(
        size_bytes=size, unallocated_bytes=size // 2, **dict.fromkeys(parts, _USED_BYTES)
    )


class Btrfs:
    """The file systems of all hosts.

    Attributes:
        full: the directories below which they have no room for another snapshot's data.
        whole_seconds: how much longer a snapshot without a parent takes to arrive.
        whole_count: how many of those were sent.
        models: for `Feature.list_models`.
    """

    def __init__(self, transfer_seconds):
        self._transfer_seconds, self._numbers, self._by_inode = (
            transfer_seconds,
            itertools.count(),
            {},
        )
        self.full, self.whole_seconds, self.whole_count = [], 0.0, 0
        self.models = {Image._format: lambda image, size: space.extend_file(image._file, size)}

    @contextlib.contextmanager
    def install(self):
        """Replace the system calls."""
        own = ("create_subvolume", "create_snapshot", "delete_subvolume", "inspect_subvolume")
        with (
            mock.patch.multiple(
                syscalls,
                **{name: getattr(self, f"_{name}") for name in (*own, "mark_received")},
                **dict.fromkeys(("mount_image", "grow_to_image", "free_deleted", "sync"), _ignore),
                list_nested=lambda _top: {},
                measure_allocation=_measure_allocation,
            ),
            mock.patch.object(
                space, "os", SimpleNamespace(**vars(os) | {"posix_fallocate": _allocate})
            ),
            mock.patch.object(extents, "holds_exclusively", _differs_from_live),
            mock.patch.object(space.Space, "_measure_holes", _ignore),
            mock.patch.object(Image, "measure", lambda image: self._measure(image.root)),
            mock.patch("worker.replication.image.syscalls", SimpleNamespace(unmount_all=_ignore)),
        ):
            yield

    def _measure(self, root):
        size = root.with_name("image").stat().st_size
        used = size if any(map(root.is_relative_to, self.full)) else _USED_BYTES
        return used, size - used

    def _find(self, path):
        return self._by_inode[path.stat().st_ino]

    def _create_subvolume(self, path):
        path.mkdir()
        facts = self._by_inode[path.stat().st_ino] = _Facts(b"%d" % next(self._numbers))
        return facts

    def _create_snapshot(self, source, path, *, is_read_only=True):
        original, facts = self._find(source), self._create_subvolume(path)
        facts.parent_uuid, facts.is_read_only = original.uuid, is_read_only
        facts.received_uuid = original.received_uuid if is_read_only else b""
        shutil.copytree(source, path, copy_function=shutil.copyfile, dirs_exist_ok=True)

    def _delete_subvolume(self, path):
        if path.exists():
            shutil.rmtree(path)

    def _inspect_subvolume(self, path):
        facts, change = self._find(path), zlib.crc32(msgspec.msgpack.encode(read_tree(path)))
        uuids = facts.uuid, facts.parent_uuid, bool(facts.received_uuid)
        return syscalls.Subvolume(facts.is_read_only, *uuids, change, 0, 0)

    def _mark_received(self, path, original):
        facts = self._find(path)
        facts.received_uuid, facts.is_read_only = original.uuid, True

    async def run(self, process):
        """Be the program `btrfs`."""
        try:
            match process.command[1:]:
                case ["--version"]:
                    process.write(b"btrfs-progs v6.2\n")
                case [_, "receive", _, root]:
                    await self._receive(Path(root), await process.input.read())
                case words:
                    parent = Path(words[-2]) if "-p" in words else None
                    process.write(self._send(Path(words[-1]), parent))
        except (OSError, msgspec.DecodeError) as error:
            process.complain(f"ERROR: {error}\n".encode())
            return 1
        return 0

    def _identify(self, path):
        if not (facts := self._find(path)).is_read_only:
            raise OSError(f"subvolume {path} is not read-only")
        return facts.received_uuid or facts.uuid

    def _send(self, path, parent):
        uuids = self._identify(path), parent and self._identify(parent)
        folders = [entry.name for entry in path.iterdir() if entry.is_dir()]
        body = msgspec.msgpack.encode((path.name, *uuids, folders, read_tree(path)))
        return _START + _COMMAND.pack(len(body), 0, 0) + body

    async def _receive(self, root, stream):
        body = stream[len(_START) + _COMMAND.size :]
        name, uuid, parent, folders, files = msgspec.msgpack.decode(body)
        present = map(self._find, root.iterdir())
        if parent and not any(parent in {f.uuid, f.received_uuid} for f in present):
            raise OSError("cannot find parent subvolume")
        facts = self._create_subvolume(root / name)
        self.whole_count += not parent
        await asyncio.sleep(self._transfer_seconds + (0 if parent else self.whole_seconds))
        if not self._measure(root)[1]:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        for folder in folders:
            (root / name / folder).mkdir()
        write_tree(root / name, files)
        facts.received_uuid, facts.is_read_only = uuid, True
