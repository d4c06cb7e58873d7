"""What is found in layers, and to which layer it is attributed."""

import contextlib
import gzip
import io
import json
import random
import sqlite3
import struct
import tarfile

import pytest

from manager.controllers.scanning import layers
from manager.scanning.formats import binaries, java
from proto.errors import InvalidError
from tests.support.scansamples import (
    DEBIAN_12,
    STATUS,
    deb,
    elf,
    go_program,
    jar,
    layer_of,
    rpm_header,
    wheel,
    zip_of,
)

APK = (
    b"C:Q1\nP:libssl3\nV:3.1.4-r5\nA:x86_64\no:openssl\nF:bin\nR:busybox\n\nP:musl\nV:1.2.4-r2\n\n"
)
MODULES = (
    "path\tshop\nmod\texample.com/shop\t(devel)\t\ndep\tgolang.org/x/net\tv0.1.0\th1:x\n"
    "dep\texample.com/old\tv1.0.0\n=>\texample.com/new\tv1.2.0\th1:y\n"
    "dep\texample.com/patched\tv1.0.0\n=>\t../patched\t(devel)\t\n"
)
HEADERS = [
    rpm_header("openssl-libs", "3.0.7", "24.el9", "openssl-3.0.7-24.el9.src.rpm", epoch=1),
    rpm_header("gpg-pubkey", "abc", "def", ""),
    rpm_header("bash", "5.1.8", "6.el9", "bash-5.1.8-6.el9.src.rpm", path="/usr/" + "b" * 900),
]


def package_json(name, version, **more):
    """Return the description of an npm package."""
    return json.dumps({"name": name, "version": version, **more}).encode()


def rpm_sqlite():
    """Return a database in SQLite."""
    with contextlib.closing(sqlite3.connect(":memory:")) as db:
        db.execute("CREATE TABLE Packages (hnum INTEGER PRIMARY KEY, blob BLOB)")
        db.executemany("INSERT INTO Packages (blob) VALUES (?)", [(blob,) for blob in HEADERS])
        return db.serialize()


def rpm_berkeley(order="<"):
    """Return a hash database with pages of 512 bytes, whose values are on overflow pages."""

    def page(kind, data, following=0, entries=0):
        head = struct.pack(f"{order}16xIHHxB", following, entries, len(data), kind)
        return (head + data).ljust(512, b"\0")

    overflow, items = [], b""
    for number, blob in enumerate(HEADERS, 1):
        items += struct.pack(f"{order}BI3xB3xII", 1, number, 3, len(overflow) + 2, len(blob))
        for start in range(0, len(blob), 486):
            following = len(overflow) + 3 if start + 486 < len(blob) else 0
            overflow.append(page(7, blob[start : start + 486], following))
    offsets = [38 + 20 * i + part for i in range(len(HEADERS)) for part in (0, 8)]
    meta = struct.pack(f"{order}12xI4xI8xI", 0x061561, 512, len(overflow) + 1).ljust(512, b"\0")
    return (
        meta + page(13, struct.pack(f"{order}6H", *offsets) + items, entries=6) + b"".join(overflow)
    )


