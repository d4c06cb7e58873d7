"""Finds where a file with the meaning of `docker stack` would have another for Compose. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any

from stack.report import Report
from stack.schema.dependencies import Services, apply_one_off_policies

_IGNORED = ("container_name", "links", "shm_size")


def note_differences(services: Services, report: Report) -> None:
    """Record the differences that merged services show; readers have recorded the others."""
    settings = (s.get(key, "") for s in services.values() for key in ("environment", "command"))
    mentioned = set(re.findall(r"[\w.-]+", " ".join(map(str, settings)))) - services.keys()
    for name, service in apply_one_off_policies(services).items():
        for difference in _list_differences(service):
            report.note_difference(difference, name)
        if service.get("hostname") in mentioned:
            report.note_difference("hostname does not resolve in other services", name)


def _list_differences(service: Mapping[str, Any]) -> Iterator[str]:
    if service.get("restart") == "no" and "restart_policy" not in service.get("deploy", {}):
        yield 'restart: "no" is ignored; set deploy.restart_policy.condition: none'
    if any("{{" in (value or "") for value in service.get("environment", {}).values()):
        yield "{{ in a variable starts a template"
    if service.get("network_mode", "none") != "none":
        yield "network_mode is ignored; for host, declare it as external under networks"
    yield from (f"{key} is ignored" for key in _IGNORED if key in service)
