"""Sends requests to the daemon.

Requests with short answers share one connection, on which reads need not wait for each other. Each
stream has its own. Every failure becomes a `CommandError` or a `DaemonError` with a message for the
user.
"""

from __future__ import annotations

import contextlib
import json
import os
import socket
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from itertools import islice
from typing import IO, Any, Self

from cli.connection.endpoint import DaemonAddress, connection_with, endpoint_of
from cli.connection.http import CHUNK_BYTES, Connection, HttpError, Request, Response
from cli.errors import CommandError, DaemonError, UnreachableError
from proto.clock import SystemClock
from proto.sessions.managerlist import MANAGERS_HEADER

API_VERSION = "1.56"
CONNECT_SECONDS_MAX = 20.0
_IDLE_SECONDS_MAX = 30.0
"""For how long a connection is reused. The daemon closes it after 75 s, and many proxies sooner."""
_PIPELINED_MAX = 16
"""How many requests travel at once. They fit into a socket's buffer while the daemon writes."""
ERROR_BYTES_MAX = 1 << 20
BAD_REQUEST = 400
# Source: RFC 7234, 5.5.1.
STALE_CODE = "110 "
STALE_WARNING = (
    "warning: this manager has no quorum, or the managers are slow: the response may be stale"
)
_DISK_WARNING = (
    "warning: this manager's disk is full or failing: what it shows of the cluster may be stale"
)

type Query = Mapping[str, str | None]
type Answer = Callable[[], Any]
"""Waits for the JSON in an answer, and raises what `Engine.call` does."""


class _Exchange:
    """A request on the shared connection, and its response once that has been read."""

    def __init__(self, request: Request) -> None:
        self.request = request
        self.result: tuple[Response, bytes] | CommandError | None = None


