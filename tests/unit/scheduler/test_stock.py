"""User-defined resources: a node's counts and names, and what tasks get of them."""

import msgspec

from proto.containers.hostaccess import GPUS
from proto.ids import NodeID
from proto.objects import (
    ContainerSpec,
    GenericResource,
    ResourceRequirements,
    Resources,
    Task,
    TaskSpec,
)
from scheduler import (
    Fleet,
    Needs,
    NodeChoice,
    Refusal,
    Usage,
    confirm,
    explain,
    place,
    with_gpus,
)
from scheduler.stock import Stock

from .test_place import group, node, running

TWO = GenericResource(kind="gpu", value="2")
ONE = GenericResource(kind="gpu", value="1")


def named(*names, kind="gpu"):
    """Return resources with names."""
    return tuple(GenericResource(kind=kind, value=name, is_named=True) for name in names)


def with_stock(name, *resources):
    """Make a node that has some resources."""
    one = node(name)
    own = msgspec.structs.replace(one.description.resources, generic=resources)
    description = msgspec.structs.replace(one.description, resources=own)
    return msgspec.structs.replace(one, description=description)


def wanting(*resources):
    """Return a spec that reserves resources."""
    reserved = Resources(generic=resources)
    return TaskSpec(resources=ResourceRequirements(reservations=reserved))


def holding(name, node_id, *resources) -> Task:
    """Make a task that runs with some resources of its node."""
    return msgspec.structs.replace(running(name, node_id), generic=resources)


def of(*tasks):
    """Count tasks."""
    return Usage(tasks, lambda _task: Needs(Resources(generic=(ONE,))))


def test_tasks_get_different_names_until_none_is_left():
    """Three names for four tasks, one of which is taken."""
    nodes = [with_stock("a", *named("x", "y", "z")), node("b")]

    decisions = place(group(3, wanting(ONE)), Fleet(nodes), of(holding("t", "a", *named("y"))))

    assert decisions == [
        NodeChoice("t0", NodeID("a"), named("x")),
        NodeChoice("t1", NodeID("a"), named("z")),
        Refusal("t2", "no suitable node (insufficient resources on 2 nodes)"),
    ]


def test_counts_are_subtracted():
    """Five of a kind serve two tasks that want two."""
    nodes = [with_stock("a", GenericResource(kind="gpu", value="5"))]

    first, second, third = place(group(3, wanting(TWO)), Fleet(nodes), of())

    assert first.generic == second.generic == (TWO,)
    assert isinstance(third, Refusal)


def test_a_task_may_choose_a_name_and_get_any_others():
    """As docker-py can ask for it: the chosen one is not given as one of the others."""
    stock = Stock(named("x", "y", "z"), {})
    assert stock.missing((TWO, *named("x"))) is None
    assert stock.take((TWO, *named("x"))) == named("x", "y", "z")
    assert stock.missing((ONE,)) == ONE
    assert Stock(named("x"), {}).missing(named("y")) == named("y")[0]


def test_what_an_ended_task_had_is_free_again():
    """Also after a new leader has counted everything anew."""
    old = holding("t", "a", *named("x"))
    usage = of(old)
    fleet = Fleet([with_stock("a", *named("x"))])
    assert isinstance(place(group(1, wanting(ONE)), fleet, usage)[0], Refusal)
    usage.apply(old, None)
    assert place(group(1, wanting(ONE)), fleet, usage)[0].generic == named("x")
    usage.check([])


def test_a_node_whose_names_became_a_count_keeps_what_is_in_use():
    """And the other way round; a name that is gone holds nothing."""
    assert Stock((TWO,), {("gpu", "x"): 1}).left("gpu") == 1
    assert Stock(named("x", "y"), {("gpu", ""): 1}).left("gpu") == 1
    assert Stock(named("x", "y"), {("gpu", "old"): 1}).left("gpu") == 2


def test_a_global_service_gets_them_too():
    """Its tasks have their node already."""
    one = with_stock("a", *named("x"))
    decisions = confirm(group(1, wanting(ONE)), [one.id], {one.id: one}, of())
    assert decisions == [NodeChoice("t0", one.id, named("x"))]


def test_explain_says_how_many_are_left():
    """With the kind, or the name that is taken."""
    nodes = [with_stock("a", *named("x"))]
    (answer,) = explain(group(0, wanting(TWO)), nodes, of())
    assert answer.obstacle == "it has 1 gpu available, and 2 are requested"
    (answer,) = explain(group(0, wanting(*named("q"))), nodes, of())
    assert answer.obstacle == "its gpu q is in use or does not exist"


def with_label(text):
    """Return a spec whose container has the label for GPUs."""
    return with_gpus(TaskSpec(container=ContainerSpec(labels={GPUS: text})))


def test_gpus_are_resources_of_a_node():
    """A number of them, certain ones, or all of a node, of which none may be taken then."""
    nodes = [with_stock("a", *named("/dev/nvidia0", "/dev/nvidia1")), node("b")]
    fleet = Fleet(nodes)
    taken = of(holding("t", "a", *named("/dev/nvidia0")))
    (one,) = place(group(1, with_label("1")), fleet, taken)
    assert one == NodeChoice("t0", NodeID("a"), named("/dev/nvidia1"))
    (one,) = place(group(1, with_label("device=1")), fleet, taken)
    assert one == NodeChoice("t0", NodeID("a"), named("/dev/nvidia1"))
    refused = Refusal("t0", "no suitable node (insufficient resources on 2 nodes)")
    assert place(group(1, with_label("all")), fleet, taken) == [refused]
    assert place(group(1, with_label("device=0")), fleet, taken) == [refused]
    assert with_label("a label from before").resources == TaskSpec().resources
    (one,) = place(group(1, with_label("all")), fleet, of())
    assert one == NodeChoice("t0", NodeID("a"), named("/dev/nvidia0", "/dev/nvidia1"))
