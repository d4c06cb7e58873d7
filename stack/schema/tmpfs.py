"""Converts `tmpfs` with its options, and `shm_size`, to mounts in the long form. Pure."""

from __future__ import annotations

import posixpath
from collections.abc import Mapping
from typing import Any

from proto.parsing.units.sizes import parse_bytes
from proto.validation.mounts import check_tmpfs_options

_SHM = "/dev/shm"  # noqa: S108 -- in a container


def parse_tmpfs(item: str) -> dict[str, Any]:
    """Read an item such as `/run:size=64m,exec`; raise `InvalidError` for an unknown option."""
    target, _, options = item.partition(":")
    check_tmpfs_options(options)
    settings: dict[str, Any] = {}
    mount: dict[str, Any] = {"type": "tmpfs", "target": target, "tmpfs": settings}
    for option in filter(None, options.split(",")):
        name, _, value = option.partition("=")
        if name in {"ro", "rw"}:
            mount["read_only"] = name == "ro"
        elif name == "size" and not value.endswith("%"):
            settings["size"] = parse_bytes(value)
        elif name == "mode" and int(value, 8):
            settings["mode"] = int(value, 8)
        else:
            settings.setdefault("options", []).append(option.split("=", 1))
    return mount


def add_tmpfs_mounts(service: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return a service's mounts, with those that `tmpfs` and `shm_size` stand for."""
    mounts = [*service.get("volumes", ()), *map(parse_tmpfs, service.get("tmpfs", ()))]
    is_covered = any(posixpath.normpath(mount.get("target", "")) == _SHM for mount in mounts)
    if "shm_size" in service and not is_covered and service.get("ipc") != "host":
        mounts.append(parse_tmpfs(f"{_SHM}:size={service['shm_size']}"))
    return mounts
