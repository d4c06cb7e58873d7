"""Headers that `tarfile` does not write and read are what they would be there."""

import copy
import tarfile

import pytest

from worker.files import tarheader


def member(name="web/index.html", **changes):
    """Describe an entry of an archive."""
    info = tarfile.TarInfo(name)
    info.mtime = 1_700_000_000
    for key, value in changes.items():
        setattr(info, key, value)
    return info


MEMBERS = [
    member(),
    member(mode=0o104755, uid=1000, gid=8**7 - 1, size=8**11 - 1),
    member("x" * 100),
    member("etc", type=tarfile.DIRTYPE, mode=0o1777),
    member("etc/", type=tarfile.DIRTYPE),
    # These are not plain.
    member("x" * 101),
    member("x" * 100, type=tarfile.DIRTYPE),
    member("näme\udcff"),
    member(uid=8**7),
    member(size=8**11),
    member(mtime=-1),
    member(mtime=1.5),
    member(type=tarfile.SYMTYPE, linkname="other"),
    member(type=tarfile.CHRTYPE, devmajor=1, devminor=3),
    member(pax_headers={"SCHILY.xattr.security.capability": "\udcff"}),
    member(uname="web", gname="näme"),
]


@pytest.mark.parametrize("info", MEMBERS, ids=range(len(MEMBERS)))
def test_headers_are_those_of_tarfile(info):
    """Byte by byte."""
    expected = info.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")
    assert tarheader.written(info) == expected


def attributes(info):
    """Return what a header says."""
    return {name: getattr(info, name) for name in info.get_info()}


@pytest.mark.parametrize("info", MEMBERS[:5], ids=range(5))
@pytest.mark.parametrize("owner", ["", "root"])
def test_headers_say_the_same_as_to_tarfile(info, owner):
    """Go's library names the owner; other programs end numbers in other ways."""
    info = copy.copy(info)
    info.uname = info.gname = owner
    block = info.tobuf(tarfile.USTAR_FORMAT)
    for written in (block, block[:148] + block[148:155] + b"\0" + block[156:]):
        found = tarfile.TarInfo()
        assert tarheader.is_read(found, written)
        expected = tarfile.TarInfo.frombuf(written, "utf-8", "surrogateescape")
        assert attributes(found) == attributes(expected)


@pytest.mark.parametrize(
    "block",
    [
        member().tobuf()[:511],
        bytes(512),
        member().tobuf().replace(b"web", b"wob"),
        member(type=tarfile.SYMTYPE, linkname="other").tobuf(),
        member(size=1 << 40).tobuf(tarfile.GNU_FORMAT),
        member("d" * 60 + "/" + "f" * 60).tobuf(tarfile.USTAR_FORMAT),
    ],
    ids=["short", "end", "damaged", "link", "GNU", "prefix"],
)
def test_the_rest_is_left_to_tarfile(block):
    """It knows all forms, and the errors."""
    assert not tarheader.is_read(tarfile.TarInfo(), block)
