"""Runs the blocking code of a child process in virtual time, and answers its HTTP requests."""

import asyncio
import contextvars
import io
import json
from unittest import mock
from urllib.parse import urlsplit

import greenlet
import requests
from requests.adapters import HTTPAdapter

LINK_SECONDS = 0.02


async def run_blocking(function, *arguments):
    """Return the result of a function that may call `wait`. Cancelling it is like SIGKILL."""
    child = greenlet.greenlet(function)
    child.gr_context = contextvars.copy_context()
    value = child.switch(*arguments)
    try:
        while not child.dead:
            try:
                result = await value
            except (OSError, EOFError) as error:
                value = child.throw(error)
            else:
                value = child.switch(result)
        return value
    finally:
        # Its `finally` blocks free memory, but what they wait for never happens.
        while not child.dead:
            value.close()
            value = child.throw()


def wait(coroutine):
    """Block until a coroutine returns, while the cluster runs."""
    return greenlet.getcurrent().parent.switch(coroutine)


def sleep(seconds):
    """Stand for `time.sleep`."""
    wait(asyncio.sleep(seconds))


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
        response.status_code, body, headers = wait(exchange(request, options["timeout"]))
        response.raw = io.BytesIO((body if isinstance(body, str) else json.dumps(body)).encode())
        response.headers.update(headers)
        response.url, response.request = request.url, request
        return response

    return mock.patch.object(HTTPAdapter, "send", send)
