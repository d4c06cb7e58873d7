"""Keeps `Cluster.reboot`, and the mark that follows from it on one node. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from manager.store import Transaction, View
from proto.errors import PreconditionError
from proto.ids import NodeID
from proto.objects.reboots import RebootOutcome, RebootRun, RebootStep


def get_run(view: View) -> RebootRun | None:
    """Return the last run; None if there has been none."""
    return None if view.cluster is None else view.cluster.reboot


def name_node(view: View, node_id: NodeID) -> str:
    """Return a node's name, or the ID of a removed one."""
    node = view.nodes.get(node_id)
    return (node and node.name) or node_id


def store_run(tx: Transaction, run: RebootRun) -> None:
    """Store a run. Only the node whose turn is past its check has a mark afterwards."""
    former = get_run(tx)
    turn = run.turns[0] if run.is_running and run.turns else None
    for node_id in sorted({t.node_id for r in (former, run) if r for t in r.turns[:1]}):
        is_marked = turn and turn.node_id == node_id and turn.step is not RebootStep.CHECK
        mark = turn if is_marked else None
        if (node := tx.nodes.get(node_id)) is not None and node.reboot != mark:
            tx.update(replace(node, reboot=mark))
    tx.update(replace(tx.require_cluster(), reboot=run))


def cancel_run(tx: Transaction) -> None:
    """End the run, or dismiss its failure. A node that is away gets its turn ended first.

    Raises:
        PreconditionError: there is nothing to cancel.
    """
    run = get_run(tx)
    if run is None or run.outcome is RebootOutcome.COMPLETED:
        raise PreconditionError("no reboot is under way")
    is_away = any(turn.step in {RebootStep.REBOOT, RebootStep.RETURN} for turn in run.turns[:1])
    if run.is_running and is_away and not run.is_cancelled:
        store_run(tx, replace(run, is_cancelled=True))
    else:
        drop_run(tx)


def drop_run(tx: Transaction) -> None:
    """End the run at once, as a restored cluster does with that of its original."""
    if (run := get_run(tx)) is not None and run.outcome is not RebootOutcome.COMPLETED:
        store_run(tx, replace(run, outcome=RebootOutcome.CANCELLED, message=""))
