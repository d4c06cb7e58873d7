"""Reads the output of tasks on other nodes, for the clients of this manager.

To read a task's output, this manager subscribes to it at the leader. The leader asks the task's
node, which then opens a stream to this manager. If the stream breaks, or the node or the leader
fails, a client that follows the output (`--follow`) gets a new subscription, which goes on after
the last line. Other clients get an error that says what is missing.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import AsyncGenerator, Callable, Iterator
from typing import Protocol

import structlog

from manager.logbroker.position import LogPosition
from manager.store.tables import View
from proto.errors import DeniedError, NotFoundError, RuntimeFailedError, UnavailableError
from proto.ids import NodeID, TaskID, new_id
from proto.objects import Task
from proto.sessions.connections import TaskRequest
from proto.sessions.logs import LogOptions, LogRecord, LogRequest

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

BATCHES_AHEAD_MAX = 4
"""How many messages of a stream wait for the client; then no more are read from the node."""

START_SECONDS_MAX = 5.0
"""How long a node may take to open its stream after it was asked."""

LEADER_SECONDS_MAX = 10.0
"""How long the leader may take to answer a subscription without `follow`; long enough for an
election."""

RETRY_SECONDS = 0.5
"""How long a reader waits after an interruption before it subscribes again."""


class Subscriber(Protocol):
    """Subscribes to the output of tasks at the present leader."""

    async def run(self) -> None:
        """Run until cancelled."""

    def subscribe(self, request: TaskRequest, answer: Callable[[str], None]) -> None:
        """Have a request passed on to the task's node, until `unsubscribe`.

        `answer` is called with "" when the task's node was asked, or with the reason why it could
        not be asked.
        """

    def unsubscribe(self, request_id: str) -> None:
        """End a subscription."""


class Subscription:
    """One attempt to read the output of a task.

    Attributes:
        request: the request that the leader and the node have received.
        over: set when the client or the node has ended the attempt.
        changed: set when one of the attributes below, or the task, has changed.
        obstacle: why the node could not be asked; "" if it was, None if the leader has not
            answered.
        answered_at: the event loop's time at the leader's last answer.
        is_open: whether the node has opened its stream.
        is_complete: whether the node has sent all lines that it can read.
        problem: why the node cannot read the other lines; "" if there are no others.
    """

    def __init__(self, request: LogRequest) -> None:
        """Begin an attempt, before any answer."""
        self.request = request
        self.over = asyncio.Event()
        self.changed = asyncio.Event()
        self.obstacle: str | None = None
        self.answered_at = asyncio.get_running_loop().time()
        self.is_open = False
        self.is_complete = False
        self.problem = ""
        self._batches: asyncio.Queue[list[LogRecord] | None] = asyncio.Queue(BATCHES_AHEAD_MAX)

    def answer(self, obstacle: str) -> None:
        """Record the leader's answer: "" if the node was asked, else the reason why it was not."""
        self.obstacle = obstacle
        self.answered_at = asyncio.get_running_loop().time()
        self.changed.set()

    def task_changed(self, change: asyncio.Future[None]) -> None:
        """Record that the task has changed; the callback of the future `change`."""
        if not change.cancelled():
            self.changed.set()

    def open(self) -> None:
        """Record that the node has opened its stream."""
        self.is_open = True
        self.changed.set()

    async def put(self, records: list[LogRecord]) -> None:
        """Pass lines to the client; this waits while too many lines wait already."""
        await self._batches.put(records)

    async def end(self, problem: str) -> None:
        """Record the end of the output; `problem` is "", or says why the node cannot read on."""
        self.problem = problem
        await self._batches.put(None)
        self.is_complete = True

    async def next(self) -> list[LogRecord] | None:
        """Return the next lines, or None at the end of the output.

        Raises:
            UnavailableError: the stream broke.
        """
        getter = asyncio.ensure_future(self._batches.get())
        broken = asyncio.ensure_future(self.over.wait())
        try:
            await asyncio.wait((getter, broken), return_when=asyncio.FIRST_COMPLETED)
            if getter.done():
                return getter.result()
        finally:
            getter.cancel()
            broken.cancel()
        if not self._batches.empty():
            return self._batches.get_nowait()
        raise UnavailableError("its log stream was interrupted")


