"""Writes a task template in one form, so that spellings of the same container are equal. Pure.

Clients differ: one sends the target `/page` where another sends `page`, and they sort lists
differently. The result is only compared. What is stored and shown is a spelling that a user sent.
"""

from __future__ import annotations

import posixpath

from msgspec.structs import replace

from proto.containers.capabilities import kernel_name
from proto.objects import ConfigReference, SecretReference, TaskSpec
from proto.parsing.names import path_of_file


def normalize_template(task: TaskSpec) -> TaskSpec:
    """Return a template with absolute targets, and with its unordered lists sorted."""
    container = task.container
    mounts = (replace(row, target=posixpath.normpath(row.target)) for row in container.mounts)
    container = replace(
        container,
        # The sort is stable, so the last value of a repeated variable still wins.
        env=tuple(sorted(container.env, key=lambda entry: entry.partition("=")[0])),
        mounts=tuple(sorted(mounts, key=lambda mount: mount.target)),
        secrets=_normalize_files(container.secrets, is_secret=True),
        configs=_normalize_files(container.configs, is_secret=False),
        capability_add=tuple(sorted(set(map(kernel_name, container.capability_add)))),
        capability_drop=tuple(sorted(set(map(kernel_name, container.capability_drop)))),
    )
    return replace(task, container=container)


def _normalize_files[F: (SecretReference, ConfigReference)](
    files: tuple[F, ...], *, is_secret: bool
) -> tuple[F, ...]:
    absolute = (
        replace(row, file=replace(row.file, name=path_of_file(row.file.name, is_secret=is_secret)))
        for row in files
    )
    return tuple(sorted(absolute, key=lambda row: row.file.name))
