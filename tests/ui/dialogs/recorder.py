"""Stands between a client and the manager: it forwards reads and dry runs, and keeps the changes.

The browser and the CLI each get a `Recorder`, so both read the same, and neither changes anything.
"""

import contextlib
import json
import os
import re
import socketserver
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import NamedTuple
from urllib.parse import parse_qs, unquote, urlsplit

_JSON = {"Content-Type": "application/json"}
_READING_POST = re.compile(r"/stacks/v1/.*(convert|review|parse)|/scans/v1/scan")
_DATA = re.compile(r"^https://[^/]+/(?!ui/|watch/)")


class Request(NamedTuple):
    """`body` is decoded if it is JSON."""

    method: str
    path: str
    query: dict
    body: object

    @classmethod
    def parse(cls, method, url, data):
        """Decode a request, and drop the API's version."""
        parts, body = urlsplit(url), data or None
        with contextlib.suppress(ValueError):
            body = body and json.loads(body)
        path = re.sub(r"^/v1\.\d+", "", unquote(parts.path))
        return cls(method, path, parse_qs(parts.query), body)

    @property
    def is_change(self):
        """Tell whether it is neither a read nor a dry run."""
        if self.method in {"GET", "HEAD"} or _READING_POST.fullmatch(self.path):
            return False
        if isinstance(self.body, dict) and self.body.get("DryRun"):
            return False
        return self.query.get("dryRun", ["0"])[0] in {"0", "false"}


class Response(NamedTuple):
    """What a client gets."""

    status: int
    headers: dict
    body: bytes


def respond(status, body):
    """Return a response with JSON."""
    return Response(status, _JSON, json.dumps(body).encode() + b"\n")


class Recorder:
    """Records `changes`, and responds to each with `reply(request)`.

    `stubs` maps the path of a read to a function that edits its JSON, or to the JSON itself.
    With a method before the path, it is the response to a change of an earlier dialog.
    """

    def __init__(self, client, stubs, reply):
        self.client, self.stubs, self.reply, self.changes = client, stubs, reply, []

    def handle(self, method, url, data):
        """Return the response to a request."""
        request = Request.parse(method, url, data)
        if earlier := self.stubs.get(f"{method} {request.path}"):
            return respond(200, earlier)
        if request.is_change:
            self.changes.append(request)
            return self.reply(request)
        stub = self.stubs.get(request.path)
        if stub is not None and not callable(stub):
            return respond(200, stub)
        target = urlsplit(url)._replace(scheme="", netloc="").geturl()
        answer = self.client(method, target, data or None, _JSON)
        if stub is not None:
            return respond(answer.status, stub(answer.json()))
        framing = {"content-length", "transfer-encoding", "connection"}
        headers = {key: text for key, text in answer.headers.items() if key.lower() not in framing}
        return Response(answer.status, headers, answer.body)

    @contextlib.contextmanager
    def intercept(self, page):
        """Take the changes and the stubbed reads of a browser's page."""

        def take(route):
            sent = route.request.method, route.request.url, route.request.post_data_buffer
            request = Request.parse(*sent)
            if request.is_change or request.path in self.stubs:
                route.fulfill(**self.handle(*sent)._asdict())
            else:
                route.continue_()

        page.route(_DATA, take)
        try:
            yield
        finally:
            # No script may run on once its requests reach the manager again.
            page.goto("about:blank")
            page.unroute_all(behavior="ignoreErrors")

    def run(self, command, folder, stdin, changes_expected):
        """Run a command line in a shell, and return its output.

        After the expected changes its reads fail, or it would wait for their effect.
        """
        with socketserver.ThreadingUnixStreamServer(str(folder / "api"), _Handler) as server:
            server.recorder, server.changes_expected = self, changes_expected
            (thread := threading.Thread(target=server.serve_forever, args=(0.01,))).start()
            try:
                return _run_shell(command, folder, stdin)
            finally:
                server.shutdown()
                thread.join()


def _run_shell(command, folder, stdin):
    env = os.environ | {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "SWARM_HOST": f"unix://{folder}/api",
        "DOCKER_CONFIG": str(folder / "docker"),
    }
    done = subprocess.run(
        ["sh", "-c", command],
        input=stdin,
        cwd=folder,
        env=env,
        capture_output=True,
        text=True,
        timeout=90,
        check=False,
    )
    return done.stdout + done.stderr


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def _read_body(self):
        if "Transfer-Encoding" not in self.headers:
            return self.rfile.read(int(self.headers.get("Content-Length", 0)))
        body = b""
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size + 2)[:-2]
        self.rfile.readline()
        return body

    def _serve(self):
        recorder, sent = self.server.recorder, (self.command, self.path, self._read_body())
        is_over = len(recorder.changes) >= self.server.changes_expected
        if is_over and not Request.parse(*sent).is_change:
            response = respond(400, {"message": "the test has seen enough"})
        else:
            response = recorder.handle(*sent)
        with contextlib.suppress(BrokenPipeError):
            self.send_response_only(response.status)
            for name, value in (response.headers | {"Content-Length": len(response.body)}).items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(response.body)

    do_GET = do_HEAD = do_POST = do_PUT = do_DELETE = _serve  # noqa: N815 -- the base class's names
