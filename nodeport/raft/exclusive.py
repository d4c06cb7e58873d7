"""Lets each peer have one stream of a kind: a newer one ends the older, and begins only then."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Coroutine

from proto.errors import UnavailableError
from proto.ids import NodeID


class CutError(UnavailableError):
    """This node ended a stream, and not because of an error of the peer."""

    def __init__(self) -> None:
        """Use the one message for all such cases."""
        super().__init__(
            "the receiver is stopping, or the sender was removed or has opened a newer stream"
        )


class ExclusiveStreams:
    """The work of all open streams, by peer and kind."""

    def __init__(self) -> None:
        """Begin without streams."""
        self._open: defaultdict[tuple[NodeID, str], list[_OpenStream]] = defaultdict(list)

    async def run(self, peer_id: NodeID, kind: str, work: Coroutine[None, None, None]) -> None:
        """Do a stream's work after the peer's older streams of this kind have ended.

        Raises:
            CutError: `cut` or a newer stream has ended this one.
        """
        streams = self._open[peer_id, kind]
        older, mine = list(streams), _OpenStream()
        streams.append(mine)
        try:
            async with mine.limit:
                for stream in older:
                    stream.cut()
                for stream in older:
                    await stream.gone.wait()
                await work
        except TimeoutError as error:
            if mine.limit.expired():
                raise CutError from error
            raise
        finally:
            # Nothing is awaited here: gRPC may cancel this at any await, also if it has cancelled
            # it before, and then the peer's next stream would wait for ever.
            work.close()
            mine.gone.set()
            streams.remove(mine)
            if not streams:
                del self._open[peer_id, kind]

    def is_open(self, peer_id: NodeID, kind: str) -> bool:
        """Tell whether a peer has a stream of this kind."""
        return (peer_id, kind) in self._open

    def cut(self, peer_id: NodeID) -> None:
        """End all streams of a peer."""
        for (owner, _kind), streams in self._open.items():
            if owner == peer_id:
                for stream in streams:
                    stream.cut()


class _OpenStream:
    """A stream that works, or waits for older ones to end.

    Attributes:
        limit: the context in which the stream works; it is left when the time is over, which is
            never, or when `cut` is called.
        gone: set when the stream has ended.
    """

    def __init__(self) -> None:
        self.limit = asyncio.timeout(None)
        self.gone = asyncio.Event()
        self._is_cut = False

    def cut(self) -> None:
        if not self._is_cut:
            self._is_cut = True
            self.limit.reschedule(asyncio.get_running_loop().time())
