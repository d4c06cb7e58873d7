"""Backups beside plain restic, to the same directory: `make bench NAME=backup`.

Prints one JSON line. `large` has 2 GB of random data in 20 files, and `many` 100,000 files of 1 kB.
For a volume on the leader and one on a worker, `*_s` is the time of the whole `swarm` command, and
`*_ratio` its ratio to restic's. A running task mounts the volume, and does not write.

first    an empty repository; both sides include `restic init`
later    after a twentieth of the files has changed; `sent_mb` is the growth of the repository
restore  into a new directory; restic runs with `--verify` and is followed by a sync, as in Swarm
pause_s  how long the task is frozen in a further backup, during which a log file grows

`recovery_s`: from `swarm restore --from` on an empty machine until a service, with an image from
the store and 100 MB in its volume, answers over HTTPS with its data.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

from lab.image import make_web_archive
from lab.lab import Lab
from tests.integration.backups.conftest import (
    create_service,
    find_content,
    is_busy,
    list_backups,
    run_cluster,
    set_directory_target,
    wait_for,
)
from tests.integration.proxy.conftest import ProxyCluster
from tests.support.labnames import own_name
from worker.files.tree import size_bytes

CASES = {"large": (20, 100_000_000), "many": (100_000, 1000)}
WRITER = "while :; do test -e /data/log && date >> /data/log; sleep 0.2; done &"
URL = "https://shop.example.com/note"


def write_files(directory, count, size, step=1):
    """Write random files, and let them grow older than the margin for changes."""
    for number in range(0, count, step):
        (folder := directory / str(number // 1000)).mkdir(exist_ok=True)
        (folder / str(number)).write_bytes(os.urandom(size))
    os.sync()
    time.sleep(1.1)


def measure_seconds(*commands):
    """Return how long some functions take together."""
    start = time.monotonic()
    for command in commands:
        command()
    return time.monotonic() - start


def measure_volume(cluster, directory, case, node):
    """Return the figures of one volume; both sides take turns."""
    name, (count, size) = f"{case}-{node}", CASES[case]
    create_service(cluster, name, node, WRITER)
    content, plain = find_content(cluster, node, name), directory / "plain"
    variables = {"RESTIC_PASSWORD": "bench", "RESTIC_CACHE_DIR": str(plain / "cache")}

    def restic(*arguments):
        command = ("restic", "--quiet", "--repo", str(plain / "repository"), *arguments)
        return lambda: subprocess.run(
            command, env=os.environ | variables, check=True, stdout=subprocess.DEVNULL
        )

    def swarm(*arguments):
        return lambda: cluster.swarm("m1", "volume", *arguments)

    def compare(step, ours, *theirs):
        peer = measure_seconds(*theirs)
        os.sync()
        own = measure_seconds(ours)
        wait_for(lambda: not is_busy(cluster), "the prune has ended")
        figures.update({f"{step}_s": round(own, 2), f"{step}_ratio": round(own / peer, 2)})

    figures, save = {}, restic("backup", str(content))
    write_files(content, count, size)
    compare("first", swarm("backup", name), restic("init"), save)
    write_files(content, count, size, step=20)
    before = size_bytes(str(directory / "target"))
    compare("later", swarm("backup", name), save)
    figures["sent_mb"] = round((size_bytes(str(directory / "target")) - before) / 1e6, 1)
    fetch = restic("restore", "--verify", "--target", str(plain / "out"), "latest")
    compare("restore", swarm("restore", name, "--to", f"{name}-copy"), fetch, os.sync)
    (content / "log").touch()
    swarm("backup", name)()
    figures["pause_s"] = list_backups(cluster, name)[0]["PauseSeconds"]
    cluster.swarm("m1", "service", "rm", name)
    swarm("rm-backups", "--force", name)()
    shutil.rmtree(plain)
    return figures


def measure_recovery(directory):
    """Return the time from an empty machine to a page from the volume."""
    cluster = ProxyCluster(own_name("shop"), 2, 0, is_formed=False)
    try:
        cluster.init("m1")
        make_web_archive(archive := directory / "web.tar")
        cluster.swarm("m1", "image", "load", "--input", str(archive))
        cluster.swarm("m1", "image", "publish", "web:1")
        cluster.enable()
        cluster.swarm(
            *("m1", "service", "create", "--name", "shop", "--route", "shop.example.com:80"),
            *("--mount", "source=shop,target=/www", "web:1"),
        )
        content = find_content(cluster, "m1", "shop")
        (content / "note").write_text("orders")
        write_files(content, 1, 100_000_000)
        cluster.wait_for(URL, ["m1"])
        set_directory_target(cluster, directory)
        cluster.swarm("m1", "backup-target", "run")
        cluster.lab.kill("m1")
        source = ("--from", str(directory / "target"), "--identity", str(directory / "key"))
        return measure_seconds(
            lambda: cluster.swarm("m2", "restore", *source),
            lambda: wait_for(lambda: cluster.get("m2", URL) == (200, "orders"), "the shop"),
        )
    finally:
        Lab(cluster.lab.name).down()


def main():
    """Run the parts that were asked for."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="large,many,recovery")
    parts, figures = parser.parse_args().only.split(","), {"name": "backup"}
    for case in (case for case in CASES if case in parts):
        with tempfile.TemporaryDirectory() as name, run_cluster("backup", 1, 1) as cluster:
            set_directory_target(cluster, Path(name))
            for place, node in (("leader", "m1"), ("worker", "w1")):
                figures[f"{case}_{place}"] = measure_volume(cluster, Path(name), case, node)
    if "recovery" in parts:
        with tempfile.TemporaryDirectory() as name:
            figures["recovery_s"] = round(measure_recovery(Path(name)), 1)
    print(json.dumps(figures | {"load": round(os.getloadavg()[0], 2)}))


if __name__ == "__main__":
    main()
