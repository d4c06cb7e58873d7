"""The control plane reaches the machine only through its event loop and `proto.world`."""

import pytest

from tests.support.packages import PACKAGES, ROOT
from tests.tidy.world import OUTSIDE, find_bypasses

EXCEPTIONS = tuple(" ".join(OUTSIDE.values()).split())


def test_the_control_plane_uses_only_its_world():
    """Take the clock and the rng from `get_world()`, or put the call in an `external` function."""
    found = [
        f"{name}:{line}: {used}"
        for package in PACKAGES
        for path in sorted((ROOT / package).rglob("*.py"))
        if not (name := str(path.relative_to(ROOT))).startswith(EXCEPTIONS)
        for line, used in find_bypasses(path.read_text())
    ]
    assert not found, "\n".join(found)


@pytest.mark.parametrize("name", EXCEPTIONS)
def test_each_exception_is_needed(name):
    """A module that no longer needs it is checked again."""
    paths = (ROOT / name).rglob("*.py") if name.endswith("/") else [ROOT / name]
    assert any(find_bypasses(path.read_text()) for path in paths)


def test_no_part_of_the_product_replaces_the_world():
    """So the daemon and its children always have the machine's secure source."""
    users = [
        str(path.relative_to(ROOT))
        for package in PACKAGES
        for path in (ROOT / package).rglob("*.py")
        if any(word in path.read_text() for word in ("enter_world", ".secure_rng ="))
    ]
    assert users == ["proto/world.py"]


@pytest.mark.parametrize(
    "source",
    [
        "import time as t\nt.monotonic()",
        "from time import sleep as pause\npause(1)",
        "from datetime import datetime\ndatetime.now()",
        "from proto.clock import SystemClock\nSystemClock()",
        "import random\nrandom.Random()",
        "import os\ndef seal(draw=os.urandom): ...",
        "def create_key(rng: Random): return rng.randbytes(32)",
        "import socket\nsocket.socket()",
        "from grpc import aio\naio.server()",
        "import threading\nthreading.Thread()",
        "import asyncio\nasyncio.create_subprocess_exec('git')",
        "from proto.world import get_world\nRNG = get_world().rng",
        "from proto.world import get_world\ndef draw(rng=get_world().rng): ...",
    ],
)
def test_a_bypass_is_found(source):
    """Also under another name, and as a default."""
    assert len(find_bypasses(source)) == 1


@pytest.mark.parametrize(
    "source",
    [
        "import random\nrandom.Random(1)",
        "import socket\ndef send(connection: socket.socket): ...",
        "def create_key(rng: SecureRandom): return rng.randbytes(32)",
        "import time\nfrom proto.world import external\n@external\ndef pause(): time.sleep(1)",
    ],
)
def test_what_is_given_is_allowed(source):
    """Seeds, types, arguments and `external` functions."""
    assert find_bypasses(source) == []
