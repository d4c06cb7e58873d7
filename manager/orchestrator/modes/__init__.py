"""The strategies for the modes of services (replicated, global, and jobs of both kinds).

Only `mode_of` looks at the mode in a spec; all other modules call the strategy that it returns.
"""

from __future__ import annotations

from typing import assert_never

from manager.orchestrator.modes.globally import Global
from manager.orchestrator.modes.jobs import GlobalJob, ReplicatedJob
from manager.orchestrator.modes.mode import Mode
from manager.orchestrator.modes.replicated import Replicated
from proto.objects import (
    GlobalJobMode,
    GlobalMode,
    ReplicatedJobMode,
    ReplicatedMode,
    ServiceMode,
)


def mode_of(mode: ServiceMode) -> Mode:
    """Return the strategy for a mode."""
    match mode:
        case ReplicatedMode():
            return Replicated(mode.replicas)
        case GlobalMode():
            return Global()
        case ReplicatedJobMode():
            return ReplicatedJob(mode.total_completions, mode.at_once)
        case GlobalJobMode():
            return GlobalJob()
        case _:
            assert_never(mode)


__all__ = ["Mode", "mode_of"]
