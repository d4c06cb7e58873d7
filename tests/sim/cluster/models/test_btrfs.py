"""The models that replicated volumes use behave like btrfs, tar and nftables."""

import asyncio
import contextlib
import ctypes
import math
import socket
import time

import pytest

from overlay.kernel.nft import open_nft
from proto.clock import SystemClock
from proto.errors import RuntimeFailedError
from tests.integration.replication import images
from tests.sim.cluster.models.btrfs import Btrfs
from tests.sim.cluster.models.fence import Fence
from tests.sim.cluster.models.files import read_tree, write_tree
from tests.sim.cluster.models.mixed import replace_programs
from tests.sim.cluster.models.tar import run_tar
from worker.replication.fences import format_fence
from worker.replication.image import BUILDING
from worker.replication.trees import copy_tree

_FIRST, _SECOND, _THIRD = "sync.1.a", "sync.2.b", "sync.3.c"
_CLONE_NEWNET = 0x40000000


@pytest.mark.parametrize("is_model", [True, False])
@images.with_own_mounts
def test_snapshots_are_sent_there_and_back(is_model, tmp_path):
    """An increment needs its parent, and an unrecorded snapshot does not count."""
    model = Btrfs(0)
    with (
        model.install() if is_model else contextlib.nullcontext(),
        replace_programs({"btrfs": model.run, "tar": run_tar} if is_model else {}, model.models),
        images.open_owner(tmp_path) as owner,
        images.open_standby(tmp_path) as standby,
    ):
        write_tree(owner.data, {"a": b"one"})
        images.transfer(owner, standby, _FIRST)
        assert owner.find_unchanged([_FIRST]) == _FIRST
        write_tree(owner.data, {"a": b"unsent"})
        assert not owner.find_unchanged([_FIRST])
        standby.begin_state(BUILDING, _FIRST)
        standby.install_state(BUILDING)
        assert standby.find_unchanged([_FIRST]) == _FIRST
        write_tree(standby.data, {"b/c": b"two"})
        images.transfer(standby, owner, _SECOND, _FIRST)
        asyncio.run(copy_tree(owner.root / _SECOND / "_data", tmp_path))
        assert read_tree(tmp_path / "_data") == {"a": b"one", "b/c": b"two"}
        assert owner.open(images.SIZE_BYTES, received=()) == {_FIRST}
        owner.take_snapshot(_SECOND)
        with pytest.raises(RuntimeFailedError, match="cannot find parent"):
            images.transfer(standby, owner, _THIRD, _SECOND)
        owner.grow(2 * images.SIZE_BYTES)
        assert images.SIZE_BYTES < owner.measure()[1] < owner.measure_size()


def _can_send():
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        try:
            return bool(sock.sendto(b"a", ("192.0.2.2", 9)))
        except PermissionError:
            return False


@images.with_own_mounts
def test_fence_closes_by_either_clock():
    """The timeout and the time of day each end a lease."""
    assert ctypes.CDLL(None).unshare(_CLONE_NEWNET) == 0
    for line in ("link add one type veth", "address add 192.0.2.1/24 dev one", "link set one up"):
        images.run("ip", *line.split())
    model = Fence(SystemClock())
    steps = [
        (0, 0, False),
        (99, 0, True),
        (99, -200, False),
        (0.02, 200, False),
        (math.inf, 0, True),
    ]
    with contextlib.closing(open_nft()) as real:
        for seconds, offset, is_open in steps:
            for nft in (real, model):
                nft.run(format_fence(seconds, time.time() + offset))
            time.sleep(0.1)
            assert (_can_send(), model.passes()) == (is_open, is_open)
