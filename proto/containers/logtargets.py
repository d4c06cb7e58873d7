"""Where the log drivers syslog, gelf, fluentd and journald send the output of containers. Pure.

Managers check a service's options with this module, and nodes read them with it. Names, values and
defaults are Docker's. Options that only say how long Docker waits or what it keeps in memory are
accepted and have no effect: the output is on the node's disk until it has been sent.

Source: moby daemon/logger/{syslog,gelf,fluentd,journald} (facts, not code).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal
from urllib.parse import urlsplit

import msgspec

from proto.errors import InvalidError

Transport = Literal["udp", "tcp", "tcp+tls", "unix", "unixgram"]
SyslogFormat = Literal["", "rfc3164", "rfc5424", "rfc5424micro"]
Compression = Literal["gzip", "zlib", "none"]

JOURNAL = "/run/systemd/journal/socket"
LOCAL_SYSLOG = "/dev/log"

_FACILITIES = (
    "kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv",
    "ftp",
)  # fmt: skip
_FIRST_LOCAL_FACILITY, _FACILITY_MAX = 16, 23
_SYSLOG_PORT, _FLUENTD_PORT = 514, 24224
_LEVEL_MIN, _LEVEL_MAX = -1, 9
_TRUE, _FALSE = {"1", "t", "T", "true", "TRUE", "True"}, {"0", "f", "F", "false", "FALSE", "False"}

OPTIONS: Mapping[str, frozenset[str]] = {
    "syslog": frozenset(
        {
            "syslog-address", "syslog-facility", "syslog-format", "syslog-tls-ca-cert",
            "syslog-tls-cert", "syslog-tls-key", "syslog-tls-skip-verify",
        }
    ),
    "gelf": frozenset(
        {
            "gelf-address", "gelf-compression-type", "gelf-compression-level",
            "gelf-tcp-max-reconnect", "gelf-tcp-reconnect-delay",
        }
    ),
    "fluentd": frozenset(
        {
            "fluentd-address", "fluentd-async", "fluentd-async-connect",
            "fluentd-async-reconnect-interval", "fluentd-buffer-limit", "fluentd-max-retries",
            "fluentd-read-timeout", "fluentd-request-ack", "fluentd-retry-wait",
            "fluentd-sub-second-precision", "fluentd-write-timeout",
        }
    ),
    "journald": frozenset(),
}  # fmt: skip
"""The options that only one of the drivers has."""


class LogTarget(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A place that takes the output of containers.

    Attributes:
        driver: which protocol it speaks, by a name in `OPTIONS`.
        transport: how it is reached.
        address: a host, or the path of a socket.
        port: 0 with a path.
        facility: of syslog, 0 to 23.
        format: of syslog; "" is the short one without a host name.
        authorities: file on the node with the CA certificates for TLS; "" for the node's own ones.
        certificate: file with the client's certificate, and `key` with its key; "" for none.
        is_unchecked: whether any certificate of the server will do.
        compression: of GELF by UDP, with `level` from 0 to 9, or -1 for the usual one.
        has_fractions: whether fluentd gets fractions of seconds.
        is_acknowledged: whether fluentd confirms what it has got.
    """

    driver: str
    transport: Transport
    address: str
    port: int = 0
    facility: int = 3
    format: SyslogFormat = ""
    authorities: str = ""
    certificate: str = ""
    key: str = ""
    is_unchecked: bool = False
    compression: Compression = "gzip"
    level: int = 1
    has_fractions: bool = False
    is_acknowledged: bool = False


def target_of(driver: str, options: Mapping[str, str]) -> LogTarget:
    """Read where a driver sends to; options that it does not have are ignored.

    Raises:
        InvalidError: an option's value is not valid, or the address is missing.
    """
    if driver == "syslog":
        return _syslog(options)
    if driver == "gelf":
        return _gelf(options)
    if driver == "fluentd":
        return _fluentd(options)
    return LogTarget(driver="journald", transport="unixgram", address=JOURNAL)


def _syslog(options: Mapping[str, str]) -> LogTarget:
    given = options.get("syslog-address", "")
    transport: Transport = "unixgram"
    address, port = LOCAL_SYSLOG, 0
    if given:
        transport, address, port = _address("syslog-address", given, _SYSLOG_PORT)
    written = options.get("syslog-format", "")
    if written not in {"", "rfc3164", "rfc5424", "rfc5424micro"}:
        raise InvalidError(
            f"log opt syslog-format: {written!r} is not rfc3164, rfc5424 or rfc5424micro"
        )
    return LogTarget(
        driver="syslog",
        transport=transport,
        address=address,
        port=port,
        facility=_facility(options.get("syslog-facility", "")),
        format=written,  # type: ignore[arg-type]  # one of them
        authorities=options.get("syslog-tls-ca-cert", ""),
        certificate=options.get("syslog-tls-cert", ""),
        key=options.get("syslog-tls-key", ""),
        # Docker only looks whether the option is there.
        is_unchecked="syslog-tls-skip-verify" in options,
    )


