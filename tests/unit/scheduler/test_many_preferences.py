"""A stored service may have thousands of placement preferences."""

from dataclasses import dataclass

from scheduler.spread import grouped


@dataclass
class Node:
    """A node with room for any number of tasks."""

    name: str
    service_tasks: int = 0

    def rank(self):
        """Prefer the node with the fewest tasks."""
        return 0, self.service_tasks, self.name


def test_only_preferences_that_divide_the_nodes_add_a_level():
    """Tasks are still spread by the one that does."""
    zones = {"a": "east", "b": "east", "c": "west"}
    tree = grouped((Node(name), (*[""] * 5000, zone)) for name, zone in zones.items())

    def choose(node):
        node.service_tasks += 1
        return True

    assert sorted(tree.next(choose).name for _ in range(4)) == ["a", "b", "c", "c"]
