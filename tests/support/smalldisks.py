"""Gives the hosts of a lab small disks, and a registry on their loopback addresses."""

import contextlib
import gzip
import json
import os

from tests.support.mockregistry import MockRegistry, busybox_layer, layer, listener_in

MIB = 1 << 20
REGISTRY = "127.0.0.1:5000"
_MOVE = """set -e
truncate -s "$3" "$2"; mkfs.ext4 -q -m 0 -i 4096 "$2"
cp -a "$1" /run/before; mount -o loop "$2" "$1"; cp -a /run/before/. "$1"
rm -r /run/before "$2"
"""


def shrink_disk(cluster, name, size_bytes):
    """Move a host's state directory to ext4, which goes with the host's mount namespace."""
    host, file = cluster.host(name), cluster.lab.data / f"{name}.ext4"
    cluster.lab.kill_daemon(name, "TERM")
    host.exec("sh", "-c", _MOVE, "sh", str(host.state), str(file), str(size_bytes))
    cluster.lab.start(name)


def free_bytes(cluster, name):
    """Return the free space on a host's disk."""
    host = cluster.host(name)
    return int(host.exec("df", "-B1", "--output=avail", str(host.state)).stdout.split()[-1])


def measure_disks(cluster, *flags):
    """Return the rows of `swarm system df`, by node."""
    lines = cluster.swarm("m1", "system", "df", "--format", "json", *flags).stdout.splitlines()
    return {row["Node"]: row for row in map(json.loads, lines)}


def list_images(cluster, name):
    """Return the IDs of a host's images."""
    return {image["Id"] for image in cluster.api(name, "GET", "/images/json")}


class Releases:
    """A registry whose images have /busybox, and a file /release that begins with their tag."""

    def __init__(self):
        self.registry, self._base = MockRegistry(), busybox_layer()

    def add(self, tag, size_bytes=0):
        """Add an image under a tag of every repository; return its ID."""
        top = layer({"release": f"{tag}\n".encode() + os.urandom(size_bytes)})
        config = {"Cmd": ["/busybox", "sleep", "99999"]}
        self.registry.image(tag, [self._base, top], config, pack=_pack)
        return json.loads(self.registry.manifests[tag][1])["config"]["digest"]

    def forget(self):
        """Remove all images."""
        for kept in (self.registry.blobs, self.registry.manifests, self.registry.requests):
            kept.clear()

    @contextlib.contextmanager
    def serve_on(self, cluster, names):
        """Serve as `REGISTRY` on some hosts."""
        with contextlib.ExitStack() as stack:
            for name in names:
                stack.enter_context(self.registry.serving(listener_in(cluster.host(name), 5000)))
            yield self


def _pack(data):
    return gzip.compress(data, 1, mtime=0)
