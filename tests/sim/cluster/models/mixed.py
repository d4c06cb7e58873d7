"""For contract tests: the machine's world, in which only some programs are models."""

from proto.world import World, enter_world
from tests.sim.cluster.programs import model_programs


def replace_programs(programs, models=()):
    """Return a context manager; without `programs` nothing is replaced."""
    own = model_programs(programs) | dict(models) if programs else {}
    by_function, world = {f.__wrapped__: model for f, model in own.items()}, World()
    world.resolve = lambda function: by_function.get(function, function)
    return enter_world(world)
