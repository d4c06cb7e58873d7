"""Random deployments and faults that overlap, judged by the processes that start."""

import random

import pytest

from proto.objects import GlobalMode, NodeState, RestartCondition, RestartPolicy, UpdateConfig
from proto.services.dependencies import DEPENDS_ON
from tests.support.repetitions import choose_seeds
from tests.unit.serving.conftest import app, reserve

POLICY = RestartPolicy(condition=RestartCondition.ON_FAILURE, max_attempts=2)


@pytest.mark.repeated
@pytest.mark.parametrize("seed", choose_seeds(12, 60))
async def test_site_survives_broken_deployments(world, seed):
    """A version starts only after its own migration, and in the end a working one runs."""
    rng = random.Random(seed)
    order = rng.choice(["start-first", "stop-first"])
    common = {"labels": {DEPENDS_ON: "migrate=completed"}, "update": UpdateConfig(order=order)}
    common |= rng.choice([{"replicas": 1}, {"replicas": 3}, {"mode": GlobalMode()}])
    kinds = ["good", "missing", "large"] + ["crashes", "unhealthy"] * (order == "start-first")
    story = [common]

    async def deploy(number, kind, migration):
        story.append((number, kind, migration))
        resources = reserve(5 if kind == "large" else 1)
        web = app("web", f"{kind}-{number}", resources=resources, **common)
        await world.deploy(app("migrate", f"{migration}-{number}", restart=POLICY), web)

    await deploy(0, "good", "exits")
    for number in range(1, 9):
        world.rounds = rng.choice([1, 2, 3, 4, 12])
        action = rng.choice(["deploy", "deploy", "crash", "stop", "down", "node"])
        story.append((action, world.rounds))
        if action == "deploy":
            await deploy(number, rng.choice(kinds), rng.choice(["exits", "exits", "crashes"]))
        elif action == "node":
            await world.change_node("w2", rng.choice([NodeState.DOWN, NodeState.READY]))
            await world.settle()
        else:
            await world.lose_tasks(action)
    world.rounds = 8
    await world.change_node("w2", NodeState.READY)
    for _ in range(4):
        await world.settle()
        world.now += 700

    for position, event in enumerate(world.events):
        if event.startswith("start web"):
            run = f"start migrate exits-{event.rpartition('-')[2]}"
            assert run in world.events[:position], story
            assert world.events.count(run) == 1, story
    assert world.list_running("web"), f"{story[1:]} {order} {world.events}"
