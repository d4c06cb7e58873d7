"""restic on a mock of each provider, and on real servers; see tests/support/providers.py."""

import asyncio
import contextlib
import os
import socket
import ssl
import subprocess

import pytest
from cryptography.hazmat.primitives import serialization
from msgspec.structs import replace

from manager.backups.targets.requestfilter import Access
from manager.controllers.backups.backends import durability
from manager.controllers.backups.target import Storage
from proto.errors import ProviderError, RuntimeFailedError
from proto.objects import BackupTarget
from proto.objects.storage import Bucket
from tests.integration.backups.conftest import wait_for
from tests.long.machines.environments import conda_program
from tests.support import needs
from tests.support.buckets import ACCESS_KEY, SECRET_KEY, s3_client
from tests.support.ports import free_port
from tests.support.providers import PROVIDERS, serve_bucket
from tests.support.sshd import SFTPServer, create_key
from tests.support.targets import (
    PASSWORD,
    REPOSITORY,
    build_sftp_target,
    load,
    open_restic,
    run_life_cycle,
    save,
)


@contextlib.contextmanager
def run_server(command, port, **variables):
    """Run a program, which listens on a port of the loopback."""

    def is_listening():
        with socket.socket() as probe:
            return not probe.connect_ex(("127.0.0.1", port))

    with subprocess.Popen(command, env={"PATH": os.environ["PATH"], **variables}) as process:
        try:
            wait_for(is_listening, "the server listens")
            yield
        finally:
            process.kill()


@pytest.fixture
def minio(tmp_path):
    """A target in a bucket of MinIO, with Object Lock and SSE-KMS."""
    needs.program("micromamba")
    program, port = conda_program("minio", package="minio-server"), free_port()
    command = (program, "server", "--quiet", "--address", f"127.0.0.1:{port}", tmp_path / "minio")
    settings = {"ROOT_USER": ACCESS_KEY, "ROOT_PASSWORD": SECRET_KEY, "UPDATE": "off"}
    settings |= {"BROWSER": "off", "KMS_SECRET_KEY": f"k:{'A' * 43}=", "KMS_AUTO_ENCRYPTION": "on"}
    variables = {f"MINIO_{name}": value for name, value in settings.items()}
    with run_server(command, port, HOME=str(tmp_path), **variables):
        with contextlib.closing(s3_client(port)) as client:
            client.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
            rule = {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}
            client.put_object_lock_configuration(
                Bucket="locked",
                ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule},
            )
        keys = {"access_key": ACCESS_KEY, "secret_key": SECRET_KEY}
        yield BackupTarget(
            url="s3://locked/a+b", bucket=Bucket(endpoint=f"http://127.0.0.1:{port}", **keys)
        )


@pytest.fixture
def certificate(tmp_path):
    """A server's TLS context for the loopback, and its self-signed certificate."""
    key, pem = tmp_path / "tls.key", tmp_path / "tls.pem"
    command = (
        *("openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=mock"),
        *("-addext", "subjectAltName=IP:127.0.0.1", "-keyout", key, "-out", pem),
    )
    subprocess.run(command, check=True)
    (context := ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)).load_cert_chain(pem, key)
    return context, pem.read_text().strip()


@pytest.mark.parametrize("name", PROVIDERS)
async def test_mock_of_a_provider(name, certificate, tmp_path):
    """The key has only the permissions that the manual names."""
    tls, pem = certificate
    with serve_bucket(PROVIDERS[name], tls) as mock:
        bucket = replace(mock.target.bucket, ca_pem=pem)
        await run_life_cycle(replace(mock.target, bucket=bucket), tmp_path)


async def test_minio_with_object_lock_and_encryption(minio, tmp_path):
    """A file that is too large for the memory buffer works too."""
    await run_life_cycle(minio, tmp_path, 60 << 20)
    await Storage(minio).write_file("large", data := os.urandom(40 << 20))
    assert await Storage(minio).read_file("large") == data


