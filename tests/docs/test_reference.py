"""The examples of the reference work as they are shown, one page after another in one lab."""

from functools import partial

import pytest

from lab.lab import Lab, known_names
from tests.docs.pages import Step, follow, shell_in, steps_of, wrap_in_nsenter
from tests.support import needs
from tests.support.labnames import own_name, remove_leftovers

pytestmark = pytest.mark.long

PAGES = (
    pytest.param("services", marks=pytest.mark.capability("the user guide")),
    *("compose", "stacks", "networking", "secrets", "volumes", "images", "placement"),
    *("build", "containers", "cli", "monitoring", "audit", "troubleshooting"),
    *("access", "sign-in", "web", "signing", "registry", "proxy"),
    *("traefik", "alerts", "disk-space", "backups", "backup-drills", "replicated-volumes"),
)


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    """The name of a lab like the one that `docs/index.md` tells the reader to start."""
    needs.root()
    remove_leftovers()
    name = own_name("guide")
    up = Step(None, "swarm lab up --managers 1 --workers 1", [])
    try:
        follow([up], shell_in(tmp_path_factory.mktemp("lab")), name)
        yield name
    finally:
        if name in known_names():
            Lab(name).down()


@pytest.mark.integration
@pytest.mark.parametrize("page", PAGES)
def test_examples_work(page, lab, tmp_path):
    """Each page removes its services, so that a reader can go on with any other."""
    run = shell_in(tmp_path)
    steps = list(steps_of(f"{page}.md"))
    assert steps
    wrap = partial(wrap_in_nsenter, lab, tmp_path)
    try:
        follow(steps, run, lab, wrap)
    finally:
        left = run(wrap("m1", "swarm service ls --format '{{.Name}}'")).stdout.split()
        if left:
            run(wrap("m1", f"swarm service rm {' '.join(left)}"))
    assert left == []
