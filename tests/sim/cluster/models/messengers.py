"""A mail server and a chat service, to which the real sending child talks through Apprise."""

import contextlib
import email
import email.policy
import json
import smtplib
from collections import defaultdict
from functools import partial
from unittest import mock

import apprise
import msgspec

from manager.controllers.alerts import program, sending
from manager.controllers.alerts.jobs import Job
from proto.system.fairslots import FairSlots
from tests.sim.cluster.models import requesting
from tests.sim.cluster.models.threads import run_blocking, wait_for
from tests.sim.cluster.outside import Outage
from tests.sim.node.loop import PROGRAM

PASSWORD = "hunter2"
URLS = {
    "mail": f"mailtos://ops:{PASSWORD}@mail.test:465?from=swarm@example.com&to=ops@example.com",
    "ntfy": f"ntfys://ops:{PASSWORD}@ntfy.test/ops",
    "mattermost": f"mmosts://mattermost.test/{PASSWORD}",
}


async def _run_sender(process):
    job = msgspec.json.decode(await process.input.readline(), type=Job)
    process.write(f"{await run_blocking(lambda: program.send_job(job))}\n".encode())


PROGRAMS = {program.__name__: _run_sender}


class _Places(dict):
    """Gives each daemon its own limit of children."""

    def __getitem__(self, kind):
        return self.setdefault((PROGRAM.get(), kind), FairSlots(sending.CHILDREN_MAX))


class Messengers:
    """`texts` has the messages for each key of `URLS`; their first lines are the titles."""

    def __init__(self, loop):
        self.outage, self.texts = Outage(loop), defaultdict(list)

    @contextlib.contextmanager
    def install(self):
        session = mock.Mock(["login", "quit", "sendmail"], sendmail=self._receive_mail)
        with (
            requesting.serve_requests({"ntfy.test", "mattermost.test"}, self._receive_post),
            # With a timeout, Apprise would send from a thread.
            mock.patch("apprise.AppriseAsset", partial(apprise.AppriseAsset, service_timeout=0)),
            mock.patch.object(smtplib, "SMTP_SSL", return_value=session),
            mock.patch.object(sending, "_PLACES", _Places()),
        ):
            yield

    def _receive_mail(self, _sender, _recipients, text):
        if wait_for(self.outage.refuses):
            raise smtplib.SMTPDataError(451, b"Later")
        mail = email.message_from_string(text, policy=email.policy.default)
        self.texts["mail"].append(f"{mail['Subject']}\n{mail.get_body(('plain',)).get_content()}")
        requesting.sleep(requesting.LINK_SECONDS)
        return {}

    async def _receive_post(self, request):
        if await self.outage.refuses():
            return 503, "", {}
        post = json.loads(request.body)
        text = post.get("text") or f"{post['title']}\n{post['message']}"
        self.texts["mattermost" if "text" in post else "ntfy"].append(text)
        return 200, {}, {}
