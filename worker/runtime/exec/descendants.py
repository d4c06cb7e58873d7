"""Kills what a command has started in a container, such as the children of a health check.

The command's processes are those of its session, and their descendants with their sessions. Only
processes in the container's cgroup are considered. Children are killed before their parents, so
that these reap them: an orphan would stay as a zombie if the container's first process reaps none,
and count against its limit of processes. All functions block.
"""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Iterable

from worker.runtime.linux import procfs
from worker.runtime.linux.procfs import Lineage

# A parent may start one child after another, so after some rounds all are killed at once.
_ORDERED_ROUNDS_MAX = 8
_ROUNDS_MAX = 20
_REAP_POLLS_MAX = 50
_REAP_POLL_SECONDS = 0.002


def kill_family(command_pid: int, members: Callable[[], Iterable[int]]) -> None:
    """Kill a command and what it has started; `members` lists the PIDs of the container.

    crun and runc both run a command in a new session. With runc the command is its leader, and may
    have exited while children keep its output open.
    """
    command = procfs.lineage(command_pid)
    known = {command_pid if command is None else command.session}
    for number in range(_ROUNDS_MAX):
        doomed = _family([found for pid in members() if (found := procfs.lineage(pid))], known)
        if not doomed:
            return
        known.update(process.session for process in doomed)
        if number < _ORDERED_ROUNDS_MAX:
            parents = {process.parent for process in doomed}
            doomed = [process for process in doomed if process.pid not in parents]
        for process in doomed:
            procfs.send_signal(process.pid, process.started, signal.SIGKILL)
        for _ in range(_REAP_POLLS_MAX):
            time.sleep(_REAP_POLL_SECONDS)
            if not any(procfs.exists(process.pid, process.started) for process in doomed):
                break


def list_family(command_pid: int, members: Iterable[int]) -> list[int]:
    """Return the PIDs of a command and of what it has started, among those of its container."""
    command = procfs.lineage(command_pid)
    sessions = {command_pid if command is None else command.session}
    return [p.pid for p in _family(list(filter(None, map(procfs.lineage, members))), sessions)]


def _family(processes: list[Lineage], sessions: set[int]) -> list[Lineage]:
    """Return the processes of some sessions, with all their descendants."""
    children: dict[int, list[Lineage]] = {}
    for process in processes:
        children.setdefault(process.parent, []).append(process)
    waiting = [process for process in processes if process.session in sessions]
    family: dict[int, Lineage] = {}
    while waiting:
        process = waiting.pop()
        family[process.pid] = process
        waiting += children.pop(process.pid, ())
    return list(family.values())
