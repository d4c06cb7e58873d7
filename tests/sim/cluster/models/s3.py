"""An S3 service behind a model of botocore's client. The calls of `s3/child.py` run for real."""

import asyncio
import io
import threading
from unittest import mock

import msgspec
from botocore.exceptions import ClientError

from manager.controllers.s3 import child
from manager.controllers.s3.calls import Call
from tests.sim.cluster.outside import Outage
from tests.support.buckets import ACCESS_KEY, SECRET_KEY

ENDPOINT = "https://s3.example.com"
_PAGE_KEYS = 10
_LINK_SECONDS = 0.01


def _create_error(status, code):
    response = {"Error": {"Code": code}, "ResponseMetadata": {"HTTPStatusCode": status}}
    return ClientError(response, "Request")


class _Client:
    def __init__(self, objects):
        self._objects = objects

    def put_object(self, **request):
        body = request["Body"]
        self._objects[request["Key"]] = body if isinstance(body, bytes) else body.read()

    def get_object(self, **request):
        if (data := self._objects.get(request["Key"])) is None:
            raise _create_error(404, "NoSuchKey")
        response = {}
        if "Range" in request:
            first, last = request["Range"].removeprefix("bytes=").split("-")
            if int(first) >= (size := len(data)):
                raise _create_error(416, "InvalidRange")
            data = data[int(first) : int(last or size) + 1]
            response["ContentRange"] = f"bytes {first}-{int(first) + len(data) - 1}/{size}"
        return response | {"Body": io.BytesIO(data), "ContentLength": len(data)}

    head_object = get_object

    def delete_object(self, **request):
        self._objects.pop(request["Key"], None)

    def list_objects_v2(self, **request):
        prefix, delimiter = request["Prefix"], request.get("Delimiter", "\0")
        rests = (key.removeprefix(prefix) for key in self._objects if key.startswith(prefix))
        names = {prefix + "".join(rest.partition(delimiter)[:2]) for rest in rests}
        left = sorted(name for name in names if name > request.get("ContinuationToken", ""))
        page, objects = left[:_PAGE_KEYS], self._objects
        return {
            "Contents": [{"Key": key, "Size": len(objects[key])} for key in page if key in objects],
            "CommonPrefixes": [{"Prefix": key} for key in page if key not in objects],
            "IsTruncated": page != left,
            "NextContinuationToken": max(page, default=""),
        }

    def list_multipart_uploads(self, **_request):
        return {}


class S3:
    """Accepts `ACCESS_KEY` with `SECRET_KEY`.

    Attributes:
        buckets: the objects by key, for each bucket that a feature has added.
        programs: for `Feature.list_programs`.
    """

    def __init__(self, loop):
        self.buckets, self.outage = {}, Outage(loop)
        self.programs = {child.__name__: self._run_child}

    async def _run_child(self, process):
        running = {}
        async with asyncio.TaskGroup() as calls:
            async for line in process.input:
                call = msgspec.json.decode(line, type=Call)
                if call.operation is not None:
                    running[call.number] = threading.Event()
                    calls.create_task(self._serve(process, call, running))
                elif call.number in running:
                    running[call.number].set()

    async def _find_error(self, call):
        bucket, attempts = call.bucket, 1 if call.is_quick else child.ATTEMPTS_MAX
        try:
            async with asyncio.timeout(attempts * child.SILENCE_SECONDS_MAX):
                if await self.outage.refuses():
                    return _create_error(503, "ServiceUnavailable")
        except TimeoutError as error:
            return error
        if (bucket.access_key, bucket.secret_key) != (ACCESS_KEY, SECRET_KEY):
            return _create_error(403, "InvalidAccessKeyId")
        return None if bucket.name in self.buckets else _create_error(404, "NoSuchBucket")

    async def _serve(self, process, call, running):
        await asyncio.sleep(_LINK_SECONDS)
        error, results = await self._find_error(call), []

        def connect(bucket, *_arguments, **_options):
            if error:
                raise error
            return _Client(self.buckets[bucket.name])

        with mock.patch.multiple(child, _client=connect, _send=results.append):
            child._serve(call, call.operation, running)
        await asyncio.sleep(_LINK_SECONDS)
        process.write(msgspec.json.Encoder().encode_lines(results))


def get_s3(cluster):
    """Return the service that all features of a cluster share."""
    if not hasattr(cluster, "s3"):
        cluster.s3 = S3(cluster.loop)
    return cluster.s3
