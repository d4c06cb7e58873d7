"""The S3 process against a server in memory: faults of the server, and of the process."""

import asyncio
import os
import ssl
import threading

import msgspec
import pytest

from manager.controllers.s3 import calls
from manager.controllers.s3.client import S3Client
from proto.errors import UnavailableError
from proto.objects import ImageBlob
from proto.objects.storage import Bucket
from tests.support.buckets import ACCESS_KEY, BUCKET, SECRET_KEY, MemoryS3
from tests.support.certificates import issue
from tests.support.mockregistry import digest

replace = msgspec.structs.replace
DATA = os.urandom(3 << 20)
BLOB = ImageBlob(digest=digest(DATA), size=len(DATA))


def bucket_at(endpoint):
    """Return the settings for a server."""
    keys = {"access_key": ACCESS_KEY, "secret_key": SECRET_KEY}
    return Bucket(endpoint=endpoint, name=BUCKET, region="us-east-1", **keys)


@pytest.fixture
def s3():
    """The content of the bucket."""
    return MemoryS3()


@pytest.fixture
def bucket(s3):
    """A bucket that is being served."""
    with s3.serving() as port:
        yield bucket_at(f"http://127.0.0.1:{port}")


@pytest.fixture
async def client(monkeypatch):
    """A client in an environment whose AWS settings would break it."""
    monkeypatch.setenv("AWS_PROFILE", "absent")
    monkeypatch.setenv("AWS_CA_BUNDLE", "/absent")
    found = S3Client()
    yield found
    await found.close()


async def test_transfers_are_verified_resumed_and_aborted(s3, bucket, client, tmp_path):
    """An upload in parts that fails leaves none behind."""
    source, target = tmp_path / "source", tmp_path / "target"
    for data in (b"", DATA):
        source.write_bytes(data)
        await client.require(bucket, calls.Upload("key", str(source)))
        assert s3.objects == {"key": data}

    async def download():
        target.write_bytes(b"")
        return (await client.run(bucket, calls.Download("key", str(target), BLOB))).failure

    s3.cut_downloads = 2
    assert (await download(), target.read_bytes() == DATA) == ("", True)
    for damaged in (DATA[:-1], DATA + b"x", DATA[::-1]):
        s3.objects["key"] = damaged
        assert await download() == "damaged"
    s3.objects.clear()
    assert await download() == "missing"

    os.truncate(source, 65 << 20)
    s3.intercept = lambda _method, _key, query: query.get("partNumber") == "2" and (403, "Quota")
    with pytest.raises(UnavailableError, match="UploadPart: Quota"):
        await client.require(bucket, calls.Upload("key", str(source)))
    assert (s3.objects, s3.uploads) == ({}, {})


async def test_uploads_are_listed_where_a_prefix_matches_only_whole_keys(s3, bucket, client):
    """Those of other prefixes are left out, and credentials need not reach beyond the prefix."""
    s3.uploads |= {("ours/a", "1"): {}, ("theirs/b", "2"): {}}
    assert (await client.require(bucket, calls.ListUploads("ours/"))).uploads == [("ours/a", "1")]
    s3.intercept = lambda _method, _key, query: "prefix" not in query and (403, "AccessDenied")
    assert (await client.require(bucket, calls.ListUploads("ours/"))).uploads == []


async def test_errors_name_their_cause(s3, bucket, client, tmp_path):
    """A server that repeats the secret key does not get it into a message."""
    authority = issue("ca", is_ca=True)
    server = issue("s3", authority)
    (tmp_path / "pem").write_text(server.pem + server.key_pem)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "pem")

    async def error(settings):
        with pytest.raises(UnavailableError) as caught:
            await client.run(settings, calls.ListObjects(""), is_quick=True)
        return caught.value.message

    with s3.serving(tls) as port:
        secure = bucket_at(f"https://127.0.0.1:{port}")
        assert "its certificate is not trusted" in await error(secure)
        await client.require(replace(secure, ca_pem=authority.pem), calls.WriteText("a", "b"))
    assert s3.objects == {"a": b"b"}
    assert "connection refused" in await error(secure)
    assert "it does not exist" in await error(replace(bucket, name="absent"))
    assert "it rejects the credentials" in await error(replace(bucket, access_key="nobody"))
    s3.intercept = lambda *_: (500, SECRET_KEY)
    assert (await error(bucket)).endswith("ListObjectsV2: ***")


async def test_a_call_ends_with_its_process(s3, bucket, client):
    """The next one starts another."""
    arrived, released = threading.Event(), threading.Event()
    s3.intercept = lambda *_: arrived.set() or (released.wait(60) and None)
    call = asyncio.create_task(client.run(bucket, calls.Size("key")))
    assert await asyncio.to_thread(arrived.wait, 60)
    await client.close()
    released.set()
    with pytest.raises(UnavailableError, match="the S3 client has exited"):
        await call
    assert (await client.run(bucket, calls.Size("key"))).failure == "missing"
