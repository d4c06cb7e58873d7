"""What the tests of the bucket and of the pull-through cache do in a lab."""

from __future__ import annotations

import gzip
import json
import subprocess
import time
from functools import partial
from unittest import mock

from lab.engine import EngineRefusedError
from tests.support.buckets import ACCESS_KEY, BUCKET, SECRET_KEY
from tests.support.mockregistry import MACHINE, MockRegistry, busybox_layer, digest, layer

SLEEP = {"Cmd": ["/busybox", "sleep", "1000"]}
QUICK = ("--stop-grace-period", "1ms", "--update-monitor", "1ms", "--restart-delay", "100ms")


def until(condition, seconds=90.0):
    """Return the first true result; a manager without a leader counts as not yet."""
    deadline, result = time.monotonic() + seconds, None
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except EngineRefusedError as error:
            result = error
        time.sleep(0.1)
    raise AssertionError(f"not within {seconds} s; the last result was {result!r}")


def use_bucket(cluster, relay, *options, host="m1", secret=SECRET_KEY, check=True):
    """Run `swarm registry storage set s3`; later options replace the defaults."""
    return cluster.swarm(
        *(host, "registry", "storage", "set", "s3", "--endpoint", f"http://{relay.address}"),
        *("--bucket", BUCKET, "--access-key", ACCESS_KEY, "--secret-key-stdin", *options),
        data=f"{secret}\n",
        check=check,
    )


def storage(cluster, host="m1"):
    """Describe the cluster's storage."""
    return cluster.api(host, "GET", "/registry/v1/storage")


def cached(cluster, host="m1"):
    """Return the images in the pull-through cache."""
    return cluster.api(host, "GET", "/registry/v1/cache")["Images"]


def blobs_on(cluster, host):
    """Return the digests of the blobs on a manager's disk."""
    directory = cluster.host(host).state / "blobs" / "sha256"
    return {f"sha256:{path.name}" for path in directory.glob("*")}


def load(cluster, host, name, directory, data=b""):
    """Load an image whose file /version has its name; return the digest of its top layer."""
    layers = [busybox_layer(), layer({"version": name.encode(), "data": data})]
    rootfs = {"type": "layers", "diff_ids": list(map(digest, layers))}
    config = {"architecture": MACHINE, "os": "linux", "config": SLEEP, "rootfs": rootfs}
    manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": ["0.tar", "1.tar"]}]
    files = {"0.tar": layers[0], "1.tar": layers[1]}
    files |= {"config.json": json.dumps(config).encode()}
    files |= {"manifest.json": json.dumps(manifest).encode()}
    (directory / "image.tar").write_bytes(layer(files))
    cluster.docker(host, "load", "-i", directory / "image.tar")
    return digest(layers[1])


def publish(cluster, host, name, directory, data=b""):
    """Put a new image into the store only; return the digest of its top layer."""
    top = load(cluster, host, name, directory, data)
    cluster.api(host, "POST", f"/imagestore/v1/publish?name={name}")
    cluster.api(host, "DELETE", f"/images/{name}")
    return top


def create(cluster, name, image, node, *options, host="m1"):
    """Create a service with one task on a node."""
    return cluster.swarm(
        *(host, "service", "create", "--detach", "--name", name, *QUICK, *options),
        *("--constraint", f"node.hostname=={node}", image),
    )


def move(cluster, name, former, node, host="m1"):
    """Move a service's task to another node."""
    cluster.swarm(
        *(host, "service", "update", "--detach", "--constraint-rm", f"node.hostname=={former}"),
        *("--constraint-add", f"node.hostname=={node}", name),
    )


def tasks(cluster, service, host="m1"):
    """Return a service's tasks."""
    return cluster.api(host, "GET", f'/tasks?filters={{"service":["{service}"]}}')


def running(cluster, service, node, *, host="m1", other_than=()):
    """Wait for a running task on a node; return its ID and the text of its file /version."""
    # After a restore, the cluster also lists the former node of that name.
    node_id = until(lambda: cluster.api(node, "GET", "/info")["Swarm"]["NodeID"])

    def found():
        return [
            task
            for task in tasks(cluster, service, host)
            if task["Status"]["State"] == task["DesiredState"] == "running"
            and task["NodeID"] == node_id
            and task["ID"] not in other_than
        ]

    task = until(found)[0]
    container = task["Status"]["ContainerStatus"]["ContainerID"]
    return task["ID"], cluster.docker(node, "exec", container, "/busybox", "cat", "/version").stdout


def rejection(cluster, service, host="m1"):
    """Wait for a rejected task; return its error."""
    statuses = lambda: (task["Status"] for task in tasks(cluster, service, host))  # noqa: E731
    return until(lambda: [s["Err"] for s in statuses() if s["State"] == "rejected"])[0]


def push(content, tag, name, *options):
    """Copy an image or index from a `MockRegistry` to a real registry on loopback."""
    with content.serving() as source:
        subprocess.run(
            [
                *("skopeo", "copy", "--quiet", "--all", "--src-tls-verify=false", *options),
                *("--dest-tls-verify=false", f"docker://{source}/any:{tag}", f"docker://{name}"),
            ],
            check=True,
            timeout=120,
        )


def release(version, name, *options, platforms=(f"linux/{MACHINE}", "linux/s390x")):
    """Push an index whose images have a version in /version."""
    content, images, pack = MockRegistry(), {}, partial(gzip.compress, compresslevel=1, mtime=0)
    for platform in platforms:
        layers = [busybox_layer(), layer({"version": version.encode(), "for": platform.encode()})]
        with mock.patch("tests.support.mockregistry.MACHINE", platform.partition("/")[2]):
            images[platform] = content.image(platform, layers, SLEEP, pack=pack)
    content.index("1", images)
    push(content, "1", name, *options)
