"""Mocks of S3 providers on loopback. Each has the documented behaviour that clients stumble over.

Sources: Amazon S3's user guide on versioning, SSE-KMS, Object Lock and archived objects; "S3 API
compatibility" of Cloudflare R2; Backblaze's "S3-Compatible API"; Google's "Simple migration" and
"Uniform bucket-level access"; rclone's manual for S3, and its issue 6670. Where these leave doubt,
a mock is the stricter one.
"""

import base64
import contextlib
import hashlib
import hmac
import http.server
import os
import re
import threading
from typing import NamedTuple
from urllib.parse import parse_qsl, quote, unquote, urlsplit

from proto.objects import BackupTarget
from proto.objects.storage import Bucket
from tests.support.fakeserver import FakeHTTPServer

BUCKET, ACCESS_KEY, SECRET_KEY = "backups", "tester", "correct/horse+battery"
_PAGE_KEYS = 3


class Provider(NamedTuple):
    """How a provider differs from plain S3.

    Attributes:
        region: the only one that it accepts in signatures.
        version_error: it returns version IDs, and this for a request that names one.
        has_opaque_etags: an ETag is not the MD5 of the object.
        needs_md5: it rejects uploads without Content-MD5.
        rejected: beginnings of the headers that it rejects.
        changes_encoding: it adds to Accept-Encoding before it checks the signature.
        denies_missing: it has 403 for a missing key, as for a policy that lists only a prefix.
        has_strict_delete: it has 404 for the deletion of a missing key.
    """

    region: str = "eu-central-1"
    version_error: tuple = ()
    has_opaque_etags: bool = False
    needs_md5: bool = False
    rejected: tuple = ()
    changes_encoding: bool = False
    denies_missing: bool = False
    has_strict_delete: bool = False


DENIED = (403, "AccessDenied")
_CHECKSUMS, _ACL = ("x-amz-checksum-", "x-amz-sdk-checksum-", "x-amz-trailer"), ("x-amz-acl",)
_AWS = Provider(rejected=_ACL, denies_missing=True)
PROVIDERS = {
    "aws-versioning": _AWS._replace(version_error=DENIED),
    "aws-kms": _AWS._replace(has_opaque_etags=True),
    "aws-object-lock": _AWS._replace(version_error=DENIED, needs_md5=True),
    "r2": Provider("auto", (501, "NotImplemented"), rejected=_CHECKSUMS),
    "b2": Provider("us-west-004", DENIED, needs_md5=True, rejected=_CHECKSUMS + _ACL),
    "google": Provider(
        "auto", rejected=_CHECKSUMS + _ACL, changes_encoding=True, has_strict_delete=True
    ),
    "hetzner": Provider("fsn1", DENIED, needs_md5=True, rejected=_CHECKSUMS),
    "minio": Provider("us-east-1", DENIED, has_opaque_etags=True),
}
STRICTEST = Provider(*map(max, zip(*PROVIDERS.values(), strict=True)))
"""All their peculiarities at once."""


