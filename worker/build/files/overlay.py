"""Mounts layers for the builder's own reading and writing. All functions block."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Sequence
from pathlib import Path

from worker.images.layers.unpack import LAYER_ROOT_MODE
from worker.runtime.mounts import rootfs

UPPER = "upper"
"""The directory, in that of a mount, with what was written."""


def mount(layers: Sequence[str], directory: Path) -> Path:
    """Mount layers, lowest first, in an empty directory; return the root."""
    if not layers:
        (directory / "empty").mkdir(LAYER_ROOT_MODE)
    rootfs.mount(layers or [str(directory / "empty")], directory)
    return directory / "rootfs"


@contextlib.contextmanager
def mounted(layers: Sequence[str], directory: Path) -> Iterator[int]:
    """Provide the open root of layers. Without any, that is the upper directory itself."""
    if not layers:
        (directory / UPPER).mkdir(LAYER_ROOT_MODE)
        with opened(directory / UPPER) as root:
            yield root
        return
    try:
        with opened(mount(layers, directory)) as root:
            yield root
    finally:
        rootfs.unmount(directory)


@contextlib.contextmanager
def opened(directory: Path) -> Iterator[int]:
    """Provide an open directory."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
