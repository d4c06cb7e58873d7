"""The scanner beside syft and osv-scanner: `make bench NAME=scan`.

Prints one JSON line; ONLY selects among its parts. The first needs the programs that
`tests/peers/scanners.py` names.

- `peers`: the inventory of a Debian image with Python packages, by the scanner's child process and
  by syft, and its findings for ADVISORIES generated advisories beside osv-scanner's. OSV_PYPI names
  a further archive; a layer then gets a version of each package in it. The differences should be
  empty, and the ratios are ours to syft's.
- `update`: `list_s` is the time from a new database to the decoded list of the affected services
  among IMAGES different images, without a daemon: the choice of the services from the cluster's
  state, and the child process. Each image has one of 50 Debian layers of 400 packages, and 60
  Python packages of its own.
- `cluster` (not by default; about 10 minutes): the same images are pushed to a manager and scanned
  there, and SERVICES of them run. `list_s` is the time of the request that follows an update.
"""

import asyncio
import io
import json
import os
import random
import sys
import tempfile
import time
import zipfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

import msgspec

from engine.scanning.subjects import service_subjects
from lab.image import make_rootfs_tar
from manager.access.rights import ADMINISTRATOR
from manager.store import Transaction, View
from manager.vulns.inventory import ImageInventory, Layer
from manager.vulns.running import running_tasks
from manager.vulns.subjects import Subject
from node.scanning import inventoryfile, jobs
from node.scanning.child import command_for, run_job
from node.scanning.layers import take_inventory
from proto import objects
from proto.scans import DatabaseStatus
from proto.states import TaskState
from tests.integration.cluster.conftest import _eventually as eventually
from tests.integration.registry.site import SHOP, image_of, registry_site
from tests.peers import scanners
from tests.scansamples import (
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
OSV_PYPI = os.environ.get("OSV_PYPI", "")
BASES = 50


def new_directory(root):
    return Path(tempfile.mkdtemp(dir=root))


def run(job, root):
    scratch = new_directory(root)
    return json.loads(asyncio.run(run_job(job, scratch)).read_bytes()), str(scratch / jobs.OUTPUT)


def imported(archives, root):
    paths = [new_directory(root) / "all.zip" for _ in archives]
    for path, data in zip(paths, archives, strict=True):
        path.write_bytes(data)
    return run(jobs.ImportAdvisories(tuple((path.name, str(path)) for path in paths)), root)


def inventory_job(paths, known=()):
    image = ImageInventory("", "linux/amd64", tuple(map(Layer, paths)))
    return jobs.TakeInventory((image,), {k: v for k, v in paths.items() if v}, known)


def entries_of(data):
    with zipfile.ZipFile(io.BytesIO(data)) as archive:
        return [json.loads(archive.read(name)) for name in archive.namelist()]


def layer_for(records):
    """Return a layer with a version from the middle of each advisory's list, and its fix."""
    files = {}
    for entry in (entry for record in records for entry in record.get("affected", ())):
        events = [
            event
            for row in entry.get("ranges", ())
            if row["type"] != "GIT"
            for event in row["events"]
        ]
        listed = entry.get("versions", [])
        for version in (
            *listed[len(listed) // 2 :][:1],
            *(e["fixed"] for e in events if "fixed" in e),
        ):
            files |= wheel(entry["package"]["name"], version, "opt/site-packages")
    return layer_of(files)


def peers(root):
    real = entries_of(Path(OSV_PYPI).read_bytes()) if OSV_PYPI else []
    image = scanners.debian_image(*([layer_for(real)] if real else []))
    scanners.save(image, root / "image.tar")
    job, scratch = inventory_job(scanners.write_layers(image, root)), new_directory(root)
    (scratch / jobs.JOB).write_bytes(msgspec.msgpack.encode(job))
    command = ["sh", "-c", '"$@" && echo done', "sh", *command_for(scratch, jobs.SCAN_LIMITS)]
    _, seconds, mib = scanners.measured(command, scratch)
    theirs, their_seconds, their_mib = scanners.syft(root / "image.tar", new_directory(root))
    inventory = str(scratch / jobs.OUTPUT)
    packages = [p for row in inventoryfile.read_images(inventory)[0].layers for p in row.packages()]
    # syft leaves out a program that a package has installed.
    listed = [p for p in packages if p.kind != "binary" or not p.is_owned]
    ours = {scanners.comparable(p.kind, p.name, p.version) for p in listed}

    archives = scanners.advisories_about(
        [p for p in packages if not p.path.startswith("/opt")], ADVISORIES
    )
    archives["PyPI"] = osv_zip(*entries_of(archives["PyPI"]), *real)
    described, database = imported(archives.values(), root)
    report, _ = run(
        jobs.ReportImage(database, DatabaseStatus(), Subject(image=""), inventory), root
    )
    sources = {p.name: p.source_version for p in packages if p.kind == "deb"}
    found = {
        (name, *scanners.comparable(row["Type"], row["Package"], row["Version"])[1:])
        for row in report["Platforms"][0]["Findings"]
        for name in row["Advisories"]
    }
    found = {(name, package, sources.get(package, version)) for name, package, version in found}
    expected = scanners.osv_scanner(root / "image.tar", archives, new_directory(root))
    return {
        "image_mb": sum(map(len, image.blobs)) // 10**6,
        "packages": len(ours),
        "packages_only_ours": sorted(ours - theirs),
        "packages_only_syft": sorted(theirs - ours),
        "seconds": round(seconds, 2),
        "syft_seconds": round(their_seconds, 2),
        "time_ratio": round(seconds / their_seconds, 2),
        "mib": round(mib),
        "syft_mib": round(their_mib),
        "memory_ratio": round(mib / their_mib, 2),
        "advisories": described["advisories"],
        "findings": len(found),
        "findings_only_ours": sorted(found - expected),
        "findings_only_osv_scanner": sorted(expected - found),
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
    return {"advisories": described["advisories"]} | times | counts(report)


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
