"""A real HAProxy and local servers, in a network namespace of the test's thread."""

import ctypes
import os
import subprocess

import pytest

from tests.netns.proxy.harness import Site
from tests.support import needs

CLONE_NEWNET = 0x40000000


@pytest.fixture
def namespace():
    """Move this thread, and the threads and processes that it starts, to a new namespace."""
    needs.root()
    libc = ctypes.CDLL(None, use_errno=True)
    original = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    assert libc.unshare(CLONE_NEWNET) == 0
    try:
        subprocess.run([needs.program("ip"), "link", "set", "lo", "up"], check=True)
        yield
    finally:
        assert libc.setns(original, CLONE_NEWNET) == 0
        os.close(original)


@pytest.fixture
async def site(namespace, tmp_path):  # noqa: ARG001 -- must be entered first
    """A proxy that is not started yet."""
    site = Site(tmp_path)
    try:
        yield site
    finally:
        await site.close()
