"""Allocates the numbers by which the HTTPS proxies reach the routed ports of a node's tasks.

Numbers are given in turn, so that a proxy with an outdated list finds a number unused, and not
another service's task behind it. Pure.
"""

from __future__ import annotations

import itertools
import zlib
from collections.abc import Iterable

import msgspec

from manager.store import Transaction
from proto.ids import NodeID, TaskID
from proto.objects import ProxyTargets

NUMBER_MIN, NUMBER_MAX = 1_024, 65_535
TARGETS_MAX = 10_000
"""How many routed ports the tasks of one node may have together."""


def target_key(task_id: TaskID, port: int) -> str:
    """Return the key of a task's port in `ProxyTargets.numbers`."""
    return f"{task_id}:{port}"


def allocate_targets(tx: Transaction, node_id: NodeID, keys: Iterable[str]) -> None:
    """Give exactly these targets of a node a number; those that have one keep it."""
    row = tx.table(ProxyTargets).get(node_id)
    if node_id not in tx.nodes:
        if row is not None:
            tx.delete(ProxyTargets, node_id)
        return
    # Another node may have had this one's address, so each begins elsewhere.
    first = NUMBER_MIN + zlib.crc32(node_id.encode()) % (NUMBER_MAX - NUMBER_MIN)
    old = row or ProxyTargets(id=node_id, last=first)
    wanted = sorted(keys)
    numbers = {key: old.numbers[key] for key in wanted if key in old.numbers}
    missing = [key for key in wanted if key not in numbers][: TARGETS_MAX - len(numbers)]
    taken = set(old.numbers.values())
    turn = itertools.chain(range(old.last + 1, NUMBER_MAX + 1), range(NUMBER_MIN, old.last + 1))
    new = dict(zip(missing, (number for number in turn if number not in taken), strict=False))
    last = new[missing[-1]] if missing else old.last
    changed = msgspec.structs.replace(old, numbers=numbers | new, last=last)
    if row is None:
        tx.create(changed)
    elif changed != row:
        tx.update(changed)
