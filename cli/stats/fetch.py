"""Asks the daemon for the history of a node or service, and for its alerts. It blocks."""

from __future__ import annotations

from typing import Any

from cli.connection.transport import Engine, quoted
from cli.errors import DaemonError
from proto.monitoring.alertwire import ALERTS_PATH
from proto.monitoring.historypaths import NODES_PATH, SERVICES_PATH


def fetch_nodes(engine: Engine) -> Any:
    """Return what each node uses now."""
    return engine.get(NODES_PATH)


def fetch_history(
    engine: Engine, kind: str, reference: str, seconds: int, *, with_services: bool = False
) -> Any:
    """Return the history of a `node` or a `service`."""
    path = NODES_PATH if kind == "node" else SERVICES_PATH
    query = {"seconds": str(seconds), "services": "1" if with_services else None}
    return engine.get(f"{path}/{quoted(reference)}", query)


def fetch_alerts(engine: Engine, kind: str, name: str) -> tuple[list[Any], list[str]]:
    """Return the present and past alerts of an object, and a warning if they are unknown.

    Charts are of use without them, as on a manager without a quorum.
    """
    try:
        alerts = engine.get(ALERTS_PATH, {"all": "1"})
    except DaemonError as error:
        return [], [f"alerts are not marked: {error.reason}"]
    return [alert for alert in alerts if alert["Object"] == f"{kind}/{name}"], []
