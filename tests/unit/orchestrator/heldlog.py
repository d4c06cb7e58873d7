"""A log in memory that commits when a test says so."""

import asyncio

from manager.store import LogEntry

# Far more turns of the loop than any of these scenarios needs.
TURNS = 200


class HeldLog:
    """A log in memory that commits in the next turn, or when `release` is called."""

    snapshot_index = 0

    def __init__(self):
        self.proposed = 0
        self.committed = 0
        self.is_held = False
        self._waiting = []

    @property
    def last_index(self):
        """Return the newest index."""
        return self.proposed

    def propose(self, _data):
        """Queue an entry."""
        self.proposed += 1
        future = asyncio.get_running_loop().create_future()
        self._waiting.append(future)
        if not self.is_held:
            asyncio.get_running_loop().call_soon(self.release)
        return future

    def release(self):
        """Commit all that waits."""
        waiting, self._waiting = self._waiting, []
        for future in waiting:
            self.committed += 1
            future.set_result(self.committed)

    def refuse(self, error):
        """Commit nothing of what waits."""
        waiting, self._waiting = self._waiting, []
        for future in waiting:
            future.set_exception(error)

    def attach(self, listener):
        """Lead from the start."""
        listener.lead(1)

    async def read_barrier(self) -> int:
        """Answer at once: there is nobody else."""
        return 0

    def restore(self):
        """Hold nothing."""
        return iter(()), iter(tuple[LogEntry, ...]())


async def settle():
    """Let the loop turn."""
    for _ in range(TURNS):
        await asyncio.sleep(0)
