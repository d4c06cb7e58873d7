"""The scanner beside syft and osv-scanner: `make bench NAME=scan`.

Prints one JSON line; ONLY selects among its parts. The first needs micromamba and
mmdebstrap, and its first run downloads what `tests/long/peers/scanners.py` names.

- `peers`: the inventory of a Debian image with Python packages, by the scanner's child process and
  by syft, and its findings for ADVISORIES generated advisories beside osv-scanner's. The lists
  `packages_only_*` and `findings_only_*` should be empty. `differences_by_*` count the findings
  that differ on purpose (docs/scanning.md), and `others_only_syft` are neither Debian's nor Python
  packages. The ratios are ours to syft's: at most 1 for time, and 0.5 for memory.
- `update`: `list_s` is the time from a new database to the decoded list of the affected services
  among IMAGES different images, without a daemon: the choice of the services from the cluster's
  state, and the child process. Each image has one of 50 Debian layers of 400 packages, and 60
  Python packages of its own. The target is 2 s.
- `cluster` (not by default; about 10 minutes): the same images are pushed to a manager and scanned
  there, and SERVICES of them run. `list_s` is the time of the request that follows an update.
"""

import json
import os
import random
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))


from lab.image import make_rootfs_tar
from manager.access.rights import ADMINISTRATOR
from manager.controllers.scanning import jobs
from manager.controllers.scanning.layers import take_inventory
from manager.scanning.running import running_tasks
from manager.scanning.services import service_subjects
from manager.store import Transaction, View
from proto import objects
from proto.images.scanning import DatabaseStatus
from proto.states import TaskState
from tests.integration.cluster.conftest import _eventually as eventually
from tests.integration.registry.site import SHOP, image_of, registry_site
from tests.long.peers import scanners
from tests.long.peers.scanners import imported, inventory_job, new_directory, run
from tests.support.scansamples import (
    CRITICAL,
    DEBIAN_12,
    STATUS,
    advisory,
    affected,
    deb,
    layer_of,
    osv_zip,
    wheel,
)

ONLY = os.environ.get("ONLY", "peers update").split()
ADVISORIES = int(os.environ.get("ADVISORIES", "3000"))
IMAGES = int(os.environ.get("IMAGES", "1000"))
SERVICES = int(os.environ.get("SERVICES", "100"))
BASES = 50


def peers(root):
    found = scanners.compare(root, ADVISORIES)
    return found | {
        "time_ratio": round(found["seconds"] / found["syft_seconds"], 2),
        "memory_ratio": round(found["mib"] / found["syft_mib"], 2),
    }


def base_layer(number):
    rng = random.Random(number)
    entries = (
        deb(f"lib{i}", f"1:2.{i}-{rng.randrange(7, 12)}", f"source{i // 2}") for i in range(400)
    )
    return layer_of({"etc/os-release": DEBIAN_12, STATUS: b"".join(entries)})


def own_layer(number):
    rng, files = random.Random(-number), wheel(f"app{number}", "1.0")
    for i in rng.sample(range(2000), 59):
        files |= wheel(f"package{i}", f"{rng.randrange(8, 14)}.{rng.randrange(3)}")
    return layer_of(files)


def many_advisories():
    """Return 30,000 advisories, most of which were fixed before the versions of the images."""
    records = []
    for i in range(30_000):
        step = i // 2000
        if i % 3:
            entry = affected(
                "Debian:12", f"source{i % 1999}", f"1:2.{2 * (i % 1999)}-{min(step, 9)}"
            )
        else:
            entry = affected("PyPI", f"package{i % 1999}", f"{step * 2 // 3}.1")
        records.append(
            advisory(f"CVE-2024-{10_000 + i}", entry, vector=CRITICAL, summary="word " * 15)
        )
    return osv_zip(*records)


def state_with_services():
    tx = Transaction(View.empty(), 0.0)
    for i in range(IMAGES):
        container = objects.ContainerSpec(image=f"example.com/app{i}:1@sha256:{i:064x}")
        spec = objects.ServiceSpec(name=f"service{i}", task=objects.TaskSpec(container=container))
        tx.create(objects.Service(id=f"s{i}", spec=spec))
        status = objects.TaskStatus(state=TaskState.RUNNING)
        tx.create(objects.Task(id=f"t{i}", service_id=f"s{i}", status=status))
    return tx.to_view()


def counts(report):
    rows = report["Findings"]
    return {
        "images": report["Images"],
        "affected_services": len({name for row in rows for name in row["Services"]}),
        "findings": sum(len(row["Images"]) for row in rows),
    }


def update(root):
    files = []
    for i in range(IMAGES):
        scratch = new_directory(root)
        (scratch / "own").write_bytes(own_layer(i))
        paths = {
            f"base{i % BASES}": "" if i >= BASES else str(scratch / "base"),
            f"own{i}": str(scratch / "own"),
        }
        if i < BASES:
            (scratch / "base").write_bytes(base_layer(i))
        take_inventory(inventory_job(paths, (files[i % BASES],) if i >= BASES else ()), scratch)
        files.append(str(scratch / jobs.OUTPUT))
    view, archive = state_with_services(), many_advisories()
    start = time.monotonic()
    described, database = imported([archive], root)
    updated = time.monotonic()
    subjects = service_subjects(view, ADMINISTRATOR, list(running_tasks(view)), 0.0)
    scanned = [(row, files[int(row.service.removeprefix("service"))]) for row in subjects]
    report, _ = run(jobs.ListFindings(database, DatabaseStatus(), scanned, []), root)
    times = {"import_s": round(updated - start, 2), "list_s": round(time.monotonic() - updated, 2)}
    return {"advisories": described.advisories} | times | counts(report)


def cluster(root):
    make_rootfs_tar(root / "busybox.tar")
    (root / "all.zip").write_bytes(many_advisories())
    busybox, bases = (root / "busybox.tar").read_bytes(), list(map(base_layer, range(BASES)))
    with registry_site("sc", 1, 0) as site:
        site.swarm("repo", "create", "ops/shop", "--scan-on-push", "--collection", SHOP)
        client, start = site.account("pusher", "restricted-control"), time.monotonic()
        for i in range(IMAGES):
            client.push("ops/shop", image_of(busybox, bases[i % BASES], own_layer(i)), str(i))
            if i < SERVICES:
                container = {"Image": f"{site.host()}/ops/shop:{i}"}
                site.post(
                    "/services/create",
                    {"Name": f"s{i}", "TaskTemplate": {"ContainerSpec": container}},
                )
        log = site.cluster.host("m1").log
        eventually(
            lambda: time.sleep(1) or log.read_text().count('"image_scanned"') >= IMAGES, within=3600
        )
        scanned = time.monotonic()
        site.swarm("vulndb", "update", "--file", str(root / "all.zip"))
        updated = time.monotonic()
        report = site.cluster.api("m1", "GET", "/scans/v1/findings")
        listed = time.monotonic()
    times = {
        "push_and_scan_s": scanned - start,
        "import_s": updated - scanned,
        "list_s": listed - updated,
    }
    return {name: round(value, 2) for name, value in times.items()} | counts(report)


def main():
    results = {}
    for name, part in {"peers": peers, "update": update, "cluster": cluster}.items():
        if name in ONLY:
            with tempfile.TemporaryDirectory(prefix="swarm-scan-") as root:
                results[name] = part(Path(root))
    print(json.dumps(results))


if __name__ == "__main__":
    main()
