"""The store as the control API uses it for one caller."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from manager.access.caller import Caller
from manager.control.admission import finish_admission
from manager.store import Store, Transaction, View


class CallerStore:
    """Marks views and transactions with their caller, and checks each transaction at its end."""

    def __init__(self, store: Store, caller: Caller) -> None:
        """Pass everything else on to `store`."""
        self._store = store
        self._caller = caller

    def __getattr__(self, name: str) -> Any:
        """Return what is the same for all callers."""
        return getattr(self._store, name)

    def view(self) -> View:
        """Return the committed state."""
        view = self._store.view()
        return View(view.version, view.tables, self._caller)

    def head(self) -> View:
        """Return the state after all proposed transactions."""
        view = self._store.head()
        return View(view.version, view.tables, self._caller)

    def update[R](self, fn: Callable[[Transaction], R]) -> asyncio.Future[R]:
        """Run a transaction on behalf of the caller."""

        def run(tx: Transaction) -> R:
            tx.caller = self._caller
            result = fn(tx)
            finish_admission(tx)
            return result

        return self._store.update(run)
