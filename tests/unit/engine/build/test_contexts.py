"""A client's directory reaches the node's copy, and nothing in it can lead outside."""

import io
import os
import shutil
import stat
import tarfile

import pytest

from cli.build.directory import Directory
from engine.build.archives import read_in_context, unpack_context
from engine.build.contexts import ContextStore
from engine.build.listing import compare, followed_paths, position_of
from proto.deployments.buildwire import UNSTABLE, decode_pieces
from proto.deployments.dockerignore import Patterns
from proto.errors import InvalidError, ResourceExhaustedError

FILE, FOLDER, LINK = stat.S_IFREG | 0o644, stat.S_IFDIR | 0o755, stat.S_IFLNK | 0o777


def entry(path, mode=FILE, link=""):
    """Return an entry of a listing."""
    return (path, mode, 0, 0, link, 0)


def write(root, files):
    """Create files, and links for values that begin with `->`."""
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        if content.startswith("->"):
            (root / name).symlink_to(content[2:])
        else:
            (root / name).write_text(content)
    return root


def described(root):
    """Return the mode, time and content of everything below a directory."""
    found = {}
    for path in root.rglob("*"):
        status = path.lstat()
        content = path.readlink() if path.is_symlink() else path.is_file() and path.read_bytes()
        found[str(path.relative_to(root))] = (status.st_mode, status.st_mtime_ns, content)
    return found


class LocalSender:
    """Sends a directory without stamps, as buildx does, and may break off."""

    def __init__(self, root, pieces_max=None):
        self._directory, self._pieces_max = Directory(str(root), Patterns([])), pieces_max
        self._listing = [(*found[:5], 0) for found in self._directory.listing(None)]

    async def listing(self):
        """Return the entries."""
        return self._listing

    async def contents(self, indexes):
        """Yield the files."""
        for payload in self._directory.contents(
            ((i, self._listing[i][0]) for i in indexes), skips_gone=True
        ):
            yield list(decode_pieces(payload))[: self._pieces_max]


@pytest.fixture
def place(tmp_path):
    """The directory of a store."""
    (tmp_path / "store").mkdir()
    return tmp_path / "store"


async def sync(store, source, caller="me", **more):
    """Update a copy, compare it with its source, and return how many files were sent."""
    async with store.copy_of([caller], "test") as copy:
        sent = await copy.update(LocalSender(source, **more))
        assert described(copy.files) == described(source)
    return sent.files


async def test_only_changes_are_sent_also_to_the_next_process(place, tmp_path):
    """Directories become links and files, and nothing is written through the link."""
    outside = tmp_path / "outside"
    outside.mkdir()
    files = {"d/a": "1", "d/e/b": "2", "l": f"->{outside}", os.fsdecode(b"\xff"): "3"}
    source = write(tmp_path / "source", files)
    assert await sync(ContextStore(place, lambda _: None), source) == 3
    store = ContextStore(place, lambda _: None)
    assert await sync(store, source) == 0
    assert await sync(store, source, "other") == 3
    (source / "l").unlink()
    (source / "d/e/b").unlink()
    (source / "d/e").rmdir()
    write(source, {"l/new": "4", "d/e": f"->{outside}"})
    (source / "d/a").chmod(0o600)
    assert await sync(store, source) == 2
    assert list(outside.iterdir()) == []
    for record in store.records():
        await store.remove(record.id)
    assert list(place.iterdir()) == []


async def test_a_broken_transfer_keeps_only_whole_files(place, tmp_path):
    """The third piece is the content of the second file, without its end."""
    source = write(tmp_path / "source", dict.fromkeys("abc", "x"))
    store = ContextStore(place, lambda _: None)
    with pytest.raises(InvalidError, match="not sent all files"):
        await sync(store, source, pieces_max=3)
    assert await sync(store, source) == 2


async def test_a_copy_in_use_is_neither_shared_nor_removed(place, tmp_path):
    """A second build at the same time gets another copy."""
    source, store = write(tmp_path / "source", {"a": "1"}), ContextStore(place, lambda _: None)
    async with store.copy_of(["me"], "test") as copy:
        await copy.update(LocalSender(source))
        (record,) = store.records()
        await store.remove(record.id)
        assert await sync(store, write(source, {"a": "22"})) == 1
        assert (record.in_use, (copy.files / "a").read_text()) == (True, "1")


async def test_a_copy_without_index_or_from_another_boot_is_removed(place, tmp_path):
    """After a power cut its files may be empty."""
    source = write(tmp_path / "source", {"a": "1"})
    for caller in ("one", "two"):
        await sync(ContextStore(place, lambda _: None), source, caller)
    first, second = place.iterdir()
    (first / "index").unlink()
    (second / "record").write_bytes((second / "record").read_bytes().replace(b'["', b'["x', 1))
    assert ContextStore(place, lambda _: None).records() == []
    assert list(place.iterdir()) == []


def refuse(_size):
    """Have no disk space."""
    raise ResourceExhaustedError("full")


async def test_nothing_is_written_into_the_disk_reserve(place, tmp_path):
    """The listing's sizes are checked first."""
    with pytest.raises(ResourceExhaustedError):
        await sync(ContextStore(place, refuse), write(tmp_path / "source", {"a": "1"}))
    assert list(place.glob("*/files/*")) == []


