"""Where `swarm cp` puts files, and what it refuses of a hostile container."""

from __future__ import annotations

import io
import tarfile
from pathlib import Path

import pytest

from cli.commands.project.copy import unpack as unpack_archive
from cli.errors import CommandError
from cli.plans.copying import CopiedEntries, CopyPlace, Kind, place_of, split_target


@pytest.mark.parametrize(
    ("text", "parts"),
    [
        ("web.1:/a:b", ("web.1", "/a:b")),
        ("./a:b", ("", "./a:b")),
        ("a", ("", "a")),
        ("-", ("", "-")),
    ],
)
def test_a_colon_names_a_container(text: str, parts: tuple[str, str]) -> None:
    """Unless the text begins as a path."""
    assert split_target(text) == parts


@pytest.mark.parametrize(
    ("source", "is_directory", "destination", "kind", "expected"),
    [
        ("a/f", False, "d", "directory", CopyPlace("d", "f")),
        ("a/f", False, "d/g", "missing", CopyPlace("d", "g")),
        ("a/f", False, "d/g", "file", CopyPlace("d", "g")),
        ("/a", True, "d", "directory", CopyPlace("d", "a")),
        ("/a/", True, "d", "directory", CopyPlace("d", "a")),
        ("/a/.", True, "d", "directory", CopyPlace("d", "")),
        ("/", True, "d", "directory", CopyPlace("d", "")),
        (".", True, "d", "directory", CopyPlace("d", "")),
        ("/a", True, "d/new/", "missing", CopyPlace("d", "new")),
        ("/a/.", True, "new", "missing", CopyPlace(".", "new")),
    ],
)
def test_places(
    *, source: str, is_directory: bool, destination: str, kind: Kind, expected: CopyPlace
) -> None:
    """Those of Docker's client."""
    assert place_of(source, destination, is_directory=is_directory, kind=kind) == expected


@pytest.mark.parametrize(
    ("is_directory", "destination", "kind"), [(True, "f", "file"), (False, "new/", "missing")]
)
def test_what_cannot_be_placed(*, is_directory: bool, destination: str, kind: Kind) -> None:
    """A directory on a file, and a file in a directory that does not exist."""
    with pytest.raises(CommandError):
        place_of("x", destination, is_directory=is_directory, kind=kind)


def entry(name: str, kind: bytes = tarfile.REGTYPE, linkname: str = "") -> tarfile.TarInfo:
    """Describe an entry of an archive."""
    info = tarfile.TarInfo(name)
    info.type, info.linkname, info.mode = kind, linkname, 0o6755
    return info


def unpack(directory: Path, *entries: tarfile.TarInfo) -> None:
    """Unpack an archive of empty files as the command does."""
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as archive:
        for one in entries:
            archive.addfile(one)
    data.seek(0)
    unpack_archive(data, str(directory), CopiedEntries("new", is_content=False))


def test_entries_get_the_new_name(tmp_path: Path) -> None:
    """Links within the archive, too. Nobody gets rights by a copy; devices are left out."""
    unpack(
        tmp_path,
        entry("old", tarfile.DIRTYPE),
        entry("old/f"),
        entry("old/hard", tarfile.LNKTYPE, "old/f"),
        entry("old/soft", tarfile.SYMTYPE, "/etc"),
        entry("old/null", tarfile.CHRTYPE),
    )
    assert sorted(path.name for path in (tmp_path / "new").iterdir()) == ["f", "hard", "soft"]
    assert (tmp_path / "new" / "f").stat().st_mode & 0o7777 == 0o755
    assert (tmp_path / "new" / "hard").samefile(tmp_path / "new" / "f")


@pytest.mark.parametrize(
    "entries",
    [
        [entry("old/../../f")],
        [entry("old/l", tarfile.SYMTYPE, ".."), entry("old/l/f")],
        [entry("old/l", tarfile.SYMTYPE, "../f"), entry("old/l")],
        [entry("old/l", tarfile.LNKTYPE, "old/../../secret")],
        [entry("old/l", tarfile.LNKTYPE, "old/elsewhere")],
    ],
)
def test_nothing_leads_out_of_the_directory(tmp_path: Path, entries: list[tarfile.TarInfo]) -> None:
    """Neither a name nor a link."""
    (tmp_path / "in").mkdir()
    (tmp_path / "secret").touch()
    with pytest.raises(CommandError, match="the archive"):
        unpack(tmp_path / "in", entry("old", tarfile.DIRTYPE), *entries)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["in", "secret"]


def test_a_link_of_an_earlier_copy_is_not_followed(tmp_path: Path) -> None:
    """Otherwise a container could write anywhere, with two copies of the same path."""
    secret = tmp_path / "home" / "secret"
    secret.parent.mkdir()
    secret.write_text("mine")
    top = entry("old", tarfile.DIRTYPE)
    to_file = entry("old/f", tarfile.SYMTYPE, str(secret))
    to_directory = entry("old/d", tarfile.SYMTYPE, str(secret.parent))
    unpack(tmp_path, top, to_file, to_directory)
    with pytest.raises(CommandError, match="would write through the symbolic link"):
        unpack(tmp_path, top, entry("old/d/secret"))
    unpack(tmp_path, top, entry("old/f"), entry("old/d", tarfile.DIRTYPE), entry("old/d/secret"))
    assert secret.read_text() == "mine"
    assert (tmp_path / "new" / "f").read_text() == ""
    assert not (tmp_path / "new" / "d").is_symlink()
