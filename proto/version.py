"""The version of Swarm, and the commit that it was built from.

A package has the commit in a file, which the build writes beside this module; a checkout asks git.
"""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

# A test keeps this equal to `pyproject.toml`; `importlib.metadata` would cost each daemon 1 MiB.
_VERSION = "0.5.0"
COMMIT_FILE = Path(__file__).with_name("commit.txt")
_BUNDLED_FILE = Path(__file__).with_name("bundled.json")
_CHECKOUT = Path(__file__).parent.parent / ".git"
_GIT_SECONDS_MAX = 5


def swarm_version() -> str:
    """Return the version, such as `0.3.0`."""
    return _VERSION


def list_bundled() -> list[dict[str, str]]:
    """Return Name, Version, License and Source of all that the Debian package bundles, if any."""
    return json.loads(_BUNDLED_FILE.read_bytes()) if _BUNDLED_FILE.exists() else []


def built_from() -> str:
    """Return the commit in short, or "" if nobody knows it."""
    if COMMIT_FILE.exists():
        return COMMIT_FILE.read_text().strip()
    if not _CHECKOUT.exists():
        return ""  # Asking git could answer for a repository around the installed package.
    command = ["git", "-C", str(_CHECKOUT.parent), "rev-parse", "--short=12", "HEAD"]
    try:
        asked = subprocess.run(
            command, capture_output=True, text=True, check=False, timeout=_GIT_SECONDS_MAX
        )
    except FileNotFoundError, subprocess.TimeoutExpired:
        return ""
    return asked.stdout.strip()
