"""How long the API takes to remove and to restore volumes. Prints one line of JSON, in ms.

The local volumes have 10 MB in ten files, and 10 GB in 100,000 files whose space is allocated.
The replicated ones have one copy of 256 MiB or 12 GiB, with 10 MB or 10 GB in ten files.
"""

import json
import os
import statistics
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

ROUNDS = 7
CASES = {
    "local_10mb": ("", 10**7, 10),
    "local_10gb": ("", 10**10, 100_000),
    "replicated_10mb": ("256M", 10**7, 10),
    "replicated_10gb": ("12G", 10**10, 10),
}


def fill(directory, size_bytes, count):
    """Allocate files, a thousand in each folder."""
    for i in range(count):
        (folder := directory / str(i // 1000)).mkdir(exist_ok=True)
        with (folder / str(i)).open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, size_bytes // count)
    os.sync()


def measure(cluster, name, *, is_replicated):
    """Return the median times of a removal, until the trash has it, and of a restore."""
    removals, restores = [], []
    for _ in range(ROUNDS):
        began = time.monotonic()
        (key,) = cluster.api("m1", "DELETE", f"/volumes/{name}?report=1")["IDs"]
        while is_replicated and not any(cluster.host("m1").state.glob(f"*/.trash-*-{key}-*")):
            time.sleep(0.002)
        removals.append(time.monotonic() - began)
        time.sleep(1)
        began = time.monotonic()
        cluster.api("m1", "POST", "/volumes/v1/trash/restore", {"Volume": key})
        restores.append(time.monotonic() - began)
        time.sleep(1)
    return {
        f"{name}_{verb}_ms": round(statistics.median(times) * 1000, 1)
        for verb, times in (("remove", removals), ("restore", restores))
    }


def main():
    """Measure each case on a single server."""
    from tests.integration.backups.conftest import find_content, run_cluster
    from tests.integration.replication.conftest import wait_for_copies

    result = {}
    with run_cluster("trash", 1, 0) as cluster:
        root = Path(f"/proc/{cluster.host('m1').daemon.pid}/root")
        for name, (size, size_bytes, count) in CASES.items():
            options = f"-d replicated -o copies=1 -o size={size}".split() if size else ()
            cluster.swarm("m1", "volume", "create", *options, name)
            directory = find_content(cluster, "m1", name)
            if size:
                wait_for_copies(cluster, name)
                (directory,) = cluster.host("m1").state.glob("replicas/[!.]*/mnt")
                directory = directory / "live" / "_data"
            fill(root / directory.relative_to("/"), size_bytes, count)
            result |= measure(cluster, name, is_replicated=bool(size))
            cluster.swarm("m1", "volume", "rm", "--purge", name)
    print(json.dumps(result))


if __name__ == "__main__":
    main()
