"""Advisories are imported, and matched against inventories."""

import contextlib
import json
import sqlite3

import pytest

from manager.controllers.scanning import importing
from manager.controllers.scanning.database import Database
from manager.controllers.scanning.jobs import ListFindings
from manager.controllers.scanning.reporting import report
from manager.scanning import ecosystems
from manager.scanning.inventory import Distribution, package
from manager.scanning.matching import Matcher
from manager.scanning.sbom import cyclonedx, package_url
from manager.scanning.subjects import Selection, Subject
from manager.scanning.verdict import verdict_of
from proto.errors import InvalidError
from proto.images.scanning import DatabaseStatus, WireDismissal
from tests.support.scansamples import (
    CRITICAL,
    DEBIAN_12,
    MEDIUM,
    STATUS,
    advisory,
    affected,
    deb,
    elf,
    go_program,
    jar,
    osv_zip,
    wheel,
    zip_of,
)

FLASK = advisory(
    "GHSA-1", affected("PyPI", "flask", "2.1"), aliases=["CVE-2024-0001"], vector=CRITICAL
)


def debian(*entries):
    """Return the files of a Debian 12 with these packages."""
    return {"usr/lib/os-release": DEBIAN_12, STATUS: b"".join(entries)}


def fixes(scan):
    """Return the ID, the package and the fixed version of each finding."""
    return sorted((row.id, row.package, row.fixed_version) for row in scan.findings)


def dismissal(vulnerability, name=""):
    """Return a dismissal for one package, or for all."""
    texts = dict.fromkeys(("id", "collection", "repository", "reason", "author", "expires_at"), "")
    return WireDismissal(vulnerability=vulnerability, package=name, **texts)


def test_debian_packages_match_by_source_package_and_release(bench):
    """A binary package may have another epoch than its source."""
    advisories = [
        advisory("DEBIAN-CVE-2024-0001", affected("Debian:12", "util-linux", "2.38-5+deb12u1")),
        advisory("DEBIAN-CVE-2024-0002", affected("Debian:13", "util-linux", "2.40-1")),
        advisory("DEBIAN-CVE-2024-0003", affected("Debian:12", "util-linux", "2.38-5~deb12u1")),
        advisory("DEBIAN-CVE-2024-0004", affected("Debian:12", "bsdutils", "9:1")),
        advisory("DEBIAN-CVE-2024-0005", affected("Debian", "util-linux")),
        advisory("CVE-2024-0006", affected("Debian:12", "util-linux"), withdrawn="2024-02-01"),
    ]
    scan = bench.scan(advisories, debian(deb("bsdutils", "1:2.38-5+b1", "util-linux (2.38-5)")))
    assert fixes(scan) == [
        ("CVE-2024-0001", "bsdutils", "2.38-5+deb12u1"),
        ("CVE-2024-0005", "bsdutils", ""),
    ]
    assert scan.not_covered == ()


@pytest.mark.parametrize(
    ("release", "ecosystem"),
    [
        (("ubuntu", "22.04"), "Ubuntu:22.04:LTS"),
        (("ubuntu", "22.04"), "Ubuntu:Pro:22.04:LTS"),
        (("alpine", "3.19.1"), "Alpine:v3.19"),
        (("rhel", "9.4"), "Red Hat:enterprise_linux:9::baseos"),
        (("rocky", "9.3"), "Rocky Linux:9"),
        (("almalinux", "8.10"), "AlmaLinux:8"),
        (("sles", "15.5"), "SUSE:Linux Enterprise Module for Basesystem 15 SP5"),
        (("opensuse-leap", "15.6"), "openSUSE:Leap 15.6"),
        (("wolfi", "20230201"), "Wolfi"),
    ],
)
def test_releases_have_their_ecosystem(release, ecosystem):
    """Both sides are given one name."""
    assert (
        ecosystems.of_distribution(Distribution(*release))
        == ecosystems.of_advisory(ecosystem)
        != ""
    )


@pytest.mark.parametrize(
    "ecosystem", ["Ubuntu:Pro:FIPS:22.04:LTS", "Red Hat:rhel_eus:9.2::baseos", "crates.io"]
)
def test_other_products_have_none(ecosystem):
    """Their fixes do not apply to the plain release."""
    assert ecosystems.of_advisory(ecosystem) == ""


