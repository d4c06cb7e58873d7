"""What 10,000 volumes cost the managers of a real cluster. Prints one line of JSON.

Two workers get half of them each, with a file in every one. `*_added_mib` is the growth of a
daemon's RSS since it had no volume, including the code, after the trimming that it does by itself.
`idle_log_entries` counts what Raft commits in a minute in which files change in all volumes.
"""

import json
import os
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

VOLUMES, SETTLE_SECONDS, IDLE_SECONDS = 10_000, 65, 60
DAEMONS = {"leader": "m1", "follower": "m2", "worker": "w1"}


def read_use(cluster):
    """Return the RSS in MiB and the CPU seconds of each daemon."""
    found = {}
    for role, name in DAEMONS.items():
        fields = (
            Path(f"/proc/{cluster.host(name).daemon.pid}/stat")
            .read_text()
            .rpartition(")")[2]
            .split()
        )
        cpu_seconds = (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
        found[role] = int(fields[21]) * os.sysconf("SC_PAGE_SIZE") / 2**20, cpu_seconds
    return found


def read_version(cluster, name):
    """Return the number of the state's next transaction, by making it."""
    cluster.api("m1", "POST", "/configs/create", {"Name": name, "Data": "eA=="})
    return cluster.api("m1", "GET", f"/configs/{name}")["Version"]["Index"]


def main():
    """Measure before and after the volumes are created."""
    from tests.integration.backups.conftest import run_cluster
    from worker.volume.store import VolumeStore

    with run_cluster("inventory", 2, 2) as cluster:
        read_version(cluster, "warm")
        time.sleep(SETTLE_SECONDS)
        before, paths = read_use(cluster), []
        stores = [VolumeStore(cluster.host(name).state / "worker") for name in ("w1", "w2")]
        for i in range(VOLUMES):
            paths.append(Path(stores[i % 2].create(f"project-{i}_data", now=time.time()).path))
            (paths[-1] / "first").touch()
        time.sleep(2 * SETTLE_SECONDS)
        version, busy, began = read_version(cluster, "begin"), read_use(cluster), time.monotonic()
        for path in paths:
            (path / "second").touch()
        time.sleep(IDLE_SECONDS)
        after, seconds = read_use(cluster), time.monotonic() - began
        result = {"idle_log_entries": read_version(cluster, "end") - version - 1}
        listed = cluster.api("m1", "GET", "/volumes?node=*")["Volumes"]
    result["known_volumes"] = sum(bool(volume["Use"]["ID"]) for volume in listed)
    assert result["known_volumes"] == VOLUMES, result
    for role in DAEMONS:
        result[f"{role}_added_mib"] = round(after[role][0] - before[role][0], 1)
        result[f"{role}_cpu_percent"] = round((after[role][1] - busy[role][1]) / seconds * 100, 2)
    print(json.dumps(result))


if __name__ == "__main__":
    main()
