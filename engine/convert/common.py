"""Helpers that several converters share. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from engine.schema.exceptions import Json
from gotext.timestamps import rfc3339
from proto.access.collections import ROOT

__all__ = ["Json", "collection_member", "compact", "meta"]


def compact(members: Mapping[str, Any]) -> Json:
    """Drop the members that Go's `omitempty` omits: those that are None, false, 0 or empty."""
    return {key: value for key, value in members.items() if value}


def meta(version: int, created_at: float, updated_at: float) -> Json:
    """Return the members that all objects of the cluster have."""
    return {
        "Version": {"Index": version},
        "CreatedAt": rfc3339(created_at),
        "UpdatedAt": rfc3339(updated_at),
    }


def collection_member(collection: str) -> Json:
    """Return the member `Collection`, which objects of the root collection do not have."""
    return {} if collection == ROOT else {"Collection": collection}