@pytest.mark.parametrize(
    ("version", "fixed"),
    [
        ("0.9", None),
        ("1.0", "1.5"),
        ("1.5", None),
        ("2.0", ""),
        ("2.2", ""),
        ("2.2.1", None),
        ("7", ""),
    ],
)
def test_ranges_and_listed_versions(bench, version, fixed):
    """Events need not be sorted, `last_affected` is inclusive, and commits are no versions."""
    events = [
        {"introduced": "2.0"},
        {"last_affected": "2.2"},
        {"fixed": "1.5"},
        {"introduced": "1"},
    ]
    ranges = [
        {"type": "ECOSYSTEM", "events": events},
        {"type": "GIT", "events": [{"introduced": "0"}]},
    ]
    entry = affected("PyPI", "zope.interface", ranges=ranges, versions=["1.0", "7.0"])
    scan = bench.scan([advisory("PYSEC-1", entry)], wheel("Zope_Interface", version))
    assert [row.fixed_version for row in scan.findings] == ([] if fixed is None else [fixed])


def test_advisories_of_one_cve_are_one_finding(bench):
    """A batch such as a DSA gives a finding for each of its CVEs."""
    advisories = [
        advisory(
            "DSA-1",
            affected("Debian:12", "curl", "8-2"),
            upstream=["CVE-2024-0002", "CVE-2024-0003"],
        ),
        advisory("DEBIAN-CVE-2024-0002", affected("Debian:12", "curl", "8-2"), vector=MEDIUM),
        advisory("PYSEC-1", affected("PyPI", "flask", "2.1"), aliases=["CVE-2024-0001"]),
        FLASK,
    ]
    scan = bench.scan(advisories, debian(deb("curl", "8-1")), wheel("Flask", "2.0"))
    assert [(r.id, r.severity, r.score, r.advisories, r.layer) for r in scan.findings] == [
        ("CVE-2024-0001", "critical", 9.8, ("GHSA-1", "PYSEC-1"), "L1"),
        ("CVE-2024-0002", "medium", 5.9, ("DEBIAN-CVE-2024-0002", "DSA-1"), "L0"),
        ("CVE-2024-0003", "unknown", None, ("DSA-1",), "L0"),
    ]
    verdict = verdict_of([scan])
    assert (verdict.worst, len(verdict.above("medium")), len(verdict.unrated)) == ("critical", 1, 1)


@pytest.mark.parametrize(
    ("fields", "own", "severity"),
    [
        ({"vector": CRITICAL}, {"urgency": "not yet assigned"}, "critical"),
        ({"vector": CRITICAL}, {"urgency": "unimportant"}, "negligible"),
        ({"severity": [{"type": "Ubuntu", "score": "low"}]}, {}, "low"),
        ({"summary": "Important: curl security update"}, {}, "high"),
        ({"database_specific": {"severity": "MODERATE"}}, {}, "medium"),
        ({"vector": "AV:N/AC:L/Au:N/C:P/I:P/A:P"}, {}, "high"),
        (
            {"vector": "CVSS:4.0/AV:N/AC:L/AT:N/PR:N/UI:N/VC:H/VI:H/VA:H/SC:N/SI:N/SA:N"},
            {},
            "critical",
        ),
        ({"vector": "CVSS:3.1/nonsense"}, {}, "unknown"),
        ({"aliases": ["CVE-2024-0001"]}, {}, "critical"),
    ],
)
def test_severities(bench, fields, own, severity):
    """The distribution's word counts first, and another advisory of the same CVE last."""
    record = advisory("X-1", affected("Debian:12", "curl", ecosystem_specific=own), **fields)
    (finding,) = bench.scan([record, FLASK], debian(deb("curl", "8-1"))).findings
    assert finding.severity == severity


