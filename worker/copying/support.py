"""Says whether this node can keep copies of replicated volumes."""

from __future__ import annotations

import shutil
from pathlib import Path

from proto.system.nesting import IS_UNPRIVILEGED, is_lxc
from proto.system.paths import path_exists
from proto.world import external

LOOP_CONTROL = Path("/dev/loop-control")


@external
def find_replica_obstacle() -> str:
    """Say why it cannot; "" if it can."""
    has_loop_devices = path_exists(LOOP_CONTROL)
    if IS_UNPRIVILEGED or (is_lxc() and not has_loop_devices):
        return "it is a container that may not mount loop devices: use a virtual machine"
    if not (shutil.which("btrfs") and shutil.which("mkfs.btrfs")):
        return "it lacks the programs of btrfs: install the package btrfs-progs"
    return "" if has_loop_devices else f"it has no loop devices ({LOOP_CONTROL} is missing)"
