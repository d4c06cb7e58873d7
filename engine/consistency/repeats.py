"""Decides whether a change was already made by an earlier attempt with an unknown result. Pure.

The leader works on a state that contains changes which are not committed yet. A second attempt may
find the first one there while that can still fail. So the change counts as made only when it is
committed, and until then the attempt is repeated.
"""

from __future__ import annotations

from collections.abc import Callable

from proto.errors import NotFoundError, SequenceConflictError, UnavailableError


def settle_update(
    error: SequenceConflictError,
    *,
    given: int,
    committed: int,
    is_wanted: bool,
) -> None:
    """Return normally if an earlier attempt has made this update.

    Args:
        error: the error with which this attempt was refused.
        given: the version for which the update was made.
        committed: the version of the last committed change by a client. Changes that managers
            make by themselves do not count.
        is_wanted: whether the committed object is as the update wants it.

    Raises:
        SequenceConflictError: another client has changed the object.
        UnavailableError: a change, perhaps that of the earlier attempt, is not committed yet.
    """
    if committed <= given:
        raise UnavailableError("the change is not committed yet")
    if not is_wanted:
        raise error


def settle_removal(*, is_committed: bool) -> None:
    """Return normally if an earlier attempt has removed the object.

    Args:
        is_committed: whether the object is missing in the committed state.

    Raises:
        UnavailableError: the removal is not committed yet.
    """
    if not is_committed:
        raise UnavailableError("the removal is not committed yet")


def is_gone(find: Callable[[str], object], reference: str) -> bool:
    """Tell whether the committed state does not have an object."""
    try:
        find(reference)
    except NotFoundError:
        return True
    return False
