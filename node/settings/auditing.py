"""The daemon's audit log: its options, and its life from the daemon's start to its exit."""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator
from pathlib import Path
from typing import get_args

from engine.audit.log import AuditLog
from engine.audit.settings import SIZE_BYTES_DEFAULT, SIZE_BYTES_MIN, AuditSettings, Level
from engine.audit.trail import Trail
from engine.interfaces.backend import Backend
from proto.clock import Clock
from proto.containers.logtargets import LogTarget, target_of
from proto.errors import InvalidError
from proto.parsing.units.sizes import parse_bytes
from proto.text import printable, quoted, system_reason
from proto.world import get_world


def add_audit_options(parser: argparse.ArgumentParser) -> None:
    """Declare the options of the audit log."""
    parser.add_argument(
        "--audit-level",
        choices=get_args(Level),
        default=AuditSettings().level,
        help="what the audit log records; changes: writes, reads of sensitive data and denials; "
        "all: every request (default: %(default)s)",
    )
    parser.add_argument(
        "--audit-max-size",
        default=f"{SIZE_BYTES_DEFAULT >> 20}m",
        metavar="SIZE",
        help="disk space for the audit log; the oldest records are deleted (default: %(default)s)",
    )
    parser.add_argument(
        "--audit-syslog",
        default="",
        metavar="ADDRESS",
        help="also send audit records to a syslog server: udp://HOST:PORT, tcp://HOST:PORT, "
        "tcp+tls://HOST:PORT or unix:///dev/log",
    )
    parser.add_argument(
        "--audit-syslog-ca",
        default="",
        metavar="PATH",
        help="CA certificates for a tcp+tls syslog server (default: the system's)",
    )


def audit_settings_of(options: argparse.Namespace) -> AuditSettings:
    """Read the options of the audit log.

    Raises:
        InvalidError: one of them is malformed.
    """
    try:
        size = parse_bytes(options.audit_max_size)
    except InvalidError:
        size = 0
    if size < SIZE_BYTES_MIN:
        raise InvalidError(
            f"--audit-max-size {quoted(options.audit_max_size)}: must be a size of at least "
            f"{SIZE_BYTES_MIN >> 10}k, such as 200m"
        )
    syslog = _syslog_of(options)
    if options.audit_syslog_ca:
        _check_ca(options.audit_syslog_ca, syslog)
    return AuditSettings(options.audit_level, size, syslog)


def _check_ca(path: str, syslog: LogTarget | None) -> None:
    option = f"--audit-syslog-ca {printable(path)}"
    if syslog is None or syslog.transport != "tcp+tls":
        raise InvalidError(f"{option}: needs an --audit-syslog address that starts with tcp+tls://")
    try:
        ssl.create_default_context(cafile=path)
    except ssl.SSLError:
        raise InvalidError(f"{option}: the file has no certificate in PEM format") from None
    except OSError as error:
        raise InvalidError(f"{option}: {system_reason(error)}") from None


def _syslog_of(options: argparse.Namespace) -> LogTarget | None:
    if not options.audit_syslog:
        return None
    settings = {
        "syslog-address": options.audit_syslog,
        "syslog-format": "rfc5424micro",
        "syslog-facility": "authpriv",
        "syslog-tls-ca-cert": options.audit_syslog_ca,
    }
    try:
        return target_of("syslog", settings)
    except InvalidError:
        raise InvalidError(
            f"--audit-syslog {quoted(options.audit_syslog)}: must be an address such as "
            "udp://192.0.2.1:514, tcp+tls://logs.example.com:6514 or unix:///dev/log"
        ) from None


@contextlib.asynccontextmanager
async def audit_trail(
    directory: Path, settings: AuditSettings, backend: Backend, clock: Clock
) -> AsyncIterator[Trail]:
    """Keep the audit log, and send it to syslog if that is configured."""
    audit = AuditLog(directory, settings, clock)
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(audit.close)
        if settings.syslog is not None:
            from engine.audit.syslog import SyslogSender  # noqa: PLC0415 -- only if configured

            sender = SyslogSender(audit, settings.syslog, backend.facts().name)
            stack.callback(asyncio.create_task(sender.run()).cancel)
        yield Trail(audit, backend, clock, get_world().rng)
