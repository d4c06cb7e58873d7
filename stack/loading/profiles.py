"""Selects the services of the active profiles. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from proto.text import did_you_mean, quoted
from stack.report import Report

_PROFILES = "COMPOSE_PROFILES"


def read_compose_profiles(variables: Mapping[str, str]) -> frozenset[str]:
    """Return the profiles in `COMPOSE_PROFILES`, which never counts as a missing variable."""
    text = variables[_PROFILES] if _PROFILES in set(variables) else ""
    return frozenset(map(str.strip, text.split(","))) - {""}


def split_by_profiles(
    services: dict[str, Any], profiles: frozenset[str]
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the active services, and those that only have other profiles."""
    active: dict[str, Any] = {}
    disabled: dict[str, Any] = {}
    for name, service in services.items():
        is_active = not service.get("profiles") or profiles & {"*", *service["profiles"]}
        (active if is_active else disabled)[name] = service
    return active, disabled


def check_profiles(
    services: Mapping[str, Any],
    profiles: frozenset[str],
    variables: Mapping[str, str],
    report: Report,
) -> None:
    """Say why services that the user may expect are left out; --prune would remove them."""
    known = {name for service in services.values() for name in service.get("profiles", ())}
    for name in sorted(profiles - known - {"*"}):
        report.warn(f"no service has the profile {quoted(name)}{did_you_mean(name, known)}")
    if known and not profiles and _PROFILES in set(variables):
        report.note_difference(f"{_PROFILES} is ignored: use --profile")
