"""The clients of the simulator, and the history of their operations.

Each client has one operation at a time: it writes or reads a register, appends to or reads a list,
or adds to or takes from a queue. Mostly it asks a member that believes it leads; it waits for the
answer, and gives up after a while. Operations that were certainly refused are removed from the
history. A change without an answer may have happened or not.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from raft.core import RaftID
from tests.sim.raft.checks import Failure
from tests.sim.raft.linear import FOREVER, KeyState, Operation, UndecidedError, is_linearizable
from tests.sim.raft.timeline import Timeline

REGISTER, LIST, QUEUE, DOUBTED, TRAFFIC = range(5)
# The keys from which clients choose.
KEYS = (REGISTER, LIST, QUEUE)
_CHANGES = {REGISTER: "write", LIST: "append", QUEUE: "enqueue"}
# Stands for a client that has a single operation.
_PASSER_BY = -1
_TO_LEADER = 0.75
_READS = 0.45
# With more changes of unknown outcome on one key, the search for an order would take too long.
_UNKNOWN_MAX = 6


class Server(Protocol):
    """A host, as far as clients need it."""

    id: RaftID

    def submit(self, operation: Operation) -> bool:
        """Begin an operation; return False if it was certainly refused."""


class Servers(Timeline, Protocol):
    """The group of hosts, as far as clients need it.

    Attributes:
        operations: all operations of the run; an operation's ID is its place in this list.
        patience: how long a client waits for an answer.
        election_time: the election time-out.
    """

    operations: list[Operation]
    patience: float
    election_time: float

    def leaders(self) -> Sequence[Server]:
        """Return the hosts that believe they lead, the newest term first."""

    def choose_host(self) -> Server | None:
        """Return a random host that is up, if there is any."""


class Clients:
    """All clients of a run; see the module.

    Attributes:
        history: every operation that was not certainly refused, in the order of their beginnings.
        acknowledged: the number of operations that were answered.
    """

    def __init__(self, world: Servers, operations_max: int, think_time: float) -> None:
        """Prepare the clients; `start` begins with them."""
        self._world = world
        self._left = operations_max
        self._think_time = think_time
        self._waiting: dict[int, int] = {}
        self._moment = 0
        self._unknown = [0 for _ in (*KEYS, DOUBTED)]
        self.history: dict[int, Operation] = {}
        self.acknowledged = 0

    def start(self, count: int) -> None:
        """Start a number of clients."""
        for client in range(count):
            self._world.after(self._think_time * self._world.random(), self._act, client)

    def stop(self) -> None:
        """Begin no more operations."""
        self._left = -len(self._waiting)

    def write(self, host: Server) -> Operation:
        """Write once at a host, to a key that nobody reads, without waiting for the answer."""
        operation = self._begin("write", TRAFFIC)
        if not host.submit(operation):
            self.history.pop(operation.id, None)
        return operation

    def _begin(self, kind: str, key: int) -> Operation:
        self._moment += 1
        operation = Operation(len(self._world.operations), kind, key, self._moment)
        self._world.operations.append(operation)
        self.history[operation.id] = operation
        return operation

    def _act(self, client: int) -> None:
        if self._left <= 0:
            return
        world = self._world
        key = KEYS[int(world.random() * len(KEYS))]
        is_taking = world.random() < _READS
        is_read = (is_taking and key != QUEUE) or self._unknown[key] >= _UNKNOWN_MAX
        leaders = world.leaders() if world.random() < _TO_LEADER else []
        # With several leaders, write at the newest and read at the oldest: it may be outdated.
        host = leaders[-1 if is_read else 0] if leaders else world.choose_host()
        if host is None:
            world.after(self._think_time, self._act, client)
            return
        self._left -= 1
        kind = "dequeue" if is_taking and key == QUEUE else _CHANGES[key]
        self._ask(client, host, "read" if is_read else kind, key)

    def _ask(self, client: int, host: Server, kind: str, key: int) -> None:
        operation = self._begin(kind, key)
        self._world.note("call", client, host.id, operation)
        self._waiting[operation.id] = client
        self._world.after(self._world.patience, self._give_up, operation)
        if not host.submit(operation):
            self.refused(operation)

    def doubt(self, _: None) -> None:
        """If several hosts believe they lead, write at one and read at another."""
        leaders = self._world.leaders()
        if len(leaders) > 1:
            self.compare(leaders[-1], leaders[0])

    def compare(self, doubted: Server, leader: Server) -> None:
        """Read from a host that may be outdated, then write at the leader for the next call."""
        if self._unknown[DOUBTED] < _UNKNOWN_MAX:
            self.doubt_one(doubted)
            self._ask(_PASSER_BY, leader, "write", DOUBTED)

    def doubt_one(self, host: Server) -> None:
        """Read from a host the key that `compare` writes."""
        self._ask(_PASSER_BY, host, "read", DOUBTED)

    def ended(self, operation: Operation, result: KeyState | None) -> None:
        """Record the answer to an operation."""
        client = self._waiting.pop(operation.id, None)
        if operation.ended == FOREVER and (client is not None or operation.kind != "read"):
            self._moment += 1
            operation.ended = self._moment
            operation.result = result
            self.acknowledged += 1
            self._world.note("answer", operation)
        self._next(client)

    def refused(self, operation: Operation) -> None:
        """Record that an operation was certainly refused."""
        if operation.ended == FOREVER:
            self.history.pop(operation.id, None)
        client = self._waiting.pop(operation.id, None)
        if client is not None and client != _PASSER_BY:
            # Probably no member leads, so the client waits before it tries again.
            self._left += 1
            self._world.after(self._world.election_time * self._world.random(), self._act, client)

    def _give_up(self, operation: Operation) -> None:
        client = self._waiting.pop(operation.id, None)
        if client is None:
            return
        if operation.kind == "read":
            self.history.pop(operation.id, None)
        else:
            self._unknown[operation.key] += 1
        self._next(client)

    def _next(self, client: int | None) -> None:
        if client is not None and client != _PASSER_BY:
            self._world.after(self._think_time * self._world.random(), self._act, client)

    def check(self) -> None:
        """Verify that each key's history is linearizable."""
        for key in (*KEYS, DOUBTED):
            history = [
                each
                for each in self.history.values()
                if each.key == key and (each.kind != "read" or each.ended != FOREVER)
            ]
            try:
                is_good = is_linearizable(history)
            except UndecidedError as error:
                raise Failure("undecided", f"key {key}: {error}") from None
            if not is_good:
                story = "; ".join(
                    f"{each.kind} {each.id} {each.begun}-"
                    f"{'?' if each.ended == FOREVER else each.ended} "
                    f"{'' if each.result is None else each.result}"
                    for each in history
                )
                raise Failure("not linearizable", f"key {key}: {story}")
