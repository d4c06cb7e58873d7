"""Helpers of all routes: reading requests and writing plain responses."""

from __future__ import annotations

import asyncio
import base64
import random
import re
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from functools import cache, wraps
from typing import Any

import msgspec
import structlog
from aiohttp import web

from engine.consistency.freshness import Freshness
from engine.http.transport.streams import Streams
from engine.http.versions import Version, negotiated
from engine.interfaces.backend import (
    Backend,
    BackupBackend,
    ContainerBackend,
    CoreBackend,
    HealthBackend,
    ImageBackend,
    MembershipBackend,
    RelayBackend,
    ReplicationBackend,
    VolumeBackend,
)
from engine.interfaces.peers import Peers
from pki.identity import CertificateIdentity
from proto.clock import Clock
from proto.errors import InvalidError, SwarmError, reason_of
from proto.objects import RegistryAuth
from proto.parsing.json_text import JsonError, decode_json
from proto.system.pacing import Pace
from proto.text import printable, whole_number
from worker.images.formats.gojson import decode_like_go

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


BACKEND: web.AppKey[Backend] = web.AppKey("backend")
PEERS: web.AppKey[Peers | None] = web.AppKey("peers")
STREAMS: web.AppKey[Streams] = web.AppKey("streams", Streams)
PACE: web.AppKey[Pace] = web.AppKey("pace", Pace)
CLOCK: web.AppKey[Clock] = web.AppKey("clock")
RNG: web.AppKey[random.Random] = web.AppKey("rng", random.Random)
FRESHNESS: web.AppKey[Freshness] = web.AppKey("freshness", Freshness)
# Work that goes on after its client has closed the connection.
LASTING: web.AppKey[set[asyncio.Task[Any]]] = web.AppKey("lasting")
HEADERS: web.AppKey[Mapping[str, str]] = web.AppKey("headers")


class Attempt(msgspec.Struct, frozen=True):
    """One attempt at a request; after a fail-over there may be another one.

    Attributes:
        object_id: the ID for the object to create; "" means any. If a second attempt finds an
            object with this ID, the first one has succeeded.
        is_repeat: whether there was an earlier attempt, which may have succeeded.
    """

    object_id: str = ""
    is_repeat: bool = False


# The caller's identity, for requests over TLS with a manager's certificate. It is not set for
# requests on the unix socket.
CALLER: web.RequestKey[CertificateIdentity] = web.RequestKey("caller", CertificateIdentity)
# The caller's identity, for requests over TLS with the certificate of a client.
CLIENT: web.RequestKey[CertificateIdentity] = web.RequestKey("client", CertificateIdentity)
# The daemon as the caller may use it, if that differs from `BACKEND`; see `engine.gate.rights`.
ACTING: web.RequestKey[Backend] = web.RequestKey("acting")
ATTEMPT: web.RequestKey[Attempt] = web.RequestKey("attempt", Attempt)
# Set if an answer may be stale.
STALE: web.RequestKey[bool] = web.RequestKey("stale", bool)

_DECODED: web.RequestKey[dict[object, Any]] = web.RequestKey("decoded")
_LARGE_BODY: web.RequestKey[bytes] = web.RequestKey("large_body", bytes)

# A larger spec of a service could not be stored anyway: an entry of the log has 1.5 MiB at most.
BODY_BYTES_MAX = 4 * 1024 * 1024
BODY_SECONDS_MAX = 30.0

_FALSE_WORDS = frozenset({"", "0", "no", "false", "none"})


def daemon_of(request: web.Request) -> Backend:
    """Return the whole daemon, whose control API acts for the request's caller."""
    return request.get(ACTING) or request.app[BACKEND]


# A route takes only the part of the daemon that it uses.
backend_of: Callable[[web.Request], CoreBackend] = daemon_of
container_backend_of: Callable[[web.Request], ContainerBackend] = daemon_of
volume_backend_of: Callable[[web.Request], VolumeBackend] = daemon_of
image_backend_of: Callable[[web.Request], ImageBackend] = daemon_of
membership_backend_of: Callable[[web.Request], MembershipBackend] = daemon_of
health_backend_of: Callable[[web.Request], HealthBackend] = daemon_of
backup_backend_of: Callable[[web.Request], BackupBackend] = daemon_of
replication_backend_of: Callable[[web.Request], ReplicationBackend] = daemon_of
relay_backend_of: Callable[[web.Request], RelayBackend] = daemon_of