class MockBucket:
    """A bucket; `refuse` gets the action and the key of each request, and may return an error."""

    def __init__(self, provider):
        self.provider, self.objects, self.target = provider, {}, None
        self.refuse = lambda _action, _key: None

    def reply(self, method, key, query, headers, body):
        """Return a status, with the code of an error or with a body and headers."""
        provider = self.provider
        verb = {"HEAD": "Get"}.get(method, method.title())
        if error := self.refuse(f"s3:{verb}Object" if key else "s3:ListBucket", key):
            return error
        if any(name.lower().startswith(provider.rejected) for name in headers):
            return 400, "InvalidArgument"
        if "versionId" in query:
            return provider.version_error
        return (
            self._access(method, key, headers, body) if key else (200, self._list(query).encode())
        )

    def _access(self, method, key, headers, body):
        if method == "PUT":
            return self._put(key, headers, body)
        if method == "DELETE":
            is_error = self.objects.pop(key, None) is None and self.provider.has_strict_delete
            return (404, "NoSuchKey") if is_error else (204, b"")
        return DENIED if method == "POST" else self._get(key, headers)

    def _describe(self, data):
        tag = hashlib.md5(os.urandom(8) if self.provider.has_opaque_etags else data).hexdigest()
        version = [("x-amz-version-id", tag)] if self.provider.version_error else []
        return ("ETag", f'"{tag}"'), *version

    def _put(self, key, headers, body):
        given = headers["Content-MD5"]
        if not given and self.provider.needs_md5:
            return 400, "InvalidRequest"
        if given and base64.b64decode(given) != hashlib.md5(body).digest():
            return 400, "BadDigest"
        self.objects[key] = body
        return 200, b"", *self._describe(body)

    def _get(self, key, headers):
        if (data := self.objects.get(key)) is None:
            return DENIED if self.provider.denies_missing else (404, "NoSuchKey")
        if "Range" not in headers:
            return 200, data, *self._describe(data)
        first, last = map(int, re.findall("[0-9]+", headers["Range"]))
        if not (part := data[first : last + 1]):
            return 416, "InvalidRange"
        span = f"bytes {first}-{first + len(part) - 1}/{len(data)}"
        return 206, part, ("Content-Range", span), *self._describe(data)

    def _list(self, query):
        prefix, rows = query.get("prefix", ""), {}
        for key, data in dict(self.objects).items():
            if key.startswith(prefix):
                name, slash, _ = key.removeprefix(prefix).partition(query.get("delimiter", "\0"))
                rows[prefix + name + slash] = (
                    f"<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>"
                    if slash
                    else f"<Contents><Key>{key}</Key><Size>{len(data)}</Size></Contents>"
                )
        names = sorted(name for name in rows if name > query.get("continuation-token", ""))
        page, has_more = names[:_PAGE_KEYS], len(names) > _PAGE_KEYS
        end = f"<IsTruncated>{str(has_more).lower()}</IsTruncated>"
        end += f"<NextContinuationToken>{page[-1]}</NextContinuationToken>" if has_more else ""
        return f"<ListBucketResult>{''.join(map(rows.get, page))}{end}</ListBucketResult>"


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def _is_signed(self, provider, path, query):
        """Check a signature of version 4."""
        fields = dict(re.findall(r"(\w+)=([^, ]+)", self.headers["Authorization"]))
        seen = {name.lower(): value for name, value in self.headers.items()}
        if provider.changes_encoding:
            seen["accept-encoding"] = seen.get("accept-encoding", "") + ",gzip(gfe)"
        lines = (
            *(self.command, path),
            "&".join(f"{name}={quote(value, safe='')}" for name, value in sorted(query.items())),
            *(f"{name}:{seen[name]}" for name in fields["SignedHeaders"].split(";")),
            *("", fields["SignedHeaders"], seen["x-amz-content-sha256"]),
        )
        scope = (seen["x-amz-date"][:8], provider.region, "s3", "aws4_request")
        digest = hashlib.sha256("\n".join(lines).encode()).hexdigest()
        key = f"AWS4{SECRET_KEY}".encode()
        for text in (
            *scope,
            f"AWS4-HMAC-SHA256\n{seen['x-amz-date']}\n{'/'.join(scope)}\n{digest}",
        ):
            key = hmac.digest(key, text.encode(), "sha256")
        return key.hex() == fields["Signature"]

    def do_GET(self):
        mock, url = self.server.mock, urlsplit(self.path)
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        _, bucket, key = [*unquote(url.path).split("/", 2), ""][:3]
        query, headers = dict(parse_qsl(url.query, keep_blank_values=True)), ()
        if not self._is_signed(mock.provider, url.path, query):
            status, data = 403, "SignatureDoesNotMatch"
        elif bucket != BUCKET:
            status, data = 404, "NoSuchBucket"
        else:
            status, data, *headers = mock.reply(self.command, key, query, self.headers, body)
        if isinstance(data, str):
            data = f"<Error><Code>{data}</Code></Error>".encode()
        self.send_response(status)
        for header in (("Content-Length", len(data)), ("Connection", "close"), *headers):
            self.send_header(*header)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(data)

    do_HEAD = do_PUT = do_POST = do_DELETE = do_GET  # noqa: N815 -- the base class names them

    def log_message(self, *_arguments):
        """Keep the tests' output clean."""


@contextlib.contextmanager
def serve_bucket(provider=STRICTEST, tls=None):
    """Provide a `MockBucket`; its `target` is the prefix `prod`."""
    with FakeHTTPServer(("127.0.0.1", 0), _Handler) as server:
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        server.mock = mock = MockBucket(provider)
        bucket = Bucket(
            endpoint=f"{'https' if tls else 'http'}://127.0.0.1:{server.server_address[1]}",
            region=provider.region,
            access_key=ACCESS_KEY,
            secret_key=SECRET_KEY,
        )
        mock.target = BackupTarget(url=f"s3://{BUCKET}/prod", bucket=bucket)
        (thread := threading.Thread(target=server.serve_forever, args=(0.02,))).start()
        try:
            yield mock
        finally:
            server.shutdown()
            thread.join()
