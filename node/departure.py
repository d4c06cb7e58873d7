"""What a node does before its daemon stops: for a restart, or because the host shuts down.

A departure is announced by opening a new session that names it. So it is stored by the time the
session is open, and a new leader learns of it with the next registration.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import structlog

from node.parts import Parts
from node.standin.launch import StandIn
from proto.clock import Clock
from proto.errors import SwarmError
from proto.ids import ContainerID
from proto.objects import Departure
from worker.agent import Agent
from worker.runtime.api import Runtime
from worker.task.container import PREPARED_LABEL
from worker.task.shutdown import is_any_serving, seconds_to_stop

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

ANNOUNCE_SECONDS_MAX = 5.0
"""How long a daemon that stops tries to announce its restart."""

UNCONNECTED_SECONDS_MAX = 2.0
"""The same for a daemon without a session: about the time of an election."""

ADOPT_SECONDS_MAX = 60.0
"""How long a shutdown waits until a daemon that has just started has adopted its containers."""

ORDER_SECONDS = 1.0
"""The time for the managers' order to stop a task to arrive, after their own drain timeout."""

RELEASE_SECONDS_MAX = 30.0
"""How long the kill of a container and the release of its networks and volumes may take."""

REPORT_SECONDS_MAX = 2.0
_POLL_SECONDS = 0.02


async def announce_restart(parts: Parts) -> None:
    """Tell the managers that the daemon will be back, and leave a stand-in for its heartbeats."""
    agent, view = parts.resources.agent, parts.view()
    if agent is None or agent.refusal or (view is not None and len(view.nodes) == 1):
        return
    # It starts meanwhile, which takes seconds on a slow machine.
    with StandIn() as stand_in:
        try:
            async with asyncio.timeout(
                ANNOUNCE_SECONDS_MAX if agent.has_session else UNCONNECTED_SECONDS_MAX
            ):
                is_stored = await _announce(parts, Departure.RESTART)
        except TimeoutError:
            log.warning("restart_not_announced", reason="no manager responded")
            return
        identity, credentials = parts.life.identity, parts.certificate.credentials
        if not is_stored or identity is None or credentials is None:
            log.warning("restart_not_announced", reason="the leader has not stored it")
            return
        log.info("restart_announced")
        pids = {task.task_id: task.status.pid for task in agent.tasks if task.has_process}
        stand_in.begin(identity, credentials.source(), parts.link.remotes.peers(), pids)


async def _announce(parts: Parts, departure: Departure) -> bool:
    """Open a session that names the departure; return False if the leader does not store it."""
    parts.departure = departure
    # A registration that is under way may have been sent without the departure.
    for _ in range(2):
        agent = parts.resources.agent
        if agent is None:
            break
        before = agent.node
        parts.link.switch.interrupt("this node announces its shutdown")
        while agent.node is before:  # noqa: ASYNC110 -- only for a moment, before the end
            await asyncio.sleep(_POLL_SECONDS)
        absence = None if agent.node is None else agent.node.absence
        if absence is not None and absence.departure is departure:
            return True
    return False


class HostShutdown:
    """Stops all containers of a node, each with its own signal and grace period."""

    def __init__(
        self,
        parts: Parts,
        runtime: Runtime,
        clock: Clock,
        stop_task: Callable[[ContainerID], Awaitable[None]],
    ) -> None:
        """Prepare a shutdown; `stop_task` stops a task's container without the agent."""
        self._parts = parts
        self._runtime = runtime
        self._clock = clock
        self._stop_task = stop_task
        self._waiting_since = clock.monotonic()

    async def run(self) -> None:
        """Take the tasks out of the load balancers, and return when all containers have ended."""
        log.info("host_shutdown_began")
        self._parts.departure = Departure.SHUTDOWN
        standalone = self._parts.resources.standalone
        if standalone is not None:
            standalone.refuse_starts()
        if self._parts.life.identity is not None:
            await self._withdraw_tasks()
        # Tasks may need standalone containers for as long as they serve clients.
        await asyncio.gather(
            self._await_tasks(), *([] if standalone is None else [standalone.shut_down()])
        )
        await self._stop_others()
        log.info("host_shutdown_completed")

    @property
    def _agent(self) -> Agent | None:
        return self._parts.resources.agent

    async def _until(self, is_done: Callable[[], bool], seconds: float) -> bool:
        """Stop the tasks that are due until a condition holds; return False after the time."""
        end = self._clock.monotonic() + seconds
        while True:
            now = self._clock.monotonic()
            if self._agent is not None:
                self._agent.shut_down(now - self._waiting_since)
            if is_done() or now >= end:
                return is_done()
            await asyncio.sleep(_POLL_SECONDS)

    async def _withdraw_tasks(self) -> None:
        """Return when each task has been told to stop, by the managers or by this node."""
        self._waiting_since = float("inf")
        await self._until(
            lambda: self._agent is not None and self._agent.has_adopted, ADOPT_SECONDS_MAX
        )
        self._waiting_since = self._clock.monotonic()
        announcing = asyncio.create_task(self._announce())
        try:
            if self._agent is not None and self._agent.has_session:
                await asyncio.wait([announcing], timeout=ORDER_SECONDS)
            await self._until(self._is_withdrawn, float("inf"))
        finally:
            announcing.cancel()
            await asyncio.wait([announcing])

    def _is_withdrawn(self) -> bool:
        """An agent that a failed `swarm leave` has halted stops no task."""
        agent = self._agent
        return agent is None or agent.is_halted or not is_any_serving(agent.tasks)

    async def _announce(self) -> None:
        if await _announce(self._parts, Departure.SHUTDOWN):
            log.info("host_shutdown_announced")
            self._waiting_since = self._clock.monotonic() + ORDER_SECONDS
        else:
            # The leader then marks the node as DOWN at once, which ends the traffic, too.
            await self._parts.link.stop(is_goodbye=True)

    async def _await_tasks(self) -> None:
        agent = self._agent
        if agent is None:
            return
        seconds = (seconds_to_stop(agent.tasks) or 0.0) + RELEASE_SECONDS_MAX
        if not await self._until(lambda: seconds_to_stop(agent.tasks) is None, seconds):
            log.error("tasks_not_stopped", waited_seconds=seconds)
        # Successors that must not run beside these tasks wait for the report.
        await self._until(lambda: agent.has_reported or not agent.has_session, REPORT_SECONDS_MAX)

    async def _stop_others(self) -> None:
        """Stop containers of tasks that no agent knows, for example after its database was lost."""

        async def stop(container_id: ContainerID) -> None:
            try:
                await self._stop_task(container_id)
            except SwarmError as error:
                log.warning("container_not_stopped", container_id=container_id, error=error.message)

        found = await self._runtime.list_containers()
        await asyncio.gather(
            *(
                stop(state.id)
                for state in found
                if state.state == "running" and PREPARED_LABEL in state.labels
            )
        )
