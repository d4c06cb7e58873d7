"""The command `swarm stack replicate`."""

from __future__ import annotations

import sys
from collections.abc import Sequence

import msgspec

from cli.commands.backupjobs import JobFollower
from cli.commands.replication.operations import follow_operation, send_change
from cli.connection.transport import quoted
from cli.errors import CommandError
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from gotext.units import human_size
from proto.services.survival import SURVIVAL_PATH, Fate, describe_fate, list_remedies
from proto.volumes.replication.wire import (
    OPERATIONS_PATH,
    STACK_PLAN_PATH,
    VOLUMES_PATH,
    WireReplicatedVolume,
    WireStackPlan,
    WireStep,
)

STALL_SECONDS_MAX = 60.0
"""How long the command waits for a volume of which no copy is being made."""


def _replicate(console: Console, flags: Flags, arguments: list[str]) -> None:
    (stack,) = arguments
    query = [f"stack={quoted(stack)}", f"maxLoss={quoted(flags.text('max-loss'))}"]
    query += (f"size={quoted(size)}" for size in flags.many("size"))
    answer = console.engine.get(f"{STACK_PLAN_PATH}?{'&'.join(query)}")
    plan = msgspec.convert(answer, WireStackPlan)
    for step in plan.steps:
        console.line(_describe_step(step))
    for obstacle in plan.obstacles:
        console.warn(obstacle)
    if plan.steps or flags.is_on("dry-run"):
        console.line("Afterwards:" if plan.steps else "No volume would change.")
        _show_fates(console, plan.fates)
    if flags.is_on("dry-run"):
        return
    if plan.steps and not flags.is_on("yes"):
        console.write("Continue? [y/N] ")
        console.flush()
        if sys.stdin.readline().strip().lower() not in {"y", "yes"}:
            raise CommandError("stack replicate has been cancelled")
    for step in plan.steps:
        _take_step(console, step)
    for name in plan.volumes:
        _await_copy(console, name)
    fates = msgspec.convert(console.engine.get(SURVIVAL_PATH, {"stack": stack}), list[Fate])
    _show_fates(console, fates)
    # DNS is outside the cluster, and a floating address looks like a node's own.
    stops = [f.node for f in fates if any(reason.weakness != "name" for reason in f.reasons)]
    if stops:
        raise CommandError(f"stack {stack} does not survive the loss of {', '.join(stops)}")


def _describe_step(step: WireStep) -> str:
    options = ", ".join(f"{key}={value}" for key, value in step.options.items())
    if step.action == "follow":
        return f"Finish converting {step.volume} ({options})."
    if step.action == "update":
        return f"Change {step.volume} to {options}."
    used = "" if step.used_bytes is None else f", which has {human_size(step.used_bytes)},"
    return (
        f"Convert {step.volume}{used} to {options}. Two nodes reserve that size. "
        f"This stops {', '.join(step.services)} while the data is copied."
    )


def _show_fates(console: Console, fates: Sequence[Fate]) -> None:
    for fate in fates:
        console.line(f"If node {fate.node} dies, {describe_fate(fate)}.")
    for remedy in list_remedies(fates):
        console.line(f"Remedy: {remedy}.")


def _take_step(console: Console, step: WireStep) -> None:
    body = {"Name": step.volume, "From": step.node_id, "Options": step.options}
    if step.action == "update":
        send_change(console, "update", body)
    elif step.action == "convert":
        follow_operation(console, send_change(console, "convert", body))
    else:
        for operation in console.engine.get(OPERATIONS_PATH, {"id": step.id}):
            follow_operation(console, operation)


def _await_copy(console: Console, name: str) -> None:
    follower, told = JobFollower(console), ""
    deadline = console.monotonic + STALL_SECONDS_MAX
    while True:
        answer = follower.fetch(f"{VOLUMES_PATH}?name={quoted(name)}")
        found = msgspec.convert(answer, list[WireReplicatedVolume])
        standbys = {c.state: c.node for v in found for c in v.copies if c.role == "standby"}
        if "ready" in standbys:
            return
        if "copying" in standbys:
            deadline = console.monotonic + STALL_SECONDS_MAX
            if told != standbys["copying"]:
                console.line(f"{name}: sending a copy to {(told := standbys['copying'])}")
                console.flush()
        elif console.monotonic > deadline:
            problems = " ".join(problem for volume in found for problem in volume.problems)
            advice = problems or f"see swarm volume inspect {name}"
            raise CommandError(f"volume {name} has no copy on another node: {advice}")
        follower.wait()


REPLICATE = Spec(
    _replicate,
    (
        Flag("dry-run", "", "Only show the plan"),
        Flag("max-loss", "duration", "The writes that a fail-over may lose (default 30s)"),
        Flag("size", "list", "Give a volume another size than proposed (VOLUME=SIZE)", many=True),
        Flag("yes", "", "Do not prompt for confirmation", "y"),
    ),
    "[OPTIONS] STACK",
    least=1,
    most=1,
)
