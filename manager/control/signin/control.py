"""The control API for signing in: the state, and a way to commit the changes of this package."""

from __future__ import annotations

from collections.abc import Callable
from typing import Concatenate

from manager.store import Store, Transaction, View


class SignInControl:
    """Reads and changes tokens, passwords, identity providers and the HTTPS port's settings."""

    def __init__(self, store: Store) -> None:
        """Use this store."""
        self._store = store

    def view(self) -> View:
        """Return the committed state."""
        return self._store.view()

    async def commit[**P, T](
        self, change: Callable[Concatenate[Transaction, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Run a function of this package in a transaction, and wait until that is committed."""
        return await self._store.update(lambda tx: change(tx, *args, **kwargs))