def test_rpm_packages_match_by_their_own_name_first_and_within_their_stream(bench):
    """perl-Errno has another epoch than perl, and the streams of a module are separate."""
    entries = {
        "perl": "4:5.32-2",
        "perl-Errno": "0:1.30-2",
        "nodejs": "1:20.1-1.module+el9",
        "zlib": "2-1",
    }
    records = [
        advisory(f"R-{name}", affected("Rocky Linux:9", name, fix)) for name, fix in entries.items()
    ]
    database = Database(bench.imported(osv_zip(*records))[0])
    matcher, rocky = Matcher(database), Distribution("rocky", "9.3")

    def found(*fields):
        result = matcher._package(rocky, "Rocky Linux:9", package("rpm", *fields))
        return [row.id for row in result.vulnerabilities]

    assert found("perl-Errno", "1.30-2", "perl", "5.32-2") == []
    assert found("zlib-devel", "1-1", "zlib", "1-1") == ["R-zlib"]
    assert found("nodejs", "1:18.9-1.module+el9") == []
    assert found("nodejs", "1:20.0-1.module+el9") == ["R-nodejs"]
    database.close()


def test_go_npm_and_maven(bench):
    """An archive without a group matches by its name, approximately."""
    advisories = [
        advisory("GO-1", affected("Go", "stdlib", "1.21.5", "1.21.0-0")),
        advisory("GO-2", affected("Go", "golang.org/x/net", "0.17.0")),
        advisory("MAL-1", affected("npm", "evil")),
        advisory("GHSA-2", affected("Maven", "org.apache:log4j-core", "2.15.0", "2.0-beta9")),
        advisory("GHSA-3", affected("Maven", "org.spring:spring-beans", "5.2.20.RELEASE")),
    ]
    files = {
        "shop": go_program("go1.21.4", "dep\tgolang.org/x/net\tv0.9.0\n"),
        "node_modules/evil/package.json": b'{"name": "evil", "version": "1.0.0"}',
        "a.jar": jar("org.apache", "log4j-core", "2.14.1"),
        "b.jar": jar("other", "log4j-core", "2.14.1"),
        "spring-beans-5.2.0.RELEASE.jar": zip_of({"A.class": b""}),
    }
    scan = bench.scan(advisories, files)
    assert sorted(row.id for row in scan.findings) == ["GHSA-2", "GHSA-3", "GO-1", "GO-2", "MAL-1"]
    assert [row.id for row in scan.findings if row.is_approximate] == ["GHSA-3"]
    assert [gap.subject for gap in scan.not_covered] == ["spring-beans"]


def test_bare_binaries(bench):
    """Only its builder's advisories, or those about the program itself, cover one."""
    plain, built = b"BusyBox v1.36.1 (2023)", b"BusyBox v1.35.0 (Debian 1:1.35.0-4+deb12u1)"
    distributions = [
        advisory("A-1", affected("Alpine:v3.19", "busybox", "1.36.1-r2")),
        advisory("A-2", affected("Alpine:v3.19", "busybox", "1.36.1-r0")),
        advisory("D-1", affected("Debian:12", "busybox", "1:1.35.0-4+deb12u2")),
    ]
    generic = advisory(
        "G-1", affected("", "", "1.37.0") | {"package": {"purl": "pkg:generic/busybox"}}
    )
    for text, advisories, expected, is_covered in (
        (plain, distributions, ["A-1"], False),
        (built, distributions, ["D-1"], True),
        (plain, [*distributions, generic], ["G-1"], True),
        (plain, [FLASK], [], False),
    ):
        scan = bench.scan(advisories, {"bin/busybox": elf(text)})
        assert ([row.id for row in scan.findings], not scan.not_covered) == (expected, is_covered)


def test_a_python_package_of_the_distribution_is_matched_as_that(bench):
    """Debian fixes it without changing its upstream version."""
    files = debian(deb("python3-flask", "2.0-3")) | wheel("Flask", "2.0", "usr/lib/python3")
    files["var/lib/dpkg/info/python3-flask.list"] = (
        b"/usr/lib/python3/Flask-2.0.dist-info/METADATA\n"
    )
    other = advisory("D-1", affected("Debian:12", "curl"))
    assert fixes(bench.scan([FLASK, other], files)) == []
    assert fixes(bench.scan([FLASK], files)) == [("CVE-2024-0001", "Flask", "2.1")]


