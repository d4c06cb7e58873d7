"""Puts together the recorder of this node's history, and runs it while the daemon serves."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable, Mapping

from manager.controllers.supervisor import Supervisor
from node.settings.config import DaemonConfig
from proto.clock import Clock
from proto.ids import ContainerID
from worker.agent import Agent
from worker.history.counters import Kernel
from worker.history.file import HistoryFile
from worker.history.recorder import Recorder
from worker.history.sampler import Sampler, Tasks
from worker.runtime.linux import cgroups

FILE_NAME = "history.db"


def make_recorder(
    config: DaemonConfig,
    current_agent: Callable[[], Agent | None],
    cgroup_of: Callable[[ContainerID], str],
    clock: Clock,
    count_requests: Callable[[], Mapping[str, tuple[int, int]]] = dict,
) -> Recorder:
    """Create the recorder; a node has an agent only while it is in a cluster."""

    def list_tasks() -> Tasks:
        agent = current_agent()
        return () if agent is None else agent.list_processes()

    sampler = Sampler(Kernel(config.state_dir, cgroups.detect().version), cgroup_of, clock)
    return Recorder(
        HistoryFile(config.state_dir / FILE_NAME), sampler, list_tasks, clock, count_requests
    )


@contextlib.asynccontextmanager
async def record_history(recorder: Recorder | None) -> AsyncIterator[None]:
    """Take samples during a block."""
    assert recorder is not None
    supervisor = Supervisor()
    supervisor.start("history", recorder.run)
    with contextlib.closing(recorder):
        try:
            yield
        finally:
            await supervisor.stop()
