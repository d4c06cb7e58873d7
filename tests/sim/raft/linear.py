"""Deciding whether a history of operations on one key is linearizable.

This is the algorithm of Wing and Gong with Lowe's improvement. It searches for an order of the
operations: repeatedly it picks one that may come next, because it began before any remaining one
ended, and applies it to the state. If an answer does not fit the state, the search goes back. It
never visits the same remaining operations with the same state twice. An operation of unknown
outcome may take effect at any time after its beginning, or never.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import msgspec

FOREVER = 1 << 62
VISITS_MAX = 500_000

KeyState = tuple[int, ...]


class Operation(msgspec.Struct):
    """One call of a client, as the client saw it.

    Attributes:
        id: the number of the operation, which is also the value that it writes or adds.
        kind: "write" replaces the register, "append" adds to the list, "read" returns either;
            "enqueue" adds to the end of the queue, "dequeue" takes from its beginning.
        key: the key on which it operates.
        begun: the moment of the call; moments are distinct whole numbers.
        ended: the moment of the answer; `FOREVER` if none came.
        result: what a read or a dequeue returned; a dequeue returns no value from an empty queue.
    """

    id: int
    kind: str
    key: int
    begun: int
    ended: int = FOREVER
    result: KeyState | None = None


class UndecidedError(Exception):
    """Raised if the search does not end within `VISITS_MAX` visits."""


def applied(state: KeyState, operation: Operation) -> KeyState | None:
    """Return the state after an operation, or None if its answer does not fit the state."""
    if operation.kind == "read":
        return state if operation.result == state else None
    if operation.kind == "dequeue":
        # A dequeue without an answer may have returned any value.
        return state[1:] if operation.result in (None, state[:1]) else None
    return changed(state, operation)


def changed(state: KeyState, operation: Operation) -> KeyState:
    """Return the state after an operation that changes it."""
    if operation.kind == "write":
        return (operation.id,)
    if operation.kind == "dequeue":
        return state[1:]
    return (*state, operation.id)


Apply = Callable[[KeyState, Operation], KeyState | None]
"""Returns the state after an operation, or None if its answer does not fit the state."""


def is_linearizable(history: Sequence[Operation], apply: Apply = applied) -> bool:
    """Decide whether the operations on one key are linearizable.

    Args:
        history: the operations in any order, without reads that were not answered.
        apply: applies an operation to the state, which is `()` at first.

    Raises:
        UndecidedError: the search was too long.
    """
    operations = sorted(history, key=lambda each: each.begun)
    answered = sum(1 << i for i, each in enumerate(operations) if each.ended != FOREVER)
    everything = (1 << len(operations)) - 1
    stack: list[tuple[int, KeyState]] = [(everything, ())]
    visited: set[tuple[int, KeyState]] = set(stack)
    while stack:
        left, state = stack.pop()
        if not left & answered:
            return True
        if len(visited) > VISITS_MAX:
            raise UndecidedError(f"{len(operations)} operations")
        # The stack reverses the order: those that began first are tried first.
        for place in reversed(_candidates(operations, left)):
            after = apply(state, operations[place])
            if after is None:
                continue
            following = (left & ~(1 << place), after)
            if following not in visited:
                visited.add(following)
                stack.append(following)
    return False


def _candidates(operations: list[Operation], left: int) -> list[int]:
    """Return the positions of the remaining operations that may come next."""
    first_end = FOREVER
    found: list[int] = []
    unanswered: list[int] = []
    place = 0
    while left >> place:
        if left >> place & 1:
            operation = operations[place]
            if operation.begun > first_end:
                break
            first_end = min(first_end, operation.ended)
            (unanswered if operation.ended == FOREVER else found).append(place)
        place += 1
    # Operations of unknown outcome are tried last, because most of them are not needed.
    return [p for p in found if operations[p].begun < first_end] + [
        p for p in unanswered if operations[p].begun < first_end
    ]
