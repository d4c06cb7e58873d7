"""A restart waits for its delay, which doubles up to a minute while a task keeps failing."""

from functools import partial
from typing import Any, NamedTuple

from proto.objects import ReplicatedMode, Task
from proto.states import TaskState
from tests.sim.node.machine import TASK_LABEL

from .stability import find_spec

_DELAY_SHARE_MIN = 0.85
_DELAY_SECONDS_MAX = 60.0
_QUICK_SECONDS_MAX = 30.0
"""A task that ends so soon has surely not reset the delay."""


class _Start(NamedTuple):
    """`failures` counts the slot's quick failures in a row before it."""

    time: float
    clock_offsets: list[float]
    failures: int


class _Exit(NamedTuple):
    """`failures` counts the slot's quick failures in a row, with this one."""

    task: str
    time: float
    request: Any
    leadership: Any
    failures: int


class RestartDelays:
    """Watches the replicated services of every story."""

    def __init__(self, cluster):
        self._cluster, self._starts, self._exits, self._failed = cluster, {}, {}, set()
        cluster.on_change.append(self._see_change)
        for host in cluster.hosts.values():
            host.on_start.append(self._see_start)
            host.on_exit.append(partial(self._see_exit, host))

    def _see_change(self, _old, new):
        if isinstance(new, Task) and new.status.state is TaskState.FAILED:
            self._failed.add(new.id)  # A short history deletes it at once.

    def _read_task(self, config):
        """Return a container's task, its slot, and what stands for the user's last request."""
        view = self._cluster.committed
        task = view.tasks.get(config.labels.get(TASK_LABEL))
        service = task and view.services.get(task.service_id)
        if not service or not isinstance(service.spec.mode, ReplicatedMode):
            return None, None, None
        return task, (service.id, task.slot), (task.spec_version, service.asked_version)

    def _identify_leadership(self):
        leader = self._cluster.find_leader()
        return leader.program, leader.store and leader.store.term

    def _list_offsets(self):
        return [host.clock.offset for host in self._cluster.hosts.values()]

    def _see_exit(self, host, config, _code):
        """A delay counts from the exit, by its node's clock."""
        task, slot, request = self._read_task(config)
        now, start = self._cluster.loop.time(), self._starts.pop(config.id, None)
        if task and host.clock.offset >= self._cluster.find_leader().clock.offset:
            is_quick = start and now < start.time + _QUICK_SECONDS_MAX
            is_quick = is_quick and not any([*start.clock_offsets, *self._list_offsets()])
            failures = start.failures + 1 if is_quick else 0
            self._exits[slot] = _Exit(task.id, now, request, self._identify_leadership(), failures)

    def _see_start(self, config):
        """Only a new leader has to trust the time of day."""
        cluster, (task, slot, request) = self._cluster, self._read_task(config)
        last, now = self._exits.pop(slot, None), cluster.loop.time()
        is_restart = last and last.task in self._failed and task.not_before
        if is_restart and (last.request, last.leadership) == (request, self._identify_leadership()):
            if now - last.time < _DELAY_SHARE_MIN * self._compute_delay(task, last.failures):
                cluster.violate(f"a restart does not wait for its delay: {config.name}")
            self._starts[config.id] = _Start(now, self._list_offsets(), last.failures)
        else:
            self._starts[config.id] = _Start(now, self._list_offsets(), 0)

    def _compute_delay(self, task, failures):
        """A task that is lost with its node may end the series."""
        policy = find_spec(self._cluster.committed, task).task.restart
        first = policy.delay_ns / 1e9
        is_constant = policy.max_attempts and policy.window_ns
        if is_constant or any("clock" not in fault.kind for fault in self._cluster.faults):
            return first
        return max(first, min(first * 2 ** min(failures - 1, 30), _DELAY_SECONDS_MAX))