class Collector:
    """Reads the output of tasks on other nodes; used from one event loop only.

    Attributes:
        address: the address of this manager's node port, to which nodes send the output.
    """

    def __init__(
        self,
        node_id: NodeID,
        address: str,
        view: Callable[[], View],
        task_changed: Callable[[TaskID], asyncio.Future[None]],
        *,
        rng: random.Random,
        subscriber: Subscriber,
    ) -> None:
        """Begin without subscriptions.

        Args:
            node_id: this manager's node ID.
            address: the address of this manager's node port.
            view: returns the state of the cluster as this manager knows it.
            task_changed: returns a future that is done when the task with this ID has changed.
            rng: draws the IDs of subscriptions, which nobody must be able to guess.
            subscriber: subscribes at the leader.
        """
        self._node_id = node_id
        self.address = address
        self._view = view
        self._task_changed = task_changed
        self._rng = rng
        self._subscriber = subscriber
        self._subscriptions: dict[str, Subscription] = {}

    async def run(self) -> None:
        """Keep all subscriptions at the present leader, until cancelled."""
        await self._subscriber.run()

    def begin(self, request_id: str, node_id: NodeID) -> Subscription:
        """Return the subscription for which a node has opened a stream.

        Raises:
            NotFoundError: the subscription has ended.
            DeniedError: the task is not on this node, or the node has another stream for it.
        """
        subscription = self._subscriptions.get(request_id)
        if subscription is None:
            raise NotFoundError("log request", request_id)
        task = self._view().tasks.get(subscription.request.task_id)
        if task is None or task.node_id != node_id:
            raise DeniedError(
                f"task {subscription.request.task_id} is not assigned to node {node_id}"
            )
        if subscription.is_open:
            raise DeniedError(
                f"the logs of task {subscription.request.task_id} are already being streamed"
            )
        subscription.open()
        return subscription

    async def read(self, task_id: TaskID, options: LogOptions) -> AsyncGenerator[LogRecord]:
        """Yield the output of a task of another node, oldest first.

        With `follow` this waits until the task has a node and the node has a connection, and ends
        when the container has ended or the task was removed.

        Raises:
            UnavailableError: the output could not be read, or not completely; the message says why.
            RuntimeFailedError: the node cannot read the output, and another attempt would not help.
        """
        position = LogPosition(options)
        while True:
            is_following = options.follow and self._is_alive(task_id)
            try:
                async with contextlib.aclosing(self._attempt(task_id, position.begin())) as attempt:
                    async for records in attempt:
                        for record in position.fresh(records):
                            yield record
            except UnavailableError as error:
                if not is_following:
                    raise
                log.info("logs_interrupted", task_id=task_id, reason=error.message)
                await asyncio.sleep(RETRY_SECONDS)
            else:
                return

    async def _attempt(
        self, task_id: TaskID, options: LogOptions
    ) -> AsyncGenerator[list[LogRecord]]:
        with self._open_subscription(task_id, options) as subscription:
            if not await self._has_begun(subscription):
                return
            while (records := await subscription.next()) is not None:
                yield records
            if subscription.problem:
                raise RuntimeFailedError(subscription.problem)

    @contextlib.contextmanager
    def _open_subscription(self, task_id: TaskID, options: LogOptions) -> Iterator[Subscription]:
        request = LogRequest(
            id=new_id(self._rng),
            task_id=task_id,
            options=options,
            manager_id=self._node_id,
            address=self.address,
        )
        subscription = self._subscriptions[request.id] = Subscription(request)
        self._subscriber.subscribe(request, subscription.answer)
        try:
            yield subscription
        finally:
            del self._subscriptions[request.id]
            subscription.over.set()
            self._subscriber.unsubscribe(request.id)

    async def _has_begun(self, subscription: Subscription) -> bool:
        """Wait until the node opens its stream; return False if there is no output to read.

        Raises:
            UnavailableError: there may be output, but the node cannot be asked, or does not answer.
        """
        task_id = subscription.request.task_id
        while not subscription.is_open:
            subscription.changed.clear()
            task = self._view().tasks.get(task_id)
            if task is None:
                return False
            is_patient = subscription.request.options.follow and not _is_over(task)
            if not is_patient and not task.node_id:
                return False  # The task never ran.
            if not is_patient and subscription.obstacle:
                raise UnavailableError(subscription.obstacle)
            deadline, problem = _deadline_of(subscription, task, is_patient=is_patient)
            change = self._task_changed(task_id)
            change.add_done_callback(subscription.task_changed)
            try:
                async with asyncio.timeout_at(deadline):
                    await subscription.changed.wait()
            except TimeoutError:
                raise UnavailableError(problem) from None
            finally:
                change.cancel()
        return True

    def _is_alive(self, task_id: TaskID) -> bool:
        task = self._view().tasks.get(task_id)
        return task is not None and not _is_over(task)


def _is_over(task: Task) -> bool:
    return task.status.state.is_terminal


def _deadline_of(
    subscription: Subscription, task: Task, *, is_patient: bool
) -> tuple[float | None, str]:
    """Return until when to wait for the stream (None: without limit), and the error after that."""
    if subscription.obstacle == "":
        # A client that follows the output subscribes again after this time.
        deadline = subscription.answered_at + START_SECONDS_MAX
        return deadline, f"node {task.node_id} did not respond to the log request"
    if is_patient:
        return None, ""
    deadline = subscription.answered_at + LEADER_SECONDS_MAX
    return deadline, "there is no leader, so the logs cannot be requested from the task's node"
