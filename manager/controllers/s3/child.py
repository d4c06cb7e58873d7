"""The process that talks to S3, through botocore. It ends when its standard input is closed.

It gets credentials only with each call. It reads none of AWS's files or variables, and asks no
metadata service.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import io
import os
import ssl
import sys
import threading
from collections.abc import Iterator
from functools import lru_cache
from http import HTTPStatus
from pathlib import Path
from typing import Any, BinaryIO, assert_never, override

import msgspec
from botocore import exceptions
from botocore.config import Config
from botocore.session import Session

from manager.controllers.s3 import calls
from manager.controllers.s3.calls import Call, Result
from proto.clock import SystemClock
from proto.errors import reason_of
from proto.objects.storage import Bucket
from proto.system.linux import memfd_create
from proto.text import printable
from resolver.routes import is_ipv6_only
from worker.diskspace import FULL_ERRNOS

PART_BYTES = 64 << 20
"""A larger blob is uploaded in parts of this size."""

CONNECT_SECONDS_MAX = 3.0
SILENCE_SECONDS_MAX = 15.0
ATTEMPTS_MAX = 3
_PATIENT_SECONDS_MAX = 60.0
"""In place of both timeouts; that for connecting also holds for each write to the socket."""
_RANGE_PIECE_BYTES = 1 << 18
_PARTS_MAX = 10_000  # Source: the limits of Amazon S3.
_PIECE_BYTES = 1 << 20
_TEXT_BYTES_MAX = 1024
_CONNECTIONS_MAX = 32
_MISSING = frozenset({"NoSuchKey", "NoSuchUpload", "404", "NotFound"})
_REJECTED = frozenset({"InvalidAccessKeyId", "SignatureDoesNotMatch"})
_BROKEN = (
    exceptions.ResponseStreamingError,
    exceptions.IncompleteReadError,
    exceptions.ReadTimeoutError,
)
_NO_FILE = (None, None, os.devnull, None)
_creating = threading.Lock()
_writing = threading.Lock()


class _CancelledError(Exception):
    """The daemon no longer waits for the call."""


@lru_cache(4)
def _authorities(pem: str) -> str | bool:
    """Return the path of a file with CAs; botocore would prefer its own list to the machine's."""
    if not pem:
        paths = ssl.get_default_verify_paths()
        return paths.cafile or paths.capath or True
    descriptor = memfd_create("authorities")
    os.write(descriptor, pem.encode())
    return f"/proc/self/fd/{descriptor}"


@lru_cache(1)
def _session() -> Any:
    return Session({"config_file": _NO_FILE, "credentials_file": _NO_FILE})


@lru_cache(4)
def _client(bucket: Bucket, proxy: str, attempts: int, *, is_patient: bool = False) -> Any:
    style = "virtual" if bucket.is_virtual_hosted else "path" if bucket.endpoint else "auto"
    # Patient uploads have Content-MD5, so botocore signs their bodies only without TLS.
    signing = {} if is_patient else {"payload_signing_enabled": True}
    config = Config(
        signature_version="s3v4",
        # A signed body is verified by every server; newer checksums are not known to all.
        s3={"addressing_style": style, **signing},
        request_checksum_calculation="when_required",
        response_checksum_validation="when_required",
        connect_timeout=_PATIENT_SECONDS_MAX if is_patient else CONNECT_SECONDS_MAX,
        read_timeout=_PATIENT_SECONDS_MAX if is_patient else SILENCE_SECONDS_MAX,
        retries={"mode": "standard", "total_max_attempts": attempts},
        max_pool_connections=_CONNECTIONS_MAX,
        proxies={"http": proxy, "https": proxy} if proxy else {},
        defaults_mode="legacy",
        # Amazon's usual names have no IPv6 address. Other hosts keep them, since firewalls and
        # bucket policies may know only those addresses.
        use_dualstack_endpoint=not (bucket.endpoint or proxy) and is_ipv6_only(),
    )
    return _session().create_client(
        "s3",
        endpoint_url=bucket.endpoint or None,
        region_name=bucket.region,
        aws_access_key_id=bucket.access_key,
        aws_secret_access_key=bucket.secret_key,
        verify=_authorities(bucket.ca_pem),
        config=config,
    )


