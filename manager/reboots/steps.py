"""Gives the next step of a run, the reason to wait, or its failure. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import NamedTuple, assert_never

from msgspec.structs import replace

from manager.reboots import addresses, tasks, volumes
from manager.reboots.plan import QUORUM_MANAGERS_MIN
from manager.reboots.state import name_node
from manager.replication.observations import REPORT_SECONDS_MAX, Observations
from manager.store import View
from proto.ids import NodeID
from proto.objects import Node, NodeState
from proto.objects.reboots import RebootOutcome, RebootRun, RebootStep
from proto.system.storedtimes import has_elapsed

STEP_SECONDS_MAX = {
    RebootStep.CHECK: 1800.0,
    RebootStep.LEAVE: 1800.0,
    RebootStep.REBOOT: 600.0,
    RebootStep.RETURN: 600.0,
}
"""How long each step may take. That of a boot is also how long a planned absence is no alert."""
LEADER_SECONDS_MIN = 60.0
"""How long a new leader lets nodes report before it finds a step overdue."""


class Facts(NamedTuple):
    """What the leader knows beyond the store; `now` is in seconds since the epoch."""

    now: float
    leader: NodeID
    leading_seconds: float
    voters: frozenset[NodeID]
    reachable: frozenset[NodeID]
    seen: Observations | None


def must_hand_over(run: RebootRun, facts: Facts) -> bool:
    """Tell whether the leader is about to reboot, and another manager can lead meanwhile."""
    turn = run.turns[0]
    is_next = run.is_running and turn.node_id == facts.leader and turn.step is RebootStep.LEAVE
    return is_next and len(facts.voters) >= QUORUM_MANAGERS_MIN


def advance_run(view: View, run: RebootRun, facts: Facts) -> RebootRun:
    """Return a run with its next step, or with what the present one waits for."""
    turn = run.turns[0]
    if (node := view.nodes.get(turn.node_id)) is None:
        return _fail(run, "it was removed")
    boot = node.description.boot
    if turn.step is not RebootStep.RETURN and boot is not None and boot.id != turn.boot_id:
        return _begin(run, RebootStep.RETURN, facts)  # Whoever has rebooted it.
    if failure := _find_failure(view, run, node):
        return _fail(run, failure)
    is_unlisted = turn.step is RebootStep.LEAVE and not run.withdrawn_at
    if is_unlisted and addresses.find_listing(view, node, run.names) is None:
        run = replace(run, withdrawn_at=facts.now)
    if not (wait := next(_list_waits(view, run, node, facts), "")):
        return _complete_step(view, run, node, facts)
    seconds = STEP_SECONDS_MAX[turn.step] + run.cache_seconds * (turn.step is RebootStep.LEAVE)
    if has_elapsed(run.since, seconds, facts.now) and facts.leading_seconds > LEADER_SECONDS_MIN:
        return _fail(run, f"after {seconds // 60:.0f} minutes, {wait}")
    return replace(run, message=wait)


def _fail(run: RebootRun, reason: str) -> RebootRun:
    return replace(run, outcome=RebootOutcome.FAILED, message=reason)


def _begin(run: RebootRun, step: RebootStep, facts: Facts) -> RebootRun:
    turns = (replace(run.turns[0], step=step), *run.turns[1:])
    return replace(run, turns=turns, since=facts.now, message="")


def _get_error(node: Node) -> str:
    return node.description.boot.error if node.description.boot else ""


def _find_failure(view: View, run: RebootRun, node: Node) -> str:
    if (step := run.turns[0].step) is RebootStep.REBOOT:
        return _get_error(node)  # The request cannot be taken back any more.
    if lost := sorted(n.name for n in view.nodes if n.is_lost and n.id not in run.absent):
        return f"node {lost[0]} is down"
    return volumes.find_failed_move(view, node, run.since) if step is RebootStep.LEAVE else ""


def _list_waits(view: View, run: RebootRun, node: Node, facts: Facts) -> Iterator[str]:
    match step := run.turns[0].step:
        case RebootStep.CHECK:
            return _list_hindrances(view, run, node, facts)
        case RebootStep.LEAVE:
            return chain(
                volumes.list_unmoved(view, node),
                _list_hindrances(view, run, node, facts),
                tasks.list_unmoved(view, node, run.accepted),
                _list_visitors(view, run, node, facts),
                ["it is handing over the leadership"] * must_hand_over(run, facts),
                ["the leader is new"] * (facts.leading_seconds < REPORT_SECONDS_MAX),
                ["it still reports its last failure"] * bool(_get_error(node)),
            )
        case RebootStep.REBOOT:
            is_locking = node.id in facts.voters and view.require_cluster().unlock_key
            return iter(["it is not back" + ", or needs swarm unlock" * bool(is_locking)])
        case RebootStep.RETURN:
            return _list_lacks(view, run, node, facts)
        case _:
            assert_never(step)


def _list_hindrances(view: View, run: RebootRun, node: Node, facts: Facts) -> Iterator[str]:
    """Yield why the others cannot do without a node now."""
    for other in view.nodes:
        if other.status.state is not NodeState.READY and other.id not in run.absent:
            yield f"node {other.name} is not ready"
    left = len(facts.voters & facts.reachable - {node.id})
    can_last = len(facts.voters) >= QUORUM_MANAGERS_MIN
    if node.id in facts.voters and can_last and 2 * left <= len(facts.voters):
        silent = sorted(name_node(view, key) for key in facts.voters - facts.reachable)
        yield f"the quorum needs it while the leader cannot reach {', '.join(silent)}"
    yield from tasks.list_updates(view, node)
    yield from volumes.list_operations(view, node, facts.now)
    yield from volumes.list_unconfirmed(view, node, facts.seen)


def _list_visitors(view: View, run: RebootRun, node: Node, facts: Facts) -> Iterator[str]:
    if (row := addresses.find_listing(view, node, run.names)) is not None:
        yield f"the name {row.name} has its address" + f": {row.error}" * bool(row.error)
    elif not has_elapsed(run.withdrawn_at, run.cache_seconds, facts.now):
        yield f"DNS caches may have its address for {run.cache_seconds:.0f} s"


def _list_lacks(view: View, run: RebootRun, node: Node, facts: Facts) -> Iterator[str]:
    """Yield what a node that has booted did before, and does not do yet."""
    if node.status.state is not NodeState.READY:
        yield "it is not ready"
    if node.id in facts.voters - facts.reachable:
        yield "the leader cannot reach its manager"
    if run.had_proxy and not addresses.has_proxy(view, node):
        yield "its proxy is not running"
    yield from tasks.list_missing(view, run.replicas)
    yield from volumes.list_unconfirmed(view, node, facts.seen)
    if run.had_proxy and (row := addresses.find_lacking(view, node, run.names)) is not None:
        yield f"the name {row.name} lacks its address" + f": {row.error}" * bool(row.error)


def _complete_step(view: View, run: RebootRun, node: Node, facts: Facts) -> RebootRun:
    step = run.turns[0].step
    if step is RebootStep.CHECK:
        return replace(
            _begin(run, RebootStep.LEAVE, facts),
            replicas=tasks.count_replicas(view, node),
            had_proxy=addresses.has_proxy(view, node),
            cache_seconds=addresses.compute_cache_seconds(view, node, run.names),
        )
    if step is RebootStep.LEAVE:
        return _begin(run, RebootStep.REBOOT, facts)
    assert step is RebootStep.RETURN
    outcome = RebootOutcome.CANCELLED if run.is_cancelled else RebootOutcome.RUNNING
    return RebootRun(
        started_at=run.started_at,
        turns=run.turns[1:],
        done=(*run.done, node.id),
        accepted=run.accepted,
        absent=run.absent,
        names=run.names,
        outcome=outcome if run.turns[1:] else RebootOutcome.COMPLETED,
        since=facts.now,
    )