def _facility(text: str) -> int:
    if not text:
        return _FACILITIES.index("daemon")
    if text in _FACILITIES:
        return _FACILITIES.index(text)
    digits = text.removeprefix("local")
    if digits.isascii() and digits.isdecimal():
        number = int(digits[:3]) + (_FIRST_LOCAL_FACILITY if digits != text else 0)
        if number <= _FACILITY_MAX:
            return number
    raise InvalidError(
        f"log opt syslog-facility: {text!r} is not a facility such as daemon or local0, nor a "
        f"number from 0 to {_FACILITY_MAX}"
    )


def _gelf(options: Mapping[str, str]) -> LogTarget:
    given = options.get("gelf-address", "")
    if not given:
        raise InvalidError("gelf-address is a required parameter: use udp://host:port")
    transport, address, port = _address("gelf-address", given, 0)
    if transport not in {"udp", "tcp"} or not port:
        raise InvalidError(f"log opt gelf-address: use udp://host:port or tcp://…, not {given!r}")
    compression = options.get("gelf-compression-type", "gzip")
    if compression not in {"gzip", "zlib", "none"}:
        raise InvalidError(
            f"log opt gelf-compression-type: {compression!r} is not gzip, zlib or none"
        )
    for name in sorted(options):
        needed = {"gelf-compression-": "udp", "gelf-tcp-re": "tcp", "gelf-tcp-ma": "tcp"}
        wanted = next((way for start, way in needed.items() if name.startswith(start)), transport)
        if wanted != transport:
            raise InvalidError(f"log opt {name} is only for {wanted}:// addresses")
    return LogTarget(
        driver="gelf",
        transport=transport,
        address=address,
        port=port,
        compression=compression,  # type: ignore[arg-type]  # one of them
        level=_level(options.get("gelf-compression-level", "1")),
    )


def _level(text: str) -> int:
    if text.lstrip("-").isdecimal() and _LEVEL_MIN <= int(text) <= _LEVEL_MAX:
        return int(text)
    raise InvalidError(f"log opt gelf-compression-level: {text!r} is not a number from -1 to 9")


def _fluentd(options: Mapping[str, str]) -> LogTarget:
    given = options.get("fluentd-address", "") or "127.0.0.1"
    written = given if "://" in given else f"tcp://{given}"
    transport, address, port = _address("fluentd-address", written, _FLUENTD_PORT)
    if transport not in {"tcp", "tcp+tls", "unix"}:
        raise InvalidError(
            f"log opt fluentd-address: use host:port, tcp://…, tls://… or unix://…, not {given!r}"
        )
    return LogTarget(
        driver="fluentd",
        transport=transport,
        address=address,
        port=port,
        has_fractions=_truth("fluentd-sub-second-precision", options),
        is_acknowledged=_truth("fluentd-request-ack", options),
    )


def _truth(name: str, options: Mapping[str, str]) -> bool:
    text = options.get(name, "") or "false"
    if text in _TRUE or text in _FALSE:
        return text in _TRUE
    raise InvalidError(f"log opt {name}: {text!r} is not true or false")


def _address(option: str, text: str, default_port: int) -> tuple[Transport, str, int]:
    """Split `tcp://host:port` or `unix:///path`."""
    try:
        parts = urlsplit(text)
        port = parts.port
    except ValueError as error:
        raise InvalidError(f"log opt {option}: {text!r} is not an address: {error}") from None
    scheme = "tcp+tls" if parts.scheme == "tls" else parts.scheme
    if scheme in {"unix", "unixgram"} and parts.path.startswith("/") and not parts.netloc:
        return scheme, parts.path, 0  # type: ignore[return-value]  # one of them
    if scheme in {"udp", "tcp", "tcp+tls"} and parts.hostname:
        port = default_port if port is None else port
        return scheme, parts.hostname, port  # type: ignore[return-value]  # the same
    raise InvalidError(
        f"{option} should be in form proto://address, such as udp://192.0.2.1:514, got {text!r}"
    )
