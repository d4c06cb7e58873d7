"""Compares the scanner with syft and osv-scanner from conda-forge, which run without a network.

The image is a real Debian 12 with Python, which mmdebstrap builds once into `dist`, and a layer
with the packages of this Python environment.
"""

import asyncio
import itertools
import json
import os
import random
import subprocess
import sysconfig
import tempfile
import time
from pathlib import Path

import msgspec

from manager.controllers.scanning import inventoryfile, jobs
from manager.controllers.scanning.child import command_for, run_job
from manager.scanning.inventory import ImageInventory, Layer
from manager.scanning.subjects import Subject
from proto.images.scanning import DatabaseStatus
from proto.objects import VulnDatabase
from tests.integration.registry.site import image_of
from tests.long.machines.environments import conda_program
from tests.support import needs
from tests.support.packages import ROOT
from tests.support.scansamples import CRITICAL, MEDIUM, advisory, affected, layer_of, osv_zip

_KINDS = ("deb", "pypi")
_DEBIAN = ROOT / "dist" / "scan-debian-12.tar"


def _bootstrap():
    _DEBIAN.parent.mkdir(exist_ok=True)
    partial = _DEBIAN.with_suffix(".partial.tar")
    sites = ["apt-get", "indextargets", "--format", "$(SITE)", "Label: Debian"]
    mirror = subprocess.check_output(sites, text=True).split()[:1]
    packages = "--include=python3,python3-requests,python3-pip,curl,git,openssh-client"
    options = ["-q", "--variant=minbase", packages, "bookworm", partial, *mirror]
    isolated = ["unshare", "--mount", "--pid", "--kill-child", "--mount-proc"]
    command = [*isolated, needs.program("mmdebstrap"), *options]
    subprocess.run(command, stdin=subprocess.DEVNULL, check=True)
    partial.rename(_DEBIAN)


def debian_image():
    """Return the image."""
    if not _DEBIAN.exists():
        _bootstrap()
    target = "usr/local/lib/python3.11/site-packages"
    source = ["-C", sysconfig.get_path("purelib"), "--exclude=__pycache__", "."]
    python = subprocess.check_output(["tar", "-c", f"--transform=s,^\\.,{target},", *source])
    return image_of(_DEBIAN.read_bytes(), python)


def save(image, path):
    """Write an image as `docker save` does."""
    config, *layers = image.blobs
    files = {"config.json": config} | {f"{i}.tar.gz": data for i, data in enumerate(layers)}
    entry = {"Config": "config.json", "RepoTags": ["scan:1"], "Layers": list(files)[1:]}
    path.write_bytes(layer_of(files | {"manifest.json": json.dumps([entry]).encode()}))


def measured(command, scratch, **variables):
    """Run a command without a network; return its output, seconds and peak memory in MiB."""
    # GNU time is small, whereas a child of this process would inherit its peak.
    wrapper = ["unshare", "--net", needs.program("time"), "-qo", scratch / "peak", "-f", "%M"]
    environment = os.environ | {"HOME": str(scratch), "TMPDIR": str(scratch)} | variables
    start = time.monotonic()
    done = subprocess.run([*wrapper, *command], env=environment, capture_output=True, check=False)
    seconds = time.monotonic() - start
    assert done.stdout, done.stderr.decode()
    return done.stdout, seconds, int((scratch / "peak").read_text()) / 1024


def syft(archive, scratch):
    """Return the type, name and version of the packages that syft finds, and its costs."""
    program = conda_program("syft", "1.44.0")
    command = [program, "scan", "-q", f"docker-archive:{archive}", "-o", "json"]
    output, *costs = measured(command, scratch, SYFT_CHECK_FOR_APP_UPDATE="false")
    kinds = {"python": "pypi", "go-module": "golang", "java-archive": "maven"}
    artifacts = json.loads(output)["artifacts"]
    return {
        comparable(kinds.get(a["type"], a["type"]), a["name"], a["version"]) for a in artifacts
    }, *costs


