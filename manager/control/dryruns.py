"""A change that is checked like any other, and never stored."""

from __future__ import annotations

from collections.abc import Callable

from manager.control.admission import finish_admission
from manager.store import Transaction


def rehearse[R](change: Callable[[Transaction], R], parent: Transaction) -> R:
    """Make a change in a transaction that is thrown away, and return its result."""
    tx = Transaction(parent, parent.now)
    result = change(tx)
    finish_admission(tx)
    return result