def test_kernel_advisories_are_not_held_against_an_image(bench):
    """Headers have no code, and a program from the kernel's source is not covered."""
    names = ("linux", "linux-aws-5.15", "linux-base")
    records = [advisory(f"D-{name}", affected("Debian:12", name)) for name in names]
    packages = [deb(name, "6.1-1", "linux") for name in ("linux-libc-dev", "linux-perf")]
    scan = bench.scan(records, debian(*packages, deb("linux-base", "4.9")))
    assert fixes(scan) == [("D-linux-base", "linux-base", "")]
    assert [gap.subject for gap in scan.not_covered] == ["linux-perf"]
    assert bench.imported(osv_zip(*records))[1].advisories == 1


POSTGRES = [
    advisory("BIT-1", affected("Bitnami", "postgresql", "17.1.0", "17.0.0")),
    advisory("BIT-2", affected("Bitnami", "postgresql", "18.4.0", "18.0.0")),
    advisory("BIT-3", affected("Bitnami", "postgresql", "15.5", "15")),
]


@pytest.mark.parametrize(
    ("version", "expected"),
    [("17.0", ["BIT-1"]), ("17.1", []), ("18.3", ["BIT-2"]), ("18.4", []), ("15.0", ["BIT-3"])],
)
def test_trailing_zeros_of_a_program_version_do_not_count(bench, version, expected):
    """PostgreSQL has two numbers, and Bitnami's advisories have three."""
    scan = bench.scan(POSTGRES, {"bin/postgres": elf(f"(PostgreSQL) {version} ".encode())})
    assert ([row.id for row in scan.findings], scan.not_covered) == (expected, ())


@pytest.mark.parametrize(
    ("name", "version", "expected", "gaps"),
    [
        ("postgresql-15", "15.4-0+deb12u1", [], []),
        ("postgresql-15", "15.4-1.pgdg120+1", ["BIT-3"], ["postgresql-15"]),
        ("postgresql-15", "15.4-1~bookworm", ["BIT-3"], ["postgresql-15"]),
        ("postgresql-17", "17.0-1", ["BIT-1"], []),
    ],
)
def test_a_program_in_a_vendors_package_is_matched_itself(bench, name, version, expected, gaps):
    """So is one whose package the distribution does not know."""
    files = debian(deb(name, version)) | {
        "bin/postgres": elf(f"(PostgreSQL) {version[:4]} ".encode()),
        f"var/lib/dpkg/info/{name}.list": b"/bin/postgres\n",
    }
    own = advisory("D-1", affected("Debian:12", "postgresql-15", "15.1-1"))
    scan = bench.scan([*POSTGRES, own], files)
    assert [row.id for row in scan.findings] == expected
    assert [gap.subject for gap in scan.not_covered] == gaps


@pytest.mark.parametrize(
    "fields",
    [
        {"ranges": [{"type": "ECOSYSTEM"}]},
        {"ranges": [{"type": "ECOSYSTEM", "events": [{"fixed": "3"}]}]},
        {"ranges": [{"type": "ECOSYSTEM", "events": [{"introduced": "0"}, {"mended": "3"}]}]},
        {"ranges": [{"type": "ECOSYSTEM", "events": [{"introduced": 0}]}]},
        {"versions": "2.0"},
    ],
)
def test_a_malformed_advisory_is_reported_and_the_others_count(bench, fields):
    """Its package is not covered, until the publisher corrects it."""
    odd = advisory("ODD-1", affected("PyPI", "Flask", **fields))
    scan = bench.scan([odd, FLASK], wheel("flask", "2.0"), wheel("other", "1"))
    assert [(row.id, row.is_approximate) for row in scan.findings] == [("CVE-2024-0001", False)]
    assert [(gap.subject, gap.reason) for gap in scan.not_covered] == [
        ("flask", "it has malformed advisories: ODD-1")
    ]
    assert bench.imported(json.dumps([odd, FLASK]).encode())[1].malformed == "ODD-1"
    corrected = FLASK | {"id": "ODD-1", "modified": "2024-06-01T00:00:00Z"}
    assert bench.imported(osv_zip(odd), osv_zip(corrected))[1].malformed == ""


