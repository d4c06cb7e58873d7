"""Reads a service's `security_opt`, of which only `no-new-privileges` applies in a cluster. Pure.

Source: Docker's reference of `docker run --security-opt`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

_NO_NEW_PRIVILEGES = {
    "no-new-privileges": True,
    **{f"no-new-privileges{sign}true": True for sign in ":="},
    **{f"no-new-privileges{sign}false": False for sign in ":="},
}


def has_no_new_privileges(service: Mapping[str, Any]) -> bool:
    """Tell whether a service sets `no-new-privileges`; the last value wins."""
    options = reversed(service.get("security_opt", ()))
    return next((_NO_NEW_PRIVILEGES[text] for text in options if text in _NO_NEW_PRIVILEGES), False)


def ignored_security_options(service: Mapping[str, Any]) -> list[str]:
    """Return the items of a service's `security_opt` that have no effect."""
    return [text for text in service.get("security_opt", ()) if text not in _NO_NEW_PRIVILEGES]
