"""The references to secrets and configs in a service's spec. Pure.

A reference names a file and the number of one of its contents, so that a task always gets the
content that its version of the spec was made with.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from manager.control.references import find_file
from manager.store import View
from proto.errors import InvalidError, NotFoundError
from proto.ids import ConfigID, SecretID
from proto.objects import (
    Config,
    ConfigReference,
    File,
    FileTarget,
    Secret,
    SecretReference,
    ServiceSpec,
    contents_of,
)

NOUNS: Mapping[type[File], str] = {Secret: "secret", Config: "config"}


def with_file_ids(
    view: View,
    spec: ServiceSpec,
    former: ServiceSpec = ServiceSpec(),  # noqa: B008 -- frozen
) -> ServiceSpec:
    """Return a service's spec with complete references: the ID, name and content of each file.

    Args:
        view: the state of the cluster, with its secrets and configs.
        spec: the new spec. A reference without a content gets that of `former`, or if the service
            did not have the file before, the present one.
        former: the service's spec until now. An update of the service alone never changes the
            content of a file that it has already; `FileControl.update` does that.

    Raises:
        InvalidError: a secret or config does not exist, or two would be at the same path.
    """
    container, known = spec.task.container, contents_of(former)
    if not container.secrets and not container.configs:
        return spec
    secrets = [
        _found(view, Secret, ref.secret_id, ref.secret_name, known) for ref in container.secrets
    ]
    configs = [
        _found(view, Config, ref.config_id, ref.config_name, known) for ref in container.configs
    ]
    _check_targets("secret", secrets, [secret.file for secret in container.secrets])
    _check_targets("config", configs, [config.file for config in container.configs])
    container = msgspec.structs.replace(
        container,
        secrets=tuple(
            SecretReference(
                secret_id=SecretID(row.id),
                secret_name=row.spec.name,
                file=asked.file,
                version=asked.version or known.get(row.id, row.content),
            )
            for row, asked in zip(secrets, container.secrets, strict=True)
        ),
        configs=tuple(
            ConfigReference(
                config_id=ConfigID(row.id),
                config_name=row.spec.name,
                file=asked.file,
                version=asked.version or known.get(row.id, row.content),
            )
            for row, asked in zip(configs, container.configs, strict=True)
        ),
    )
    task = msgspec.structs.replace(spec.task, container=container)
    return msgspec.structs.replace(spec, task=task)


def _found[F: (Secret, Config)](
    view: View, kind: type[F], file_id: str, name: str, known: Mapping[str, int]
) -> F:
    noun = NOUNS[kind]
    # A service keeps the files that it has, also if the caller may not see them.
    kept = view.table(kind).get(file_id) if file_id in known else None
    try:
        row = kept or find_file(view, kind, file_id or name)
    except NotFoundError:
        raise InvalidError(f"{noun} not found: {name or file_id}") from None
    if name and row.spec.name.lower() != name.lower():
        raise InvalidError(f"{noun} {file_id} is named {row.spec.name}, not {name}")
    return row


def _check_targets(noun: str, rows: Sequence[File], targets: Sequence[FileTarget]) -> None:
    taken: dict[str, str] = {}
    for row, target in zip(rows, targets, strict=True):
        if target.name in taken:
            raise InvalidError(
                f"{noun} references '{taken[target.name]}' and '{row.spec.name}' have a "
                f"conflicting target: '{target.name}'"
            )
        taken[target.name] = row.spec.name
