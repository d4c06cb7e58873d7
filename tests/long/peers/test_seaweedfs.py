"""The image store in a bucket of SeaweedFS, with three managers.

The tests run in order, and the last one takes the lab apart.
"""

import contextlib
import os
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.integration.cluster.conftest import make_cluster  # noqa: F401 -- a fixture
from tests.long.machines.environments import conda_program
from tests.support import needs
from tests.support.buckets import BUCKET, SECRET_KEY, running_seaweedfs, s3_client
from tests.support.relays import Relay
from tests.support.storagelab import (
    blobs_on,
    create,
    load,
    publish,
    rejection,
    running,
    storage,
    until,
    use_bucket,
)

MANAGERS = ("m1", "m2", "m3")
LARGE_BYTES = 150 << 20


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    """The port of SeaweedFS."""
    if shutil.which("micromamba") is None:
        pytest.skip("micromamba is needed to install SeaweedFS")
    program = conda_program("weed", package="seaweedfs")
    with running_seaweedfs(program, tmp_path_factory.mktemp("weed")) as found:
        yield found


@pytest.fixture(scope="module")
def s3(port):
    """A client that looks at the bucket."""
    with contextlib.closing(s3_client(port)) as client:
        yield client


@pytest.fixture(scope="module")
def cluster(make_cluster, port):  # noqa: F811, ARG001 -- no lab without the server
    """The lab."""
    needs.root()
    return make_cluster("weed", 3, 1, is_formed=True)


@pytest.fixture(scope="module")
def relay(cluster, port):
    """The managers' way to the bucket; the worker has none."""
    with Relay(map(cluster.host, MANAGERS), 9000, port) as found:
        yield found


def keys(s3, digest=""):
    """Return the keys in the bucket, or those of a blob."""
    rows = s3.list_objects_v2(Bucket=BUCKET).get("Contents", ())
    return [row["Key"] for row in rows if digest.removeprefix("sha256:") in row["Key"]]


def uploads(s3):
    """Return the unfinished multipart uploads."""
    return s3.list_multipart_uploads(Bucket=BUCKET).get("Uploads", [])


def roles(cluster):
    """Return the leader and a follower."""

    def leaders():
        nodes = cluster.nodes("m1").items()
        return [name for name, node in nodes if node.get("ManagerStatus", {}).get("Leader")]

    (leader,) = until(leaders)
    return leader, next(name for name in MANAGERS if name != leader)


def copies(cluster, name):
    """Return the column COPIES of an image."""
    listed = cluster.swarm("m1", "image", "ls", "--cluster", "--format", "{{.Copies}}", name)
    return listed.stdout.strip()


def evicted(cluster):
    """Wait until no manager has a blob."""
    until(lambda: not any(blobs_on(cluster, host) for host in MANAGERS))


def test_unusable_buckets_change_nothing(cluster, relay, s3):
    """Each error names its cause, and none has the secret key."""
    cases = [
        ((), "wrong secret key", "it rejects the credentials"),
        (("--access-key", "nobody"), SECRET_KEY, "it rejects the credentials"),
        (("--bucket", "absent"), SECRET_KEY, "it does not exist"),
        (("--endpoint", "http://127.0.0.1:9001"), SECRET_KEY, "connection refused"),
    ]
    for options, secret, cause in cases:
        done = use_bucket(cluster, relay, *options, host="m2", secret=secret, check=False)
        assert (done.returncode, cause in done.stderr) == (1, True), done.stderr
        assert secret not in done.stderr
    assert storage(cluster)["S3"] is None
    assert keys(s3) == ["foreign/object"]


