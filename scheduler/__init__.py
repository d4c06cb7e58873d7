"""The scheduler: pure functions that decide which node each waiting task is placed on."""

from scheduler.balancing import Move, binding_of, moved, next_move, volumes_on_nodes
from scheduler.constraints import Constraint, parse_constraint
from scheduler.eviction import (
    RESIDENTS_MAX,
    Eviction,
    EvictionSearch,
    Resident,
    Residents,
    find_evictions,
)
from scheduler.explaining import NodeAnswer, explain, obstacle_on
from scheduler.filters import TaskGroup, group_of
from scheduler.fleet import Fleet
from scheduler.place import (
    Decision,
    NodeChoice,
    Refusal,
    confirm,
    eligible,
    groups_of,
    has_eligible,
    meets_constraints,
    place,
    suits,
)
from scheduler.replacement import (
    Difference,
    difference_of,
    differs_in_contents,
    must_be_replaced,
)
from scheduler.stock import GPU, with_gpus
from scheduler.usage import HostPort, Needs, NodeUsage, Usage, needs_of

__all__ = [
    "GPU",
    "RESIDENTS_MAX",
    "Constraint",
    "Decision",
    "Difference",
    "Eviction",
    "EvictionSearch",
    "Fleet",
    "HostPort",
    "Move",
    "Needs",
    "NodeAnswer",
    "NodeChoice",
    "NodeUsage",
    "Refusal",
    "Resident",
    "Residents",
    "TaskGroup",
    "Usage",
    "binding_of",
    "confirm",
    "difference_of",
    "differs_in_contents",
    "eligible",
    "explain",
    "find_evictions",
    "group_of",
    "groups_of",
    "has_eligible",
    "meets_constraints",
    "moved",
    "must_be_replaced",
    "needs_of",
    "next_move",
    "obstacle_on",
    "parse_constraint",
    "place",
    "suits",
    "volumes_on_nodes",
    "with_gpus",
]