async def to_the_end[T](request: web.Request, work: Coroutine[Any, Any, T]) -> T:
    """Await work of several steps that has to be finished even if the client disconnects."""
    tasks = request.app[LASTING]
    task = asyncio.create_task(work)
    tasks.add(task)
    task.add_done_callback(tasks.discard)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        task.add_done_callback(_log_failure)
        raise


def _log_failure(task: asyncio.Task[Any]) -> None:
    """Say how work failed whose client has gone; with its place in the code if it is a bug."""
    error = None if task.cancelled() else task.exception()
    if isinstance(error, (SwarmError, OSError)):
        log.info("request_failed_without_client", reason=reason_of(error))
    elif error is not None:
        log.error("request_crashed", exc_info=error)


def attempt_of(request: web.Request) -> Attempt:
    """Return which attempt at the request this is."""
    attempt = request.get(ATTEMPT)
    return attempt if attempt is not None else Attempt()


def json_response(value: Any, status: int = 200) -> web.Response:
    """Answer with JSON."""
    return web.Response(
        body=msgspec.json.encode(value), status=status, content_type="application/json"
    )


def warned_response(warnings: list[str]) -> web.Response:
    """Answer a change; the body is empty, as in Docker, unless there are warnings."""
    return json_response({"Warnings": warnings}) if warnings else web.Response()


def flag(request: web.Request, name: str) -> bool:
    """Read a boolean parameter. As in the Engine, all values but 0, false, no and "" are true."""
    return flag_in(request.query, name)


def flag_in(query: Mapping[str, str], name: str) -> bool:
    """Read a boolean parameter from a query, as `flag` does."""
    return query.get(name, "").strip().lower() not in _FALSE_WORDS


def once_per_request[T](
    decode: Callable[[web.Request], Awaitable[T]],
) -> Callable[[web.Request], Coroutine[Any, Any, T]]:
    """Keep a decoder's result or error, so that the gate and the handler get the same."""

    @wraps(decode)
    async def kept(request: web.Request) -> T:
        decoded = request.setdefault(_DECODED, {})
        result: tuple[T] | SwarmError | None = decoded.get(decode)
        if result is None:
            try:
                result = (await decode(request),)
            except SwarmError as error:
                result = error
            decoded[decode] = result
        if isinstance(result, SwarmError):
            raise result
        return result[0]

    return kept


def api_version_of(request: web.Request) -> Version:
    """Return the API version of a request: the one in its path, or else the newest."""
    return negotiated(request.match_info.get("version", ""))


def version_of(request: web.Request, kind: str) -> int:
    """Return the object's version for which an update was made.

    Raises:
        InvalidError: the parameter is missing or not a number.
    """
    version = whole_number(request.query.get("version", ""))
    if version is None:
        raise InvalidError(
            f"invalid {kind} version: set ?version= to the object's current Version.Index"
        )
    return version


async def body_bytes(request: web.Request) -> bytes:
    """Read the whole body; a second call returns the same.

    Raises:
        InvalidError: the body does not arrive in time.
    """
    if _LARGE_BODY in request:
        return request[_LARGE_BODY]
    if request.content.is_eof():
        return await request.read()  # Everything is there, as with most requests.
    return await _in_time(request.read())


async def read_large_body(request: web.Request, bytes_max: int) -> None:
    """Read a body that may be larger than `BODY_BYTES_MAX`, for `body_bytes` to return.

    Raises:
        HTTPRequestEntityTooLarge: it is larger than `bytes_max`.
        InvalidError: it does not arrive in time.
    """
    if (request.content_length or 0) > bytes_max:
        raise web.HTTPRequestEntityTooLarge(bytes_max)
    request[_LARGE_BODY] = await _in_time(request.clone(client_max_size=bytes_max).read())


