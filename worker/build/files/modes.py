"""Reads `--chmod` and `--chown`. Pure.

Source: POSIX chmod, "Extended Description"; the Dockerfile reference.
"""

from __future__ import annotations

import re
import stat
from collections.abc import Callable
from functools import lru_cache, partial

from proto.errors import InvalidError
from proto.text import lines_of, quoted

ModeChange = Callable[[int], int]
"""Returns the permission bits for a file with this `st_mode`."""

_CLAUSE = re.compile(r"([ugoa]*)((?:[-+=](?:[ugo]|[rwxXst]*))+)")
_ACTION = re.compile(r"([-+=])([ugo]|[rwxXst]*)")
_WHO = {"u": 0o4700, "g": 0o2070, "o": 0o1007, "a": 0o7777}
_BITS = {"r": 0o444, "w": 0o222, "x": 0o111, "s": 0o6000, "t": 0o1000}
_SHIFTS = {"u": 6, "g": 3, "o": 0}
_ID = re.compile(r"[0-9]{1,10}")
_ID_MAX = (1 << 32) - 2


def mode_change(text: str) -> ModeChange:
    """Read an octal or symbolic mode; "" changes nothing.

    Raises:
        InvalidError: it is neither.
    """
    if not text:
        return stat.S_IMODE
    if re.fullmatch(r"0*[0-7]{1,4}", text):
        return lambda _: int(text, 8)
    actions = []
    for clause in text.split(","):
        match = _CLAUSE.fullmatch(clause)
        if match is None:
            raise InvalidError(
                f"invalid chmod parameter {quoted(text)}: use an octal mode such as 644, or a "
                "symbolic one such as u+x"
            )
        who = 0
        for letter in match[1] or "a":
            who |= _WHO[letter]
        actions += [(who, operator, what) for operator, what in _ACTION.findall(match[2])]
    return lru_cache(256)(partial(_changed, tuple(actions)))


def _changed(actions: tuple[tuple[int, str, str], ...], file_mode: int) -> int:
    mode = stat.S_IMODE(file_mode)
    is_executable = stat.S_ISDIR(file_mode) or bool(mode & 0o111)
    for who, operator, what in actions:
        bits = (mode >> _SHIFTS[what] & 0o7) * 0o111 if what in _SHIFTS else 0
        for letter in what:
            bits |= _BITS.get(letter, 0o111 if letter == "X" and is_executable else 0)
        if operator == "=":
            mode &= ~who
        mode = mode & ~(bits & who) if operator == "-" else mode | bits & who
    return mode


def has_names(owner: str) -> bool:
    """Tell whether `user[:group]` needs the image's files."""
    return any(part and _number(part) is None for part in owner.split(":", 1))


def owner_of(owner: str, passwd: str, group: str) -> tuple[int, int, list[str]]:
    """Return the IDs for `user[:group]`, and a description of each name that the files lack.

    Without a group, a user's name brings its primary group, and a number the same number. As in
    BuildKit, an unknown name changes nothing: an unknown user is root.
    """
    user_name, _, group_name = owner.partition(":")
    unknown = []
    uid = gid = _number(user_name or "0")
    if uid is None or gid is None:
        found = _ids_of(user_name, passwd, 2)
        uid, gid = found or (0, 0)
        unknown += [] if found else [f"user {quoted(user_name)}"]
    if (number := _number(group_name)) is not None:
        gid = number
    elif found := _ids_of(group_name, group, 1):
        gid = found[0]
    elif group_name:
        unknown.append(f"group {quoted(group_name)}")
    return uid, gid, unknown


def _number(text: str) -> int | None:
    if text == "root":
        return 0
    return int(text) if _ID.fullmatch(text) and int(text) <= _ID_MAX else None


def _ids_of(name: str, text: str, count: int) -> list[int]:
    for line in lines_of(text):
        fields = line.strip().split(":")
        numbers = [
            number for field in fields[2 : 2 + count] if (number := _number(field)) is not None
        ]
        if name and fields[0] == name and len(numbers) == count:
            return numbers
    return []
