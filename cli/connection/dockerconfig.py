"""The configuration file of Docker's client, which `swarm` shares.

It is `~/.docker/config.json`, or that in the directory `$DOCKER_CONFIG`. It has the credentials for
registries (`registry.py`) and the chosen context (`contexts.py`). What `swarm` does not know in it
is kept.
"""

from __future__ import annotations

import json
import os
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Any

from cli.errors import CommandError
from cli.files.privatefile import MODE, write_private

_OBJECTS = ("auths", "credHelpers")


def folder() -> Path:
    """Return the directory of the configuration and the contexts."""
    given = os.environ.get("DOCKER_CONFIG")
    return Path(given) if given else Path.home() / ".docker"


def load() -> dict[str, Any]:
    """Return the configuration; an empty one if there is no file.

    Raises:
        CommandError: the file cannot be read.
    """
    path = folder() / "config.json"
    try:
        loaded = json.loads(path.read_bytes())
    except FileNotFoundError:
        return {}
    except (OSError, ValueError) as error:
        raise CommandError(f"loading config file {path}: {error}") from error
    if not isinstance(loaded, dict):
        raise CommandError(f"loading config file {path}: it is not a JSON object")
    found = {name: value for name, value in loaded.items() if value is not None}
    for name in _OBJECTS:
        if not isinstance(found.get(name, {}), dict):
            raise CommandError(f"loading config file {path}: {name!r} is not a JSON object")
    return found


def change(edit: Callable[[dict[str, Any]], None]) -> None:
    """Change the configuration, and write it if that made a difference.

    Raises:
        CommandError: the file cannot be read or written; it is unchanged then.
    """
    path, found = folder() / "config.json", load()
    before = json.dumps(found)
    edit(found)
    if json.dumps(found) == before:
        return
    text = json.dumps({"auths": {}, **found}, indent="\t", ensure_ascii=False)
    try:
        mode = stat.S_IMODE(path.stat().st_mode) if path.exists() else MODE
        write_private(path, text.encode(), mode=mode)
    except OSError as error:
        raise CommandError(f"saving config file {path}: {error.strerror}") from error