class DuplexStream:
    """A connection on which both sides send whatever they like, at any time."""

    def __init__(self, connection: Connection, response: Response) -> None:
        """Begin after the daemon's answer."""
        self._connection = connection
        self.response = response

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def read(self) -> bytes:
        """Wait for data from the other side; nothing at the end.

        Raises:
            CommandError: the connection broke.
        """
        try:
            return self.response.read_some()
        except (OSError, HttpError) as error:
            raise UnreachableError(f"lost the connection to the swarm daemon: {error}") from error

    def write(self, data: bytes) -> None:
        """Send data; raises `OSError` if the other side has closed the connection."""
        self._connection.send_more(data)

    def end(self) -> None:
        """Tell the other side that nothing more comes from here; it may still send."""
        self._connection.shut(socket.SHUT_WR)

    def cut(self) -> None:
        """Close both directions, so that a thread that is using the stream gets an error."""
        with contextlib.suppress(OSError):
            self._connection.shut(socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()


class Engine:
    """A client of the Engine API of one daemon."""

    def __init__(
        self,
        at: DaemonAddress | str,
        warn: Callable[[str], None] | None = None,
        *,
        is_versioned: bool = True,
    ) -> None:
        """Make the client. It connects with the first request.

        Args:
            at: the daemon, or its address alone, such as `unix:///run/swarm/docker.sock`.
            warn: called once with a warning if the daemon's answers may be out of date.
            is_versioned: whether paths name a version of the API.
        """
        self.endpoint = at if isinstance(at, DaemonAddress) else endpoint_of(at)
        self.host = self.endpoint.host
        # Parameters that each request has besides its own.
        self.common_query: Query = {}
        # The IDs of the nodes that the last list of all nodes lacks, separated by commas.
        self.unreachable_nodes = ""
        # How many answers have said that they may be out of date.
        self.stale_answers = 0
        # Is told the first list of the managers that an answer has.
        self.on_managers: Callable[[str], None] | None = None
        self._warn = warn
        self._connection: Connection | None = None
        # The requests that wait for their responses, of which the first ones have been sent.
        self._waiting: deque[_Exchange] = deque()
        self._sent_count = 0
        self._is_proven = False
        self._clock, self._used_at = SystemClock(), 0.0
        version = os.environ.get("SWARM_API_VERSION") or os.environ.get("DOCKER_API_VERSION")
        self._prefix = f"/v{(version or API_VERSION).removeprefix('v')}" if is_versioned else ""

    def close(self) -> None:
        """Close the connection, if there is one."""
        if self._connection is not None:
            self._connection.close()
        self._connection, self._sent_count, self._is_proven = None, 0, False

    def ask(self, path: str, query: Query = {}) -> Answer:  # noqa: B006 -- never changed
        """Prepare a GET request, which travels with all others up to the next wait."""
        return self._queue("GET", path, query, None, {})

    def get(self, path: str, query: Query = {}) -> Any:  # noqa: B006 -- never changed
        """Send a GET request; return the JSON in the answer."""
        return self.call("GET", path, query)

    def post(
        self,
        path: str,
        body: object = None,
        *,
        query: Query = {},  # noqa: B006 -- never changed
        headers: Mapping[str, str] = {},
    ) -> Any:
        """Send a POST request with JSON; return the JSON in the answer, None if it is empty."""
        return self.call("POST", path, query, body=body, headers=headers)

    def delete(self, path: str, query: Query = {}) -> Any:  # noqa: B006 -- never changed
        """Send a DELETE request; return the JSON in the answer, None if it is empty."""
        return self.call("DELETE", path, query)

    def call(
        self,
        method: str,
        path: str,
        query: Query,
        *,
        body: object = None,
        headers: Mapping[str, str] = {},
    ) -> Any:
        """Send a request; return the JSON in the answer, None if it is empty.

        Raises:
            DaemonError: the daemon refused.
            CommandError: the daemon cannot be reached, or broke off.
        """
        if method == "GET":
            return self._queue(method, path, query, body, headers)()
        # Only a read may be sent again, so nothing else travels with other requests.
        while self._waiting:
            self._receive_next()
        return self._queue(method, path, query, body, headers)()

    def header(self, path: str, query: Query, name: str) -> str:
        """Send a HEAD request; return a header of the answer. Errors are as for `call`."""
        connection = connection_with(self.endpoint)
        try:
            connection.send(Request("HEAD", self._address(path, query), None, {}))
            response = connection.receive_head()
        except (OSError, HttpError) as error:
            raise self._unreachable(error) from error
        finally:
            connection.close()
        decoded(response.status, b"")
        return response.headers.get(name.lower(), "")

    def stream(
        self,
        method: str,
        path: str,
        query: Query,
        *,
        upload: IO[bytes] | None = None,
        headers: Mapping[str, str] = {},
        more_query: str = "",
        pieces: Iterable[bytes] | None = None,
        reuse: bool = False,
    ) -> Iterator[bytes]:
        """Send a request on a connection of its own, and yield the parts of the answer.

        Args:
            method: the method of HTTP.
            path: the path without the API's version.
            query: the parameters of the query.
            upload: the body of the request, in parts.
            headers: additional headers.
            more_query: more parameters, already encoded, whose names may occur more than once, such
                as `&names=a&names=b`.
            pieces: a body that is no tar archive, in place of `upload`.
            reuse: whether to take over the shared connection, which no other thread may be using.

        Raises:
            DaemonError: the daemon refused.
            CommandError: the daemon cannot be reached, or broke off.
        """
        body = pieces if upload is None else chunks(upload)
        sent = {**headers, **({} if upload is None else {"Content-Type": "application/x-tar"})}
        address = _add_query(self._address(path, query), more_query.removeprefix("&"))
        with self._open_stream(Request(method, address, body, sent), reuse=reuse) as stream:
            self._note_staleness(stream.response)
            try:
                while chunk := stream.response.read_some():
                    yield chunk
            except (OSError, HttpError) as error:
                raise self._unreachable(error) from error

    def duplex(
        self,
        path: str,
        body: object = None,
        *,
        query: Query = {},  # noqa: B006 -- never changed
        reuse: bool = False,
    ) -> DuplexStream:
        """Send a POST request on a connection of its own, which then connects both sides.

        The errors and `reuse` are as for `stream`.
        """
        data, headers = json.dumps(body).encode(), {"Content-Type": "application/json"}
        request = Request("POST", self._address(path, query), data, headers)
        return self._open_stream(request, reuse=reuse)

    def follow(self, path: str, query: Query) -> DuplexStream:
        """Send a GET request whose answer another thread can cut off; errors as for `duplex`."""
        return self._open_stream(Request("GET", self._address(path, query), None, {}))

    def dial(self) -> Connection:
        """Open a connection on which the caller speaks HTTP itself; errors as for `call`."""
        connection = connection_with(self.endpoint)
        try:
            connection.open()
        except OSError as error:
            raise self._unreachable(error) from error
        return connection

    def _open_stream(self, request: Request, *, reuse: bool = False) -> DuplexStream:
        connection = self._take_connection() if reuse else connection_with(self.endpoint)
        try:
            try:
                connection.send(request)
            except BrokenPipeError, ConnectionResetError:
                # The daemon may refuse an upload before it has read all of it; its answer says why.
                if isinstance(request.body, bytes | None):
                    raise
            response = connection.receive()
            if response.status >= BAD_REQUEST:
                decoded(response.status, response.read(ERROR_BYTES_MAX))
        except (OSError, HttpError) as error:
            connection.close()
            raise self._unreachable(error) from error
        except BaseException:
            connection.close()
            raise
        return DuplexStream(connection, response)

    def _note_staleness(self, response: Response) -> None:
        """Count an answer that may be out of date, and warn, but only once for each command."""
        warn, header = self._warn, response.headers.get("warning", "")
        if not header.startswith(STALE_CODE):
            return
        self.stale_answers += 1
        if warn is not None:
            from proto.sessions.staleness import STALE_DISK  # noqa: PLC0415 -- rare

            self._warn = None
            warn(_DISK_WARNING if header == STALE_DISK else STALE_WARNING)

    def _queue(
        self, method: str, path: str, query: Query, body: object, headers: Mapping[str, str]
    ) -> Answer:
        data = None if body is None else json.dumps(body).encode()
        sent = dict(headers)
        if data is not None:
            sent["Content-Type"] = "application/json"
        if self.on_managers is not None:
            sent[MANAGERS_HEADER] = "1"
        exchange = _Exchange(Request(method, self._address(path, query), data, sent))
        self._waiting.append(exchange)
        return partial(self._await_answer, exchange)

    def _await_answer(self, exchange: _Exchange) -> Any:
        while exchange.result is None:
            self._receive_next()
        if isinstance(exchange.result, CommandError):
            raise exchange.result
        response, text = exchange.result
        self.unreachable_nodes = response.headers.get("swarm-unreachable-nodes", "")
        self._note_staleness(response)
        if (tell := self.on_managers) and (told := response.headers.get(MANAGERS_HEADER.lower())):
            self.on_managers = None
            tell(told)
        return decoded(response.status, text)

    def _receive_next(self) -> None:
        """Send the waiting requests, and read one response. A failure is that of them all."""
        exchange, may_repeat = self._waiting[0], False
        try:
            connection = self._use_connection()
            # The daemon may have closed the connection because it was idle, and has then not taken
            # the request. This is not certain, so only a GET request is repeated.
            may_repeat = self._is_proven and exchange.request.method == "GET"
            if not self._sent_count:
                requests = [waiting.request for waiting in islice(self._waiting, _PIPELINED_MAX)]
                connection.send(*requests)
                self._sent_count = len(requests)
            is_head = exchange.request.method == "HEAD"
            response = connection.receive_head() if is_head else connection.receive()
            may_repeat = False
            exchange.result = response, response.read()
        except (OSError, HttpError) as error:
            if may_repeat and isinstance(error, BrokenPipeError | ConnectionResetError):
                self.close()
            else:
                failure = self._unreachable(error)
                failure.__cause__ = error  # A sign-in tells an untrusted CA by it.
                self._fail_waiting(failure)
            return
        except BaseException:
            self._fail_waiting(CommandError("the request was interrupted"))
            raise
        self._waiting.popleft()
        self._sent_count -= 1
        self._used_at, self._is_proven = self._clock.wall(), True
        if response.will_close:
            self.close()

    def _fail_waiting(self, error: CommandError) -> None:
        self.close()
        while self._waiting:
            self._waiting.pop().result = error

    def _use_connection(self) -> Connection:
        # The time of day also passes while a laptop sleeps.
        if self._is_proven and abs(self._clock.wall() - self._used_at) > _IDLE_SECONDS_MAX:
            self.close()
        if self._connection is None:
            self._connection = connection_with(self.endpoint)
        return self._connection

    def _take_connection(self) -> Connection:
        """Return the shared connection for a stream if it is free, and else a new one."""
        if self._waiting:
            return connection_with(self.endpoint)
        connection, self._connection = self._use_connection(), None
        self.close()
        return connection

    def _address(self, path: str, query: Query) -> str:
        merged = {**self.common_query, **query}
        given = {key: str(value) for key, value in merged.items() if value is not None}
        return _add_query(self._prefix + path, encoded(given) if given else "")

    def _unreachable(self, error: Exception) -> CommandError:
        """Return the error for a daemon that cannot be reached, with the remedy."""
        path = self.host.removeprefix("unix://")
        if self.host.startswith("ssh://") and isinstance(error, ConnectionError):
            return CommandError(
                f"Cannot connect to the swarm daemon at {self.host}. Check that you can log in "
                "with ssh, and that `swarm version` works for that user (with Docker, `docker "
                "version`)."
            )
        if isinstance(error, PermissionError):
            return CommandError(
                "permission denied while trying to connect to the swarm daemon socket at "
                f"{self.host}: {_group_advice(path)}"
            )
        if isinstance(error, (FileNotFoundError, ConnectionRefusedError, socket.gaierror)):
            return UnreachableError(
                f"Cannot connect to the swarm daemon at {self.host}. Is swarmd running?"
            )
        if self.endpoint.has_tls and (advice := _tls_advice(self.endpoint.certificates, error)):
            return CommandError(f"Cannot connect to the swarm daemon at {self.host}: {advice}")
        is_broken = isinstance(error, (BrokenPipeError, ConnectionResetError, HttpError))
        if isinstance(error, OSError) and not is_broken:
            return UnreachableError(f"Cannot connect to the swarm daemon at {self.host}: {error}")
        detail = str(error) or type(error).__name__
        return UnreachableError(f"lost the connection to the swarm daemon at {self.host}: {detail}")


def _tls_advice(folder: str, error: Exception) -> str:
    """Explain a failed TLS connection by the certificates in a directory; "" if they do not."""
    # A manager closes the connection without a message if the handshake rejects the client.
    if expiry := _expiry_notice(folder):
        return expiry
    if type(error).__name__.startswith("SSL"):
        if user := user_of_certificate(folder):
            from proto.access.signin import renewal_advice  # noqa: PLC0415 -- only for this message

            return f"{error}; the swarm's CA may have changed: {renewal_advice('NAME', user)}"
        return (
            f"{error}; the certificates in {folder} belong to another swarm, or its root CA has "
            "been rotated: issue new ones on a manager with: swarm client create --renew NAME"
        )
    return ""


def user_of_certificate(folder: str) -> str:
    """Return the user whom the certificate in a directory is bound to; "" if there is none."""
    from pathlib import Path  # noqa: PLC0415 -- only for this message

    from cryptography import x509  # noqa: PLC0415 -- the same

    try:
        subject = x509.load_pem_x509_certificate(Path(folder, "cert.pem").read_bytes()).subject
    except OSError, ValueError:
        return ""  # The directory need not have a certificate.
    users = subject.get_attributes_for_oid(x509.NameOID.USER_ID)
    return str(users[0].value) if users else ""


def _expiry_notice(folder: str) -> str:
    """Say that the client certificate in a directory has expired; "" unless it is known to have."""
    from pathlib import Path  # noqa: PLC0415 -- only for this message

    from cryptography import x509  # noqa: PLC0415 -- the same

    from proto.access.signin import renewal_advice  # noqa: PLC0415 -- the same
    from proto.clock import SystemClock  # noqa: PLC0415 -- the same

    path = Path(folder, "cert.pem")
    try:
        end = x509.load_pem_x509_certificate(path.read_bytes()).not_valid_after_utc
    except OSError, ValueError:
        return ""  # The caller reports the connection's own error.
    if SystemClock().wall() < end.timestamp():
        return ""
    advice = renewal_advice("NAME", user_of_certificate(folder))
    return f"the client certificate {path} expired on {end:%Y-%m-%d %H:%M} UTC; {advice}"


def _group_advice(path: str) -> str:
    """Return the advice how to get the permission to use the socket."""
    from pathlib import Path  # noqa: PLC0415 -- only for this message

    try:
        group = Path(path).group()
    except OSError, KeyError:
        group = "swarm"
    if group == "root":
        return "only root may use it; try again with sudo"
    return (
        f'add your user to the group "{group}" (usermod -aG {group} $USER) and log in again, '
        "or try again with sudo"
    )


def decoded(status: int, text: bytes) -> Any:
    """Return the JSON in an answer, None if the answer is empty.

    Raises:
        DaemonError: the status of the answer is that of an error.
    """
    if status < BAD_REQUEST:
        if not text:
            return None
        try:
            return json.loads(text)
        except ValueError as error:
            raise CommandError(f"the daemon's response is not JSON: {text[:100]!r}") from error
    try:
        body = json.loads(text)
        reason, consequences = str(body["message"]), body.get("Consequences") or ()
    except ValueError, KeyError, TypeError:
        reason, consequences = text.decode(errors="replace").strip() or f"HTTP status {status}", ()
    if reason == "page not found":
        reason += ": the daemon may be older than this client, so upgrade the servers first"
    raise DaemonError(status, reason, consequences)


def chunks(source: IO[bytes]) -> Iterator[bytes]:
    """Yield the content of a file in parts."""
    while chunk := source.read(CHUNK_BYTES):
        yield chunk


def encoded(query: Mapping[str, str]) -> str:
    """Write the parameters of a request as they stand in its address."""
    if all(text.isascii() and text.isalnum() for pair in query.items() for text in pair):
        return "&".join(f"{key}={value}" for key, value in query.items())
    from urllib.parse import urlencode  # noqa: PLC0415 -- costs time, and most need it not

    return urlencode(query, errors="surrogateescape")


def quoted(reference: str) -> str:
    """Escape a name that the user typed, for use in a path."""
    from urllib.parse import quote  # noqa: PLC0415 -- only for names

    # What is not UTF-8 arrives here as surrogates; the daemon then says that nothing is named so.
    return quote(reference, safe="/:@", errors="surrogateescape")


def filters(values: Mapping[str, Iterable[str]]) -> str | None:
    """Encode filters in the form of the Engine API; None if there are none."""
    encoded = {key: dict.fromkeys(items, True) for key, items in values.items() if items}
    return json.dumps(encoded, separators=(",", ":")) if encoded else None


def _add_query(address: str, query: str) -> str:
    """Append encoded parameters to an address, which may have some already."""
    return f"{address}{'&' if '?' in address else '?'}{query}" if query else address
