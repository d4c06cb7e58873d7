"""The logger for aiohttp's server, which drops messages about malformed requests.

aiohttp logs each request that it cannot parse, with a traceback and the bytes that arrived. Anybody
who can reach the port could fill the disk with that, and write any text into the log. The client
gets the status 400 all the same. A client that leaves during a response is no error either.
"""

from __future__ import annotations

import logging
from typing import override

from aiohttp.http import HttpProcessingError


class _NoStrangers(logging.Filter):
    @override
    def filter(self, record: logging.LogRecord) -> bool:
        error = record.exc_info[1] if isinstance(record.exc_info, tuple) else None
        return not isinstance(error, HttpProcessingError | ConnectionResetError)


SERVER_LOGGER = logging.getLogger("swarm.engine")
SERVER_LOGGER.addFilter(_NoStrangers())
