"""Calls a URL of a user. Errors name neither it nor its response, which may both hold secrets."""

from __future__ import annotations

import asyncio
import functools
import hmac
import ssl
from collections.abc import Mapping
from http import HTTPStatus

import aiohttp
from yarl import URL

from proto.errors import UnavailableError, reason_of
from proto.system.tlsrules import accept_plain_cas

CALL_SECONDS_MAX = 10.0


@functools.lru_cache(maxsize=2)
def _create_context(ca_pem: str) -> ssl.SSLContext:
    context = ssl.create_default_context()
    accept_plain_cas(context)
    if ca_pem:
        context.load_verify_locations(cadata=ca_pem)
    return context


def build_headers(delivery_id: str, body: bytes, secret: str) -> dict[str, str]:
    """Return the headers of a JSON delivery, which is signed if there is a secret."""
    headers = {"Content-Type": "application/json", "X-Swarm-Delivery": delivery_id}
    if secret:
        signature = hmac.digest(secret.encode(), body, "sha256").hex()
        headers["X-Swarm-Signature"] = f"sha256={signature}"
    return headers


async def call_url(
    url: str,
    body: bytes | None = None,
    headers: Mapping[str, str] | None = None,
    *,
    ca_pem: str = "",
    trust_advice: str = "add its CA to the trust store of all managers, and restart swarmd",
) -> None:
    """Post a body, or get the URL if there is none. Redirects are not followed.

    Raises:
        UnavailableError: the target has not accepted the request.
    """
    method, is_tls = "GET" if body is None else "POST", url.lower().startswith("https:")
    tls = await asyncio.to_thread(_create_context, ca_pem) if is_tls else True
    try:
        async with (
            asyncio.timeout(CALL_SECONDS_MAX),
            aiohttp.ClientSession(headers=headers) as session,
            session.request(
                method, URL(url, encoded=True), data=body, ssl=tls, allow_redirects=False
            ) as response,
        ):
            status = response.status
    except TimeoutError:
        raise UnavailableError(f"no response within {CALL_SECONDS_MAX:.0f} s") from None
    except aiohttp.ClientConnectorCertificateError:
        raise UnavailableError(f"the target's certificate is not trusted: {trust_advice}") from None
    except aiohttp.ClientConnectorError as error:
        raise UnavailableError(f"cannot connect: {reason_of(error.os_error)}") from None
    except (aiohttp.ClientError, OSError, ValueError) as error:
        raise UnavailableError(f"the request failed ({type(error).__name__})") from None
    if not HTTPStatus.OK <= status < HTTPStatus.MULTIPLE_CHOICES:
        raise UnavailableError(f"the response has the status {status}")