class _Part(io.RawIOBase):
    """A range of a file, as the body of a request."""

    def __init__(self, file: BinaryIO, start: int, size: int, stop: threading.Event) -> None:
        self._file, self._start, self._size, self._stop = file, start, size, stop
        self._position = 0

    @override
    def read(self, size: int = -1, /) -> bytes:
        if self._stop.is_set():
            raise _CancelledError
        left = max(0, self._size - self._position)
        count = left if size < 0 else min(size, left)
        data = os.pread(self._file.fileno(), count, self._start + self._position)
        self._position += len(data)
        return data

    @override
    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        origins = {os.SEEK_SET: 0, os.SEEK_CUR: self._position, os.SEEK_END: self._size}
        self._position = origins[whence] + offset
        return self._position

    @override
    def seekable(self) -> bool:
        return True

    @override
    def readable(self) -> bool:
        return True


class _ReportingPart(_Part):
    """A whole file. It reports progress each second for which it is read without starting over."""

    def __init__(self, file: BinaryIO, number: int, stop: threading.Event) -> None:
        super().__init__(file, 0, os.fstat(file.fileno()).st_size, stop)
        self._number, self._reported_at = number, 0.0

    @override
    def read(self, size: int = -1, /) -> bytes:
        now = SystemClock().monotonic()
        if not self._position:
            self._reported_at = now
        elif now > self._reported_at + 1:
            self._reported_at = now
            _send(Result(number=self._number, is_partial=True))
        return super().read(size)


def _put(client: Any, call: Call, asked: calls.Put, stop: threading.Event) -> None:
    with contextlib.ExitStack() as stack:
        stack.callback(os.close, pinned := os.open(asked.path, os.O_PATH))
        found = os.fstat(pinned)
        if (found.st_dev, found.st_ino) != asked.identity:
            raise _CancelledError
        file = stack.enter_context(Path(f"/proc/self/fd/{pinned}").open("rb"))
        digest = hashlib.file_digest(file, lambda: hashlib.md5(usedforsecurity=False))
        client.put_object(
            Bucket=call.bucket.name,
            Key=asked.key,
            Body=_ReportingPart(file, call.number, stop) if found.st_size else b"",
            ContentMD5=base64.b64encode(digest.digest()).decode(),
            ContentType="application/octet-stream",
        )


def _read_range(client: Any, call: Call, asked: calls.ReadRange, stop: threading.Event) -> Result:
    wanted = f"bytes={asked.offset}-{asked.offset + asked.length - 1}"
    response = client.get_object(Bucket=call.bucket.name, Key=asked.key, Range=wanted)
    with contextlib.closing(response["Body"]) as body:
        count = response["ContentLength"]
        span, _, size = response.get("ContentRange", f"bytes 0-/{count}").partition("/")
        is_complete = count == min(asked.length, int(size) - asked.offset)
        if not (is_complete and span.startswith(f"bytes {asked.offset}-")):
            return Result(failure="unavailable", text="it does not return the requested range")
        while piece := body.read(_RANGE_PIECE_BYTES):
            if stop.is_set():
                raise _CancelledError
            _send(Result(number=call.number, data=piece, is_partial=True))
    return Result(sizes={asked.key: int(size)})


def _transfer(
    client: Any, call: Call, asked: calls.Put | calls.ReadRange, stop: threading.Event
) -> Result:
    if isinstance(asked, calls.ReadRange):
        return _read_range(client, call, asked, stop)
    _put(client, call, asked, stop)
    return Result()