def test_a_move_to_the_bucket_survives_its_leader(cluster, relay, s3, tmp_path):
    """The leader is killed in a multipart upload, and a worker then gets the image from there."""
    tops = [publish(cluster, "m1", f"app:{i}", tmp_path) for i in range(5)]
    tops += [publish(cluster, "m1", "large:1", tmp_path, os.urandom(LARGE_BYTES))]
    until(lambda: copies(cluster, "large:1") == "3/3")
    leader, follower = roles(cluster)
    relay.budget_bytes = 80 << 20
    options = ("--cache-size", "0", "--prefix", "some/where")
    with ThreadPoolExecutor(1) as pool:
        command = pool.submit(use_bucket, cluster, relay, *options, host=follower)
        until(lambda: not relay.flowing.is_set())
        assert uploads(s3)
        assert storage(cluster)["State"] == "moving"
        cluster.lab.kill_daemon(leader)
        relay.resume()
        output = command.result().stdout
    assert "Moving to the bucket: " in output
    assert "(6 of 6 images" in output
    cluster.lab.start(leader)
    assert [len(keys(s3, top)) for top in tops] == [1] * 6
    evicted(cluster)
    until(lambda: not uploads(s3))
    assert copies(cluster, "large:1") == "bucket"
    create(cluster, "large", "large:1", "w1")
    assert running(cluster, "large", "w1")[1] == "large:1"


def test_new_images_go_to_the_bucket_and_leave_it(cluster, relay, s3, tmp_path):
    """Other objects stay, even in the cluster's folder."""
    _, follower = roles(cluster)
    top = load(cluster, follower, "new:1", tmp_path)
    assert "in its bucket" in cluster.swarm(follower, "image", "publish", "new:1").stdout
    (key,) = keys(s3, top)
    assert not any(top in blobs_on(cluster, host) for host in MANAGERS if host != follower)
    note = key.replace("/sha256/", "/notes/").replace(top[7:], "x")
    s3.put_object(Bucket=BUCKET, Key=note, Body=b"mine")
    cluster.swarm("m1", "image", "rm", "--cluster", "new:1")
    until(lambda: not keys(s3, top), 60)
    assert {note, "foreign/object"} <= set(keys(s3))
    s3.delete_object(Bucket=BUCKET, Key=note)

    cluster.swarm(follower, "image", "publish", "new:1")
    assert keys(s3, top) not in ([], [key])  # A deletion that was delayed cannot hit it.
    assert relay.flowing.is_set()


def test_a_bucket_that_is_down(cluster, relay, tmp_path):
    """Publishing and backups fail with the cause, and everything works when it is back."""
    evicted(cluster)
    load(cluster, "m2", "later:1", tmp_path)
    (tmp_path / "phrase").write_text("a long passphrase")
    backup = ("backup", "--images", "--passphrase-file", tmp_path / "phrase", tmp_path / "backup")
    with relay.down():
        for command in (("image", "publish", "later:1"), backup):
            done = cluster.swarm("m2", *command, check=False)
            assert "cannot use the bucket images" in done.stderr
            assert "connection refused" in done.stderr
        until(lambda: storage(cluster)["Problems"])
        assert "connection refused" in cluster.swarm("m1", "doctor", check=False).stdout
        create(cluster, "waits", "app:0", "w1")
        assert "cannot use the bucket" in rejection(cluster, "waits")
    assert running(cluster, "waits", "w1")[1] == "app:0"
    cluster.swarm("m2", "image", "publish", "later:1")
    until(lambda: not storage(cluster)["Problems"])


