"""Work for one object does not grow with the others."""

import json
from collections import Counter

import pytest

from manager.controllers.rollouts import loop
from manager.orchestrator.simulation import Simulation

from .cluster import open_cluster
from .play import Player

RESERVING = {"deploy": {"resources": {"reservations": {"memory": "10M"}}}}
SHARING = {"volumes": ["/srv:/srv:ro"]}
WAITING = {"deploy": {"labels": {"swarm.depends.on": "old_web"}}}


def deploy(cluster, stack, /, *flags, **service):
    """Deploy a project with one service."""
    (folder := cluster.root / stack).mkdir(exist_ok=True)
    file = {"services": {"web": {"image": "web:1"} | service}}
    (folder / "compose.yaml").write_text(json.dumps(file))
    words = ["up --resolve-image never -p", stack, "-c", f"{folder}/compose.yaml", *flags]
    return cluster.run("n1", " ".join(words))


@pytest.fixture
def cluster():
    """Three managers, with a stack that has a task on each."""
    with open_cluster(7) as cluster:
        Player(cluster).perform("cluster 3 0")
        done = deploy(cluster, "old", deploy={"replicas": 3}, **SHARING)
        assert done.code == 0, done
        yield cluster


def test_open_rollout_does_not_hurry_the_probation_of_others(cluster, monkeypatch):
    """They are still judged every two seconds."""
    judged, judge = Counter(), loop._judge

    def count(context, row):
        judged[row.stack] += 1
        return judge(context, row)

    monkeypatch.setattr(loop, "_judge", count)
    assert deploy(cluster, "new").code == 0
    assert judged["new"] >= 15
    assert 2 <= judged["old"] <= judged["new"] / 4


@pytest.mark.parametrize("service", [{}, RESERVING, SHARING, WAITING])
def test_plan_simulates_other_stacks_only_if_they_can_matter(cluster, monkeypatch, service):
    """They can take the room that a task needs, hold its data, or be awaited."""
    passed, run = set(), Simulation._pass

    def note(simulation, service_id):
        passed.add(simulation.view.services.get(service_id).spec.name)
        run(simulation, service_id)

    monkeypatch.setattr(Simulation, "_pass", note)
    done = deploy(cluster, "new", "--dry-run", **service)
    assert done.code == 2, done
    assert passed == ({"new_web", "old_web"} if service else {"new_web"})
