"""The bucket and the pull-through cache with a manager and a worker.

`tests/long/peers` has the longer tests, with SeaweedFS and failing managers.
"""

import pytest

from tests.integration.cluster.conftest import make_cluster  # noqa: F401 -- a fixture
from tests.support.buckets import MemoryS3
from tests.support.registries import running_registry
from tests.support.relays import Relay
from tests.support.storagelab import (
    blobs_on,
    create,
    move,
    publish,
    release,
    running,
    storage,
    until,
    use_bucket,
)


@pytest.fixture(scope="module")
def cluster(make_cluster):  # noqa: F811 -- the fixture
    """The lab. On a busy machine, no node may count as down."""
    found = make_cluster("blobs", 1, 1, is_formed=True)
    found.docker("m1", "swarm", "update", "--dispatcher-heartbeat", "20s")
    return found


@pytest.mark.capability("images in a bucket, and cached images")
def test_a_service_runs_from_the_cache_and_the_bucket(cluster, tmp_path):
    """The manager keeps no blob, the registry is down, and the worker reaches neither."""
    s3, manager = MemoryS3(), [cluster.host("m1")]
    s3.objects["foreign"] = b"x"
    top = publish(cluster, "m1", "built:1", tmp_path)
    with s3.serving() as port, Relay(manager, 9000, port) as relay:
        assert "(1 of 1 images" in use_bucket(cluster, relay, "--cache-size", "0").stdout
        cluster.swarm("m1", "registry", "cache", "enable", "127.0.0.1:5000")
        with running_registry(tmp_path / "registry") as registry:
            release("outside", f"{registry.address}/web:1")
            with Relay(manager, 5000, int(registry.address.partition(":")[2])):
                create(cluster, "web", "127.0.0.1:5000/web:1", "m1")
                running(cluster, "web", "m1")
        until(lambda: not blobs_on(cluster, "m1"))
        move(cluster, "web", "m1", "w1")
        assert running(cluster, "web", "w1")[1] == "outside"
        cluster.swarm("m1", "registry", "storage", "set", "local")
    assert list(s3.objects) == ["foreign"]
    assert top in blobs_on(cluster, "m1")
    assert storage(cluster)["S3"] is None
