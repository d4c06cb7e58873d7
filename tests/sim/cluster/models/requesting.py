"""Stands for `requests` and `time` in a child process that `threads.py` runs."""

import asyncio
import io
import json
from unittest import mock
from urllib.parse import urlsplit

import requests
from requests.adapters import HTTPAdapter

from .threads import wait_for

LINK_SECONDS = 0.02


def sleep(seconds):
    """Stand for `time.sleep`."""
    wait_for(asyncio.sleep, seconds)


def serve_requests(names, handle):
    """Return a context in which a coroutine function answers `requests` for some host names.

    It gets the `PreparedRequest`, and returns the status, the body as text or JSON, and headers.
    """
    send_elsewhere = HTTPAdapter.send

    async def exchange(request, timeout):
        try:
            async with asyncio.timeout(timeout[1] if isinstance(timeout, tuple) else timeout):
                await asyncio.sleep(LINK_SECONDS)
                answer = await handle(request)
                await asyncio.sleep(LINK_SECONDS)
                return answer
        except TimeoutError:
            raise requests.ReadTimeout("Read timed out") from TimeoutError("timed out")

    def send(adapter, request, **options):
        if urlsplit(request.url).hostname not in names:
            return send_elsewhere(adapter, request, **options)
        response = requests.Response()
        response.status_code, body, headers = wait_for(exchange, request, options["timeout"])
        response.raw = io.BytesIO((body if isinstance(body, str) else json.dumps(body)).encode())
        response.headers.update(headers)
        response.url, response.request = request.url, request
        return response

    return mock.patch.object(HTTPAdapter, "send", send)
