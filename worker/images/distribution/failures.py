"""Turns failed requests into errors that keep their cause, and decides about retries. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from http import HTTPStatus

import msgspec

from proto.errors import (
    DeniedError,
    NotFoundError,
    RuntimeFailedError,
    SwarmError,
    UnauthorizedError,
    UnavailableError,
    make_error,
)
from proto.images.references import Reference
from proto.parsing.json_text import JsonError, decode_json
from proto.text import printable

_DETAIL_CHARACTERS_MAX = 300
_DENIED = frozenset({HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN})


class Limits(msgspec.Struct, frozen=True, kw_only=True):
    """How long a client waits, and how often it tries.

    Attributes:
        connect_seconds: the time for DNS, TCP, a proxy and the TLS handshake together.
        stalled_seconds: the time for a response, and for each `stalled_bytes` of a body.
        stalled_bytes: a transfer of fewer bytes in `stalled_seconds` has stalled.
        retry_pauses: the pauses before the second and later attempts, in seconds.
        retry_after_seconds_max: a registry that asks for a longer pause is not asked again.
    """

    connect_seconds: float
    stalled_seconds: float
    stalled_bytes: int = 1
    retry_pauses: tuple[float, ...] = ()
    retry_after_seconds_max: float = 0.0


class RequestError(Exception):
    """A request to one server has failed. This error does not leave the package.

    Attributes:
        error: what the user is told.
        status: the HTTP status; 0 if there was no response.
        is_temporary: whether the same request may succeed soon.
        retry_after_seconds: the pause that the server has asked for.
        is_before_request: whether it happened while connecting or authenticating.
    """

    def __init__(
        self,
        error: SwarmError,
        *,
        status: int = 0,
        is_temporary: bool = False,
        retry_after_seconds: float = 0.0,
    ) -> None:
        """Keep the arguments as attributes."""
        super().__init__(error.message)
        self.error = error
        self.status = status
        self.is_temporary = is_temporary
        self.retry_after_seconds = retry_after_seconds
        self.is_before_request = False


class _Entry(msgspec.Struct):
    code: str | int | None = None
    message: str | None = None


class _Body(msgspec.Struct):
    """An error response of a registry, or of a token server."""

    errors: list[_Entry] | None = None
    details: str | None = None
    error_description: str | None = None
    message: str | None = None
    error: str | None = None


def status_failure(
    status: int, body: bytes, retry_after: str, domain: str, reference: Reference | None
) -> RequestError:
    """Describe an error response, in Docker's words where scripts match on them.

    Args:
        status: the HTTP status.
        body: the beginning of the response.
        retry_after: the header Retry-After.
        domain: the registry that was asked.
        reference: what was asked for; None for a login.
    """
    detail = _detail(body)
    line = f"{status} {_phrase(status)}".strip()
    cause = f"{line}: {detail}" if detail else line
    error: SwarmError
    is_temporary = False
    if status == HTTPStatus.TOO_MANY_REQUESTS or detail.startswith("toomanyrequests"):
        error = UnavailableError(f"the registry {domain} is rate-limiting requests: {cause}")
        is_temporary = True
    elif status >= HTTPStatus.INTERNAL_SERVER_ERROR or status == HTTPStatus.REQUEST_TIMEOUT:
        error = UnavailableError(f"the registry {domain} responded with {cause}")
        is_temporary = status != HTTPStatus.NOT_IMPLEMENTED
    elif status == HTTPStatus.PROXY_AUTHENTICATION_REQUIRED:
        error = UnavailableError(f"cannot reach the registry {domain}: the proxy responded {line}")
    elif reference is None:
        error = _login_error(status, domain, cause)
    elif status in _DENIED or detail.startswith(("denied", "unauthorized")):
        error = DeniedError(
            f"pull access denied for {reference.familiar_name}, repository does not exist or may "
            f"require 'docker login': {detail or line}"
        )
    elif status == HTTPStatus.NOT_FOUND:
        name = reference.familiar
        what = f"repository {name}" if reference.is_name_only else f"manifest for {name}"
        error = NotFoundError("image", name, f"{what} not found: {detail or 'manifest unknown'}")
    else:
        error = RuntimeFailedError(f"the registry {domain} responded with {cause}")
    # A date in place of seconds counts as a long time.
    seconds = float(retry_after or 0) if not retry_after.strip("0123456789") else float("inf")
    return RequestError(
        error, status=status, is_temporary=is_temporary, retry_after_seconds=seconds
    )


def combined(mirrors: Sequence[RequestError], registry: RequestError) -> RequestError:
    """Return the failure of a request that no server has served; the registry's cause counts.

    If the registry did not respond, as in a cluster that can only reach its mirror, the message
    has the mirrors' errors, too.
    """
    if registry.status or not mirrors:
        return registry
    causes = "; ".join(failure.error.message for failure in mirrors)
    fields = {key: value for key, value in vars(registry.error).items() if key != "message"}
    return RequestError(
        make_error(type(registry.error), f"{registry.error.message} (mirrors: {causes})", fields),
        status=max(failure.status for failure in mirrors),
        is_temporary=any(failure.is_temporary for failure in (*mirrors, registry)),
    )


def retry_pause(failure: RequestError, retries: int, limits: Limits) -> float | None:
    """Return the seconds to wait before the next attempt; None to give up."""
    if not failure.is_temporary or retries >= len(limits.retry_pauses):
        return None
    if failure.retry_after_seconds <= limits.retry_after_seconds_max:
        return max(limits.retry_pauses[retries], failure.retry_after_seconds)
    return None


def _login_error(status: int, domain: str, cause: str) -> SwarmError:
    if status == HTTPStatus.UNAUTHORIZED:
        return UnauthorizedError(
            f"login to {domain} failed: unauthorized: incorrect username or password"
        )
    if status == HTTPStatus.FORBIDDEN:
        return UnauthorizedError(f"login to {domain} failed: {cause}")
    return UnavailableError(f"the registry {domain} responded with {cause}")


def _phrase(status: int) -> str:
    return next((known.phrase for known in HTTPStatus if known == status), "")


def _detail(body: bytes) -> str:
    """Return what a response says about its cause, on one short line."""
    try:
        said = decode_json(body, _Body)
    except JsonError:
        text = body.decode(errors="replace").strip()
        text = "" if text.startswith(("<", "{")) else text
    else:
        entries = [
            ": ".join(
                filter(None, (str(entry.code or "").lower().replace("_", " "), entry.message))
            )
            for entry in said.errors or ()
        ]
        others = said.details or said.error_description or said.message or said.error
        text = "; ".join(entries) or others or ""
    return printable(" ".join(text.split()), _DETAIL_CHARACTERS_MAX)
