"""Scanning, copying and archiving, on plain directories."""

import errno
import io
import os
import stat
import struct
import tarfile
import threading

import pytest

from proto.errors import InvalidError
from worker.build.files import modes, overlay, wildcards
from worker.build.files.copy import Copier
from worker.build.files.pack import pack
from worker.build.files.scan import Selection, scan
from worker.build.files.stubs import remove_stubs
from worker.files import kernel
from worker.images.layers.unpack import unpack_blob
from worker.images.work import StoppedError

GO_ON = threading.Event()
OWN = (os.geteuid(), os.getegid())
TREE = {"a.txt": "a", "b.md": "b", "d/c.txt": "c", "d/e/f.txt": "f", "d/up": "->../a.txt", "x/": ""}


def write(root, files):
    """Create files; `->` begins a link, and a name with a slash at its end is a directory."""
    root.mkdir(exist_ok=True)
    for name, content in files.items():
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if name.endswith("/"):
            path.mkdir(exist_ok=True)
        elif content.startswith("->"):
            path.symlink_to(content[2:])
        else:
            path.write_text(content)
    return root


def names(root):
    """List a tree."""
    return " ".join(sorted(str(path.relative_to(root)) for path in root.rglob("*")))


def scanned(root, selection, hashes=None):
    """Scan a directory."""
    with overlay.opened(root) as source:
        return scan(source, selection, hashes, GO_ON)


def copied(tmp_path, selection, destination, *, present=None, files=TREE):
    """Copy as ADD does, and return the destination's root."""
    source, target = write(tmp_path / "source", files), write(tmp_path / "target", present or {})
    with overlay.opened(source) as origin, overlay.opened(target) as root:
        copier = Copier(root, destination, modes.mode_change(""), tmp_path, GO_ON)
        for match in scanned(source, selection).matches:
            if not copier.extract(origin, match):
                copier.copy(origin, match, OWN)
    return target


@pytest.mark.parametrize(
    ("selection", "destination", "expected"),
    [
        (Selection("a.txt"), "/n", "n"),
        (Selection("a.txt"), "/n/", "n n/a.txt"),
        (Selection("../../a.txt"), "/../n/m", "n n/m"),
        (Selection("d"), "/n", "n n/c.txt n/e n/e/f.txt n/up"),
        (Selection("d/up"), "/", "up"),
        (Selection("*.txt"), "/", "a.txt"),
        (Selection("*/[c-e]*"), "/", "c.txt f.txt"),
        (Selection("none*"), "/n/", ""),
        (Selection("*.*", exclude=("*.md",)), "/", "a.txt"),
        (Selection(".", exclude=("d", "!d/e/f.txt", "*.*")), "/", "d d/e d/e/f.txt x"),
        (Selection("d/e/f.txt", parents=True), "/n/", "n n/d n/d/e n/d/e/f.txt"),
        (Selection("d/./e", parents=True), "/", "e e/f.txt"),
        (Selection("**/c.txt", parents=True), "/", "d d/c.txt"),
    ],
)
def test_copy_selects_and_places_files(tmp_path, selection, destination, expected):
    """Directories give their content, and wildcards match one level each."""
    assert names(copied(tmp_path, selection, destination)) == expected


@pytest.mark.parametrize(
    ("selection", "destination", "present", "message"),
    [
        (Selection("missing"), "/", {}, '"/missing": not found'),
        (Selection("d/missing", parents=True), "/", {}, "not found"),
        (Selection("[a"), "/", {}, "syntax error in pattern"),
        (Selection("d"), "/", {"e": "->/tmp"}, "cannot copy to non-directory"),
        (Selection("d"), "/", {"c.txt/": ""}, "cannot replace the directory"),
        (Selection("a.txt"), "/f/g", {"f": ""}, "/f is not a directory"),
    ],
)
def test_copy_errors(tmp_path, selection, destination, present, message):
    """Each names its path."""
    with pytest.raises(InvalidError, match=message):
        copied(tmp_path, selection, destination, present=present)


def test_no_link_of_the_destination_leads_out(tmp_path):
    """A link in the argument is resolved in the root, and one below it is replaced."""
    outside = write(tmp_path / "outside", {"c.txt": "kept"})
    inside = str(outside).lstrip("/")
    present = {"to": f"->{outside}", f"{inside}/c.txt": f"->{outside}/c.txt"}
    target = copied(tmp_path, Selection("d"), "/to", present=present)
    assert (target / inside / "c.txt").read_text() == "c"
    assert (names(outside), (outside / "c.txt").read_text()) == ("c.txt", "kept")


def test_a_loop_of_links_is_an_error(tmp_path):
    """It is not taken for a missing file."""
    with pytest.raises(OSError, match="symbolic links"):
        scanned(write(tmp_path, {"a": "->b", "b": "->/a"}), Selection("a/x"))


