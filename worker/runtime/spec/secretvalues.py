"""Fills in the values of a container's secret variables, and hides them in output. Pure.

`ContainerConfig` keeps the placeholders, since it is stored on the disk and shown by `inspect`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import override

import msgspec

from proto.containers.variables import PLACEHOLDER
from proto.errors import InvalidError
from worker.runtime.api import ContainerConfig

# What Linux allows a process by default. Source: execve(2).
_FILLED_CHARACTERS_MAX = 2 * 1024 * 1024
# How ps(1) prints each byte in the C locale. For a control character other than a newline, procps
# 4.0.2 prints a dot, and 4.0.7 a question mark. Source: `esc_all` in its library/escape.c.
_AS_LISTED = tuple(
    bytes.maketrans(
        bytes([*range(32), *range(127, 256)]), control * 10 + b" " + control * 22 + b"?" * 128
    )
    for control in (b".", b"?")
)


def check_values_size(characters: int) -> None:
    """Raise `InvalidError` if values of this total length are too much for a process."""
    if characters > _FILLED_CHARACTERS_MAX:
        raise InvalidError(
            f"secret variables add more than {_FILLED_CHARACTERS_MAX} characters to the "
            "environment or a command: use files for large secrets"
        )


class SecretValues(msgspec.Struct, frozen=True):
    """The values by their placeholders, and the environment variables that have placeholders."""

    values: Mapping[str, str]
    env: frozenset[str] = frozenset()

    @override
    def __repr__(self) -> str:
        return "SecretValues(hidden)"

    def fill_texts(self, texts: Sequence[str]) -> tuple[str, ...]:
        """Replace the placeholders in texts; a value is never searched for further ones.

        Raises:
            InvalidError: the result would be too large for a process.
        """
        used = (found for text in texts for found in PLACEHOLDER.findall(text))
        check_values_size(sum(len(self.values.get(found, "")) for found in used))
        return tuple(PLACEHOLDER.sub(lambda m: self.values.get(m[0], m[0]), text) for text in texts)

    def fill_env(self, env: Sequence[str]) -> tuple[str, ...]:
        """Replace the placeholders in entries of the form `NAME=value`."""
        entries = [entry for entry in env if entry.partition("=")[0] in self.env]
        filled = dict(zip(entries, self.fill_texts(entries), strict=True))
        return tuple(filled.get(entry, entry) for entry in env)

    def fill_config(self, config: ContainerConfig) -> ContainerConfig:
        """Return a config with the values, which must not be stored."""
        argv, env = self.fill_texts(config.argv), self.fill_env(config.env)
        return msgspec.structs.replace(config, argv=argv, env=env)

    def redact_text(self, text: str) -> str:
        """Replace each value in a text with its placeholder."""
        return self.redact_output(text.encode(errors="replace")).decode()

    def redact_listing(self, text: str) -> str:
        """Like `redact_text`, for ps(1), which replaces the characters that it cannot print."""
        names = {
            listed: name.encode()
            for name, value in self.values.items()
            for table in _AS_LISTED
            if (listed := value.encode().translate(table).strip())
        }
        return _replace_values(text.encode(errors="replace"), names).decode()

    def redact_output(self, output: bytes, *, is_cut: bool = False) -> bytes:
        """Replace each value with its placeholder; with `is_cut`, also a part of one at the end."""
        names = {value.encode(): name.encode() for name, value in self.values.items() if value}
        if is_cut:
            for start in range(len(output)):
                tail = output[start:]
                if whole := next((value for value in names if value.startswith(tail)), None):
                    output = output[:start] + whole
                    break
        return _replace_values(output, names)


def _replace_values(output: bytes, names: Mapping[bytes, bytes]) -> bytes:
    """Replace each key of `names` with its placeholder, the longest first."""
    # No regular expression is built from the values, since `re` would keep it in its cache.
    pieces = [output]
    for value in sorted(names, key=len, reverse=True):
        for i in reversed(range(0, len(pieces), 2)):  # The odd pieces are placeholders.
            parts = pieces[i].split(value)
            pieces[i : i + 1] = [piece for part in parts for piece in (part, names[value])][:-1]
    return b"".join(pieces)
