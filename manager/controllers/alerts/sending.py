"""Sends notices to a channel: by a signed request, or by Apprise in a child process."""

from __future__ import annotations

import asyncio
import subprocess
from collections.abc import Sequence
from typing import TYPE_CHECKING

import msgspec

from manager.access.channels import explain_suspension
from manager.alerts.channels import check_target
from manager.alerts.messages import SEPARATE_MAX, compose_message, encode_event
from manager.alerts.notices import Notice
from manager.alerts.targets import WEBHOOK, classify_url
from manager.controllers.alerts.jobs import SECONDS_MAX, Job
from manager.controllers.webhook import build_headers, call_url
from manager.store import View
from proto.errors import DeniedError, InvalidError, UnavailableError, reason_of
from proto.late import LateName
from proto.objects import AlertChannel
from proto.system.fairslots import FairSlots
from worker.children import Program, end_child, find_module, start_child

if TYPE_CHECKING:
    import manager.controllers.alerts.program
else:
    manager = LateName("manager")

CHILDREN_MAX = 6
"""How many processes send at once for administrators, and for teams; half for one collection."""

_PROGRAM = Program(find_module(manager.controllers.alerts.program.main), inherits_environment=True)
# By `is_restricted`, so that the slow servers of teams do not delay the administrators' messages.
_PLACES = {False: FairSlots(CHILDREN_MAX), True: FairSlots(CHILDREN_MAX)}


def group_notices(channel: AlertChannel, notices: Sequence[Notice]) -> list[Sequence[Notice]]:
    """Return the notices of each message: people get one digest in place of a flood."""
    if len(notices) > SEPARATE_MAX and classify_url(channel.url) != WEBHOOK:
        return [notices]
    return [(notice,) for notice in notices]


async def send_notices(view: View, channel: AlertChannel, notices: Sequence[Notice]) -> None:
    """Send one message.

    Raises:
        DeniedError: the channel is suspended, or its target is no longer allowed.
        UnavailableError: the channel has not accepted it.
    """
    if reason := explain_suspension(view, channel):
        raise DeniedError(f"channel {channel.name} gets no alerts: {reason}")
    check_target(view, channel)
    kind, cluster = classify_url(channel.url), view.require_cluster()
    if kind == WEBHOOK:
        (notice,) = notices
        body = encode_event(notice, cluster)
        await call_url(channel.url, body, build_headers(notice.id, body, channel.signing_key))
    elif error := await _run_job(
        channel, Job(channel.url, kind, *compose_message(notices, cluster))
    ):
        raise UnavailableError(error)


async def check_url(channel: AlertChannel) -> None:
    """Reject a URL that Apprise does not understand. Nothing is sent."""
    kind = classify_url(channel.url)
    if kind != WEBHOOK and (error := await _run_job(channel, Job(channel.url, kind))):
        raise InvalidError(error)


async def _run_job(channel: AlertChannel, job: Job) -> str:
    async with _PLACES[channel.is_restricted].hold(channel.collection):
        try:
            # A traceback could quote the URL.
            process = await start_child(_PROGRAM, stderr=subprocess.DEVNULL)
        except OSError as error:
            raise UnavailableError(f"cannot start Apprise: {reason_of(error)}") from error
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            async with asyncio.timeout(SECONDS_MAX):
                process.stdin.write(msgspec.json.encode(job) + b"\n")
                return (await process.stdout.readuntil()).decode().strip()
        except TimeoutError, asyncio.IncompleteReadError:
            raise UnavailableError("Apprise has crashed, or did not finish in time") from None
        finally:
            await end_child(process)
