"""Lines of output as log servers read them."""

import datetime as dt
import gzip
import json
import struct

import msgspec
import pytest

from proto.containers.logdrivers import log_settings_of
from proto.objects import Driver
from proto.sessions.logs import LogRecord
from worker.runtime.api import LogOrigin
from worker.runtime.logs.servers.messages import LogSource, writer_of

ORIGIN = LogOrigin(
    tag="web 1", container_name="web.1.x", image_name="web:2", image_id="sha256:" + "b" * 64
)
SOURCE = LogSource(
    container_id="a" * 64,
    origin=ORIGIN,
    command="httpd -f",
    created_at=1_700_000_000.0,
    details=(("stage", "live"), ("_team", "x")),
    hostname="node1",
    pid=7,
    zone=dt.timezone(dt.timedelta(hours=1)),
)
OUT = LogRecord(1_766_241_000_123_456_789, "stdout", "héllo\r\n".encode())
ERR = LogRecord(1_766_241_000_999_000_000, "stderr", b"no end")


def written(name, *records, **options):
    """Write records for a driver with options."""
    given = {key.replace("_", "-"): value for key, value in options.items()}
    target = log_settings_of(Driver(name=name, options=given)).target
    return writer_of(target, SOURCE)(records)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, "<30>Dec 20 15:30:00 web_1[7]: héllo"),
        (
            {"syslog_facility": "local7", "syslog_format": "rfc3164"},
            "<190>Dec 20 15:30:00 node1 web_1[7]: héllo",
        ),
        ({"syslog_format": "rfc5424"}, "<30>1 2025-12-20T14:30:00Z node1 web_1 7 web_1 - héllo"),
        (
            {"syslog_format": "rfc5424micro"},
            "<30>1 2025-12-20T14:30:00.123456Z node1 web_1 7 web_1 - héllo",
        ),
    ],
)
def test_syslog(options, expected):
    """Formats without a time zone have the node's own; a stream ends each message."""
    assert written("syslog", OUT, **options).messages == (expected.encode(),)
    stream = written("syslog", OUT, syslog_address="tcp://log", **options)
    assert stream.messages == (expected.encode() + b"\n",)


def test_syslog_counts_bytes_over_tls():
    """RFC 5425; standard error has the severity of errors."""
    (message,) = written(
        "syslog", ERR, syslog_address="tcp+tls://log:6514", syslog_format="rfc5424"
    ).messages
    length, _, rest = message.partition(b" ")
    assert int(length) == len(rest)
    assert rest.startswith(b"<27>1 ")


def test_gelf():
    """All that Docker sends of a container."""
    (message,) = written("gelf", OUT, gelf_address="udp://log:12201").messages
    assert json.loads(gzip.decompress(message)) == {
        "version": "1.1",
        "host": "node1",
        "short_message": "héllo",
        "timestamp": 1_766_241_000.123,
        "level": 6,
        "_container_id": "a" * 64,
        "_container_name": "web.1.x",
        "_image_id": "sha256:" + "b" * 64,
        "_image_name": "web:2",
        "_command": "httpd -f",
        "_tag": "web 1",
        "_created": "2023-11-14T22:13:20Z",
        "_stage": "live",
        "_team": "x",
    }
    (stream,) = written("gelf", ERR, gelf_address="tcp://log:12201").messages
    assert stream.endswith(b"\0")
    assert json.loads(stream[:-1])["level"] == 3


@pytest.mark.parametrize("size", [5_000, 900_000])
def test_a_long_line_of_gelf_comes_in_chunks(size):
    """There are 128 at most, so that a very long line is shortened."""
    line = LogRecord(1, "stdout", b"\1" * size)
    options = {"gelf_address": "udp://log:12201", "gelf_compression_type": "none"}
    messages = written("gelf", line, **options).messages
    assert 1 < len(messages) <= 128
    assert {message[:10] for message in messages} == {messages[0][:10]}
    assert [tuple(message[10:12]) for message in messages] == [
        (number, len(messages)) for number in range(len(messages))
    ]
    whole = json.loads(b"".join(message[12:] for message in messages))
    assert whole["short_message"] == "\1" * min(size, 20_000)


def test_an_empty_line_of_gelf_is_left_out():
    """Its readers refuse it."""
    empty = LogRecord(1, "stdout", b"\n")
    assert written("gelf", empty, gelf_address="udp://log:1").messages == ()


def test_fluentd():
    """Lines that came together are one message, which may be confirmed."""
    batch = written("fluentd", OUT, ERR)
    tag, entries, option = msgspec.msgpack.decode(batch.messages[0])
    assert (tag, option, batch.receipt) == ("web 1", {"size": 2}, "")
    common = {"container_id": "a" * 64, "container_name": "/web.1.x", "stage": "live", "_team": "x"}
    assert entries == [
        [1_766_241_000, {**common, "source": "stdout", "log": "héllo"}],
        [1_766_241_000, {**common, "source": "stderr", "log": "no end"}],
    ]
    options = {"fluentd_request_ack": "true", "fluentd_sub_second_precision": "1"}
    exact = written("fluentd", OUT, **options)
    _, [[time, _]], option = msgspec.msgpack.decode(exact.messages[0])
    assert (time.code, time.data) == (0, struct.pack(">II", 1_766_241_000, 123_456_789))
    assert exact.receipt == option["chunk"]
    assert written("fluentd", OUT, **options) == exact, "the same lines have the same receipt"


def test_journald():
    """Values with line breaks have a length; names are in capital letters."""
    (message,) = written("journald", LogRecord(1_000, "stderr", b"one\ntwo\n")).messages
    lines = message.partition(b"MESSAGE\n")
    assert lines[2] == struct.pack("<Q", 7) + b"one\ntwo\n"
    fields = dict(line.split(b"=", 1) for line in lines[0].splitlines())
    assert fields[b"PRIORITY"] == b"3"
    assert fields[b"CONTAINER_ID"] == b"a" * 12
    assert fields[b"SYSLOG_IDENTIFIER"] == b"web 1"
    assert fields[b"SYSLOG_TIMESTAMP"] == b"1970-01-01T00:00:00.000001Z"
    assert (fields[b"STAGE"], fields[b"TEAM"]) == (b"live", b"x")
