"""The daemon's memory: what it returns to the kernel, and which modules it loads."""

import importlib
import subprocess
import sys
import tomllib

import grimp
import pytest

from node.process.memory import outlive_containers
from proto.version import swarm_version
from tests.support.packages import PACKAGES, ROOT

# Frees 40 MB in the middle of the heap, where the allocator does not return it by itself.
TRIM = r"""
import re
from pathlib import Path
from node.process.memory import give_back

def kib(field):
    return int(re.search(field + r":\s+(\d+)", Path("/proc/self/status").read_text())[1])

blocks = [b"x" * 40_000 for _ in range(1_000)]
del blocks[:-1]
anon, file = kib("RssAnon"), kib("RssFile")
give_back()
print(anon - kib("RssAnon"), file - kib("RssFile"))
"""

# Imports what a worker imports, and calls what would import more.
WORKER = """
import sys, node.main, node.monitoring.metrics, nodeport.connections
import engine.internode.joinclient, proto.version
proto.version.swarm_version()
print(*sys.modules)
"""


def output_of(program):
    """Run a program in a new interpreter, and return the words that it prints."""
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True, timeout=60
    )
    return done.stdout.split()


def test_give_back_returns_freed_memory_and_keeps_libraries_mapped():
    """Unmapping shared pages would lower the RSS and save nothing."""
    anon_kib, file_kib = map(int, output_of(TRIM))
    assert anon_kib > 20_000
    assert file_kib <= 0


def test_a_worker_loads_nothing_that_only_a_manager_runs():
    """The API's routes are the same on all nodes, but need only types and checks of `manager`."""
    unwanted = {
        *("node.managers.manager", "node.managers.membership", "nodeport.server", "scheduler"),
        *("raft.node", "raft.core.node", "raft.core.messages"),
        *("manager.orchestrator", "manager.dispatcher.loop", "manager.logbroker", "manager.doctor"),
        *(
            "manager.control.control",
            "manager.control.specs.validation",
            "manager.authority.external",
        ),
        *("manager.store.store", "manager.store.transaction", "manager.store.codec"),
    }
    assert unwanted & set(output_of(WORKER)) == set()


def test_libraries_for_rare_features_are_loaded_on_first_use():
    """Not even a manager loads them when it starts."""
    loaded = set(output_of(f"import node.managers.manager{WORKER}"))
    assert {"cronsim", "h11", "zoneinfo", "re2", "yaml", "importlib.metadata"} & loaded == set()


def test_an_idle_daemon_does_not_load_stack():
    """The layers allow `engine` to import it, so the import has to be in the function using it."""
    assert "stack" not in output_of(f"import node.managers.manager{WORKER}")


def test_an_idle_daemon_loads_nothing_that_follows_git():
    """Only the table of its routes."""
    unwanted = {
        "manager.git",
        "manager.controllers.git",
        "engine.git.sources",
        "node.workloads.webhooks",
    }
    assert unwanted & set(output_of(f"import node.managers.manager{WORKER}")) == set()


def test_an_idle_daemon_loads_nothing_that_replicates_volumes():
    """Only the table of its routes, and what the orchestrator asks about them."""
    unwanted = {"manager.replication", "manager.controllers.replication", "worker.replication"}
    unwanted |= {
        "manager.control.services.replicated_volumes",
        "engine.volumes.replication.volumes",
        "node.workloads.replication",
    }
    assert unwanted & set(output_of(f"import node.managers.manager{WORKER}")) == set()


def test_an_idle_daemon_loads_nothing_for_standalone_containers_plugins_or_templates():
    """Nor what only `swarm doctor` and users with limited rights need."""
    unwanted = {"worker.standalone.runs", "worker.volume.plugin_connection"}
    unwanted |= {"gotext.syntax", "manager.doctor.networks", "manager.access.allowlist"}
    assert unwanted & set(output_of(f"import node.managers.manager{WORKER}")) == set()


def test_code_that_runs_in_the_mount_namespace_of_a_container_has_no_lazy_import():
    """Python would look for the module among the container's files."""
    graph = grimp.build_graph(*PACKAGES, cache_dir=None)
    sources = {name: ROOT / f"{name.replace('.', '/')}.py" for name in graph.modules}
    texts = {name: path.read_text() for name, path in sources.items() if path.exists()}
    entering = {name for name, text in texts.items() if "enter_mounts(" in text}
    assert "worker.runtime.remounting" in entering
    reached = entering.union(*map(graph.find_upstream_modules, entering))
    assert [name for name in sorted(reached) if "\nlazy " in texts.get(name, "")] == []


def test_stack_loads_without_the_client():
    """The daemon can convert a compose file without loading `cli` or `lab`."""
    loaded = output_of(
        "import sys, stack.loading.manifest, stack.conversion.requests; print(*sys.modules)"
    )
    assert {name.partition(".")[0] for name in loaded} & {*PACKAGES} == {"stack", "gotext", "proto"}


@pytest.mark.parametrize("name", ["manager.control", "manager.store", "raft.core"])
def test_lazy_exports_resolve(name):
    """The type checker sees other imports than the interpreter, so it cannot check this."""
    package = importlib.import_module(name)
    assert [export for export in package.__all__ if not hasattr(package, export)] == []
    with pytest.raises(AttributeError, match=f"module '{name}' has no attribute 'Missing'"):
        _ = package.Missing


def test_the_version_is_that_of_the_project():
    """It is a constant, so that the daemon does not load `importlib.metadata`."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert swarm_version() == project["version"]


@pytest.mark.parametrize(("before", "after"), [(0, -500), (-900, -900), (100, 100)])
def test_the_daemon_outlives_containers_unless_somebody_has_decided(tmp_path, before, after):
    """Only the score that every program begins with is lowered."""
    file = tmp_path / "oom_score_adj"
    file.write_text(f"{before}\n")
    assert (after < 0, after) == (outlive_containers(file), int(file.read_text()))
