"""What a manager tells clients about a response that may be stale. Pure."""

from __future__ import annotations

STALE_DISK = '110 swarm "Response is Stale: disk full or failing"'
"""The header `Warning` of a manager that lags because it cannot write its log."""
