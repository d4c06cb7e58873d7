"""Controllers leave watching, waiting and retrying to `manager/reconciler`."""

import ast

import pytest

from tests.support.packages import ROOT
from tests.tidy.syntax import find_parts

WAITS = {"sleep", "wait", "wait_for", "row_changed", "role_changed", "until_first"}

OWN_LOOPS = {
    "start controllers": ["runner:run_controller", "runner:until_any", "supervisor:_supervise"],
    "keep one connection": [
        "backups/backends/ssh:_watch_silence",
        "backups/orders:_ping",
        "replication/nodes:_send_changes",
        "replication/nodes:run",
    ],
    "accompany one job, and end with it": [
        "backups/drill:_refresh_labels",
        "backups/loop:_follow",
        "images/publisher:_keep_lease",
        "replication/migrations:_follow",
    ],
    "wait for one result, which a caller needs": [
        "backups/backends/outages:run",
        "backups/shipping:ship_now",
        "backups/work:_ask_node",
        "backups/work:_stop_tasks",
        "backups/work:_wait_for_helper",
        "databases/upgrades:_reach",
        "databases/upgrades:_wait",
        "git/repository:check_out",
        "images/peers:ask_leader",
        "images/publisher:replicate",
        "images/service:_obtain",
        "replication/checks:_find_error",
        "replication/migrations:copy",
        "images/arrivals:arriving_pieces",
        "images/cacheclient:ask",
    ],
}
"""The functions of `manager/controllers` that wait in a loop, by their reason."""

OWN_WATCHES = {
    "act on single events": [
        "manager/dispatcher/hosting/host:_follow_store",
        "manager/dispatcher/loop:run",
        "manager/orchestrator/loop:run",
        "manager/orchestrator/large/standby:run",
    ],
    "wait for one condition": [
        "manager/control/networks:wait_for_removals",
        "manager/controllers/runner:until_any",
        "node/node:_wait_for_agent",
    ],
}
"""The functions of `manager` and `node` that read a watch themselves, by their reason."""


def _name_call(node):
    return ast.unparse(node.func).rpartition(".")[2] if isinstance(node, ast.Call) else ""


def is_waiting_loop(node):
    """Tell whether a statement repeats a wait without a fixed count."""
    is_endless = isinstance(node, ast.For) and _name_call(node.iter) in {"count", "repeat", "cycle"}
    return (is_endless or isinstance(node, ast.While)) and any(
        isinstance(part, ast.Await) and _name_call(part.value) in WAITS for part in ast.walk(node)
    )


def is_watch(node):
    """Tell whether a statement enters a watch."""
    return isinstance(node, ast.AsyncWith) and any(
        _name_call(item.context_expr) == "watch" for item in node.items
    )


def find_functions(base, folders, matches):
    """Return the async functions that have a matching statement."""
    return {
        f"{path.relative_to(base).with_suffix('')}:{function.name}"
        for folder in folders
        for path in (base / folder).rglob("*.py")
        for function in find_parts(path.read_text(), ast.AsyncFunctionDef)
        if any(map(matches, ast.walk(function)))
    }


def test_no_controller_has_its_own_loop():
    """Use a `Reconciler` or a `WorkQueue`."""
    found = find_functions(ROOT / "manager/controllers", ["."], is_waiting_loop)
    assert found == set().union(*OWN_LOOPS.values())


def test_no_controller_reads_a_watch():
    """Pass it to `Reconciler.run`."""
    assert find_functions(ROOT, ["manager", "node"], is_watch) == set().union(*OWN_WATCHES.values())


@pytest.mark.parametrize(
    ("body", "is_found"),
    [
        ("while True: await asyncio.sleep(1)", True),
        ("for _ in itertools.count(): await changed.wait()", True),
        ("async with store.watch(Node) as watch: pass", True),
        ("while data := await stream.read(): pass", False),
        ("await loop.run(store.watch(Node))", False),
    ],
)
def test_hand_written_loops_are_found(tmp_path, body, is_found):
    """Reading a stream is not one."""
    (tmp_path / "a.py").write_text(f"async def keep():\n    {body}")
    found = find_functions(tmp_path, ["."], lambda node: is_waiting_loop(node) or is_watch(node))
    assert found == ({"a:keep"} if is_found else set())
