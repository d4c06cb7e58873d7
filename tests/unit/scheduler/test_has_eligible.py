"""Whether any node fits a spec."""

from proto.objects import Node, NodeState, NodeStatus, TaskSpec
from scheduler.place import has_eligible


def test_the_search_ends_at_the_first_node_that_fits():
    """A drain asks for each service, and must not stall a leader of thousands of nodes."""
    states = (NodeState.DOWN, NodeState.READY, NodeState.READY)
    nodes = [Node(id=f"n{n}", status=NodeStatus(state=state)) for n, state in enumerate(states)]
    rest = iter(nodes)
    assert has_eligible(TaskSpec(), rest)
    assert list(rest) == nodes[2:]
    assert not has_eligible(TaskSpec(), nodes[:1])
