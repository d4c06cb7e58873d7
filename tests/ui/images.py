"""Advisories, and images with findings in several layers, for the pages of images."""

import json

from tests.integration.registry.site import CONFIG, Image, descriptor, image_of
from tests.support.scansamples import (
    CRITICAL,
    DEBIAN_12,
    MEDIUM,
    STATUS,
    advisory,
    affected,
    deb,
    layer_of,
    osv_zip,
    wheel,
)

HOSTILE = "<img src=x onerror=alert(1)><script>alert(2)</script> '$(id)'"
_HIGH = "CVSS:3.1/AV:N/AC:L/PR:N/UI:N/S:U/C:N/I:N/A:H"
_LOW = "CVSS:3.1/AV:N/AC:H/PR:N/UI:N/S:U/C:L/I:N/A:N"
_DEBIAN = (
    ("curl", "8-2", CRITICAL, HOSTILE),
    ("openssl", "3.0.15-1", _HIGH, "A crafted certificate makes the name check read freed memory"),
    ("openssl", "3.0.14-1", MEDIUM, "Checking a very long key can take a long time"),
    ("zlib", "", _LOW, "An integer overflows in the helper for zip files"),
)
_PYTHON = (
    ("flask", "2.2.5", _HIGH, "A caching proxy may send one client's session to another"),
    ("jinja2", "3.1.4", MEDIUM, "A filter accepts keys that contain spaces"),
)


def archives():
    """Return two archives of advisories by their names. The CVEs are numbered from 2024-1000."""
    found, number = {}, 1000
    for name, ecosystem, rows in (
        ("debian.zip", "Debian:12", _DEBIAN),
        ("pypi.zip", "PyPI", _PYTHON),
    ):
        records = []
        for package, fixed, vector, summary in rows:
            more = {"vector": vector, "summary": summary, "aliases": [f"CVE-2024-{number}"]}
            records.append(advisory(f"TEST-{number}", affected(ecosystem, package, fixed), **more))
            number += 1
        found[name] = osv_zip(*records)
    return found


def shop_image(flask):
    """Return an image with a layer of Debian packages, one of Python packages, and one more."""
    packages = deb("libcurl4", "8-1", "curl") + deb("libssl3", "3.0.11-1", "openssl")
    status = packages + deb("zlib1g", "1:1.2.13-1", "zlib")
    steps = {
        "ADD debian-12.tar /": {"etc/os-release": DEBIAN_12, STATUS: status},
        "RUN pip install -r requirements.txt": wheel("flask", flask) | wheel("jinja2", "3.1.2"),
        f"RUN echo {HOSTILE}": {"app/main.py": b"print(1)"},
    }
    image = image_of(*map(layer_of, steps.values()))
    history = {"history": [{"created_by": step} for step in steps]}
    config = json.dumps(json.loads(image.blobs[0]) | history).encode()
    manifest = json.loads(image.manifest) | {"config": descriptor(CONFIG, config)}
    return Image(json.dumps(manifest).encode(), (config, *image.blobs[1:]))
