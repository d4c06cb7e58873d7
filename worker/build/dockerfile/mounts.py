"""Reads the values of `RUN --mount`. Pure."""

from __future__ import annotations

import csv
import posixpath
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Literal

from proto.errors import InvalidError
from proto.parsing.units.sizes import parse_bytes
from proto.text import did_you_mean, quoted
from worker.build.plan import (
    BindMount,
    CacheMount,
    ContextSource,
    Mount,
    Scratch,
    SecretMount,
    Source,
    SshMount,
    TmpfsMount,
)

_ALIASES = {
    "src": "source",
    "dst": "target",
    "destination": "target",
    "readonly": "ro",
    "readwrite": "rw",
}
_COMMON = ("type", "from", "source", "target", "id", "ro", "rw")
_OWNERSHIP = ("mode", "uid", "gid")
_KEYS: Mapping[str, tuple[str, ...]] = {
    "bind": _COMMON,
    "cache": (*_COMMON, *_OWNERSHIP, "sharing"),
    "tmpfs": (*_COMMON, "size"),
    "secret": ("type", "source", "target", "id", "ro", "rw", *_OWNERSHIP, "required", "env"),
    "ssh": ("type", "target", "id", "ro", "rw", *_OWNERSHIP, "required"),
}
_SHARING: Mapping[str, Literal["shared", "private", "locked"]] = {
    "shared": "shared",
    "private": "private",
    "locked": "locked",
}
_BOOLEANS = dict.fromkeys(("1", "t", "true"), True) | dict.fromkeys(("0", "f", "false"), False)
_ID_MAX = 2**32 - 2


def absolute(directory: str, path: str) -> str:
    """Resolve a path against a directory, without `.`, `..` or a final slash."""
    return "/" + posixpath.normpath(posixpath.join("/", directory, path)).lstrip("/")


def mount_origin(text: str) -> str:
    """Return the `from` of a mount, which may have no variable; "" if there is none."""
    return _fields(text).get("from", "")


def read_mounts(
    texts: Sequence[str],
    working_dir: str,
    expand: Callable[[str], str],
    source_of: Callable[[str], Source],
) -> tuple[Mount, ...]:
    """Read the mounts of one instruction.

    Raises:
        InvalidError: a mount has an unknown key or an invalid value.
    """
    mounts: list[Mount] = []
    agents = 0
    for text in texts:
        fields = {key: expand(value) for key, value in _fields(text).items()}
        kind = _checked_type(fields)
        if "target" in fields:
            fields["target"] = fields["target"] and absolute(working_dir, fields["target"])
        if kind == "ssh":
            mounts.append(_ssh(fields, agents))
            agents += 1
        elif kind == "secret":
            mounts.append(_secret(fields))
        else:
            origin = mount_origin(text)
            mounts.append(_directory(kind, fields, text, source_of(origin) if origin else None))
        if mounts[-1].target == "/":
            raise InvalidError('invalid mount target "/"')
    return tuple(mounts)


def _fields(text: str) -> dict[str, str]:
    try:
        given = next(csv.reader([text], strict=True))
    except csv.Error as error:
        raise InvalidError(f"invalid mount {quoted(text)}: {error}") from error
    fields = {}
    for field in given:
        name, equals, value = field.partition("=")
        key = _ALIASES.get(name.lower(), name.lower())
        if not equals and key not in {"ro", "rw", "required"}:
            raise InvalidError(f"invalid field {quoted(field)}: it must be a key=value pair")
        fields[key] = value if equals else "true"
    return fields


def _checked_type(fields: Mapping[str, str]) -> str:
    kind = fields.get("type", "bind").lower()
    if kind not in _KEYS:
        raise InvalidError(f"unsupported mount type {quoted(kind)}{did_you_mean(kind[:50], _KEYS)}")
    for key in fields:
        if key not in _KEYS[kind]:
            hint = did_you_mean(key[:50], _KEYS[kind])
            raise InvalidError(f"unexpected key {quoted(key)} for mount type {kind}{hint}")
    return kind


def _directory(kind: str, fields: Mapping[str, str], text: str, source: Source | None) -> Mount:
    target = fields.get("target")
    if not target:
        raise InvalidError(f"the mount {quoted(text)} has no target")
    if kind == "tmpfs":
        return TmpfsMount(target=target, size_bytes=parse_bytes(fields.get("size", "0")))
    is_writable = _boolean(fields, "rw", default=kind == "cache")
    read_only = _boolean(fields, "ro", default=not is_writable)
    path = absolute("/", fields.get("source", ""))
    if kind == "bind":
        return BindMount(
            target=target, source=source or ContextSource(), path=path, read_only=read_only
        )
    sharing = _SHARING.get(fields.get("sharing", "shared").lower())
    if sharing is None:
        raise InvalidError(f"unsupported sharing value {quoted(fields['sharing'])}")
    return CacheMount(
        target=target,
        id=fields.get("id") or target,
        sharing=sharing,
        read_only=read_only,
        source=source or Scratch(),
        path=path,
        mode=_mode(fields, 0o755),
        uid=_id(fields, "uid"),
        gid=_id(fields, "gid"),
    )


def _secret(fields: Mapping[str, str]) -> SecretMount:
    target, variable = fields.get("target", ""), fields.get("env", "")
    if fields.get("source") and fields.get("id"):
        raise InvalidError("invalid secret mount: both source and id can't be set")
    secret_id = fields.get("source") or fields.get("id") or posixpath.basename(target)
    if not secret_id:
        raise InvalidError("invalid secret mount: it needs an id or a target")
    if not target and not variable:
        target = absolute("/run/secrets", posixpath.basename(secret_id))
    return SecretMount(
        id=secret_id,
        target=target,
        env=variable,
        required=_boolean(fields, "required", default=False),
        mode=_mode(fields, 0o400),
        uid=_id(fields, "uid"),
        gid=_id(fields, "gid"),
    )


def _ssh(fields: Mapping[str, str], number: int) -> SshMount:
    return SshMount(
        id=fields.get("id") or "default",
        target=fields.get("target") or f"/run/buildkit/ssh_agent.{number}",
        required=_boolean(fields, "required", default=False),
        mode=_mode(fields, 0o600),
        uid=_id(fields, "uid"),
        gid=_id(fields, "gid"),
    )


def _boolean(fields: Mapping[str, str], key: str, *, default: bool) -> bool:
    value = _BOOLEANS.get(fields.get(key, str(default)).lower())
    if value is None:
        raise InvalidError(f"invalid value for {key}: {quoted(fields[key])}")
    return value


def _mode(fields: Mapping[str, str], default: int) -> int:
    text = fields.get("mode", f"{default:o}")
    if not re.fullmatch(r"0{0,8}[0-7]{1,4}", text):
        raise InvalidError(
            f"invalid value {quoted(text)} for mode: expected up to four octal digits"
        )
    return int(text, 8)


def _id(fields: Mapping[str, str], key: str) -> int:
    text = fields.get(key, "0")
    if not re.fullmatch(r"[0-9]{1,10}", text) or int(text) > _ID_MAX:
        raise InvalidError(f"invalid value {quoted(text)} for {key}")
    return int(text)
