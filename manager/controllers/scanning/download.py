"""Downloads an archive of advisories, through the daemon's proxy if any. Runs in the child."""

from __future__ import annotations

import contextlib
import http.client
import ssl
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from manager.controllers.scanning.jobs import ARCHIVE_BYTES_MAX
from proto.errors import InvalidError, UnavailableError, reason_of
from proto.system.tlsrules import accept_plain_cas
from worker.diskspace import check_reserve

SILENCE_SECONDS_MAX = 60.0
_PIECE_BYTES = 1 << 20


def _create_tls_context() -> ssl.SSLContext:
    context = ssl.create_default_context()
    accept_plain_cas(context)
    return context


def _opener() -> urllib.request.OpenerDirector:
    """Return an opener for HTTP and HTTPS alone, so that a redirect leads nowhere else."""
    opener = urllib.request.OpenerDirector()
    for handler in (
        urllib.request.ProxyHandler(),
        urllib.request.UnknownHandler(),
        urllib.request.HTTPHandler(),
        urllib.request.HTTPSHandler(context=_create_tls_context()),
        urllib.request.HTTPDefaultErrorHandler(),
        urllib.request.HTTPRedirectHandler(),
        urllib.request.HTTPErrorProcessor(),
    ):
        opener.add_handler(handler)
    return opener


def _pieces(url: str) -> Iterator[bytes]:
    try:
        with _opener().open(url, timeout=SILENCE_SECONDS_MAX) as response:
            if url.startswith("https:") and not response.url.startswith("https:"):
                raise UnavailableError(f"cannot download {url}: it redirects to a URL without TLS")
            _check_size(url, response.length or 0)
            while piece := response.read(_PIECE_BYTES):
                yield piece
            if response.length:
                raise UnavailableError(f"cannot download {url}: the connection was closed early")
    except urllib.error.HTTPError as error:
        with contextlib.closing(error):
            raise UnavailableError(f"cannot download {url}: HTTP status {error.code}") from error
    except (OSError, ValueError, http.client.HTTPException) as error:
        cause = getattr(error, "reason", None)
        reason = reason_of(cause if isinstance(cause, Exception) else error)
        raise UnavailableError(f"cannot download {url}: {reason}") from error


def _check_size(url: str, size: int) -> None:
    if size > ARCHIVE_BYTES_MAX:
        raise InvalidError(f"{url} is larger than {ARCHIVE_BYTES_MAX >> 30} GiB")


def download(url: str, target: Path) -> None:
    """Write the body of a URL to a file.

    Raises:
        UnavailableError: the server has not sent all of it.
        InvalidError: it is too large.
        ResourceExhaustedError: it would take the disk's reserve.
    """
    with target.open("wb") as file:
        for piece in _pieces(url):
            _check_size(url, file.tell() + len(piece))
            check_reserve(target.parents[1], len(piece))
            file.write(piece)
