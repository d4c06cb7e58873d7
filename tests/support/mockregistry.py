"""A registry whose content and faults a test sets, and which logs each request."""

from __future__ import annotations

import contextlib
import gzip
import hashlib
import http.server
import io
import json
import os
import socket
import subprocess
import sys
import tarfile
import threading
from pathlib import Path
from typing import NamedTuple

from proto.images.platform import architecture_of
from tests.support.fakeserver import FakeHTTPServer

OCI, DOCKER = "application/vnd.oci.image.", "application/vnd.docker."
MACHINE = architecture_of(os.uname().machine).name
_LISTEN = (
    "import socket, sys; server = socket.create_server(('0.0.0.0', int(sys.argv[1])));"
    "socket.send_fds(socket.socket(fileno=0), [b'x'], [server.fileno()])"
)


class Request(NamedTuple):
    """A request that the registry has received."""

    method: str
    path: str
    headers: dict[str, str]
    body: bytes


class Reply(NamedTuple):
    """A response; the connection is closed after `cut_at` bytes of its body, if that is set."""

    status: int
    body: bytes = b""
    headers: dict[str, str] = {}  # noqa: RUF012 -- never changed
    cut_at: int | None = None


def digest(data):
    """Return the digest of a blob."""
    return "sha256:" + hashlib.sha256(data).hexdigest()


def error(status, code, message, **headers):
    """Return an error response in the protocol's form."""
    body = json.dumps({"errors": [{"code": code, "message": message}]}).encode()
    return Reply(status, body, {name.replace("_", "-"): value for name, value in headers.items()})


def layer(files, *, root_mode=None):
    """Return a tar archive of executable files, by name."""
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as archive:
        if root_mode is not None:
            root = tarfile.TarInfo("./")
            root.type, root.mode, root.uid = tarfile.DIRTYPE, root_mode, 7
            archive.addfile(root)
        for name, data in files.items():
            info = tarfile.TarInfo(name)
            info.size, info.mode = len(data), 0o755
            archive.addfile(info, io.BytesIO(data))
    return out.getvalue()


def busybox_layer():
    """Return a layer with /busybox."""
    return layer({"busybox": Path("/bin/busybox").read_bytes()})


def listener_in(host, port):
    """Return a socket that listens in the network namespace of a lab's host."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        network = ("nsenter", "-t", str(host.init_pid), "--net")
        subprocess.run(
            [*network, sys.executable, "-c", _LISTEN, str(port)], stdin=theirs, check=True
        )
        return socket.socket(fileno=socket.recv_fds(ours, 1, 1)[1][0])


class MockRegistry:
    """Images, and the servers that serve them.

    Attributes:
        intercept: gets each request first, and returns a `Reply`, or None to have it served.
    """

    def __init__(self):
        self.blobs, self.manifests, self.requests = {}, {}, []
        self.intercept = lambda _request: None

    def blob(self, data, kind):
        """Add a blob; return its descriptor."""
        self.blobs[digest(data)] = data
        return {"mediaType": kind, "digest": digest(data), "size": len(data)}

    def put(self, tag, document):
        """Add a manifest or index under a tag of every repository; return its descriptor."""
        data = json.dumps({"schemaVersion": 2, **document}).encode()
        self.manifests[tag] = self.manifests[digest(data)] = (document["mediaType"], data)
        return {"mediaType": document["mediaType"], "digest": digest(data), "size": len(data)}

    def image(self, tag, layers, config=None, *, pack=gzip.compress, **layer_fields):
        """Add an image with a Docker manifest; `layer_fields` go into its layers' descriptors."""
        settings = {
            "architecture": MACHINE,
            "os": "linux",
            "config": config or {},
            "rootfs": {"type": "layers", "diff_ids": [digest(data) for data in layers]},
        }
        kind = f"{DOCKER}image.rootfs.diff.tar.gzip"
        document = {
            "mediaType": f"{DOCKER}distribution.manifest.v2+json",
            "config": self.blob(json.dumps(settings).encode(), f"{DOCKER}container.image.v1+json"),
            "layers": [self.blob(pack(data), kind) | layer_fields for data in layers],
        }
        return self.put(tag, document)

    def index(self, tag, by_platform):
        """Add an index of manifests' descriptors, by platforms such as `linux/arm/v7`."""
        names = ("os", "architecture", "variant")
        entries = [
            {**entry, "platform": dict(zip(names, platform.split("/"), strict=False))}
            for platform, entry in by_platform.items()
        ]
        return self.put(tag, {"mediaType": f"{OCI}index.v1+json", "manifests": entries})

    def manifest_requests(self):
        """Return the methods of the requests for manifests, and empty the log."""
        methods = [request.method for request in self.requests if "/manifests/" in request.path]
        self.requests.clear()
        return methods

    def reply(self, request):
        """Serve a request without faults."""
        _, kind, key = request.path.rsplit("/", 2)
        if request.path.endswith("/v2/"):
            return Reply(200, b"{}")
        if kind == "manifests" and key in self.manifests:
            media_type, data = self.manifests[key]
            return Reply(
                200, data, {"Content-Type": media_type, "Docker-Content-Digest": digest(data)}
            )
        if kind != "blobs" or key not in self.blobs:
            return error(404, "MANIFEST_UNKNOWN", "manifest unknown")
        data = self.blobs[key]
        if "Range" not in request.headers:
            return Reply(200, data)
        start = int(request.headers["Range"].removeprefix("bytes=").rstrip("-"))
        part = f"bytes {start}-{len(data) - 1}/{len(data)}"
        return Reply(206, data[start:], {"Content-Range": part})

    @contextlib.contextmanager
    def serving(self, listener=None, tls=None):
        """Serve on a socket, or on a free loopback port; yields `127.0.0.1:PORT`."""
        listener = listener or socket.create_server(("127.0.0.1", 0))
        server = FakeHTTPServer(("", 0), _Handler, bind_and_activate=False)
        server.socket.close()
        server.socket = tls.wrap_socket(listener, server_side=True) if tls else listener
        server.registry = self
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        try:
            yield f"127.0.0.1:{server.socket.getsockname()[1]}"
        finally:
            server.shutdown()
            server.server_close()
            thread.join()


class _Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        registry = self.server.registry
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        request = Request(self.command, self.path, dict(self.headers), body)
        registry.requests.append(request)
        reply = registry.intercept(request) or registry.reply(request)
        self.send_response(reply.status)
        for name, value in {"Content-Length": len(reply.body), **reply.headers}.items():
            self.send_header(name, str(value))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(reply.body[: reply.cut_at])

    do_HEAD = do_POST = do_PUT = do_CONNECT = do_GET  # noqa: N815 -- the base class names them

    def log_message(self, *_arguments):
        """The requests are in the registry's log."""
