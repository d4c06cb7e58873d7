"""Marks a manifest that has Docker Compose's meaning. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

IS_COMPOSE = "is_compose"
"""The key of the mark in a manifest. No file can set it, and it is not printed."""
PROJECT_MOUNT = "project"
"""The type of a bind mount whose source was a relative path."""
MOUNT_CHOICES = "x-mounts"
"""The top-level key that chooses between files and a volume for project mounts."""


def is_compose(manifest: Mapping[str, Any]) -> bool:
    """Tell whether a manifest was loaded with Docker Compose's meaning."""
    return bool(manifest.get(IS_COMPOSE))
