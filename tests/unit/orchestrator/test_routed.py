"""Where the tasks of a routed service are placed in a cluster of mixed versions."""

from msgspec.structs import replace

from proto.levels import PROXY_LEVEL
from proto.objects import EngineDescription


def test_routed_tasks_go_to_old_nodes_only_if_no_other_takes_them(make_world):
    """The proxies cannot reach them there."""
    world = make_world(replicas=4, nodes=3)
    engine = EngineDescription(feature_level=PROXY_LEVEL)
    upgraded = world.nodes[1]
    world.nodes[1] = replace(upgraded, description=replace(upgraded.description, engine=engine))
    world.change(labels={"swarm.route": "a.test:80"})
    world.settle()
    assert [task.node_id for task in world.running()] == ["node1"] * 4

    world.drain(1)
    world.settle()
    assert {task.node_id for task in world.running()} == {"node0", "node2"}