def test_damaged_and_lost_objects_are_replaced(cluster, relay, s3, tmp_path):
    """Any node that has the blob is a source; without one, publishing again repairs it."""
    top = publish(cluster, "m1", "hurt:1", tmp_path)
    create(cluster, "first", "hurt:1", "w1")
    running(cluster, "first", "w1")
    evicted(cluster)
    (key,) = keys(s3, top)
    size = s3.head_object(Bucket=BUCKET, Key=key)["ContentLength"]
    s3.put_object(Bucket=BUCKET, Key=key, Body=b"x" * size)
    create(cluster, "second", "hurt:1", "m3")
    assert running(cluster, "second", "m3")[1] == "hurt:1"
    until(lambda: len(keys(s3, top)) == 2 and copies(cluster, "hurt:1") == "bucket")

    top = publish(cluster, "m1", "lost:1", tmp_path)
    evicted(cluster)
    s3.delete_object(Bucket=BUCKET, Key=keys(s3, top)[0])
    use_bucket(cluster, relay, "--detach")  # This makes the leader list the bucket.
    until(lambda: copies(cluster, "lost:1") == "0/3 missing")
    assert "missing in the bucket" in cluster.swarm("m1", "doctor", check=False).stdout
    publish(cluster, "m2", "lost:1", tmp_path)
    # If the managers have fetched it from m2 first, the leader uploads it a moment later.
    until(lambda: (copies(cluster, "lost:1"), len(keys(s3, top))) == ("bucket", 1))


def test_a_move_back_survives_its_leader(cluster, relay, s3):
    """Afterwards the bucket has nothing of the cluster, and is not needed."""
    evicted(cluster)
    leader, follower = roles(cluster)
    relay.budget_bytes = 40 << 20
    with ThreadPoolExecutor(1) as pool:
        command = pool.submit(cluster.swarm, follower, "registry", "storage", "set", "local")
        until(lambda: not relay.flowing.is_set())
        cluster.lab.kill_daemon(leader)
        relay.resume()
        assert "Images are stored on the managers' disks" in command.result().stdout
    assert keys(s3) == ["foreign/object"]
    with relay.down():
        cluster.lab.start(leader)
        until(lambda: copies(cluster, "large:1") == "3/3")
        create(cluster, "back", "app:3", "w1")
        assert running(cluster, "back", "w1")[1] == "app:3"
    assert storage(cluster)["S3"] is None


def test_the_secret_key_is_on_no_disk(cluster, relay):
    """Neither the state nor a log has it in the clear."""
    use_bucket(cluster, relay, "--cache-size", "0")
    for host in map(cluster.host, MANAGERS):
        files = [*host.state.glob("raft/**/*"), *host.state.glob("*"), *host.state.parent.glob("*")]
        assert not [f for f in files if f.is_file() and SECRET_KEY.encode() in f.read_bytes()]


def test_a_backup_restores_a_lost_bucket(cluster, relay, s3, tmp_path):
    """A demotion waits for no copies, and the restored cluster deletes nothing until it is told."""
    evicted(cluster)
    cluster.swarm("m1", "node", "demote", "m3")
    until(lambda: not cluster.is_manager("m3"))
    (tmp_path / "phrase").write_text("a long passphrase")
    phrase = ("--passphrase-file", tmp_path / "phrase")
    cluster.swarm("m2", "backup", "--images", *phrase, tmp_path / "backup")
    newer = publish(cluster, "m1", "newer:1", tmp_path)
    count = storage(cluster)["Images"] - 1
    for host in ("m3", "m2", "m1"):
        cluster.api(host, "POST", "/swarm/leave?force=1")
    lost = [key for key in keys(s3) if "/sha256/" in key and key not in keys(s3, newer)]
    for key in lost:
        s3.delete_object(Bucket=BUCKET, Key=key)
    shutil.rmtree(cluster.host("m1").state / "blobs" / "sha256")

    address = ("--advertise-addr", cluster.host("m1").address)
    cluster.swarm("m1", "restore", *phrase, *address, tmp_path / "backup")
    until(lambda: len(keys(s3, "/sha256/")) > 2 * count and storage(cluster)["State"] == "ready")
    until(lambda: not blobs_on(cluster, "m1"))
    assert "deletes nothing" in cluster.swarm("m1", "doctor", check=False).stdout
    assert keys(s3, newer)
    create(cluster, "restored", "app:4", "m1")
    assert running(cluster, "restored", "m1")[1] == "app:4"
    cluster.swarm("m1", "registry", "storage", "set", "s3")
    until(lambda: not keys(s3, newer), 60)
    assert relay.flowing.is_set()