def test_a_database_of_the_last_release_can_be_read(bench):
    """It has no table of malformed advisories."""
    path = bench.imported(osv_zip(FLASK))[0]
    with contextlib.closing(sqlite3.connect(path)) as db:
        db.execute("DROP TABLE unreadable")
    with contextlib.closing(Database(path)) as database:
        assert database.unreadable("PyPI", "flask") == []


def test_each_ecosystem_is_as_old_as_its_newest_advisory(bench):
    """A release without support does not make its distribution old."""
    records = [
        advisory(name, affected(name, "a"), modified=f"1970-01-0{day}T00:00:00Z")
        for name, day in (("Debian:12", 3), ("Debian:9", 2), ("npm", 5))
    ]
    described = bench.imported(osv_zip(*records))[1]
    assert described.newest_by_family == {"Debian": 2 * 86_400, "npm": 4 * 86_400}


@pytest.mark.parametrize(
    ("files", "reason"),
    [
        (debian(deb("curl", "1")), "the database has no advisories for Debian:12"),
        (
            {STATUS: deb("curl", "1")},
            "there are no advisories for deb packages of an unknown distribution",
        ),
        (wheel("flask", "UNKNOWN"), "the version is missing or invalid"),
        ({"a.jar": jar("g", "a", "1")}, "the database has no advisories for Maven"),
    ],
)
def test_what_has_no_advisories_is_not_covered(bench, files, reason):
    """Advisories of another release do not count."""
    scan = bench.scan([FLASK, advisory("D-1", affected("Debian:11", "curl"))], files)
    assert (scan.findings, [gap.reason for gap in scan.not_covered]) == ((), [reason])


def test_nothing_is_covered_without_a_database(bench):
    """The inventory is taken all the same."""
    scan = bench.scan([], wheel("flask", "2.0"))
    assert (scan.packages, [gap.subject for gap in scan.not_covered]) == (1, ["flask"])


@pytest.mark.parametrize(
    ("given", "count"),
    [(["cve-2024-0001"], 1), (["GHSA-1", "flask"], 1), (["GHSA-1", "other"], 0), (["GHSA-2"], 0)],
)
def test_dismissals_name_a_cve_or_an_advisory(bench, given, count):
    """A dismissed finding is still reported, apart from the others."""
    scan = bench.scan([FLASK], wheel("flask", "2.0"), dismissals=(dismissal(*given),))
    assert (len(scan.dismissed), len(scan.findings)) == (count, 1 - count)


def test_a_list_groups_services_by_finding(bench):
    """Dismissals hold for each service alone, and a damaged inventory is not covered."""
    database, old = bench.imported(osv_zip(FLASK))[0], bench.inventory(wheel("flask", "2.0"))
    (damaged := bench.scratch() / "x").write_bytes(b"xx")
    scanned = [
        (Subject(image="shop:1", service="a"), old),
        (
            Subject(image="shop:2", service="b"),
            bench.inventory(wheel("flask", "2.0"), wheel("x", "1")),
        ),
        (Subject(image="shop:1", service="c", dismissals=(dismissal("GHSA-1"),)), old),
        (Subject(image="shop:3", service="d"), bench.inventory(wheel("flask", "2.1"))),
        (Subject(image="shop:4", service="e"), str(damaged)),
    ]

    def listed(**selection):
        unscanned = [(Subject(image="nginx", service="f"), "not yet")]
        return report(
            ListFindings(database, DatabaseStatus(), scanned, unscanned, Selection(**selection))
        )

    assert [(row.services, row.images) for row in listed().findings] == [
        (("a", "b"), ("shop:1", "shop:2"))
    ]
    assert [row.services for row in listed().not_covered] == [("e",), ("f",)]
    assert [row.services for row in listed(is_dismissed=True).findings] == [("c",)]
    assert listed(vulnerability="CVE-2024-0002").findings == ()


