"""Finds what the last deployment had and a commit lacks: its compose file, or a variable. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable

from node.git.adapt import is_generated_file
from proto.deployments.gitwire import CommitJob
from proto.errors import InvalidError

_DEFINITION = re.compile(r"\s*(?:export\s+)?(\w+)\s*(?:([=:])\s*(.*))?")
_WITHOUT_DEFAULT = re.compile(r"[$\\]\$|\$(\w+)|\$\{(\w+)\}")


def list_former_files(job: CommitJob) -> list[str]:
    """Return the names of the last deployment's compose files; none for a lone Dockerfile."""
    return [name for name, text in job.last_files.items() if not is_generated_file(text)]


def find_references(env_files: Iterable[str]) -> set[str]:
    """Return the variables that files such as `.env` take from outside, without a default."""
    found = set[str]()
    for text in env_files:
        defined = {""}
        for line in filter(None, map(_DEFINITION.fullmatch, text.splitlines())):
            name, separator, value = line.groups()
            if not separator:
                found |= {name} - defined
            elif not value.startswith("'"):
                found |= {a or b for a, b in _WITHOUT_DEFAULT.findall(value)} - defined
            defined.add(name)
    return found


def refuse_unless_forced(
    job: CommitJob, problem: str, remedy: str, warn: Callable[[str], None]
) -> None:
    """Refuse a commit, or only warn if a user has forced it."""
    if not job.is_forced:
        raise InvalidError(
            f"{problem}: {remedy}, or deploy it anyway with "
            f"`swarm stack redeploy --force {job.stack}`"
        )
    warn(problem)
