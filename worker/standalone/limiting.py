"""Refuses limits that a stand-alone container cannot have. Pure.

Source: moby daemon/daemon_unix.go and pkg/parsers (facts, not code).
"""

from __future__ import annotations

import re

from proto.containers.ulimits import check_ulimit
from proto.errors import InvalidError
from proto.objects import HostSettings
from worker.runtime.api import Processors

_MEMORY_BYTES_MIN = 6 << 20
_SWAPPINESS_MAX = 100
_DISK_WEIGHT_MIN, _DISK_WEIGHT_MAX = 10, 1000
_CPU_SHARES_MIN = 2
_CPU_PERIOD_MIN, _CPU_PERIOD_MAX = 1000, 1_000_000
_OOM_SCORE_MAX = 1000
_NANO = 1_000_000_000
_RANGE = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")


def numbers_of(text: str) -> frozenset[int]:
    """Read a list such as `0-3,7`.

    Raises:
        InvalidError: the text is not such a list.
    """
    spans = []
    for part in text.strip().split(","):
        match = _RANGE.fullmatch(part.strip())
        if match is None or int(match[2] or match[1]) < int(match[1]):
            raise InvalidError(f"invalid format: {text}")
        spans.append((int(match[1]), int(match[2] or match[1]) + 1))
    # Each number is added once, however many ranges overlap.
    found: set[int] = set()
    reached = 0
    for first, end in sorted(spans):
        found.update(range(max(first, reached), end))
        reached = max(reached, end)
    return frozenset(found)


def check_limits(host: HostSettings, machine: Processors) -> None:
    """Refuse limits that the kernel would not take. The messages are Docker's.

    Raises:
        InvalidError: the message names the limit.
    """
    for ulimit in host.ulimits:
        check_ulimit(ulimit.name, ulimit.soft, ulimit.hard)
    _check_memory(host)
    _check_processors(host, machine)
    for weight in (host.blkio_weight, *(one.weight for one in host.blkio_weight_device)):
        if weight and not _DISK_WEIGHT_MIN <= weight <= _DISK_WEIGHT_MAX:
            raise InvalidError("Range of blkio weight is from 10 to 1000")


def _check_memory(host: HostSettings) -> None:
    if 0 < host.memory < _MEMORY_BYTES_MIN:
        raise InvalidError("Minimum memory limit allowed is 6MB")
    if host.memory_swap > 0 and not host.memory:
        raise InvalidError("You should always set the Memory limit when using Memoryswap limit")
    if 0 < host.memory_swap < host.memory:
        raise InvalidError("Minimum memoryswap limit should be larger than memory limit, see usage")
    if host.memory and host.memory < host.memory_reservation:
        raise InvalidError(
            "Minimum memory limit can not be less than memory reservation limit, see usage"
        )
    swappiness = -1 if host.memory_swappiness is None else host.memory_swappiness
    if not -1 <= swappiness <= _SWAPPINESS_MAX:
        raise InvalidError(f"Invalid value: {swappiness}, valid memory swappiness range is 0-100")
    if not -_OOM_SCORE_MAX <= host.oom_score_adj <= _OOM_SCORE_MAX:
        raise InvalidError(
            f"Invalid value {host.oom_score_adj}, range for oom score adj is [-1000, 1000]"
        )


def _check_processors(host: HostSettings, machine: Processors) -> None:
    if host.nano_cpus and (host.cpu_period or host.cpu_quota > 0):
        raise InvalidError(
            "Conflicting options: Nano CPUs and CPU Period or Quota cannot both be set."
        )
    count = len(numbers_of(machine.cpus))
    if host.nano_cpus and not _NANO // 100 <= host.nano_cpus <= count * _NANO:
        raise InvalidError(
            f"Range of CPUs is from 0.01 to {count}.00, as there are only {count} CPUs available"
        )
    if host.cpu_period and not _CPU_PERIOD_MIN <= host.cpu_period <= _CPU_PERIOD_MAX:
        raise InvalidError(
            "CPU cfs period can not be less than 1ms (i.e. 1000) or larger than 1s (i.e. 1000000)"
        )
    if 0 < host.cpu_quota < _CPU_PERIOD_MIN:
        raise InvalidError("CPU cfs quota can not be less than 1ms (i.e. 1000)")
    if 0 < host.cpu_shares < _CPU_SHARES_MIN:
        raise InvalidError("the minimum allowed cpu-shares is 2")
    for asked, there, option, what in (
        (host.cpus, machine.cpus, "cpus", "CPUs"),
        (host.memory_nodes, machine.memory_nodes, "mems", "memory nodes"),
    ):
        if not asked:
            continue
        try:
            wanted = numbers_of(asked)
        except InvalidError as error:
            raise InvalidError(
                f"Invalid value {asked} for cpuset {option}: {error.message}"
            ) from None
        if not wanted <= numbers_of(there):
            raise InvalidError(
                f"Requested {what} are not available - requested {asked}, available: {there}"
            )
