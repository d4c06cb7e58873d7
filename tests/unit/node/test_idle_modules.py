"""An idle daemon loads only the modules that `idle_modules.txt` lists.

A feature that is off must cost no memory, so import it where it is used. If every cluster needs a
new module, run this test with SWARM_REWRITE=1.
"""

import os
from pathlib import Path

from tests.unit.node.test_memory import PACKAGES, WORKER, output_of

LIST = Path(__file__).with_name("idle_modules.txt")
# A manager also starts the controllers that need no more than a cluster.
MANAGER = f"""
import node.managers.manager, nodeport.server, nodeport.raft.transport
from manager.controllers.table import CONTROLLERS
from proto.objects import Cluster
for controller in CONTROLLERS:
    if Cluster in controller.kinds and controller.is_needed is None:
        controller.load()
{WORKER}
"""


def list_loaded(program):
    """Return the modules of this repository that a program loads."""
    return {name for name in output_of(program) if name.partition(".")[0] in PACKAGES}


def test_idle_daemons_load_only_the_listed_modules():
    """Those of managers alone are marked."""
    worker = list_loaded(WORKER)
    lines = worker | {f"{name} (manager)" for name in list_loaded(MANAGER) - worker}
    if os.environ.get("SWARM_REWRITE"):
        LIST.write_text("".join(f"{line}\n" for line in sorted(lines)))
    assert lines == set(LIST.read_text().splitlines())