@pytest.mark.parametrize("compression", ["", "gz", "bz2", "xz"])
def test_archives_are_extracted_inside_the_destination(tmp_path, compression):
    """A link in the archive is resolved as if the destination were the root."""
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode=f"w:{compression}") as tar:
        link, file = tarfile.TarInfo("l"), tarfile.TarInfo("l/f")
        link.type, link.linkname = tarfile.SYMTYPE, "../../up"
        for member in (link, file):
            member.uid, member.gid = OWN
            tar.addfile(member)
    (write(tmp_path / "source", {}) / "a").write_bytes(archive.getvalue())
    assert names(copied(tmp_path, Selection("a"), "/n", files={})) == "n n/l n/up n/up/f"


def test_digest_covers_contents_names_and_modes_but_no_time(tmp_path):
    """Remembered hashes do not hide a change that keeps the size and the time."""
    root, hashes = write(tmp_path, TREE), {}
    seen = [scanned(root, Selection("."), hashes).digest]
    os.utime(root / "a.txt", (1, 1))
    assert scanned(root, Selection("."), hashes).digest == seen[0]
    (root / "new").write_text("A")
    os.utime(root / "new", (1, 1))
    for change in (
        lambda: (root / "new").replace(root / "a.txt"),
        lambda: (root / "a.txt").chmod(0o700),
        lambda: (root / "b.md").rename(root / "b.mx"),
        (root / "x/y").mkdir,
    ):
        change()
        seen.append(scanned(root, Selection("."), hashes).digest)
    assert len(set(seen)) == len(seen)


def test_an_archive_unpacks_to_the_same_archive(tmp_path):
    """It keeps links, long and non-UTF-8 names, and large files."""
    files = {**TREE, "n" * 200: "long", "\udcff": "odd", "big": "x" * 2_500_000}
    root = write(tmp_path / "layer", files)
    os.link(root / "a.txt", root / "same")
    first = pack(root, tmp_path / "1.tar", GO_ON, int)
    again = write(tmp_path / "again", {})
    unpacked = unpack_blob(tmp_path / "1.tar", again, "it", GO_ON)
    assert (unpacked.diff_id, unpacked.size_bytes) == (first.diff_id, first.size_bytes)
    assert pack(again, tmp_path / "2.tar", GO_ON, int) == first
    assert (again / "same").stat().st_nlink == 2


def describe(root):
    """Return the mode, time and extended attributes of everything below a directory."""
    return {
        str(path.relative_to(root)): (
            path.lstat().st_mode,
            path.lstat().st_mtime_ns,
            sorted(os.listxattr(path, follow_symlinks=False)),
        )
        for path in root.rglob("*")
    }


def test_a_packed_directory_equals_what_other_nodes_unpack(tmp_path):
    """The group keeps its own rights, and does not get those of the ACL's mask."""
    root = write(tmp_path / "layer", TREE)
    entries = ((0x01, 7, -1), (0x02, 7, 1000), (0x04, 5, -1), (0x10, 7, -1), (0x20, 0, -1))
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
    for name, kind in (("d", "access"), ("d", "default"), ("a.txt", "access")):
        os.setxattr(root / name, f"system.posix_acl_{kind}", acl)
    for key, value in (("user.kept", b"1"), ("user.empty", b""), ("user.a=b", b"1")):
        os.setxattr(root / "b.md", key, value)
    os.mknod(root / "d/socket", stat.S_IFSOCK)
    packed = pack(root, tmp_path / "layer.tar", GO_ON, int)
    other = write(tmp_path / "other", {})
    unpack_blob(tmp_path / "layer.tar", other, "it", GO_ON)
    assert describe(root) == describe(other)
    assert stat.S_IMODE((root / "d").stat().st_mode) == 0o750
    assert os.listxattr(root / "b.md") == ["user.kept"]
    assert packed.warnings == (
        'images do not keep ACLs: removed from "/a.txt" and 1 more',
        'images do not keep some extended attributes: removed from "/b.md"',
    )


@pytest.mark.parametrize("destination", ["/", "/d", "/new/dir"])
def test_deferred_files_give_the_same_layer(tmp_path, destination):
    """Files in directories that were there are written at once, since they may replace others."""
    source = write(tmp_path / "source", TREE)
    os.link(source / "a.txt", source / "d/e/same")
    (source / "d/e").chmod(0o2750)
    (source / "d/e/f.txt").chmod(0o4777)
    os.setxattr(source / "d/e/f.txt", "user.kept", b"1")
    for path in (source, *source.rglob("*")):
        os.utime(path, (5, 5), follow_symlinks=False)
    (match,) = scanned(source, Selection(".")).matches
    layers = []
    for defers in (False, True):
        target = write(tmp_path / f"target-{defers}", {"d/c.txt": "old", "new/": ""})
        place = target / destination[1:]
        with overlay.opened(source) as origin, overlay.opened(target) as root:
            copier = Copier(root, destination, modes.mode_change(""), tmp_path, GO_ON)
            copier.defers = defers
            copier.copy(origin, match, OWN)
            assert (place / "d/e/f.txt").exists() != defers
            assert (place / "b.md").exists() != (defers and destination == "/new/dir")
            copier.finish(root)
        os.utime(target / "d/c.txt", (5, 5))
        os.utime(target / "new", (5, 5))
        layers.append((describe(place), pack(place, tmp_path / "layer.tar", GO_ON, int)))
    assert layers[0] == layers[1]


