"""Reads texts of the form `key=value`. Pure. It imports little, since many commands need it."""

from __future__ import annotations

from collections.abc import Iterable

from proto.errors import InvalidError


def label(text: str) -> str:
    """Check that a label has a key."""
    key = text.partition("=")[0]
    if not key.strip():
        raise InvalidError(f"invalid label '{text}': empty name")
    if any(letter.isspace() for letter in key):
        raise InvalidError(f"label '{key}' contains whitespaces")
    return text


def as_mapping(pairs: Iterable[str]) -> dict[str, str]:
    """Return a mapping of `key=value` texts. A text without `=` has an empty value."""
    return {key: value for key, _, value in (pair.partition("=") for pair in pairs)}
