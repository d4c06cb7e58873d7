"""Copies with real btrfs and no cluster, in a mount namespace of their own."""

import asyncio
import contextlib
import ctypes
import functools
import subprocess
from concurrent.futures import ThreadPoolExecutor

from tests.support import needs
from worker.replication.image import ALIAS, LIVE, Image
from worker.replication.streams import Receiver
from worker.replication.trees import digest_tree, read_output
from worker.volume.store import DATA

MIB = 1 << 20
SIZE_BYTES = 256 * MIB
_CLONE_NEWNS = 0x20000


def run(*command):
    """Run a program that has to succeed, and return its output."""
    return subprocess.check_output(command, text=True)


def with_own_mounts(function):
    """Run a function in a thread that has its own mount namespace."""

    def enter(*args, **kwargs):
        assert ctypes.CDLL(None).unshare(_CLONE_NEWNS) == 0
        run("mount", "--make-rprivate", "/")
        return function(*args, **kwargs)

    @functools.wraps(function)
    def call(*args, **kwargs):
        needs.root()
        needs.program("btrfs")
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(enter, *args, **kwargs).result()

    return call


@contextlib.contextmanager
def open_standby(parent, size_bytes=SIZE_BYTES, name="standby"):
    """Provide an empty copy."""
    (image := Image(parent / name)).directory.mkdir()
    try:
        image.open(size_bytes, ())
        yield image
    finally:
        image.destroy()


@contextlib.contextmanager
def open_owner(parent, size_bytes=SIZE_BYTES):
    """Provide a copy with an empty writable state."""
    with open_standby(parent, size_bytes, "owner") as image:
        (image.begin_state(LIVE) / DATA).mkdir()
        yield image


def transfer(owner, standby, name, parent=""):
    """Take a snapshot and send it; return the size of the stream."""
    options, sizes = ("-p", str(owner.root / parent)) if parent else (), []

    async def read():
        command = ("btrfs", "--quiet", "send", *options, str(owner.root / name))
        async for piece in read_output(command):
            sizes.append(len(piece))
            yield piece

    owner.take_snapshot(name)
    if parent:
        standby.prepare_parent(parent)
    asyncio.run(Receiver(standby.root).receive(read()))
    standby.check_received(name)
    standby.delete(ALIAS)
    return sum(sizes)


def digest(image, name=LIVE):
    """Return a digest of all files of a state, with their attributes."""
    return asyncio.run(digest_tree(image.root / name / DATA))
