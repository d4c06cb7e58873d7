"""The child process keeps to its limits, reports why it has failed, and leaves nothing behind."""

import http.server
import socket
import threading
from http import HTTPStatus

import pytest

from manager.controllers.scanning import jobs
from manager.controllers.scanning.child import run_job, scratch_in
from manager.controllers.scanning.download import download
from manager.scanning.inventory import ImageInventory, Layer
from proto.errors import InvalidError, ResourceExhaustedError, UnavailableError
from tests.support.scansamples import STATUS, deb, elf, layer_of


@pytest.fixture(autouse=True)
def _without_proxy(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")


@pytest.mark.parametrize(
    ("files", "limit", "message"),
    [
        (
            lambda: {STATUS: b"x" * (60 << 20)},
            {"memory_bytes": 128 << 20},
            "128 MiB of memory",
        ),
        (lambda: {"a": elf(bytes(3 << 20))}, {"file_bytes": 1 << 20}, "a file of more than 1 MiB"),
        (lambda: {STATUS: deb("a", "1")}, {"seconds": 0}, "took more than 0 s"),
    ],
)
async def test_limits(tmp_path, files, limit, message):
    """The error names the limit."""
    (layer := tmp_path / "layer").write_bytes(layer_of(files()))
    job = jobs.TakeInventory((ImageInventory("", "", (Layer("L"),)),), {"L": str(layer)})
    with pytest.raises(ResourceExhaustedError, match=message):
        async with scratch_in(tmp_path / "scans") as scratch:
            await run_job(job, scratch, jobs.SCAN_LIMITS._replace(**limit))
    assert list((tmp_path / "scans").iterdir()) == []


class Handler(http.server.BaseHTTPRequestHandler):
    """Responds as the path says."""

    def do_GET(self):
        """Send four bytes, whatever the headers promise."""
        status, header, value = {
            "/whole": (HTTPStatus.OK, "Content-Length", 4),
            "/moved": (HTTPStatus.FOUND, "Location", "/whole"),
            "/short": (HTTPStatus.OK, "Content-Length", 9),
            "/huge": (HTTPStatus.OK, "Content-Length", 1 << 40),
            "/missing": (HTTPStatus.NOT_FOUND, "Content-Length", 4),
        }[self.path]
        self.send_response(status)
        self.send_header(header, str(value))
        self.end_headers()
        self.wfile.write(b"data")


def test_downloads(tmp_path):
    """Only a whole body counts."""
    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server, socket.socket() as unused:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        unused.bind(("127.0.0.1", 0))
        url, target = f"http://127.0.0.1:{server.server_port}", tmp_path / "file"
        try:
            download(f"{url}/moved", target)
            assert target.read_bytes() == b"data"
            for address, error, message in (
                (f"{url}/short", UnavailableError, "closed early"),
                (f"{url}/missing", UnavailableError, "HTTP status 404"),
                (f"{url}/huge", InvalidError, "larger than 4 GiB"),
                (f"http://127.0.0.1:{unused.getsockname()[1]}", UnavailableError, "refused"),
            ):
                with pytest.raises(error, match=message):
                    download(address, target)
        finally:
            server.shutdown()
            thread.join()
