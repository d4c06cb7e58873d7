"""The sending child gets the same from the models as from real SMTP and HTTP servers."""

import asyncio
import contextlib
import json

import pytest
from aiohttp import web
from aiosmtpd.smtp import SMTP

from manager.controllers.alerts import sending
from manager.controllers.alerts.jobs import Job
from proto.clock import SystemClock
from proto.objects import AlertChannel
from proto.world import enter_world
from tests.sim.cluster.models import messengers
from tests.sim.cluster.programs import model_programs
from tests.sim.seeded import SeededWorld
from tests.support.alertreceiver import Receiver, _Recorder

pytestmark = pytest.mark.filterwarnings("ignore:'imghdr' is deprecated")


@contextlib.asynccontextmanager
async def _serve_models(_folder):
    model = messengers.Messengers(asyncio.get_running_loop())
    world = SeededWorld(0, SystemClock(), model_programs(messengers.PROGRAMS))
    with model.install(), enter_world(world):
        yield messengers.URLS, model.texts.get, lambda: model.outage.begin("fails", 600)


@contextlib.asynccontextmanager
async def _serve_sockets(folder):
    def read(kind):
        if kind == "mail":
            return [f"{row['subject']}\n{row['body']}" for row in Receiver(folder).read("mail")]
        return [json.loads(row["body"])["text"] for row in Receiver(folder).read("/hooks/token")]

    recorder, listen = _Recorder(folder), asyncio.get_running_loop().create_server
    async with (
        await listen(lambda: SMTP(recorder, hostname="mail.test"), "127.0.0.1", 0) as smtp,
        await listen(web.Server(recorder.handle_request), "127.0.0.1", 0) as http,
    ):
        mail, chat = (f"127.0.0.1:{server.sockets[0].getsockname()[1]}" for server in (smtp, http))
        urls = {"mail": f"mailto://{mail}?from=a@mail.test", "mattermost": f"mmost://{chat}/token"}
        yield urls, read, (folder / "down").touch


@pytest.mark.parametrize("serve", [_serve_models, _serve_sockets])
@pytest.mark.parametrize(("kind", "status"), [("mail", 451), ("mattermost", 503)])
async def test_a_message_arrives_or_is_refused(serve, kind, status, tmp_path):
    """The refusal names the server's status."""
    async with serve(tmp_path) as (urls, read, fail):
        job, channel = Job(urls[kind], urls[kind].split(":")[0], "Title", "Text"), AlertChannel("c")
        assert await sending._run_job(channel, job) == ""
        fail()
        assert (await sending._run_job(channel, job)).endswith(f"the status {status}")
        assert [text.split() for text in read(kind)] == [["Title", "Text"]]