def comparable(kind, name, version):
    """Spell a package as both programs do."""
    name = name.lower().replace("_", "-").replace(".", "-") if kind == "pypi" else name
    if kind == "golang":
        version = version.removeprefix("go").removeprefix("v").replace("UNKNOWN", "")
    return kind, name, version


def osv_scanner(archive, archives, scratch):
    """Return the advisory, package and version of each finding; `archives` are by ecosystem."""
    for ecosystem, data in archives.items():
        (directory := scratch / "osv-scanner" / ecosystem).mkdir(parents=True, exist_ok=True)
        (directory / "all.zip").write_bytes(data)
    options = ["--offline", "--all-vulns", "--format", "json", "--archive", archive]
    command = [conda_program("osv-scanner", "2.2.2"), "scan", "image", *options]
    output, _, _ = measured(command, scratch, OSV_SCANNER_LOCAL_DB_CACHE_DIRECTORY=str(scratch))
    return {
        (found["id"], *_named(row["package"]))
        for result in json.loads(output)["results"]
        for row in result["packages"]
        for found in row.get("vulnerabilities", ())
    }


def _named(package):
    kind = "pypi" if package["ecosystem"] == "PyPI" else "deb"
    return comparable(kind, package.get("os_package_name", package["name"]), package["version"])[1:]


def neighbours(version):
    """Return Debian versions near one: with tildes, other epochs and other revisions."""
    epoch, _, rest = version.rpartition(":")
    number = int(epoch or 0)
    return [
        *(version, f"{version}~deb12u1", f"{version}~~", f"{version}+deb12u9", f"{version}.1"),
        *(f"{number + 1}:0.1-1", f"{max(number - 1, 0)}:{rest}", f"{number}:999-1"),
        *(version.partition("+")[0], version.rpartition("-")[0] or "1", f"{number}:{rest}+b1"),
    ]


def advisories_about(packages, count):
    """Return archives by ecosystem, whose bounds lie near the versions of some packages."""
    rng, records = random.Random(1), {"Debian": [], "PyPI": []}
    usable = [row for row in packages if row.kind in _KINDS]
    for number, row in zip(range(count), itertools.cycle(usable)):
        if row.kind == "deb":
            ecosystem = rng.choice(["Debian:12"] * 5 + ["Debian:13"])
            name = rng.choice([row.source] * 5 + [row.name])
            bounds = neighbours(rng.choice([row.source_version] * 3 + [row.version]))
        else:
            ecosystem, (_, name, version) = "PyPI", comparable(row.kind, row.name, row.version)
            bounds = [version + end for end in ("", "rc1", ".post1", ".dev0", ".1")]
            bounds += ["1!0.1", "0.0.1"]
        entry = affected(ecosystem, name, rng.choice([*bounds, ""]))
        events = entry["ranges"][0]["events"]
        if len(events) == 1:
            events[0]["introduced"] = rng.choice([*bounds, "0"])
        elif rng.random() < 0.2:
            events[1] = {"last_affected": events[1]["fixed"]}
        withdrawn = {"withdrawn": "2024-02-01T00:00:00Z"} if rng.random() < 0.03 else {}
        vector = rng.choice([CRITICAL, MEDIUM])
        record = advisory(f"TEST-{number}", entry, vector=vector, **withdrawn)
        records[ecosystem.partition(":")[0]].append(record)
    return {ecosystem: osv_zip(*found) for ecosystem, found in records.items()}


def write_layers(image, directory):
    """Write the layers of an image to files; return their paths by name."""
    paths = {f"L{i}": str(directory / f"L{i}") for i in range(len(image.blobs) - 1)}
    for path, data in zip(paths.values(), image.blobs[1:], strict=True):
        Path(path).write_bytes(data)
    return paths


def new_directory(root):
    """Return an empty directory."""
    return Path(tempfile.mkdtemp(dir=root))


