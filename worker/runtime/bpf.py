"""Shortens a compiled seccomp filter without changing any of its answers. Pure.

libseccomp compares a call's number with each allowed one in turn. When the kernel loads a filter,
it runs it for every number, which takes 5 ms of each start and of each `exec`. Here neighbouring
numbers with the same answer become one range.

Source: the kernel's Documentation/networking/filter.rst; `seccomp_cache_prepare` in
kernel/seccomp.c.
"""

from __future__ import annotations

import struct

# The operation, how far to jump if it is true and if it is false, and a constant.
_FORMAT = struct.Struct("=HBBI")
_LOAD, _AND, _RETURN, _GO = 0x20, 0x54, 0x06, 0x05
_EQUAL, _GREATER, _AT_LEAST, _HAS_BITS = 0x15, 0x25, 0x35, 0x45
_TESTS = frozenset({_EQUAL, _GREATER, _AT_LEAST, _HAS_BITS})
# One less than the format allows, as the other branch may put an instruction in between.
_JUMP_MAX = 254

# An operation, its constant, and the numbers of the steps that may follow.
_Step = tuple[int, int, tuple[int, ...]]
# Each different step with its number, which is higher than those of all that follow it.
_Steps = dict[_Step, int]


def shortened(program: bytes) -> bytes:
    """Return an equivalent filter; the same one if it is unusual, or would not get shorter."""
    read = _read(program)
    if read is None:
        return program
    result = _written(*_with_ranges(*read))
    return result if len(result) < len(program) else program


def _number(steps: _Steps, code: int, constant: int, *following: int) -> int:
    return steps.setdefault((code, constant, following), len(steps))


def _read(program: bytes) -> tuple[list[_Step], int] | None:
    """Return the steps of a program and the number of the first; None if one is not known."""
    steps: _Steps = {}
    behind: list[int] = []
    for code, if_true, if_false, constant in reversed(list(_FORMAT.iter_unpack(program))):
        others = {_RETURN: (), _GO: (constant,), _LOAD: (0,), _AND: (0,)}
        jumps = (if_true, if_false) if code in _TESTS else others.get(code)
        if jumps is None or any(jump >= len(behind) for jump in jumps):
            return None
        following = [behind[-1 - jump] for jump in jumps]
        behind.append(following[0] if code == _GO else _number(steps, code, constant, *following))
    return (list(steps), behind[-1]) if behind else None


def _row(steps: list[_Step], number: int) -> tuple[dict[int, int], int]:
    """Follow comparisons for equality; return where each value leads, and where all others do."""
    cases: dict[int, int] = {}
    while steps[number][0] == _EQUAL:
        _, value, (target, number) = steps[number]
        cases.setdefault(value, target)
    return cases, number


def _with_ranges(steps: list[_Step], first: int) -> tuple[list[_Step], int]:
    """Replace each row of comparisons, and leave out the steps that nothing leads to then."""
    reached = {first}
    for number in range(first, -1, -1):
        if number in reached:
            cases, other = _row(steps, number)
            reached.update((*cases.values(), other) if cases else steps[number][2])
    result: _Steps = {}
    new: dict[int, int] = {}
    for number in sorted(reached):
        cases, other = _row(steps, number)
        if cases:
            new[number] = _ranges(result, {key: new[to] for key, to in cases.items()}, new[other])
        else:
            code, constant, following = steps[number]
            new[number] = _number(result, code, constant, *(new[one] for one in following))
    return list(result), new[first]


def _ranges(steps: _Steps, cases: dict[int, int], other: int) -> int:
    """Add steps that lead each value to its case, the lowest first; return the first step."""
    rest = other
    for high, target in sorted(cases.items(), reverse=True):
        if cases.get(high + 1) == target:
            continue
        low = high
        while cases.get(low - 1) == target:
            low -= 1
        if low == high:
            rest = _number(steps, _EQUAL, low, target, rest)
        else:
            within = _number(steps, _AT_LEAST, low, target, other)
            rest = _number(steps, _GREATER, high, rest, within)
    return rest


def _written(steps: list[_Step], first: int) -> bytes:
    """Write a program, from its end: jumps only lead forward."""
    backward: list[bytes] = []
    places: list[int] = []
    for code, constant, following in steps[: first + 1]:
        for one in following:
            distance = len(backward) - places[one]
            if distance > (_JUMP_MAX if code in _TESTS else 0):
                backward.append(_FORMAT.pack(_GO, 0, 0, distance))
                places[one] = len(backward)
        jumps = [len(backward) - places[one] for one in following] if code in _TESTS else [0, 0]
        backward.append(_FORMAT.pack(code, *jumps, constant))
        places.append(len(backward))
    return b"".join(reversed(backward))
