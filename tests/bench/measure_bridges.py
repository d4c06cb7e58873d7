"""How long a container takes to start on a user-defined network, beside the default bridge.

Prints one JSON line. Times are medians of `POST /containers/ID/start`; the networks take turns.

- `start_ratio`: a user-defined network by the default bridge. The target is at most 1.2.
- `published_ratio`: the same with one published port.
- `details`: the times in milliseconds.

ROUNDS is the number of starts of each kind, and NEIGHBOURS that of the containers that run on each
network meanwhile.
"""

import json
import os
import statistics
import sys
import tempfile
import time
from pathlib import Path

import docker

sys.path.insert(0, str(Path(__file__).parents[2]))
from lab.host import Host
from lab.image import make_rootfs_tar

ROUNDS = int(os.environ.get("ROUNDS", "40"))
NEIGHBOURS = int(os.environ.get("NEIGHBOURS", "10"))
NETWORKS = ("bridge", "app")
# The kernel frees the namespace of the container before in the background.
PAUSE_SECONDS = 0.1


def start_ms(client, network, ports):
    """Start a new container, remove it, and return the time of the start."""
    container = client.containers.create("bb:1", "sleep 999", network=network, ports=ports)
    time.sleep(PAUSE_SECONDS)
    began = time.perf_counter()
    container.start()
    elapsed = time.perf_counter() - began
    container.remove(force=True)
    return elapsed * 1000


def measure(client):
    """Return the result."""
    client.networks.create("app", driver="bridge")
    for network in NETWORKS * NEIGHBOURS:
        client.containers.run("bb:1", "sleep 999", network=network, detach=True)
    result, details = {}, {}
    for name, ports in (("start", {}), ("published", {"80/tcp": 8080})):
        rounds = [[start_ms(client, network, ports) for network in NETWORKS] for _ in range(ROUNDS)]
        default, own = map(statistics.median, zip(*rounds, strict=True))
        result[f"{name}_ratio"] = round(own / default, 2)
        details[name] = {"default_ms": round(default, 1), "user_defined_ms": round(own, 1)}
    return {**result, "details": details}


def main():
    """Run a daemon on a host of its own."""
    with tempfile.TemporaryDirectory(prefix="swb-") as directory:
        root = Path(directory)
        host = Host("bench", root / "host")
        try:
            host.start()
            host.start_daemon()
            make_rootfs_tar(root / "rootfs.tar")
            client = docker.DockerClient(f"unix://{host.socket}", version="auto")
            client.api.import_image(str(root / "rootfs.tar"), "bb", "1")
            print(json.dumps(measure(client)))
            client.close()
        finally:
            host.stop()


if __name__ == "__main__":
    main()
