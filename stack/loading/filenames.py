"""The names of the compose files that are read unless the user names others. Pure."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Collection, Sequence

COMPOSE_FILES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
"""Docker Compose's names, in its order."""
DEFAULT_FILES = (*COMPOSE_FILES, "stack.yml", "stack.yaml", "docker-stack.yml", "docker-stack.yaml")
DOT_ENV = ".env"
"""The file of variables that is read by itself."""


def find_default_files(
    exists: Callable[[str], bool], candidates: Sequence[str] = DEFAULT_FILES
) -> list[str]:
    """Return the first of the candidates that a directory has, and its override file."""
    first = next(filter(exists, candidates), None)
    if first is None:
        return []
    stems = ("compose", "docker-compose") if first in COMPOSE_FILES else (_find_stem(first),)
    overrides = (f"{stem}.override.{ending}" for stem in stems for ending in ("yml", "yaml"))
    return [first, *list(filter(exists, overrides))[:1]]


def find_new_override(chosen: Sequence[str], former: Collection[str]) -> str:
    """Return the override file with another stem than its base, if a deployed stack lacks it.

    The file may have lain there unread, since 0.4 looked only for the same stem.
    """
    known = set(map(posixpath.basename, former))
    if len(chosen) == 2 and chosen[0] in COMPOSE_FILES and known:  # noqa: PLR2004 -- a pair
        base, override = chosen
        if _find_stem(base) != _find_stem(override) and override not in known:
            return override
    return ""


def _find_stem(name: str) -> str:
    return name.partition(".")[0]