def run(job, root):
    """Do a job in a child process; return its result and the path of its output."""
    scratch = new_directory(root)
    return json.loads(asyncio.run(run_job(job, scratch)).read_bytes()), str(scratch / jobs.OUTPUT)


def imported(archives, root):
    """Return the description and the path of a database."""
    paths = [new_directory(root) / "all.zip" for _ in archives]
    for path, data in zip(paths, archives, strict=True):
        path.write_bytes(data)
    job = jobs.ImportAdvisories(tuple((path.name, str(path)) for path in paths))
    described, database = run(job, root)
    return msgspec.convert(described, VulnDatabase), database


def inventory_job(paths, known=()):
    """Return the job for an image; a layer without a path is in one of the files `known`."""
    image = ImageInventory("", "linux/amd64", tuple(map(Layer, paths)))
    return jobs.TakeInventory((image,), {k: v for k, v in paths.items() if v}, known)


def _findings(archives, inventory, root):
    """Return the number of advisories, and our findings as `osv_scanner` returns its own."""
    described, database = imported(archives.values(), root)
    job = jobs.ReportImage(database, DatabaseStatus(), Subject(image=""), inventory)
    (platform,) = run(job, root)[0]["Platforms"]
    return described.advisories, {
        (name, *comparable(row["Type"], row["Package"], row["Version"])[1:])
        for row in platform["Findings"]
        for name in row["Advisories"]
    }


def compare(root, advisories):
    """Scan the image with all three programs; return the differences and the costs."""
    image, saved = debian_image(), root / "image.tar"
    save(image, saved)
    job, scratch = inventory_job(write_layers(image, root)), new_directory(root)
    (scratch / jobs.JOB).write_bytes(msgspec.msgpack.encode(job))
    command = ["sh", "-c", '"$@" && echo done', "sh", *command_for(scratch, jobs.SCAN_LIMITS)]
    _, seconds, mib = measured(command, scratch)
    theirs, their_seconds, their_mib = syft(saved, new_directory(root))
    inventory = str(scratch / jobs.OUTPUT)
    packages = [p for row in inventoryfile.read_images(inventory)[0].layers for p in row.packages()]
    ours = {comparable(p.kind, p.name, p.version) for p in packages}
    archives = advisories_about(packages, advisories)
    count, found = _findings(archives, inventory, root)
    expected = osv_scanner(saved, archives, new_directory(root))
    # The programs differ on purpose about these two kinds of packages; see docs/scanning.md.
    rebuilt = {
        (p.name, p.version) for p in packages if p.kind == "deb" and p.version != p.source_version
    }
    from_apt = {
        comparable(p.kind, p.name, p.version)[1:]
        for p in packages
        if p.kind == "pypi" and p.is_owned
    }
    only_ours, only_theirs = found - expected, expected - found
    return {
        "image_mb": sum(map(len, image.blobs)) // 10**6,
        "packages": {kind: sum(row[0] == kind for row in ours) for kind in _KINDS},
        "packages_only_ours": sorted(row for row in ours - theirs if row[0] in _KINDS),
        "packages_only_syft": sorted(row for row in theirs - ours if row[0] in _KINDS),
        "others_only_syft": sorted(row[1] for row in theirs - ours if row[0] not in _KINDS),
        "seconds": round(seconds, 2),
        "syft_seconds": round(their_seconds, 2),
        "mib": round(mib),
        "syft_mib": round(their_mib),
        "advisories": count,
        "advisories_in_common": len({name for name, _, _ in found & expected}),
        "findings_in_common": len(found & expected),
        "differences_by_source_version": sum(row[1:] in rebuilt for row in found ^ expected),
        "differences_by_python_from_apt": sum(row[1:] in from_apt for row in only_theirs),
        "findings_only_ours": sorted(row for row in only_ours if row[1:] not in rebuilt),
        "findings_only_osv_scanner": sorted(
            row for row in only_theirs if row[1:] not in rebuilt | from_apt
        ),
    }
