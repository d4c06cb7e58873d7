"""Encodes HTTP/1.1 requests to other nodes, and parses their responses. Pure.

The two directions are independent: a response may come before its upload is complete, or go to a
client unparsed.
"""

from __future__ import annotations

import string
from collections.abc import Mapping
from http import HTTPStatus
from urllib.parse import quote

import h11
import msgspec

from proto.errors import InvalidError, UnavailableError
from proto.parsing.json_text import JsonError, decode_json

HEAD_BYTES_MAX = 1 << 16
HEAD_END = b"\r\n\r\n"
CONNECTION_LOST = "lost the connection to the node"

_HOST = "swarm"


class _ErrorBody(msgspec.Struct):
    message: str


class RequestEncoder:
    """Encodes one request.

    Attributes:
        head: the request line and the headers.
    """

    def __init__(
        self, method: str, target: str, headers: Mapping[str, str], length: int | None
    ) -> None:
        """Encode the head of a request with a body of `length` bytes; None means chunked.

        Raises:
            InvalidError: HTTP does not allow the method or a header.
        """
        framing = (
            {"Transfer-Encoding": "chunked"} if length is None else {"Content-Length": str(length)}
        )
        fields = [
            (name.encode(), value.encode(errors="surrogateescape").strip(b" \t"))
            for name, value in {**headers, "Host": _HOST, **framing}.items()
        ]
        target = quote(target, safe=string.punctuation, errors="surrogateescape")
        self._http = h11.Connection(h11.CLIENT)
        try:
            self.head = self._http.send(h11.Request(method=method, target=target, headers=fields))
        except h11.LocalProtocolError:
            # h11's message quotes the header, which may be confidential.
            raise InvalidError("cannot send the request to the node: a header is invalid") from None

    def encode_data(self, data: bytes) -> bytes:
        """Encode the next part of the body."""
        # An empty chunk would end the body.
        return self._http.send(h11.Data(data)) if data else b""

    def encode_end(self) -> bytes:
        """Encode the end of the body."""
        return self._http.send(h11.EndOfMessage())


def encode_request(
    method: str, target: str, headers: Mapping[str, str], body: bytes = b""
) -> bytes:
    """Encode a whole request; raises as `RequestEncoder` does."""
    encoder = RequestEncoder(method, target, headers, len(body))
    return encoder.head + encoder.encode_data(body) + encoder.encode_end()


class ResponseParser:
    """Parses one response. A status 1xx is final, since no request has the header Expect.

    Attributes:
        status: 0 until the head is complete.
        headers: those whose values are printable ASCII, with their names in lower case.
        length: the size of the body, if the head tells it.
        is_complete: whether the response has ended.
    """

    def __init__(self, *, has_body: bool = True) -> None:
        """Expect a response; `has_body` is false for that to a HEAD request."""
        self.status = 0
        self.headers: dict[str, str] = {}
        self.length: int | None = None if has_body else 0
        self.is_complete = False
        self._http = h11.Connection(h11.CLIENT, max_incomplete_event_size=HEAD_BYTES_MAX)
        # h11 needs a request to know how a response is framed. This one allows the status 101,
        # with which managers open a tunnel although its request has no header Upgrade.
        method, headers = "GET" if has_body else "HEAD", [("Host", _HOST), ("Upgrade", "tcp")]
        self._http.send(h11.Request(method=method, target="/", headers=headers))

    def parse_data(self, data: bytes) -> bytes:
        """Take received data, or b"" at the connection's end; return the body's bytes in it.

        Raises:
            UnavailableError: the response is malformed or incomplete.
        """
        self._http.receive_data(data)
        pieces = []
        try:
            while not self.is_complete and (event := self._http.next_event()) is not h11.NEED_DATA:
                if isinstance(event, h11.Data):
                    pieces.append(event.data)
                elif isinstance(event, h11.Response | h11.InformationalResponse):
                    self._record_head(event)
                else:
                    assert isinstance(event, h11.EndOfMessage)
                    self.is_complete = True
        except h11.RemoteProtocolError as error:
            message = "the node has sent an invalid response" if data else CONNECTION_LOST
            raise UnavailableError(message) from error
        return b"".join(pieces)

    def _record_head(self, head: h11.Response | h11.InformationalResponse) -> None:
        self.status = head.status_code
        self.headers = {
            name.decode(): value.decode()
            for name, value in head.headers
            if value.isascii() and value.decode().isprintable()
        }
        is_empty = self.status in {HTTPStatus.NO_CONTENT, HTTPStatus.NOT_MODIFIED}
        if is_empty or self.length == 0 or self.status < HTTPStatus.OK:
            self.length, self.is_complete = 0, True
        elif "content-length" in self.headers and "transfer-encoding" not in self.headers:
            self.length = int(self.headers["content-length"])


def parse_status(start: bytes) -> int:
    """Return the status in the first data of a response; 502 if there is none."""
    parser = ResponseParser()
    try:
        parser.parse_data(start.partition(b"\r")[0] + HEAD_END)
    except UnavailableError:
        return HTTPStatus.BAD_GATEWAY.value
    return parser.status


def parse_error_message(body: bytes) -> str:
    """Return the message in the body of an error response.

    Raises:
        UnavailableError: it has none.
    """
    try:
        return decode_json(body, _ErrorBody).message
    except JsonError as error:
        raise UnavailableError("its response is not valid") from error
