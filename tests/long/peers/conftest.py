"""The fixture for tests that compare Swarm with Docker; see `docker_swarm/README.md`."""

import contextlib
from collections.abc import Callable, Iterator

import pytest

from tests.long.peers.docker_swarm.engines import DockerEngine, docker_engines
from tests.support import needs


@pytest.fixture(scope="module")
def make_docker() -> Iterator[Callable[..., list[DockerEngine]]]:
    """Start Docker engines that end with the module; takes the arguments of `docker_engines`."""
    needs.root()
    with contextlib.ExitStack() as stack:
        yield lambda *counts, **options: stack.enter_context(docker_engines(*counts, **options))