def test_the_newest_version_of_an_advisory_counts(bench):
    """It may withdraw an earlier one, in whichever archive it comes."""
    withdrawn = FLASK | {"modified": "2024-06-01T00:00:00Z", "withdrawn": "2024-06-01T00:00:00Z"}
    archives = [osv_zip(withdrawn), osv_zip(FLASK, advisory("N-1", affected("npm", "a")))]
    for order in (archives, archives[::-1]):
        described = bench.imported(*order)[1]
        assert (described.advisories, described.ecosystems) == (1, {"npm": 1})


@pytest.mark.parametrize(
    "data",
    [
        json.dumps([FLASK], indent=1).replace("\n", "\r\n").encode("utf-8-sig"),
        zip_of({"osv/A.JSON": json.dumps(FLASK), "__MACOSX/osv/._A.json": "\0", "README": "x"}),
    ],
)
def test_other_forms_of_archives(bench, data):
    """A JSON file is accepted as it is."""
    assert bench.imported(data)[1].ecosystems == {"PyPI": 1}


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"", "1.zip is empty"),
        (b"<html>Not found", "1.zip is not a zip archive"),
        (b"\x1f\x8b\x08", "1.zip is not a zip archive: unpack it"),
        (osv_zip(FLASK)[:-30], "1.zip is a truncated or damaged zip archive"),
        (osv_zip(FLASK)[:50] + b"xx" + osv_zip(FLASK)[52:], "GHSA-1.json in 1.zip cannot be read"),
        (zip_of({"a.json": "{"}), "a.json in 1.zip is not JSON"),
        (zip_of({"a.json": '{"name": "x"}'}), "missing required field `id`"),
        (zip_of({"a.json": ""}), "a.json in 1.zip is empty"),
        (
            zip_of({"a.json": json.dumps(FLASK), "npm/all.zip": osv_zip(FLASK)}),
            "1.zip contains the archive npm/all.zip",
        ),
        (zip_of({"a.yaml": "id: x"}), "1.zip has no JSON files"),
        (zip_of({"a.json": " " * (3 << 20)}), "1.zip expands to more than"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_one_bad_archive_fails_the_import(bench, monkeypatch, data, message):
    """The message names the archive and the entry."""
    monkeypatch.setattr(importing, "EXPANSION_BYTES_FREE", 1 << 20)
    with pytest.raises(InvalidError, match=message):
        bench.imported(osv_zip(FLASK), data)


def test_an_archive_without_useful_advisories_fails_the_import(bench):
    """It would replace the database with an empty one."""
    with pytest.raises(
        InvalidError, match="none of the 1 advisories affects a supported ecosystem"
    ):
        bench.imported(osv_zip(advisory("R-1", affected("crates.io", "a"))))


@pytest.mark.parametrize(
    ("fields", "url"),
    [
        (
            ("deb", "libc6", "2.36-9", "glibc", "2.36-9", "amd64"),
            "deb/debian/libc6@2.36-9?arch=amd64&distro=debian-12&upstream=glibc",
        ),
        (("rpm", "a", "1:2-3", "a", "1:2-3"), "rpm/debian/a@2-3?distro=debian-12&epoch=1"),
        (("pypi", "Zope.Interface", "5"), "pypi/zope-interface@5"),
        (("npm", "@a/b", "1.0.0"), "npm/%40a/b@1.0.0"),
        (("golang", "golang.org/x/net", "v0.1.0"), "golang/golang.org/x/net@v0.1.0"),
        (("maven", "org.a:b", "1"), "maven/org.a/b@1"),
        (("binary", "busybox", "1.36.1"), "generic/busybox@1.36.1"),
    ],
)
def test_package_urls(fields, url):
    """Other tools match an SBOM by them."""
    assert package_url(package(*fields), Distribution("debian", "12")) == f"pkg:{url}"


def test_an_sbom_says_that_it_is_incomplete(bench):
    """Each component names its layer."""
    image = bench.image(debian(deb("curl", "1")), {"a.jar": b"x"} | wheel("flask", "2.0"))
    document = cyclonedx("shop:1", image, "2024-01-01T00:00:00Z")
    assert [row["name"] for row in document["components"]] == ["debian", "curl", "flask"]
    assert {"name": "swarm:layer", "value": "L1"} in document["components"][2]["properties"]
    assert document["compositions"][0]["aggregate"] == "incomplete"
