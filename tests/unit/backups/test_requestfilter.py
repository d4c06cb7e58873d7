"""What a node may ask of the backup target."""

import h2.connection
import pytest

from manager.backups.targets.requestfilter import Access, RequestFilter
from proto.errors import DeniedError

FILE = "ab" * 32


def encode(*requests, padding=0):
    """Return a connection's bytes, by an independent implementation of HTTP/2."""
    connection = h2.connection.H2Connection()
    connection.config.validate_outbound_headers = False
    connection.initiate_connection()
    connection.max_outbound_frame_size = 256
    for number, (method, *paths) in enumerate(requests):
        headers = [(":method", method), *((":path", path) for path in paths)]
        connection.send_headers(2 * number + 1, [*headers, ("x-more", "~" * padding)])
        connection.send_data(2 * number + 1, b"\x00\x00\x05\x01" * 50, end_stream=True)
    return connection.data_to_send()


@pytest.mark.parametrize("step", [1, 7, 1 << 20])
def test_allowed_requests_pass_unchanged_in_pieces_of_any_size(step):
    """Long headers take several frames, and repeated ones come from the dynamic table."""
    data = encode(
        *(("GET", "/config"), ("GET", "/keys/"), ("POST", f"/data/{FILE}"), ("GET", "/config")),
        ("DELETE", f"/locks/{FILE}"),
        padding=600,
    )
    requests = RequestFilter(Access.APPEND)
    pieces = [p for i in range(0, len(data), step) for p in requests.feed(data[i : i + step])]
    assert b"".join(piece.data for piece in pieces) == data
    assert sum(piece.deletes for piece in pieces) == 1


@pytest.mark.parametrize(
    ("access", "wanted"),
    [
        (Access.APPEND, ("GET", "/../other/config")),
        (Access.APPEND, ("GET", "/%2e%2e/other/config")),
        (Access.APPEND, ("GET", "/config", "/../other/config")),
        (Access.APPEND, ("DELETE", f"/../../records/locks/{FILE}")),
        (Access.APPEND, ("POST", f"/keys/{FILE}")),
        (Access.APPEND, ("POST", "/config")),
        (Access.APPEND, ("POST", "/?create=true")),
        (Access.READ, ("POST", f"/locks/{FILE}")),
        (Access.READ, ("DELETE", f"/locks/{FILE}")),
        (Access.FULL, ("DELETE", "/../x")),
    ],
)
def test_other_request_is_refused_before_any_of_it_passes(access, wanted):
    """Only the preface and the settings have reached rclone."""
    passed = bytearray()

    def send():
        for piece in RequestFilter(access).feed(encode(wanted)):
            passed.extend(piece.data)

    with pytest.raises(DeniedError, match="not allowed"):
        send()
    assert passed == encode()


def test_endless_headers_are_refused():
    """They are held in memory."""
    with pytest.raises(DeniedError, match="too large"):
        list(RequestFilter(Access.READ).feed(encode(("GET", "/config"), padding=20_000)))