async def test_plain_restic_and_rclone_read_what_was_written(minio, tmp_path):
    """Managers of version 0.2 use rclone."""
    local, data = BackupTarget(url=str(tmp_path / "target")), os.urandom(1 << 20)
    for target in (minio, local):
        await (restic := open_restic(Storage(target), tmp_path)).run("init")
        await save(restic, data)
    variables = {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
    variables |= {"PATH": os.environ["PATH"], "RESTIC_PASSWORD": PASSWORD, "HOME": str(tmp_path)}
    variables |= {
        "RCLONE_CONFIG_TARGET_TYPE": "s3",
        "RCLONE_CONFIG_TARGET_PROVIDER": "Other",
        "RCLONE_CONFIG_TARGET_ACCESS_KEY_ID": minio.bucket.access_key,
        "RCLONE_CONFIG_TARGET_SECRET_ACCESS_KEY": minio.bucket.secret_key,
        "RCLONE_CONFIG_TARGET_ENDPOINT": minio.bucket.endpoint,
        "RCLONE_CONFIG_TARGET_REGION": minio.bucket.region,
        "RCLONE_CONFIG_TARGET_NO_CHECK_BUCKET": "true",
    }
    for url in (local.url, f"s3:{minio.bucket.endpoint}/locked/a+b", "rclone:target:locked/a+b"):
        command = ("restic", "-r", f"{url}/{REPOSITORY}", "--no-lock", "dump", "latest", "/dump")
        assert await asyncio.to_thread(subprocess.check_output, command, env=variables) == data


async def test_storage_box_with_four_jobs(tmp_path):
    """It allows ten connections, and paths in the user's home. The key is in PKCS #8."""
    needs.root()
    (server := SFTPServer(tmp_path)).start()
    key = serialization.load_ssh_private_key(server.key.read_bytes(), None).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    try:
        async with asyncio.TaskGroup() as group:
            for name in "abcd":
                (tmp_path / name).mkdir()
                target = replace(build_sftp_target(server), ssh_key=key.decode())
                group.create_task(run_life_cycle(target, tmp_path / name, 40 << 20))
    finally:
        server.stop()
    assert (tmp_path / "sshd.log").read_text().count("Accepted publickey") <= 10


async def test_nas_whose_sftp_server_cannot_sync(tmp_path, monkeypatch):
    """That of rclone shares no code with OpenSSH."""
    monkeypatch.setattr(durability, "DELAY_SECONDS", 1)
    key, port = create_key(tmp_path / "key"), free_port()
    (tmp_path / "nas").mkdir()
    command = (
        *(needs.program("rclone"), "serve", "sftp", "-q", "--addr", f"127.0.0.1:{port}"),
        *("--key", key, "--authorized-keys", f"{key}.pub", tmp_path / "nas"),
    )
    target = BackupTarget(
        url=f"sftp://backup@127.0.0.1:{port}/some/prod",
        ssh_key=key.read_text(),
        host_keys=f"[127.0.0.1]:{port} {key.with_suffix('.pub').read_text()}",
    )
    with run_server(command, port, HOME=str(tmp_path)):
        assert not await Storage(target).backend.can_sync()
        await run_life_cycle(target, tmp_path)


async def test_one_archived_pack_is_no_damage_and_a_changed_one_is(tmp_path):
    """The error of the target reaches whoever verifies or restores."""
    with serve_bucket() as mock:
        await (restic := open_restic(storage := Storage(mock.target), tmp_path)).run("init")
        snapshot = await save(restic, os.urandom(1 << 20))
        restic = open_restic(storage, tmp_path, Access.READ)
        pack = max(mock.objects, key=lambda key: len(mock.objects[key]))
        mock.refuse = lambda _, key: key == pack and (403, "InvalidObjectState")
        with pytest.raises(ProviderError, match="archive storage class"):
            await restic.run("check", "--no-lock", "--read-data")
        with pytest.raises(ProviderError, match="archive storage class"):
            await load(restic, snapshot)
        mock.refuse, mock.objects[pack] = lambda *_: None, b"changed" + mock.objects[pack][7:]
        with pytest.raises(RuntimeFailedError, match="restic check has failed"):
            await restic.run("check", "--no-lock", "--read-data")
        await storage.check_readable("db")