async def _in_time(reading: Awaitable[bytes]) -> bytes:
    try:
        async with asyncio.timeout(BODY_SECONDS_MAX):
            return await reading
    except TimeoutError:
        raise InvalidError(
            f"the request body did not arrive within {BODY_SECONDS_MAX:.0f} s"
        ) from None


NO_NULL = "contains a null character, which is not allowed in names, paths or arguments"
# An escaped backslash before the letter u is none of an escape.
_NULL = re.compile(rb"(?<!\\)(?:\\\\)*\\u0000")


@once_per_request
async def json_body(request: web.Request) -> Any:
    """Read a JSON body. As in the Engine, a missing body means an empty object.

    Raises:
        InvalidError: the body is not JSON, has another Content-Type, or does not arrive in time.
    """
    body = await body_bytes(request)
    given = request.headers.get("Content-Type", "")
    kind = given.partition(";")[0].strip().lower()
    if kind != "application/json" and (given or body):
        raise InvalidError(
            f"unsupported Content-Type header ({printable(given, 100)}): must be 'application/json'"
        )
    if not body:
        return {}
    if b"\\u0000" in body and _NULL.search(body):
        raise InvalidError(f"the request body {NO_NULL}")
    try:
        return decode_json(body, object)
    except JsonError as error:
        raise InvalidError(f"the request body {error}") from None


async def asked_of[S: msgspec.Struct](request: web.Request, wanted: type[S]) -> S:
    """Read a JSON body as a struct. As in the Engine, names may be written in any case.

    Raises:
        InvalidError: see `json_body`; or a member has the wrong type.
    """
    return struct_of(await json_body(request), wanted)


@cache
def body_decoder[S: msgspec.Struct](
    wanted: type[S],
) -> Callable[[web.Request], Coroutine[Any, Any, S]]:
    """Return the one decoder of bodies of a type, for a route's declaration and its handler."""
    return once_per_request(lambda request: asked_of(request, wanted))


def struct_of[S: msgspec.Struct](body: Any, wanted: type[S]) -> S:
    """Convert a JSON body to a struct, as `asked_of`.

    Raises:
        InvalidError: a member has the wrong type.
    """
    names = _names_of(wanted)
    if isinstance(body, dict):
        body = {names.get(name.lower(), name): value for name, value in body.items()}
    try:
        return msgspec.convert(body, wanted)
    except msgspec.ValidationError as error:
        raise InvalidError(f"the request body is not valid: {error}") from None


@cache
def _names_of(wanted: type[msgspec.Struct]) -> Mapping[str, str]:
    """Return the names of a struct's members by the same in lower case.

    msgspec evaluates all its annotations for this, which takes a millisecond.
    """
    return {
        field.encode_name.lower(): field.encode_name for field in msgspec.structs.fields(wanted)
    }


class _AuthHeader(msgspec.Struct, frozen=True):
    """The members of the header X-Registry-Auth that are used."""

    username: str = ""
    password: str = ""
    serveraddress: str = ""
    identitytoken: str = ""
    registrytoken: str = ""


def registry_auth(request: web.Request) -> RegistryAuth | None:
    """Read the credentials in X-Registry-Auth. They are never logged nor put into errors.

    Raises:
        InvalidError: the header is not base64 of a JSON object.
    """
    return registry_auth_in(request.headers.get("X-Registry-Auth", ""))


def registry_auth_in(value: str) -> RegistryAuth | None:
    """Read a value of the header X-Registry-Auth; see `registry_auth`."""
    text = value.strip()
    if not text:
        return None
    padded = text + "=" * (-len(text) % 4)
    try:
        raw = base64.b64decode(padded, altchars=b"-_" if "-" in text or "_" in text else None)
        header = decode_like_go(raw, _AuthHeader)
    except ValueError:  # It is not ASCII, not base64 or not JSON.
        raise InvalidError(
            "the X-Registry-Auth header is not valid: it must be base64url of a JSON object"
        ) from None
    auth = RegistryAuth(
        username=header.username,
        password=header.password,
        server_address=header.serveraddress,
        identity_token=header.identitytoken,
        registry_token=header.registrytoken,
    )
    return auth if auth.username or auth.identity_token or auth.registry_token else None
