"""The rule about a run of `swarm node reboot`. It is loaded only after one has failed."""

from __future__ import annotations

from collections.abc import Iterator

from manager.alerts.conditions import Condition
from manager.alerts.situation import Situation
from manager.reboots.state import name_node
from proto.objects.reboots import RebootRun


def describe_failed_run(situation: Situation, run: RebootRun) -> Iterator[Condition]:
    """Yield the failure that has ended a run."""
    name = name_node(situation.view, run.turns[0].node_id)
    yield Condition(
        rule="reboot-failed",
        identity="cluster",
        subject=f"node/{name}",
        summary=f"The reboot has stopped at node {name}: {run.message}",
        affects="No further node is rebooted.",
        advice="Fix this and run swarm node reboot again, or dismiss it with --cancel.",
    )
