"""Limits are so small that a few nodes and tasks take the paths of a large cluster."""

import contextlib
import random
from functools import partial
from unittest import mock

from raft.settings import Settings
from tests.sim.cluster.feature import Feature

_LIMITS = {
    "manager.allocator.keeper.CHANGES_MAX": 2,
    "manager.dispatcher.assignments.SENT_NODES_MAX": 1,
    "manager.dispatcher.machine.SENT_NODES_MAX": 1,
    "manager.dispatcher.hosting.host.SPREAD_NODES_MIN": 1,
    "manager.dispatcher.hosting.rejoins.UNANSWERED_MAX": 1,
    "manager.dispatcher.networking.versioned_map.CHANGES_KEPT_MIN": 2,
    "manager.orchestrator.large.slot_cache.OPEN_MAX": 2,
    "manager.orchestrator.loop.COUNTED_MAX": 3,
    "manager.orchestrator.loop.KEPT_TASKS_MIN": 2,
    "manager.orchestrator.large.standby.STANDBY_TASKS_MIN": 2,
    "manager.store.snapshot.CHUNK_ROWS_MAX": 3,
    "node.managers.managing.Settings": partial(Settings, entries_kept=2),
    "proto.sessions.spread.SPREAD_NODES_MIN": 1,
}
_BATCHES = {
    "manager.dispatcher.hosting.host.BATCH_MAX": 1,
    "manager.dispatcher.loop.READ_TASKS_MAX": 2,
    "manager.dispatcher.networking.networks._PEER_CHANGES_MAX": 1,
    "manager.dispatcher.session.CHANGES_MAX": 1,
    "manager.orchestrator.draft.CREATED_MAX": 1,
    "manager.orchestrator.draft.LEFTOVERS_MAX": 1,
    "manager.orchestrator.updates.former.RENEWED_MAX": 1,
    "manager.orchestrator.loop.CHECKED_MAX": 1,
    "manager.orchestrator.loop.PROPOSED_MAX": 1,
    "manager.orchestrator.modes.replicated.REMOVED_MAX": 1,
    "manager.orchestrator.placement.preemption.CLAIMS_MAX": 1,
    "manager.orchestrator.placement.scheduling.PLACED_MAX": 1,
    "manager.orchestrator.storing.CHANGES_MAX": 1,
    "manager.store.batching.BATCH_TRANSACTIONS_MAX": 1,
    "manager.store.watch.WATCH_EVENTS_MAX": 4,
}
"""The seed draws half of these, since one small batch can keep another from filling."""


class Small(Feature):
    """Snapshots are frequent too, so that a manager which was away needs one, amid new faults."""

    init_options = "--snapshot-interval 15"

    @staticmethod
    def draw_lines(rng, managers, _hosts):
        while True:
            yield f"{rng.choice(managers)}$ update --task-history-limit {rng.randint(0, 3)}"
            host, fault = rng.choice(managers), rng.choice(("fail-disk", "slow-disk", "unplug"))
            writes = f"{rng.choice(managers)}$ join-token --rotate -q worker\n" * 16
            trouble = f"after {4 + rng.random() ** 3:.4f} {fault} {host} for 2"
            yield f"after 0 kill {host} for 4\n{trouble}\n{writes}"

    @contextlib.contextmanager
    def install(self):
        rng = random.Random(f"{self.cluster.seed}/small")
        batches = {name: value for name, value in _BATCHES.items() if rng.random() < 0.5}
        with contextlib.ExitStack() as stack:
            for name, value in (_LIMITS | batches).items():
                stack.enter_context(mock.patch(name, value))
            yield


FEATURE = Small
