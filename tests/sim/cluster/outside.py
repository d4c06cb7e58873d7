"""Services outside the cluster, which fail or hang when the story says so."""

import asyncio


class Outage:
    """The fault of one service. Its words in a story are `fails SECONDS` or `hangs SECONDS`.

    Attributes:
        until: when the latest fault ends.
        hangs_until: when the last hanging request ends; a shorter fault does not release it.
    """

    def __init__(self, loop):
        self._loop, self._kind, self.until = loop, "", 0.0
        self.hangs_until = 0.0

    @staticmethod
    def draw_words(rng):
        """Return the words of a fault."""
        return f"{rng.choice(('fails', 'hangs'))} {rng.choice((5, 40))}"

    def begin(self, kind, seconds):
        """Carry the words out."""
        self._kind, self.until = kind, self._loop.time() + float(seconds)

    async def refuses(self):
        """Tell whether a request fails. A service that hangs says so when the fault ends."""
        if (seconds := self.until - self._loop.time()) > 0:
            if self._kind == "hangs":
                self.hangs_until = max(self.hangs_until, self.until)
            await asyncio.sleep(seconds if self._kind == "hangs" else 0)
        return seconds > 0
