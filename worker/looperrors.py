"""Handles the errors that reach the event loop of the daemon or the builder."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any

import structlog

_log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


def is_from_shielded_work(context: Mapping[str, Any]) -> bool:
    """Tell whether work has failed after one of those who waited for it was cancelled.

    Python reports that even if another caller handles the error.
    """
    return str(context["message"]).endswith("in shielded future")


def report_loop_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log an error; a traceback means a bug, so shielded work gets none."""
    if is_from_shielded_work(context):
        # Its message is meant for the caller, and can quote a request.
        _log.info("shielded_work_failed", error=type(context["exception"]).__name__)
    else:
        loop.default_exception_handler(context)
