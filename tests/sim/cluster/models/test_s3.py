"""The model of S3 gives the results of botocore in the real child process."""

import asyncio
import contextlib

import pytest
from msgspec.structs import replace

from manager.controllers.s3 import calls
from manager.controllers.s3.client import S3Client
from proto.clock import SystemClock
from proto.errors import UnavailableError
from proto.objects import ImageBlob
from proto.objects.storage import Bucket
from proto.world import enter_world
from tests.sim.cluster.models.s3 import ENDPOINT, S3
from tests.sim.cluster.programs import model_programs
from tests.sim.seeded import SeededWorld
from tests.support.buckets import ACCESS_KEY, BUCKET, SECRET_KEY, MemoryS3
from tests.support.mockregistry import digest


@contextlib.contextmanager
def _serve_model():
    s3 = S3(asyncio.get_running_loop())
    s3.buckets[BUCKET] = {}
    with enter_world(SeededWorld(0, SystemClock(), model_programs(s3.programs))):
        yield ENDPOINT


@contextlib.contextmanager
def _serve_http():
    with MemoryS3().serving() as port:
        yield f"http://127.0.0.1:{port}"


@pytest.mark.parametrize("serve", [_serve_model, _serve_http])
async def test_objects_are_stored_listed_and_deleted(serve, tmp_path):
    """A listing has several pages."""
    (source := tmp_path / "source").write_bytes(b"data")
    (target := tmp_path / "target").touch()
    download = calls.Download("a/0", str(target), ImageBlob(digest=digest(b"data"), size=4))
    async with contextlib.AsyncExitStack() as stack:
        endpoint, client = stack.enter_context(serve()), S3Client()
        stack.push_async_callback(client.close)
        keys = {"access_key": ACCESS_KEY, "secret_key": SECRET_KEY}
        bucket = Bucket(endpoint=endpoint, name=BUCKET, region="us-east-1", **keys)
        sizes = {f"a/{number}": 4 for number in range(12)}
        for key in (*sizes, "b"):
            await client.require(bucket, calls.Upload(key, str(source)))
        pages = [await client.require(bucket, calls.ListObjects("a/"))]
        while pages[-1].text:
            pages.append(await client.require(bucket, calls.ListObjects("a/", pages[-1].text)))
        assert [pair for page in pages for pair in page.sizes.items()] == sorted(sizes.items())
        await client.require(bucket, download)
        assert target.read_bytes() == b"data"
        await client.require(bucket, calls.WriteText("a/0", "text"))
        assert (await client.run(bucket, calls.ReadText("a/0"))).text == "text"
        assert (await client.run(bucket, download)).failure == "damaged"
        for _ in range(2):
            await client.require(bucket, calls.Delete("a/0"))
        for operation in (download, calls.Size("a/0")):
            assert (await client.run(bucket, operation)).failure == "missing"
        for field, message in (("name", "does not exist"), ("access_key", "rejects the cred")):
            with pytest.raises(UnavailableError, match=message):
                await client.run(replace(bucket, **{field: "wrong"}), calls.ReadText("b"))
