"""The paths and the limit of the routes /history/v1, which clients import without msgspec. Pure."""

from __future__ import annotations

NODES_PATH = "/history/v1/nodes"
SERVICES_PATH = "/history/v1/services"
LOCAL_PATH = "/history/v1/local"
LOCAL_STATS_PATH = "/history/v1/local/stats"

SPAN_SECONDS_DEFAULT = 3600
SPAN_SECONDS_MAX = 30 * 86_400
"""How far back the history reaches."""
REQUESTS_PATH = "/history/v1/requests"