@pytest.mark.parametrize(
    "listing",
    [
        [entry("../x")],
        [entry("/x")],
        [entry("..", FOLDER)],
        [entry("")],
        [entry("a\0")],
        [entry("\ud800")],
        [entry("a/b")],
        [entry("a"), entry("a")],
        [entry("a", LINK, "/etc"), entry("a/passwd")],
        [entry("a", FOLDER), entry("a/..", FOLDER)],
        [("a", FILE, -1, 0, "", 0)],
    ],
)
def test_an_invalid_listing_is_rejected(listing):
    """Before anything changes."""
    with pytest.raises(InvalidError, match="invalid or misplaced"):
        compare({}, listing)


def test_devices_are_left_out_and_unstable_files_are_sent_again():
    """A file that has just changed may change again within its clock's resolution."""
    fresh = ("a", FILE, 0, 0, "", UNSTABLE)
    changes = compare({"a": fresh}, [entry("null", stat.S_IFCHR | 0o666), fresh])
    assert (changes.removed, changes.added) == (["a"], [1])


def test_a_linked_dockerfile_is_found_in_a_listing():
    """A loop of links is no file."""
    listing = [
        entry("d", FOLDER),
        entry("d/f"),
        entry("l", LINK, "/d/../d/f"),
        entry("o", LINK, "o"),
    ]
    assert [position_of(listing, name) for name in ("l", "o", "d", "x")] == [1, None, None, None]


@pytest.mark.parametrize(
    ("paths", "ignored", "expected"),
    [
        (["/src/*.py"], [], "src src/a.py"),
        (["src/[ab].py"], ["**/*.txt"], "src src/a.py src/deep src/deep/c.py"),
        (["./link/a.py"], [], "link src src/a.py"),
        (["../root"], [], "root src src/b.txt"),
        (["loop", "none/x"], [], "loop"),
        (["src/**/c.py"], ["src", "!src/deep/c.py"], "src src/deep src/deep/c.py"),
        (["link/a.py"], ["link"], ""),
        (["."], ["*", "!**/none"], ""),
    ],
)
def test_the_client_lists_what_a_build_reads(tmp_path, paths, ignored, expected):
    """Links on the way are followed inside the context."""
    files = dict.fromkeys(("src/a.py", "src/b.txt", "src/deep/c.py", "other"), "")
    write(tmp_path, files | {"link": "->src", "root": "->/src/b.txt", "loop": "->loop"})
    listing = Directory(str(tmp_path), Patterns(ignored)).listing(followed_paths(paths))
    assert len(compare({}, listing).added) == len(listing)
    assert sorted(found[0] for found in listing) == expected.split()


def archive_of(*members):
    """Return an archive of members, each a name, a type and a link target."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, kind, link in members:
            member = tarfile.TarInfo(name)
            member.type, member.linkname, member.size = kind, link, int(kind == tarfile.REGTYPE)
            archive.addfile(member, io.BytesIO(b"x"))
    return buffer.getvalue()


@pytest.mark.parametrize(
    ("members", "reason"),
    [
        ([("a/../../x", tarfile.REGTYPE, "")], "leads out"),
        ([("l", tarfile.SYMTYPE, ".."), ("l/x", tarfile.REGTYPE, "")], "is not a directory"),
        ([("h", tarfile.LNKTYPE, "../victim")], "leads out"),
        ([("l", tarfile.SYMTYPE, ".."), ("h", tarfile.LNKTYPE, "l/victim")], "hard link"),
        ([("d", tarfile.DIRTYPE, ""), ("d", tarfile.SYMTYPE, "..")], "both a directory"),
        ([("x" * 300, tarfile.REGTYPE, "")], "too long"),
    ],
)
def test_an_archive_cannot_leave_its_directory(place, tmp_path, members, reason):
    """The error names the entry."""
    write(tmp_path, {"victim": ""})
    with pytest.raises(InvalidError, match=reason):
        unpack_context(io.BytesIO(archive_of(*members)), place, lambda _: None)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["store", "victim"]
    assert (tmp_path / "victim").stat().st_nlink == 1


def test_an_archive_replaces_links_and_has_no_devices(place, tmp_path):
    """A Dockerfile that is a link is resolved inside the context."""
    victim = write(tmp_path, {"victim": "mine"}) / "victim"
    data = archive_of(
        ("a", tarfile.SYMTYPE, str(victim)),
        ("Dockerfile", tarfile.SYMTYPE, str(victim)),
        ("dev", tarfile.CHRTYPE, ""),
        ("/a", tarfile.REGTYPE, ""),
    )
    unpadded = data[: 4 * tarfile.BLOCKSIZE + 1]
    unpack_context(io.BytesIO(unpadded), place, lambda _: None)
    assert sorted(path.name for path in place.iterdir()) == ["Dockerfile", "a"]
    assert (read_in_context(place, "../a"), read_in_context(place, "Dockerfile")) == (b"x", None)
    assert victim.read_text() == "mine"


def test_a_truncated_archive_is_rejected(place):
    """Its last file has no content."""
    data = archive_of(("a", tarfile.REGTYPE, ""))[: tarfile.BLOCKSIZE]
    with pytest.raises(InvalidError, match="not a complete tar archive"):
        unpack_context(io.BytesIO(data), place, lambda _: None)


async def test_files_that_are_removed_after_the_listing_are_left_out(place, tmp_path):
    """They are sent when they are back."""
    files = {"kept": "1", ".swap": "2", "d/tmp": "3"}
    source, store = write(tmp_path / "source", files), ContextStore(place, lambda _: None)
    sender = LocalSender(source)
    (source / ".swap").unlink()
    shutil.rmtree(source / "d")
    async with store.copy_of(["me"], "test") as copy:
        await copy.update(sender)
        assert sorted(described(copy.files)) == ["d", "kept"]
    assert await sync(store, write(source, files)) > 1
