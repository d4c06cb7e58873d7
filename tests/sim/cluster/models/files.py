"""Directories of plain files, as contents by relative path."""

import os
from pathlib import Path


def read_tree(top):
    """Return all files below a directory, sorted."""
    paths = sorted(f"{folder}/{name}" for folder, _, names in os.walk(top) for name in names)
    return {path.removeprefix(f"{top}/"): Path(path).read_bytes() for path in paths}


def write_tree(top, files):
    """Add files to a directory."""
    for name, data in files.items():
        (path := top / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(data)
