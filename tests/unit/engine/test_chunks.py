"""Bodies in chunks, however the pieces of them arrive."""

import pytest

from engine.http.transport.chunks import LINE_BYTES_MAX, ChunkedBody
from proto.errors import InvalidError

BODY = (
    b"5\r\nhello\r\nC;name=value\r\n\r\n0\r\nworld\r\n\r\n1\r\n!\r\n0\r\nSum: 1\r\nLast: 2\r\n\r\n"
)
CONTENT = b"hello\r\n0\r\nworld\r\n!"


def taken(body, *pieces):
    """Return what some pieces have of a body."""
    return b"".join(part for piece in pieces for part in body.take(piece))


@pytest.mark.parametrize("place", range(len(BODY) + 1))
def test_any_piece_may_be_the_first(place):
    """Also half of a line, and the end of the one before."""
    body = ChunkedBody()
    assert taken(body, BODY[:place], BODY[place:] + b"PUT") == CONTENT
    assert body.is_over


def test_single_bytes():
    """The end is known with its last byte."""
    body = ChunkedBody()
    assert taken(body, *(BODY[n : n + 1] for n in range(len(BODY) - 1))) == CONTENT
    assert not body.is_over
    assert taken(body, BODY[-1:]) == b""
    assert body.is_over


@pytest.mark.parametrize("place", range(len(BODY) + 1))
def test_another_reader_can_go_on(place):
    """One that has seen nothing of the body finds its end, and nothing twice."""
    first, second = ChunkedBody(), ChunkedBody()
    before = taken(first, BODY[:place])
    after = taken(second, first.for_another(), BODY[place:])
    assert second.is_over
    assert before + after.removeprefix(b"?") == CONTENT


@pytest.mark.parametrize(
    "data",
    [
        b"x\r\n",
        b"-1\r\n",
        b"0x5\r\nhello",
        b"5\nhello",
        b"5\r\nhello!\r\n",
        b"f" * 16 + b"\r\n",
        b"5;" + b"x" * LINE_BYTES_MAX,
        b"0\r\n" + b"x" * (LINE_BYTES_MAX + 1),
    ],
)
def test_what_is_no_chunk_is_refused(data):
    """Instead of being taken for content."""
    with pytest.raises(InvalidError, match="the request body has a chunk"):
        taken(ChunkedBody(), data)
