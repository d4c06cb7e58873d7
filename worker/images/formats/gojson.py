"""Decodes the JSON of images as Docker does, which uses Go's decoder. Pure.

Names of members match in any case, the last of equal names counts, and `null` means the zero value.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import cache
from typing import cast

import msgspec
from msgspec import inspect

from proto.parsing.json_text import decode_json

_NULL = b"null"


def decode_like_go[T](data: bytes, kind: type[T], *, lists_from_text: Collection[str] = ()) -> T:
    """Decode JSON as a struct of the type `kind`.

    The members named in `lists_from_text` may be a string in place of a list of one string.

    Raises:
        JsonError: the data is not JSON of this form.
    """
    raw, hashable = decode_json(data, msgspec.Raw), cast("type", kind)
    return decode_json(
        msgspec.json.encode(_normalized(raw, _type_info(hashable), lists_from_text)), kind
    )


@cache
def _type_info(kind: type) -> inspect.Type:
    return inspect.type_info(kind)


def _normalized(raw: msgspec.Raw, wanted: inspect.Type, listed: Collection[str]) -> object:
    """Return a value with exact names and without `null`; one of a wrong type stays as it is."""
    text = bytes(raw).strip()
    for kind in wanted.types if isinstance(wanted, inspect.UnionType) else (wanted,):
        if isinstance(kind, inspect.StructType) and text.startswith(b"{"):
            fields = {field.encode_name.lower(): field for field in kind.fields}
            return {
                field.encode_name: [value]
                if field.encode_name in listed and bytes(value).startswith(b'"')
                else _normalized(value, field.type, listed)
                for name, value in _members(text).items()
                if (field := fields.get(name.lower())) is not None and bytes(value) != _NULL
            }
        if isinstance(kind, inspect.DictType) and text.startswith(b"{"):
            members = _members(text).items()
            return {name: _normalized(value, kind.value_type, listed) for name, value in members}
        if isinstance(kind, inspect.ListType) and text.startswith(b"["):
            items = decode_json(text, list[msgspec.Raw])
            return [_normalized(item, kind.item_type, listed) for item in items]
    if text == _NULL and isinstance(wanted, inspect.StrType):
        return ""
    return raw


def _members(text: bytes) -> Mapping[str, msgspec.Raw]:
    return decode_json(text, dict[str, msgspec.Raw])
