"""Images of several ecosystems, and editions of the advisories about their packages."""

import functools
import json
from typing import NamedTuple
from unittest import mock

from tests.support import scansamples as samples
from tests.support.scansamples import CRITICAL, MEDIUM, advisory, affected, deb, elf
from tests.unit.scanning.test_inventory import APK, MODULES, RPM_DATABASES


class Flaw(NamedTuple):
    """A vulnerability of the images of a kind. `fixed` is later than their `version`."""

    kind: str
    ecosystem: str
    package: str
    version: str
    fixed: str


FLAWS = {
    f"CVE-2023-{1000 + number}": Flaw(*fields)
    for number, fields in enumerate(
        (
            ("debian", "Debian:12", "curl", "7.88.1-10", "7.88.1-10+deb12u1"),
            ("alpine", "Alpine:v3.19", "openssl", "3.1.4-r5", "3.1.4-r10"),
            ("rocky", "Rocky Linux:9", "openssl-libs", "1:3.0.7-24.el9", "1:3.0.7-25.el9"),
            ("python", "PyPI", "Flask_Cors", "3.0rc1", "3.0"),
            ("node", "npm", "lodash", "4.17.0-beta.2", "4.17.0"),
            ("go", "Go", "golang.org/x/net", "0.1.0", "0.17.0"),
            ("java", "Maven", "org.example:log", "2.0-rc1", "2.0.1"),
            ("nginx", "Bitnami", "nginx", "1.25.1", "1.25.10"),
            ("busybox", "Debian:12", "busybox", "1:1.35.0-1", "1:1.36.0-1"),
        )
    )
}
KINDS = ("fixed", *(flaw.kind for flaw in FLAWS.values()))
_fix_zip_time = mock.patch("time.localtime", mock.Mock(return_value=(2023, 1, 1, 0, 0, 0)))


@functools.cache
@_fix_zip_time
def build_layers(kind):
    """Return the layers of an image. The upper one of `fixed` removes the flaws of the lower."""
    debian = {"etc/os-release": samples.DEBIAN_12, samples.STATUS: deb("curl", "7.88.1-10")}
    debian |= {
        "usr/bin/curl": elf(b"curl 7.88.1 ("),
        "var/lib/dpkg/info/curl.list": b"/usr/bin/curl\n",
    }
    python = samples.wheel("flask.cors", "3.0rc1", "lib")
    fix = {samples.STATUS: deb("curl", "7.88.1-10+deb12u1"), ".wh.lib": b""}
    lodash = json.dumps({"name": "lodash", "version": "4.17.0-beta.2"}).encode()
    jars = {
        "WEB-INF/lib/log.jar": samples.jar("org.example", "log", "2.0-rc1"),
        "WEB-INF/lib/bare-1.0.jar": samples.zip_of({"META-INF/MANIFEST.MF": "Name: bare\n"}),
    }
    go = {f"bin/{new}": samples.go_program("go1.21.0", MODULES, is_inline=new) for new in (0, 1)}
    layers = {
        "fixed": [debian | python, fix],
        "debian": [debian],
        "alpine": [
            {"etc/os-release": b"ID=alpine\nVERSION_ID=3.19.1", "lib/apk/db/installed": APK}
        ],
        "rocky": [{"etc/os-release": b"ID=rocky\nVERSION_ID=9.3", **RPM_DATABASES}],
        "python": [python],
        "node": [{"app/node_modules/lodash/package.json": lodash, "app/Gemfile.lock": b"GEM"}],
        "go": [go],
        "java": [{"app.war": samples.zip_of(jars), "broken.jar": b"PK\3\4"}],
        "nginx": [{"sbin/nginx": elf(b"nginx version: nginx/1.25.1\0"), "bin/other": elf(b"")}],
        "busybox": [{"bin/busybox": elf(b"BusyBox v1.35.0\0")}],
    }
    return list(map(samples.layer_of, layers[kind]))


def rate_flaw(name, edition):
    """Return the severity in an edition; "" if that says that the image has the fix."""
    return ("critical", "medium", "", "critical")[(list(FLAWS).index(name) + edition) % 4]


@functools.cache
@_fix_zip_time
def build_archive(edition):
    """Return an archive of OSV, which also has advisories that must give no finding."""
    records = [
        advisory("OLD-1", affected("npm", "lodash"), withdrawn="2023-01-01T00:00:00Z"),
        advisory("OTHER-1", affected("Ubuntu:22.04:LTS", "curl"), affected("RubyGems", "lodash")),
        advisory("LISTED-1", affected("npm", "lodash", ranges=[], versions=["1.0.0", "5.0.0"])),
        advisory("MALFORMED-1", affected("npm", "other", ranges=7)),
    ]
    for name, flaw in FLAWS.items():
        severity = rate_flaw(name, edition)
        entry = affected(flaw.ecosystem, flaw.package, flaw.fixed if severity else flaw.version)
        vector = CRITICAL if severity == "critical" else MEDIUM
        records.append(advisory(f"OSV-{name[4:]}", entry, vector=vector, aliases=[name]))
    return samples.osv_zip(*records)
