"""Decides which of Compose's services run once for each deployment. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from proto.routing.routes import route_labels
from proto.services.choices import SCHEDULE
from stack.schema.dependencies import Services


def _list_awaited(services: Services, condition: str) -> set[str]:
    wanted = (
        pair for service in services.values() for pair in service.get("depends_on", {}).items()
    )
    return {name for name, word in wanted if word == condition}


def _says_no(service: Mapping[str, Any]) -> bool:
    policy = service.get("deploy", {}).get("restart_policy", {})
    return service.get("restart") == "no" and "condition" not in policy


def list_servers(services: Services) -> set[str]:
    """Return the services with `restart: "no"` that are plainly meant to stay up."""
    healthy = _list_awaited(services, "service_healthy")
    return {
        name
        for name, service in services.items()
        if _says_no(service)
        if name in healthy
        or "ports" in service
        or route_labels(service.get("deploy", {}).get("labels", {}))
    } - _list_awaited(services, "service_completed_successfully")


def list_one_offs(services: Services) -> set[str]:
    """Return the services that each deployment runs, unless they are still running."""
    names = _list_awaited(services, "service_completed_successfully")
    names.update(name for name, service in services.items() if _says_no(service))
    return {
        name
        for name in names - list_servers(services)
        if SCHEDULE not in services[name].get("deploy", {}).get("labels", {})
    }
