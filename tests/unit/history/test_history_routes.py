"""What the history's routes add to the daemon and to its API."""

from engine.observability.history import table
from engine.routes.openapi_document import openapi_document
from engine.server.app import ROUTES
from tests.unit.node.test_memory import WORKER, output_of


def test_an_idle_daemon_loads_no_queries():
    """It has only the recorder and the table of routes."""
    loaded = set(output_of(f"import node.managers.manager{WORKER}"))
    late = {
        "worker.history.queries",
        "worker.history.salvage",
        "engine.observability.history.handlers",
    }
    assert ("worker.history.recorder" in loaded, late & loaded) == (True, set())


def test_its_schemas_replace_no_others():
    """The document drops the prefix `Wire`, so `Usage` would hide the schema of `WireUsage`."""
    others, complete = (
        openapi_document(routes, "1")["components"]["schemas"]
        for routes in ([route for route in ROUTES if route not in table.ROUTES], ROUTES)
    )
    assert {name: complete[name] for name in others} == others
