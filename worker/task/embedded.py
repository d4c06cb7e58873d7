"""Converts a task's embedded secrets to its archives and secret variables. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

import msgspec

from proto.containers.archives import WRITABLE_LABEL, Archive, parse_archives
from proto.containers.embedded import check_embedded_secrets, find_embedded_secrets
from proto.containers.variables import parse_variables
from proto.errors import InvalidError
from proto.objects import ContainerSpec, file_version_id
from proto.parsing.names import clean_target
from proto.sessions.assignments import FileContent
from worker.runtime.api import RESTORE_PREFIX, ContainerFile, ContainerVariables
from worker.runtime.spec.secretvalues import SecretValues, check_values_size


class Embedded(NamedTuple):
    """What the runtime gets, the file names of the secrets in it, and the filled environment."""

    files: list[ContainerFile]
    names: Collection[str]
    env: Sequence[str]


def convert_embedded(
    container: ContainerSpec, contents: Mapping[str, FileContent], env: Sequence[str]
) -> Embedded:
    """Return a container's archives and secret variables.

    Raises:
        InvalidError: a label is invalid, or a secret cannot be a variable.
    """
    check_embedded_secrets(container)
    data = {
        name: contents[file_version_id(secret.secret_id, secret.version)].data
        for name, secret in find_embedded_secrets(container).items()
    }
    files: list[ContainerFile] = []
    if archives := _list_archives(container):
        from worker.task.archives import open_archives  # noqa: PLC0415 -- late

        files += open_archives(archives, data, container.labels.get(WRITABLE_LABEL, "").split("\n"))
    variables = parse_variables(container.labels)
    if variables.files:
        check_values_size(sum(len(data[name]) for name in variables.files.values()))
        texts = {key: _decode_value(key, data[name]) for key, name in variables.files.items()}
        values = SecretValues(texts, frozenset(variables.env))
        files.append(ContainerVariables(target="", data=msgspec.json.encode(values)))
        env = values.fill_env(env)
    return Embedded(files, frozenset(data), env)


def _list_archives(container: ContainerSpec) -> list[Archive]:
    """Return the archives; a volume into which a backup is restored gets an empty seed."""
    restored = {
        clean_target(mount.target)
        for mount in container.mounts
        if mount.source.startswith(RESTORE_PREFIX)
    }
    return [
        msgspec.structs.replace(archive, parts=(), is_copy=False)
        if clean_target(archive.target) in restored
        else archive
        for archive in parse_archives(container.labels)
    ]


def _decode_value(placeholder: str, data: bytes) -> str:
    text = data.decode(errors="replace")
    if "\0" in text or text.encode() != data:
        raise InvalidError(
            f"the value of {placeholder} is not UTF-8 text without NUL: pass it as a file"
        )
    return text
