"""An HTTP server and an SMTP server beside a lab's hosts, which record what they get.

`python -m tests.support.alertreceiver FOLDER ADDRESS` runs them.
While FOLDER has the file `down`, both
reject everything.
"""

import asyncio
import contextlib
import email
import email.policy
import json
import subprocess
import sys
import time
from pathlib import Path

from aiohttp import web
from aiosmtpd.smtp import SMTP

from lab.switch import CLIENT_ADDRESS

HTTP_PORT, SMTP_PORT = 8080, 2525
URL = f"http://{CLIENT_ADDRESS}:{HTTP_PORT}"
MAIL_URL = f"mailto://{CLIENT_ADDRESS}:{SMTP_PORT}?from=swarm@example.com&to=ops@example.com"


class Receiver:
    """What the servers have recorded."""

    def __init__(self, folder):
        self.folder = folder

    def read(self, path):
        """Return the requests for a path, or the mails for `mail`."""
        lines = (self.folder / "records").read_text().split("\n")[:-1]
        return [row for row in map(json.loads, lines) if row["path"] == path]

    def events(self, path="/hook"):
        """Return the status, the rule and the object of each alert that a webhook has got."""
        bodies = (json.loads(row["body"]) for row in self.read(path))
        return [(body["Status"], body["Alert"]["Rule"], body["Alert"]["Object"]) for body in bodies]

    @contextlib.contextmanager
    def down(self):
        """Reject everything for a while."""
        (self.folder / "down").touch()
        try:
            yield
        finally:
            (self.folder / "down").unlink()


@contextlib.contextmanager
def run_receiver(lab):
    """Run the servers at `URL` and `MAIL_URL`."""
    folder = lab.data / "receiver"
    folder.mkdir()
    command = [sys.executable, "-m", "tests.support.alertreceiver", str(folder), CLIENT_ADDRESS]
    with subprocess.Popen(
        lab.switch().enter(command), stdout=subprocess.PIPE, cwd=Path(__file__).parents[2]
    ) as process:
        try:
            assert process.stdout.readline() == b"ready\n"
            yield Receiver(folder)
        finally:
            process.kill()


class _Recorder:
    def __init__(self, folder):
        self.folder = folder
        (folder / "records").touch()

    def record(self, **fields):
        if (self.folder / "down").exists():
            return False
        with (self.folder / "records").open("a") as file:
            file.write(json.dumps(fields | {"time": time.time()}) + "\n")
        return True

    async def handle_request(self, request):
        fields = {"headers": dict(request.headers), "body": await request.text()}
        return web.Response(status=200 if self.record(path=request.path, **fields) else 503)

    async def handle_DATA(self, _server, _session, envelope):  # noqa: N802 -- aiosmtpd's name
        mail = email.message_from_bytes(envelope.content, policy=email.policy.default)
        fields = {"subject": str(mail["Subject"]), "body": mail.get_body(("plain",)).get_content()}
        return "250 OK" if self.record(path="mail", to=envelope.rcpt_tos, **fields) else "451 Later"


async def _serve(folder, address):
    recorder, loop = _Recorder(folder), asyncio.get_running_loop()
    await loop.create_server(web.Server(recorder.handle_request), address, HTTP_PORT)
    await loop.create_server(lambda: SMTP(recorder, hostname="mail.test"), address, SMTP_PORT)
    print("ready", flush=True)
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(_serve(Path(sys.argv[1]), sys.argv[2]))