def _upload(client: Any, target: dict[str, str], path: Path, stop: threading.Event) -> None:
    with path.open("rb") as file:
        size = os.fstat(file.fileno()).st_size
        if size <= PART_BYTES:
            client.put_object(**target, Body=_Part(file, 0, size, stop) if size else b"")
            return
        step = max(PART_BYTES, -(-size // _PARTS_MAX))
        target = target | {"UploadId": client.create_multipart_upload(**target)["UploadId"]}
        parts = []
        try:
            for number, start in enumerate(range(0, size, step), 1):
                body = _Part(file, start, min(step, size - start), stop)
                sent = client.upload_part(**target, PartNumber=number, Body=body)
                parts.append({"PartNumber": number, "ETag": sent["ETag"]})
            client.complete_multipart_upload(**target, MultipartUpload={"Parts": parts})
        except BaseException:
            # If this fails too, the leader aborts the upload later.
            with contextlib.suppress(exceptions.BotoCoreError, exceptions.ClientError):
                client.abort_multipart_upload(**target)
            raise


def _pieces(client: Any, target: dict[str, str], size: int) -> Iterator[bytes]:
    """Yield an object; after a broken connection, ask for the rest."""
    count = 0
    for attempt in range(1, ATTEMPTS_MAX + 1):
        rest = {"Range": f"bytes={count}-"} if count else {}
        with contextlib.closing(client.get_object(**target, **rest)["Body"]) as body:
            try:
                while piece := body.read(_PIECE_BYTES):
                    count += len(piece)
                    yield piece
            except _BROKEN:
                if attempt == ATTEMPTS_MAX:
                    raise
                if count < size:
                    continue
            return


def _download(
    client: Any, target: dict[str, str], wanted: calls.Download, stop: threading.Event
) -> Result:
    digest, count, blob = hashlib.sha256(), 0, wanted.blob
    with Path(wanted.path).open("r+b") as file:
        for piece in _pieces(client, target, blob.size):
            if stop.is_set():
                raise _CancelledError
            count += len(piece)
            if count > blob.size:
                break
            digest.update(piece)
            file.write(piece)
    if count != blob.size or f"sha256:{digest.hexdigest()}" != blob.digest:
        return Result(failure="damaged", text=f"the object {wanted.key} is damaged")
    return Result()


def _list_uploads(client: Any, name: str, prefix: str) -> list[tuple[str, str]]:
    """Return the key and the ID of unfinished uploads below a prefix."""
    rows = client.list_multipart_uploads(Bucket=name, Prefix=prefix).get("Uploads", ())
    if not rows:
        # MinIO takes a prefix for a whole key, and lists all uploads without one.
        try:
            rows = client.list_multipart_uploads(Bucket=name).get("Uploads", ())
        except exceptions.ClientError as error:
            # The credentials may be limited to the prefix.
            if error.response["ResponseMetadata"]["HTTPStatusCode"] != HTTPStatus.FORBIDDEN:
                raise
    return [(row["Key"], row["UploadId"]) for row in rows if row["Key"].startswith(prefix)]


def _listed(client: Any, name: str, asked: calls.ListObjects | calls.ListUploads) -> Result:
    if isinstance(asked, calls.ListUploads):
        return Result(uploads=_list_uploads(client, name, asked.prefix))
    after = {"ContinuationToken": asked.token} if asked.token else {}
    after |= {"Delimiter": asked.delimiter} if asked.delimiter else {}
    page = client.list_objects_v2(Bucket=name, Prefix=asked.prefix, **after)
    sizes = {row["Key"]: row["Size"] for row in page.get("Contents", ())}
    sizes |= {row["Prefix"]: 0 for row in page.get("CommonPrefixes", ())}
    return Result(sizes=sizes, text=page["NextContinuationToken"] if page["IsTruncated"] else "")


def _perform(call: Call, asked: calls.Operation, stop: threading.Event) -> Result:
    with _creating:
        client = _client(
            call.bucket,
            call.proxy,
            1 if call.is_quick else ATTEMPTS_MAX,
            is_patient=call.is_patient,
        )
    if isinstance(asked, calls.ListObjects | calls.ListUploads):
        return _listed(client, call.bucket.name, asked)
    target = {"Bucket": call.bucket.name, "Key": asked.key}
    match asked:
        case calls.Upload():
            _upload(client, target, Path(asked.path), stop)
        case calls.Download():
            return _download(client, target, asked, stop)
        case calls.Put() | calls.ReadRange():
            return _transfer(client, call, asked, stop)
        case calls.Size():
            return Result(sizes={asked.key: client.head_object(**target)["ContentLength"]})
        case calls.ReadText():
            with contextlib.closing(client.get_object(**target)["Body"]) as body:
                return Result(text=body.read(_TEXT_BYTES_MAX).decode(errors="replace"))
        case calls.WriteText():
            client.put_object(**target, Body=asked.text.encode())
        case calls.Delete():
            client.delete_object(**target)
        case calls.AbortUpload():
            client.abort_multipart_upload(**target, UploadId=asked.upload_id)
        case _:
            assert_never(asked)
    return Result()


def _refusal(error: Any) -> Result:
    """Describe an error response."""
    found = error.response.get("Error", {})
    code, message = str(found.get("Code") or ""), str(found.get("Message") or "")
    said = f"{error.operation_name}: {code}: {message}".rstrip(": ")
    status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0)
    if code in _MISSING:
        return Result(failure="missing", text=said, status=status, code=code)
    if code == "NoSuchBucket":
        said = "it does not exist"
    elif code in _REJECTED:
        said = f"it rejects the credentials ({code})"
    elif status in {HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN}:
        said = f"access is denied, check the credentials and their permissions ({said})"
    return Result(failure="unavailable", text=said, status=status, code=code)


def _cause_of(error: BaseException) -> str:
    """Return the reason of the operating system or of TLS, which botocore's messages omit."""
    cause: BaseException | None = error
    while cause is not None:
        if isinstance(cause, ssl.SSLCertVerificationError):
            return f"its certificate is not trusted ({cause.verify_message})"
        if isinstance(cause, TimeoutError):
            return "it did not respond in time"
        if isinstance(cause, OSError) and cause.strerror:
            return cause.strerror.lower()
        cause = cause.__cause__ or cause.__context__
    return reason_of(error)


def _outcome(call: Call, asked: calls.Operation, stop: threading.Event) -> Result:
    try:
        return _perform(call, asked, stop)
    except exceptions.ClientError as error:
        return _refusal(error)
    except Exception as error:  # noqa: BLE001 -- the daemon raises it; any server may be at the endpoint
        is_full = isinstance(error, OSError) and error.errno in FULL_ERRNOS
        return Result(failure="disk full" if is_full else "unavailable", text=_cause_of(error))


def _serve(call: Call, asked: calls.Operation, running: dict[int, threading.Event]) -> None:
    result = _outcome(call, asked, running[call.number])
    del running[call.number]
    text = result.text
    if result.failure:
        for secret in filter(None, (call.bucket.secret_key, call.proxy)):
            text = text.replace(secret, "***") if len(secret) > len("***") * 2 else text
        text = printable(text, 300)
    _send(msgspec.structs.replace(result, number=call.number, text=text))


def _send(result: Result) -> None:
    line = msgspec.json.encode(result)
    with _writing:
        sys.stdout.buffer.write(line + b"\n")
        sys.stdout.buffer.flush()


def main() -> None:
    """Run each call in a thread; the daemon limits their number."""
    running: dict[int, threading.Event] = {}
    for line in sys.stdin.buffer:
        call = msgspec.json.decode(line, type=Call)
        if call.operation is not None:
            running[call.number] = threading.Event()
            threading.Thread(
                target=_serve, args=(call, call.operation, running), daemon=True
            ).start()
        elif (stop := running.get(call.number)) is not None:
            stop.set()
    os._exit(0)
