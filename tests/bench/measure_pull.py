"""Times `docker pull` of a Debian image from Debian's docker-registry, against dockerd.

    measure_pull.py [--rounds 5] [--megabytes 200]

The image is the first `--megabytes` of the Debian tree that the Docker peer runs in, without its
largest programs, compressed with gzip. Each daemon pulls it from a registry on its host's
loopback address, in turns, and removes it again. Times are medians, in seconds, and include
unpacking. Swarm's also includes syncing the image to the disk, which dockerd leaves for later.
"""

import argparse
import contextlib
import json
import os
import statistics
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))
from lab.lab import Lab
from lab.processes import wait_for
from tests.long.peers.docker_swarm.engines import docker_engines, docker_tree
from tests.support.labnames import own_name
from tests.support.registries import serving

ADDRESS = "127.0.0.1:5000"
NAME = f"{ADDRESS}/debian:1"
# Very large files would make the image easier to unpack than a typical one.
FILE_BYTES_MAX = 30_000_000


def write_rootfs(target, megabytes):
    """Write a tar archive of the Debian tree; return the number of entries and of bytes."""
    tree, entries, size = docker_tree(), 0, 0
    with tarfile.open(target, "w") as archive:
        for top in ("etc", "usr", "var"):
            for path in sorted((tree / top).rglob("*")):
                if path.lstat().st_size > FILE_BYTES_MAX or size >= megabytes * 1e6:
                    continue
                archive.add(path, path.relative_to(tree), recursive=False)
                entries, size = entries + 1, size + path.lstat().st_size
    return entries, size


@contextlib.contextmanager
def registry_in(host, command):
    """Run the registry in a host's network namespace."""
    network = ("nsenter", "-t", str(host.init_pid), "--net")
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    with subprocess.Popen([*network, *command], **quiet) as process:
        try:
            listening = [*network, "ss", "-Hlnt", "src", ADDRESS]
            wait_for(lambda: subprocess.check_output(listening), "the registry did not start")
            yield
        finally:
            process.terminate()


def docker(host, *words):
    """Run the stock client against a host; return the seconds that it took."""
    started = time.monotonic()
    command = ["docker", "-H", f"unix://{host.socket}", *words]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=600)
    return time.monotonic() - started


def measure(options, scratch, hosts):
    """Return the medians and their ratio."""
    entries, size = write_rootfs(scratch / "rootfs.tar", options.megabytes)
    command = serving(scratch / "registry", ADDRESS, is_locked=False)
    samples = {side: [] for side in hosts}
    with registry_in(hosts["swarm"], command), registry_in(hosts["docker"], command):
        docker(hosts["docker"], "import", str(scratch / "rootfs.tar"), NAME)
        docker(hosts["docker"], "push", NAME)
        docker(hosts["docker"], "rmi", NAME)
        for _ in range(options.rounds):
            for side, host in hosts.items():
                os.sync()
                samples[side].append(docker(host, "pull", NAME))
                docker(host, "rmi", NAME)
    found = {f"{side}_seconds": statistics.median(times) for side, times in samples.items()}
    found["ratio"] = found["swarm_seconds"] / found["docker_seconds"]
    found |= {"megabytes": size / 1e6, "entries": entries}
    return {name: round(value, 3) for name, value in found.items()}


def main():
    """Print one line of JSON."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--megabytes", type=int, default=200)
    options = parser.parse_args()
    lab = Lab(own_name("pull"))
    lab.up(1, 0, is_formed=False)
    try:
        with tempfile.TemporaryDirectory() as scratch, docker_engines(swarm=False) as (engine,):
            hosts = {"swarm": lab.host("m1"), "docker": engine.host}
            print(json.dumps(measure(options, Path(scratch), hosts)))
    finally:
        lab.down()


if __name__ == "__main__":
    main()
