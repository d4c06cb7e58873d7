"""S3 servers for tests, on loopback: a small one in memory, and SeaweedFS."""

from __future__ import annotations

import contextlib
import hashlib
import http.server
import json
import os
import subprocess
import threading
import time
from urllib.parse import parse_qs, unquote, urlsplit

from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from botocore.session import Session

from tests.support.fakeserver import FakeHTTPServer
from tests.support.ports import free_port

BUCKET, ACCESS_KEY, SECRET_KEY = "images", "tester", "correct/horse+battery"
_PAGE_KEYS = 3


class MemoryS3:
    """One bucket. It checks the access key and the hash of bodies, but no signature.

    Attributes:
        intercept: gets the method, key and query of each request; may return a status and a code.
        cut_downloads: this many of the next downloads end in their middle.
    """

    def __init__(self):
        self.objects, self.uploads, self.requests = {}, {}, []
        self.intercept = lambda _method, _key, _query: None
        self.cut_downloads = 0

    @contextlib.contextmanager
    def serving(self, tls=None):
        """Serve on a free loopback port; yields the port."""
        server = FakeHTTPServer(("127.0.0.1", 0), _Handler)
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        server.s3 = self
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
            server.server_close()
            thread.join()

    def reply(self, method, key, query, body):
        """Return the status and the body of a response, or the status and the code of an error."""
        if not key:
            return 200, self._listing(query)
        if "uploads" in query or "uploadId" in query:
            return self._multipart(method, key, query, body)
        if method == "PUT":
            self.objects[key] = body
        elif method == "DELETE":
            self.objects.pop(key, None)
        else:
            return (200, self.objects[key]) if key in self.objects else (404, "NoSuchKey")
        return 200, b""

    def _listing(self, query):
        prefix = query.get("prefix", "")
        if "uploads" in query:
            # As in MinIO, a prefix matches only a whole key.
            found = [pair for pair in list(self.uploads) if prefix in {"", pair[0]}]
            return _xml(*(f"<Upload>{_tags(Key=k, UploadId=i)}</Upload>" for k, i in found))
        after, objects = query.get("continuation-token", ""), dict(self.objects)
        keys = sorted(key for key in objects if key.startswith(prefix) and key > after)
        page, has_more = keys[:_PAGE_KEYS], len(keys) > _PAGE_KEYS
        return _xml(
            *(f"<Contents>{_tags(Key=key, Size=len(objects[key]))}</Contents>" for key in page),
            _tags(IsTruncated=str(has_more).lower()),
            _tags(NextContinuationToken=page[-1]) if has_more else "",
        )

    def _multipart(self, method, key, query, body):
        if "uploads" in query:
            upload_id = os.urandom(4).hex()
            self.uploads[key, upload_id] = {}
            return 200, _xml(_tags(UploadId=upload_id))
        upload = (key, query["uploadId"])
        if upload not in self.uploads:
            return 404, "NoSuchUpload"
        if method == "PUT":
            self.uploads[upload][int(query["partNumber"])] = body
            return 200, b""
        parts = self.uploads.pop(upload)
        if method == "POST":
            self.objects[key] = b"".join(parts[number] for number in sorted(parts))
        return 200, _xml()


def _tags(**values):
    return "".join(f"<{name}>{value}</{name}>" for name, value in values.items())


def _xml(*parts):
    return f"<Result>{''.join(parts)}</Result>".encode()


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        s3, url = self.server.s3, urlsplit(self.path)
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        _, bucket, key = [*unquote(url.path).split("/", 2), ""][:3]
        query = {name: values[0] for name, values in parse_qs(url.query, True).items()}
        s3.requests.append((self.command, key))
        if f"Credential={ACCESS_KEY}/" not in self.headers.get("Authorization", ""):
            status, data = 403, "InvalidAccessKeyId"
        elif self.headers["X-Amz-Content-SHA256"] != hashlib.sha256(body).hexdigest():
            status, data = 400, "XAmzContentSHA256Mismatch"
        elif bucket != BUCKET:
            status, data = 404, "NoSuchBucket"
        else:
            asked = (self.command, key, query)
            status, data = s3.intercept(*asked) or s3.reply(*asked, body)
        if isinstance(data, str):
            data = f"<Error>{_tags(Code=data)}</Error>".encode()
        elif "Range" in self.headers:
            status, data = 206, data[int(self.headers["Range"].removeprefix("bytes=")[:-1]) :]
        self.send_response(status)
        self.send_header("Content-Length", str(len(data)))
        self.send_header("ETag", '"0"')
        self.send_header("Connection", "close")
        self.end_headers()
        if self.command == "GET" and key and s3.cut_downloads:
            s3.cut_downloads -= 1
            data = data[: len(data) // 2]
        if self.command != "HEAD":
            self.wfile.write(data)

    do_HEAD = do_PUT = do_POST = do_DELETE = do_GET  # noqa: N815 -- the base class names them

    def log_message(self, *_arguments):
        """The requests are in the bucket's log."""


def s3_client(port):
    """Return a client of a server on loopback, which uses no settings of this machine."""
    nothing = (None, None, os.devnull, None)
    session = Session({"profile": (None,) * 4, "config_file": nothing, "credentials_file": nothing})
    return session.create_client(
        "s3",
        endpoint_url=f"http://127.0.0.1:{port}",
        region_name="us-east-1",
        aws_access_key_id=ACCESS_KEY,
        aws_secret_access_key=SECRET_KEY,
        config=Config(
            s3={"addressing_style": "path"},
            proxies={},
            defaults_mode="legacy",
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
        ),
    )


@contextlib.contextmanager
def running_seaweedfs(program, directory):
    """Run SeaweedFS with the bucket `BUCKET`, without telemetry; yields the port of its S3 API."""
    credentials = [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]
    identity = {"name": "tester", "credentials": credentials, "actions": ["Admin"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    (directory / "data").mkdir()
    free = set()
    while len(free) < 8:
        free.add(free_port())
    names = [
        f"{part}.port{kind}"
        for part in ("master", "volume", "filer", "s3")
        for kind in ("", ".grpc")
    ]
    ports = dict(zip(names, free, strict=True))
    command = [
        *(program, "server", "-s3", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-dir=data"),
        *("-master.telemetry=false", "-master.volumeSizeLimitMB=512", "-volume.max=32"),
        *("-s3.config=s3.json", "-s3.port.iceberg=0", "-volume.preStopSeconds=0"),
        *(f"-{part}.localSocket={directory}/{part}.sock" for part in ("s3", "filer")),
        *(f"-{name}={port}" for name, port in ports.items()),
    ]
    log = directory / "log"
    with log.open("wb") as output:
        process = subprocess.Popen(command, cwd=directory, stdout=output, stderr=output)
    try:
        with contextlib.closing(s3_client(ports["s3.port"])) as client:
            deadline = time.monotonic() + 120
            while True:
                with contextlib.suppress(BotoCoreError, ClientError):
                    if not client.list_buckets()["Buckets"]:
                        client.create_bucket(Bucket=BUCKET)
                    client.put_object(Bucket=BUCKET, Key="foreign/object", Body=b"x" * 4096)
                    break
                assert process.poll() is None, log.read_text()
                assert time.monotonic() < deadline, "SeaweedFS did not respond within 120 s"
                time.sleep(0.2)
        yield ports["s3.port"]
    finally:
        process.kill()
        process.wait(30)
