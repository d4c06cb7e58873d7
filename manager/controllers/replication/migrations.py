"""Carries out the migration of local volumes. The next leader repeats the step that was running."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from gotext.units import human_size
from manager.controllers.context import Context
from manager.controllers.replication.nodes import DECODER, TEXT_CHARACTERS_MAX
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import Result, Signal
from manager.replication.groups import name_node
from manager.replication.local import end_migration, name_suffix
from manager.store import Transaction
from manager.store.volumes.replicated.rows import find_address, is_up
from proto.channel.messages import Failed, Progress, Text
from proto.channel.sockets import Channel
from proto.errors import RuntimeFailedError, SwarmError, UnavailableError, reason_of
from proto.ids import NodeID
from proto.objects import VolumeOperation
from proto.objects.replication import DONE, RUNNING
from proto.system.waiting import run_together, until_first
from proto.text import printable
from worker.replication import messages as m

RECONNECT_SECONDS_MAX = 15.0
"""How long after the start of a migration or of a term a lost connection is no failure."""
PROGRESS_SECONDS = 1.0
TIDY_SECONDS_MAX = 10.0
"""The longest pause between two attempts to clean up on a node."""
_ATTEMPTS_PER_TERM = 1000


async def run_migration(context: Context, operation_id: str) -> None:
    """Bring a migration to its end, and clean up after it."""
    store, migration = context.manager.store, _Migration(context)

    async def reconcile() -> Result:
        operation = store.view().table(VolumeOperation).get(operation_id)
        if operation is None or operation.is_tidy:
            return Signal.DONE
        if operation.state == RUNNING:
            error = await migration.copy(operation)
            await store.update(partial(end_migration, operation_id=operation_id, error=error))
        else:
            await migration.clean_up(operation)
            await store.update(lambda tx: _change(tx, operation_id, is_tidy=True))
        return 0.0

    retry = Retry("migration_delayed", PROGRESS_SECONDS / 2, TIDY_SECONDS_MAX, "debug")
    await Reconciler(reconcile, retry).run()


def _change(tx: Transaction, operation_id: str, **changes: object) -> None:
    if (operation := tx.table(VolumeOperation).get(operation_id)) is not None:
        tx.update(replace(operation, **changes))


class _Migration:
    def __init__(self, context: Context) -> None:
        self._context = context
        self._store = context.manager.store
        self._began = context.clock.monotonic()
        self._attempt = self._store.term * _ATTEMPTS_PER_TERM
        self._progress = Progress()

    async def copy(self, operation: VolumeOperation) -> str:
        """Copy and verify the volumes; return the error, if any."""
        while True:
            self._attempt += 1
            try:
                await until_first(self._transfer(operation), self._follow(operation))
            except RuntimeFailedError as error:
                return error.message
            except (SwarmError, OSError) as error:
                if self._context.clock.monotonic() > self._began + RECONNECT_SECONDS_MAX:
                    return reason_of(error)
                await asyncio.sleep(PROGRESS_SECONDS / 2)
            else:
                return ""

    async def _transfer(self, operation: VolumeOperation) -> None:
        is_listening = asyncio.Event()
        receive = m.ReceiveVolumes(
            operation_id=operation.id,
            attempt=self._attempt,
            names=operation.names,
            collections=operation.collections,
            source=operation.source,
        )

        def note_listening(progress: Progress) -> None:
            if progress.step == m.LISTENING:
                is_listening.set()

        async def send() -> None:
            await is_listening.wait()
            order = m.SendVolumes(
                operation_id=operation.id,
                names=operation.names,
                destination=operation.destination,
                address=find_address(self._store.view(), operation.destination),
            )
            await run_step(self._context, operation.source, order, self._note_progress)

        await run_together(
            run_step(self._context, operation.destination, receive, note_listening), send()
        )

    def _note_progress(self, progress: Progress) -> None:
        self._progress = progress

    async def _follow(self, operation: VolumeOperation) -> None:
        """Store the progress; raise an error if a node is down."""
        stored = operation.message
        while True:
            await asyncio.sleep(PROGRESS_SECONDS)
            view, done = self._store.view(), self._progress.done_bytes
            for node_id in (operation.source, operation.destination):
                if not is_up(view, node_id):
                    raise RuntimeFailedError(f"node {name_node(view, node_id)} is down")
            step = printable(self._progress.step, TEXT_CHARACTERS_MAX)
            message = f"{step} ({human_size(done)})" if done else step
            if message not in {"", stored}:
                stored = message
                await self._store.update(
                    partial(_change, operation_id=operation.id, message=message)
                )

    async def clean_up(self, operation: VolumeOperation) -> None:
        """Rename the source's volumes after a success, or delete the destination's."""
        step: m.Step = m.DiscardVolumes(operation.id, operation.names)
        node_id = operation.destination
        if operation.state == DONE:
            step = m.RetireVolumes(operation.id, operation.names, name_suffix(operation))
            node_id = operation.source
        if node_id in self._store.view().nodes:
            await run_step(self._context, node_id, step, lambda _: None)


async def run_step(
    context: Context, node_id: NodeID, step: m.Step, report: Callable[[Progress], None]
) -> None:
    """Have a node carry out a step; raise `RuntimeFailedError` if it reports a failure."""
    name = f"node {name_node(context.manager.store.view(), node_id)}"
    async with context.services.replication_links().connect(node_id) as own:
        await follow_step(own, name, step, report)


async def follow_step(
    own: socket.socket, name: str, step: m.Step, report: Callable[[Progress], None]
) -> None:
    """Do the same on a connection to the node that messages call `name`."""
    channel = Channel(own, DECODER, name)
    await channel.send(step)
    while isinstance(message := await channel.receive(), Progress):
        report(message)
    if isinstance(message, Failed):
        raise RuntimeFailedError(f"{name}: {printable(message.message, TEXT_CHARACTERS_MAX)}")
    if not isinstance(message, Text):
        raise UnavailableError(f"{name} has sent an invalid result")