def test_an_error_of_the_early_sync_fails_the_archive(tmp_path, monkeypatch):
    """The image store's later sync would not see it. A small layer is not synced twice."""

    def fail(_):
        raise OSError(errno.EIO, "lost")

    monkeypatch.setattr(kernel, "sync_filesystem", fail)
    pack(write(tmp_path / "small", TREE), tmp_path / "small.tar", GO_ON, int)
    with pytest.raises(OSError, match="lost"):
        pack(write(tmp_path / "big", {"a": "x" * 5_000_000}), tmp_path / "big.tar", GO_ON, int)


def test_packing_refuses_whiteout_names_and_can_be_stopped(tmp_path):
    """On another node such a file would delete its namesake."""
    with pytest.raises(InvalidError, match="reserved"):
        pack(write(tmp_path / "a", {".wh.x": ""}), tmp_path / "a.tar", GO_ON, int)
    stop = threading.Event()
    stop.set()
    with pytest.raises(StoppedError):
        pack(write(tmp_path / "b", TREE), tmp_path / "b.tar", stop, int)


def test_stubs_go_and_changes_stay(tmp_path):
    """A link that the step has put on the way to a mount point is not followed."""
    outside = write(tmp_path / "outside", {"point/": ""})
    lower = write(tmp_path / "lower", {"etc/": "", "run/": "", "var/run": "->/run", "opt/": ""})
    stubs = {"etc/hosts": "", "proc/": "", "run/secrets/": "", "opt/cache/": ""}
    upper = write(tmp_path / "upper", {**stubs, "new/m/": "", "new/own": "", "l": f"->{outside}"})
    (upper / "opt").chmod(0o700)
    with overlay.opened(upper) as changes, overlay.opened(lower) as below:
        remove_stubs(changes, below, ["/var/run/secrets/a", "/opt/cache", "/new/m", "/l/point"])
    assert (names(upper), names(outside)) == ("l new new/own opt", "point")


@pytest.mark.parametrize(
    ("text", "before", "after"),
    [
        ("0640", 0o777, 0o640),
        ("+x", 0o644, 0o755),
        ("u=rwX,go=rX", 0o600, 0o644),
        ("u=rwX,go=rX", stat.S_IFDIR | 0o600, 0o755),
        ("g=u,o-r,u+s", 0o704, 0o4770),
        ("a-w+t", 0o666, 0o1444),
    ],
)
def test_modes(text, before, after):
    """The umask does not count."""
    assert modes.mode_change(text)(before) == after


@pytest.mark.parametrize("text", ["888", "17777", "u", "u+z", "+x,"])
def test_invalid_modes(text):
    """They are refused before anything is copied."""
    with pytest.raises(InvalidError, match="invalid chmod"):
        modes.mode_change(text)


@pytest.mark.parametrize(
    ("owner", "expected"),
    [
        ("5", (5, 5, [])),
        ("web", (10, 11, [])),
        ("web:staff", (10, 50, [])),
        (":7", (0, 7, [])),
        ("nobody:none", (0, 0, ['user "nobody"', 'group "none"'])),
    ],
)
def test_owners(owner, expected):
    """A number needs no entry."""
    assert modes.owner_of(owner, "web:x:10:11::/:\n", "staff:x:50:\n") == expected


@pytest.mark.parametrize(
    ("pattern", "name", "matches"),
    [
        ("*", ".hidden", True),
        ("a*b*c", "abcbc", True),
        ("[^a]?", "ab", False),
        ("arr[[]0].txt", "arr[0].txt", True),
        (r"\*", "a", False),
        ("*a" * 40 + "b", "a" * 250, False),
    ],
)
def test_wildcards(pattern, name, matches):
    """Many stars do not make the match backtrack."""
    assert bool(wildcards.matcher(pattern).fullmatch(name)) == matches


def test_the_mode_of_a_mounted_directory_counts(tmp_path):
    """That of a copied one does not, since only its content is copied."""
    root, selections = write(tmp_path, TREE), (Selection("d", is_literal=True), Selection("d"))
    before = [scanned(root, selection).digest for selection in selections]
    (root / "d").chmod(0o700)
    assert [scanned(root, selection).digest in before for selection in selections] == [False, True]
