"""Sends a copy of the audit records to a syslog server, in the format of RFC 5424."""

from __future__ import annotations

import asyncio
import os
from collections import deque

import structlog

from engine.audit.log import AuditLog, loss_record
from engine.audit.record import AuditRecord, lines_of
from proto.containers.logtargets import LogTarget
from proto.errors import reason_of
from proto.objects import NANOSECONDS
from proto.sessions.logs import LogRecord
from worker.runtime.api import LogOrigin
from worker.runtime.logs.servers.connections import connect
from worker.runtime.logs.servers.messages import LogSource, writer_of

TAG = "swarm-audit"
WAITING_RECORDS_MAX = 10_000
"""How many records wait for a server that is away; beyond that, the oldest are not sent."""
RETRY_SECONDS = 2.0

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class SyslogSender:
    """Follows an audit log, and never delays it."""

    def __init__(self, audit: AuditLog, target: LogTarget, hostname: str) -> None:
        """Prepare to send; `run` does it."""
        self._audit = audit
        self._target = target
        origin = LogOrigin(tag=TAG, container_name="", image_name="", image_id="")
        source = LogSource(container_id="", origin=origin, hostname=hostname, pid=os.getpid())
        self._write = writer_of(target, source)
        self._waiting: deque[AuditRecord] = deque()
        self._has_news = asyncio.Event()
        self._lost = 0
        self._is_failing = False

    def _keep(self, record: AuditRecord) -> None:
        if len(self._waiting) >= WAITING_RECORDS_MAX:
            self._waiting.popleft()
            self._lost += 1
        self._waiting.append(record)
        self._has_news.set()

    async def run(self) -> None:
        """Send records until cancelled, and connect again after each failure."""
        with self._audit.listening(self._keep):
            while True:
                await self._has_news.wait()
                try:
                    await self._send_for_ever()
                except OSError as error:
                    if not self._is_failing:
                        log.warning("audit_syslog_failed", reason=reason_of(error))
                    self._is_failing = True
                    await asyncio.sleep(RETRY_SECONDS)

    async def _send_for_ever(self) -> None:
        connection = await connect(self._target)
        try:
            while True:
                await self._has_news.wait()
                record, lost = self._waiting[0], self._lost
                sent = [loss_record(record, lost), record] if lost else [record]
                for message in self._write([_as_line(each) for each in sent]).messages:
                    await connection.send(message)
                self._is_failing = False
                self._lost -= lost
                if self._waiting[0] is record:
                    self._waiting.popleft()
                if not self._waiting:
                    self._has_news.clear()
        finally:
            connection.close()


def _as_line(record: AuditRecord) -> LogRecord:
    """Wrap a record as container output, where standard error has the severity `err`."""
    return LogRecord(
        time_ns=round(record.time.timestamp() * NANOSECONDS),
        stream="stderr" if record.result == "denied" else "stdout",
        data=lines_of([record]),
    )