def rpm_ndb():
    """Return a database in SUSE's format."""
    slots, blobs = b"", b""
    for number, blob in enumerate(HEADERS, 1):
        slots += struct.pack("<4sIII", b"Slot", number, 256 + len(blobs) // 16, 0)
        blobs += (
            struct.pack("<4sIII", b"BlbS", number, 0, len(blob)) + blob + bytes(-len(blob) % 16)
        )
    return struct.pack("<4s8xI16x", b"RpmP", 1) + slots + (b"Slot" + bytes(12)) * 251 + blobs


RPM_DATABASES = {
    "var/lib/rpm/rpmdb.sqlite": rpm_sqlite(),
    "var/lib/rpm/Packages": rpm_berkeley(),
    "usr/share/rpm/Packages": rpm_berkeley(">"),
    "usr/lib/sysimage/rpm/Packages.db": rpm_ndb(),
}


def test_a_package_belongs_to_the_layer_that_brought_its_version(bench):
    """Each layer rewrites dpkg's whole status."""
    base = deb("bash", "5.2-1") + deb("curl", "7.0-1") + deb("gone", "1")
    later = deb("bash", "5.2-1") + deb("curl", "7.0-2") + deb("jq", "1.6-1")
    later += deb("gone", "1", status="deinstall ok config-files")
    found = bench.packages({STATUS: base}, {"x": b""}, {f"./{STATUS}": later})
    assert found == [("bash", "5.2-1", "L0"), ("curl", "7.0-2", "L2"), ("jq", "1.6-1", "L2")]


@pytest.mark.parametrize(
    ("upper", "left"),
    [
        ({"lib/.wh.a-1.dist-info": b""}, ["b"]),
        ({"lib/a-1.dist-info/.wh.METADATA": b""}, ["b"]),
        ({"lib/.wh.a": b""}, ["a", "b"]),
        ({**wheel("c", "1", "lib"), "lib/.wh..wh..opq": b""}, ["c"]),
        ({".wh..wh..opq": b""}, []),
        ({".wh.lib": b""}, []),
        ({"lib": (tarfile.SYMTYPE, "elsewhere")}, []),
    ],
)
def test_whiteouts_and_replacements_hide_lower_files(bench, upper, left):
    """An opaque directory keeps what its own layer adds."""
    lower = wheel("a", "1", "lib") | wheel("b", "1", "lib")
    assert [name for name, _, _ in bench.packages(lower, upper)] == left


def test_distroless_and_alpine_databases(bench):
    """Distroless images have a file for each package, without a status."""
    files = {
        f"{STATUS}.d/libc6": b"Package: libc6\nSource: glibc (2.36-9)\nVersion: 2.36-9+b1\n",
        f"{STATUS}.d/libc6.md5sums": b"0" * 32 + b"  usr/sbin/ldconfig\n",
        "usr/sbin/ldconfig": elf(b"x"),
        "lib/apk/db/installed": APK,
    }
    image = bench.image(files)
    assert [(p.name, p.source, p.source_version) for p in image.layers[0].packages()] == [
        ("libssl3", "openssl", "3.1.4-r5"),
        ("musl", "musl", "1.2.4-r2"),
        ("libc6", "glibc", "2.36-9"),
    ]
    assert image.gaps == ()


@pytest.mark.parametrize("path", RPM_DATABASES)
def test_rpm_databases(bench, path):
    """A program that a package lists is no gap."""
    image = bench.image({path: RPM_DATABASES[path], "usr/bin/x": elf(b"x")})
    assert [(p.name, p.version, p.source) for p in image.layers[0].packages()] == [
        ("openssl-libs", "1:3.0.7-24.el9", "openssl"),
        ("bash", "5.1.8-6.el9", "bash"),
    ]
    assert image.gaps == ()


def test_python_and_npm_packages(bench):
    """Fixtures inside a package and private applications are none; pnpm's hard links are."""
    files = wheel("Flask", "2.0") | {
        "lib/six-1.0.egg-info": b"Name: six\nVersion: 1.0\n",
        "app/package.json": package_json("app", "1.0.0", private=True),
        "app/node_modules/@a/b/package.json": package_json("@a/b", "2.0.0"),
        "app/node_modules/@a/b/test/package.json": package_json("fixture", "1.0.0"),
        "store/0f3a": package_json("lodash", "4.0.0"),
        "app/node_modules/lodash/package.json": (tarfile.LNKTYPE, "store/0f3a"),
    }
    found = [row[:2] for row in bench.packages(files)]
    assert found == [("@a/b", "2.0.0"), ("Flask", "2.0"), ("lodash", "4.0.0"), ("six", "1.0")]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_files_from_windows_read_like_clean_ones(bench, encoding):
    """They have a byte order mark and CRLF."""
    files = wheel("a", "1") | {STATUS: deb("b", "1") + deb("c", "1"), "etc/os-release": DEBIAN_12}
    files |= {"node_modules/d/package.json": package_json("d", "1.0.0")}
    saved = {k: v.decode().replace("\n", "\r\n").encode(encoding) for k, v in files.items()}
    assert bench.image(saved) == bench.image(files)


@pytest.mark.parametrize("is_inline", [True, False])
def test_go_programs(bench, is_inline):
    """A replaced module counts as its replacement."""
    program = go_program("go1.21rc2 X:boringcrypto", MODULES, is_inline=is_inline)
    assert [row[:2] for row in bench.packages({"shop": program})] == [
        ("example.com/new", "v1.2.0"),
        ("example.com/patched", ""),
        ("example.com/shop", ""),
        ("golang.org/x/net", "v0.1.0"),
        ("stdlib", "1.21.0-rc.2"),
    ]


def test_nested_java_archives(bench):
    """An archive without Maven's properties is named after its file."""
    inner = {
        "BOOT-INF/lib/log4j-core-2.14.1.jar": jar("org.apache", "log4j-core", "2.14.1"),
        "BOOT-INF/lib/spring-beans-5.2.0.RELEASE.jar": zip_of({"A.class": b""}),
    }
    (layer,) = bench.image({"app.jar": jar("com.shop", "shop", "1.0", inner)}).layers
    assert [(p.name, p.version, p.path) for p in layer.packages()] == [
        ("com.shop:shop", "1.0", "/app.jar"),
        ("org.apache:log4j-core", "2.14.1", "/app.jar:BOOT-INF/lib/log4j-core-2.14.1.jar"),
        ("spring-beans", "5.2.0.RELEASE", "/app.jar:BOOT-INF/lib/spring-beans-5.2.0.RELEASE.jar"),
    ]


def test_java_archives_beyond_the_limits_are_not_covered(bench, monkeypatch):
    """What was read before still counts."""
    deep = jar("g", "a", "1")
    for _ in range(java.DEPTH_MAX):
        deep = zip_of({"a.jar": deep})
    monkeypatch.setattr(java, "NESTED_BYTES_MAX", 1 << 20)
    image = bench.image({"deep.jar": deep, "b.jar": jar("g", "b", "1", {"x.jar": bytes(2 << 20)})})
    assert [p.name for p in image.layers[0].packages()] == ["g:b"]
    assert [(gap.subject, gap.reason.rpartition(": ")[2]) for gap in image.gaps] == [
        ("/b.jar", "it expands to more than 1 MiB"),
        ("/deep.jar", "archives are nested more than 8 deep"),
    ]


def test_busybox_is_one_package_under_all_its_names(bench):
    """The official image stores it as `[`, with hard links."""
    files = {"bin/[": elf(b"\0BusyBox v1.36.1 (2023-05-18)\0")}
    files |= dict.fromkeys(("bin/busybox", "bin/sh"), (tarfile.LNKTYPE, "bin/["))
    (found,) = bench.image(files, {"bin/.wh.[": b""}).layers[0].packages()
    assert (found.name, found.version, found.path) == ("busybox", "1.36.1", "/bin/busybox")


@pytest.mark.parametrize("offset", range(-20, 1, 4))
def test_a_version_string_is_found_across_pieces(offset):
    """Programs are read a mebibyte at a time."""
    data = bytes((1 << 20) + offset) + b"BusyBox v1.36.10 ()" + bytes(2000)
    assert binaries.known_program(io.BytesIO(data), "busybox").version == "1.36.10"


def test_a_file_is_owned_only_as_its_package_installed_it(bench):
    """A later layer replaces apk's busybox, and rewrites the database that lists it."""
    base = {"lib/apk/db/installed": APK, "bin/busybox": elf(b"BusyBox v1.36.1 ")}
    later = {"lib/apk/db/installed": APK + b"P:jq\nV:1\n", "bin/busybox": elf(b"BusyBox v1.20.0 ")}

    def owned(*parts):
        found = (p for layer in bench.image(*parts).layers for p in layer.packages())
        return [p.is_owned for p in found if p.name == "busybox"]

    assert (owned(base), owned(base, base), owned(base, later)) == ([True], [True], [False])


@pytest.mark.parametrize(
    ("files", "reason"),
    [
        ({"hello.txt": b"hi"}, "no package or known program was found"),
        ({"server": elf(b"x")}, "the program is unknown"),
        ({STATUS: b"\x89PNG"}, "it cannot be read"),
        ({"var/lib/rpm/rpmdb.sqlite": b"x" * 999}, "it cannot be read"),
        ({"var/lib/rpm/rpmdb.sqlite-wal": b"x"}, "not written back"),
        ({"node_modules/a/package.json": b"[" * 99999}, "it cannot be read"),
        ({"a.jar": b"PK"}, "it cannot be read"),
        ({"a.jar": (tarfile.LNKTYPE, "missing")}, "hard link"),
        ({"gems/specifications/rack-1.gemspec": b""}, "Ruby gems are not scanned"),
    ],
)
def test_what_cannot_be_read_is_a_gap(bench, files, reason):
    """It is never passed over."""
    (gap,) = bench.image(files).gaps
    assert reason in gap.reason


def test_damaged_files_never_fail_a_scan(bench):
    """Each is read, or a gap."""
    samples = RPM_DATABASES | {
        "go": go_program("go1.22.1", MODULES),
        "old-go": go_program("go1.16", MODULES, is_inline=False),
        "a.jar": jar("g", "a", "1", {"b.jar": jar("g", "b", "1")}),
    }
    rng, files = random.Random(1), {}
    for i in range(150):
        for path, sample in samples.items():
            data = bytearray(sample)
            filled = [at for at, byte in enumerate(data[:1200]) if byte]
            for at in rng.sample(filled, 3):
                data[min(at + rng.randrange(3), len(data) - 1)] = rng.choice([0, 1, 127, 255])
            files[f"{i}/{path}"] = bytes(data[: rng.choice([None, None, rng.randrange(len(data))])])
    image = bench.image(files)
    assert image.gaps
    assert image.layers[0].packages()


def test_a_layer_that_expands_without_bound_is_rejected_by_its_header(bench):
    """Nothing of the file is expanded."""
    member = tarfile.TarInfo("zeros")
    member.size = 1 << 40
    with pytest.raises(InvalidError, match="the layer L0 expands to more than 1024 MiB"):
        bench.inventory(gzip.compress(member.tobuf() + bytes(1 << 20)))


def test_damaged_layers_are_rejected(bench, monkeypatch):
    """Their scan fails, since any package may be missing."""
    whole = layer_of({STATUS: deb("a", "1") * 1000})
    for data, message in (
        (gzip.compress(whole)[:-200], "is truncated"),
        (whole[:2000], "is not a complete tar archive"),
        (b"no archive" * 100, "is not a complete tar archive"),
        (layer_of({"../x": b""}), "leads out of the image"),
    ):
        with pytest.raises(InvalidError, match=message):
            bench.inventory(data)
    monkeypatch.setattr(layers, "ENTRIES_MAX", 2)
    with pytest.raises(InvalidError, match="has more than 2 files"):
        bench.inventory(dict.fromkeys("abc", b""))
