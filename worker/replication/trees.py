"""Copies the content of a volume with GNU tar, and computes a digest that verifies the copy."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import hashlib
import os
import stat
import subprocess
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Sequence
from functools import partial
from pathlib import Path

from disk import jobthread
from proto.errors import RuntimeFailedError
from worker.children import end_tool, start_tool
from worker.files.cloning import FOREIGN_ATTRIBUTES
from worker.replication.btrfs import syscalls
from worker.volume.store import DATA

PIECE_BYTES = 1 << 18
_BLOCK_BYTES = 1 << 16
_ERROR_BYTES_MAX = 2000
_TAR = (
    *("tar", "--numeric-owner", "--acls", "--xattrs", "--xattrs-include=*", "--file=-"),
    *(f"--xattrs-exclude={name}" for name in FOREIGN_ATTRIBUTES),
)


@contextlib.asynccontextmanager
async def run_tool(
    command: Sequence[str], *, has_input: bool = False
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run a program that reads or writes a stream; it has to succeed after the block."""
    process = await start_tool(
        command,
        {"LC_ALL": "C"},
        stdin=subprocess.PIPE if has_input else subprocess.DEVNULL,
        stdout=subprocess.DEVNULL if has_input else subprocess.PIPE,
    )
    errors = asyncio.create_task(_read_errors(process))
    try:
        try:
            yield process
            if process.stdin is not None:
                process.stdin.close()
        except BrokenPipeError, ConnectionResetError:
            # If the program has stopped reading, it says why.
            await asyncio.wait([errors], timeout=1.0)
            if not errors.done():
                raise
        text = await errors
        if await process.wait():
            raise RuntimeFailedError(f"{command[0]} has failed: {text}")
    finally:
        errors.cancel()
        try:
            await end_tool(process)
        finally:
            await _close_input(process)


async def _close_input(process: asyncio.subprocess.Process) -> None:
    if process.stdin is not None:
        process.stdin.close()
        with contextlib.suppress(ConnectionError):  # The writer has got that error already.
            await process.stdin.wait_closed()


async def _read_errors(process: asyncio.subprocess.Process) -> str:
    assert process.stderr is not None
    kept = b""
    while piece := await process.stderr.read(PIECE_BYTES):
        kept = (kept + piece)[:_ERROR_BYTES_MAX]
    return " ".join(kept.decode(errors="replace").split())


async def read_output(command: Sequence[str]) -> AsyncGenerator[bytes]:
    """Yield what a program writes."""
    async with run_tool(command) as process:
        assert process.stdout is not None
        while piece := await process.stdout.read(PIECE_BYTES):
            yield piece


async def feed_input(command: Sequence[str], pieces: AsyncIterator[bytes]) -> None:
    """Let a program read a stream."""
    async with run_tool(command, has_input=True) as process:
        assert process.stdin is not None
        async for piece in pieces:
            process.stdin.write(piece)
            await process.stdin.drain()


def build_pack_command(content: Path) -> tuple[str, ...]:
    """Return the command that writes a directory as an archive. Sockets are left out."""
    options = ("--create", "--format=posix", "--sparse", "--blocking-factor=512")
    return (*_TAR, *options, "--warning=no-file-ignored", f"--directory={content}", ".")


async def unpack_tree(parent: Path, pieces: AsyncIterator[bytes]) -> str:
    """Fill the new directory `DATA` from an archive, sync it, and return its digest."""
    content = parent / DATA
    content.mkdir()
    options = ("--extract", "--same-permissions", "--same-owner", "--warning=no-timestamp")
    await feed_input((*_TAR, *options, "--ignore-zeros", f"--directory={content}"), pieces)
    await jobthread.begin(partial(syscalls.sync, content))
    return await digest_tree(content)


async def copy_tree(content: Path, parent: Path) -> None:
    """Copy a directory that nothing changes to the new directory `DATA`, and verify the copy."""
    async with contextlib.aclosing(read_output(build_pack_command(content))) as pieces:
        digest = await unpack_tree(parent, pieces)
    check_digests(await digest_tree(content), digest)


def check_digests(original: str, copy: str) -> None:
    """Raise `RuntimeFailedError` unless a copy has the digest of its original."""
    if original != copy:
        raise RuntimeFailedError(
            "the copy differs from the volume: something has changed its files meanwhile, or the "
            "destination's file system cannot keep their attributes"
        )


async def digest_tree(content: Path) -> str:
    """Return a digest of all names, contents, owners, modes, times, links and attributes."""
    return await jobthread.begin(partial(_digest_tree, os.fsencode(content)))


def _digest_tree(top: bytes) -> str:
    digest, links, rest = hashlib.sha256(), dict[tuple[int, int], bytes](), [b"."]
    while rest:
        name = rest.pop()
        path = top + b"/" + name
        found = os.lstat(path)
        if stat.S_ISSOCK(found.st_mode):
            continue
        attributes = [
            (key, os.getxattr(path, key, follow_symlinks=False))
            for key in sorted(os.listxattr(path, follow_symlinks=False))
            if key not in FOREIGN_ATTRIBUTES
        ]
        detail: object = found.st_rdev
        first = name
        if stat.S_ISDIR(found.st_mode):
            rest += (name + b"/" + entry for entry in sorted(os.listdir(path)))  # noqa: PTH208 -- bytes
        elif found.st_nlink > 1:
            first = links.setdefault((found.st_dev, found.st_ino), name)
        if stat.S_ISLNK(found.st_mode):
            detail = os.readlink(path)  # noqa: PTH115 -- bytes
        elif stat.S_ISREG(found.st_mode) and first == name:
            detail = found.st_size, _digest_file(path, found.st_size)
        facts = (found.st_mode, found.st_uid, found.st_gid, found.st_mtime_ns)
        digest.update(repr((name, first, facts, attributes, detail)).encode())
    return digest.hexdigest()


def _digest_file(path: bytes, size: int) -> str:
    """Return a digest that is the same wherever the file has holes in place of zeros."""
    digest, zeros = hashlib.sha256(), bytes(_BLOCK_BYTES)
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        for offset in _list_blocks(descriptor, size):
            block = os.pread(descriptor, _BLOCK_BYTES, offset)
            if block != zeros[: len(block)]:
                digest.update(offset.to_bytes(8))
                digest.update(block)
    finally:
        os.close(descriptor)
    return digest.hexdigest()


def _list_blocks(descriptor: int, size: int) -> Iterator[int]:
    offset = 0
    while offset < size:
        try:
            start = os.lseek(descriptor, offset, os.SEEK_DATA)
        except OSError as error:
            if error.errno == errno.ENXIO:
                return
            raise
        end = os.lseek(descriptor, start, os.SEEK_HOLE)
        yield from range(start - start % _BLOCK_BYTES, end, _BLOCK_BYTES)
        offset = -(-end // _BLOCK_BYTES) * _BLOCK_BYTES
