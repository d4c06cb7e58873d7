"""Delays deletions on a target that cannot sync, until it should have written what came before."""

from __future__ import annotations

import asyncio
import re

from manager.controllers.backups.backends.base import Backend
from manager.controllers.backups.layout import LOGS
from worker.backups.activity import assume_progress

DELAY_SECONDS = 60.0
"""Linux writes a file back after 30 s, looks for such files every 5 s, and then needs some time."""
_SET_NAME = re.compile(r"[^/]+/([^/]+?)(\.[0-9]{20})?(/|$)")
_written_at: dict[tuple[str, str], float] = {}
"""By the URL and the name of a set. It outlives a job, since the next one deletes."""


class DeletionDelay:
    """The times of the last writes to the sets of one target."""

    def __init__(self, backend: Backend, url: str) -> None:
        """Share what this process knows about the target."""
        self._backend, self._url = backend, url

    def _find_key(self, path: str) -> tuple[str, str]:
        found = _SET_NAME.match(path)
        return self._url, found[1] if found else path

    async def note_write(self, path: str) -> None:
        """Record that a file was written."""
        # No deletion relies on a log, whose writes would delay all of them.
        if path.startswith(f"{LOGS}/") or await self._backend.can_sync():
            return
        now = asyncio.get_running_loop().time()
        for key in [k for k, at in _written_at.items() if k[1] and at + DELAY_SECONDS < now]:
            del _written_at[key]
        _written_at.setdefault((self._url, ""), now)
        _written_at[self._find_key(path)] = now

    async def wait(self, path: str) -> None:
        """Return when a file may be deleted."""
        since = _written_at.get(self._find_key(path))
        if since is None:
            if await self._backend.can_sync():
                return
            # Until this process came, another leader may have written.
            since = _written_at.setdefault((self._url, ""), asyncio.get_running_loop().time())
        if (seconds := since + DELAY_SECONDS - asyncio.get_running_loop().time()) > 0:
            with assume_progress():
                await asyncio.sleep(seconds)
