"""Secrets and configs: files that the cluster keeps for the containers of its services.

As in `spec.py`, fields are only ever added at the end, and the structs also declare the objects of
the Engine API.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, override

import msgspec

from proto.objects.notes import Rule
from proto.objects.spec import Driver, ServiceSpec, Stored


class FileSpec(Stored, frozen=True):
    """The spec of a secret or config.

    Attributes:
        data: the content. Only containers ever see that of a secret.
        driver: the external driver that keeps the content; None if the cluster keeps it.
        templating: `golang`, if the content is a template that each task expands.
    """

    name: str = ""
    labels: Annotated[Mapping[str, str], Rule.ALWAYS] = {}
    data: bytes = b""
    driver: Driver | None = None
    templating: Driver | None = None

    @override
    def __repr__(self) -> str:
        """Hide the content."""
        return f"FileSpec({self.name!r}, content hidden)"


class File(Stored, frozen=True):
    """The common base of secrets and configs.

    Attributes:
        spec: the spec, without the content.
        content: the number of the present content, which services get from now on.
        is_unfinished: whether some services may not have been given the newest content, since they
            did not all fit in one transaction, and the others have not followed yet.
        superseded_digest: identifies the content in its stack's file, if a user has replaced that.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    spec: FileSpec = FileSpec()
    content: int = 1
    is_unfinished: bool = False
    collection: str = "/"
    superseded_digest: str = ""


class Secret(File, frozen=True):
    """A file with secret content: only containers of services that refer to it can read it."""


class Config(File, frozen=True):
    """A file whose content is not secret: every client of a manager can read it."""


class FileVersion(Stored, frozen=True):
    """One content of a secret or config. It never changes; another content has another number.

    The ID is made by `file_version_id`.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    file_id: str = ""
    number: int = 0
    data: bytes = b""

    @override
    def __repr__(self) -> str:
        """Hide the content."""
        return f"FileVersion({self.id!r}, content hidden)"


def file_version_id(file_id: str, number: int) -> str:
    """Return the ID of the `FileVersion` with this number.

    References that were stored before a file could have several contents have the number 0, which
    means the first.
    """
    return f"{file_id}.{max(number, 1)}"


def contents_of(spec: ServiceSpec) -> dict[str, int]:
    """Return the IDs of a spec's secrets and configs, each with the number of its content."""
    container = spec.task.container
    return {
        **{secret.secret_id: secret.version for secret in container.secrets},
        **{config.config_id: config.version for config in container.configs},
    }


def with_contents(spec: ServiceSpec, numbers: Mapping[str, int]) -> ServiceSpec:
    """Return the spec with other contents of secrets and configs, whose numbers are given by ID."""
    replace, container = msgspec.structs.replace, spec.task.container
    container = replace(
        container,
        secrets=tuple(
            replace(one, version=numbers.get(one.secret_id, one.version))
            for one in container.secrets
        ),
        configs=tuple(
            replace(one, version=numbers.get(one.config_id, one.version))
            for one in container.configs
        ),
    )
    return replace(spec, task=replace(spec.task, container=container))
