"""The end of the access log, as the API lists it."""

from worker.proxy import accesslog

LINE = (
    '{"time":"2030-01-01T12:00:00Z","client":"192.0.2.7","scheme":"https","method":"GET",'
    '"host":"a.test","path":"/%d","status":200,"bytes":5,"milliseconds":3,"retries":"0",'
    '"termination":"--"}\n'
)


def test_only_whole_requests_of_the_end_are_read(tmp_path):
    """HAProxy's own messages and a line that is being written are left out."""
    path = tmp_path / accesslog.NAME
    assert accesslog.read_tail(path) == []
    lines = "".join(LINE % number for number in range(10_000, 15_000))
    path.write_bytes(lines.encode() + b"Proxy \xff stopped\n" + LINE.encode()[:50])
    paths = [request.path for request in accesslog.read_tail(path)]
    assert 1000 < len(paths) <= accesslog.TAIL_BYTES_MAX // len(LINE)
    assert paths == [f"/{14_999 - age}" for age in range(len(paths))]
