"""Compares the scanner with syft and osv-scanner, which must be on PATH (conda-forge has both).

They run without a network. The image is a real Debian 12 with Python, which mmdebstrap builds once
into `dist`, and a layer with the packages of this Python environment.
"""

import itertools
import json
import os
import random
import shutil
import subprocess
import sysconfig
import time
from pathlib import Path

from tests import needs
from tests.integration.registry.site import image_of
from tests.packages import ROOT
from tests.scansamples import CRITICAL, MEDIUM, advisory, affected, layer_of, osv_zip

PROGRAMS = ("syft", "osv-scanner", "mmdebstrap")
_DEBIAN = ROOT / "dist" / "scan-debian-12.tar"


def missing_programs():
    """Return those that are not installed."""
    return [name for name in PROGRAMS if shutil.which(name) is None]


def debian_image(*more_layers):
    """Return the image."""
    if not _DEBIAN.exists():
        _DEBIAN.parent.mkdir(exist_ok=True)
        partial = _DEBIAN.with_suffix(".partial.tar")
        packages = "--include=python3,python3-requests,python3-pip,curl,git,openssh-client"
        command = [needs.program("mmdebstrap"), "-q", "--variant=minbase", packages, "bookworm"]
        subprocess.run([*command, partial], check=True)
        partial.rename(_DEBIAN)
    target = "usr/local/lib/python3.11/site-packages"
    source = ["-C", sysconfig.get_path("purelib"), "--exclude=__pycache__", "."]
    python = subprocess.check_output(["tar", "-c", f"--transform=s,^\\.,{target},", *source])
    return image_of(_DEBIAN.read_bytes(), python, *more_layers)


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
    command = [needs.program("syft"), "scan", "-q", f"docker-archive:{archive}", "-o", "json"]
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
    command = [needs.program("osv-scanner"), "scan", "image", *options]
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
    usable = [row for row in packages if row.kind in {"deb", "pypi"}]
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
