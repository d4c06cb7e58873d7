"""Makes images from Debian's packages, without a registry and without installing anything.

A package is downloaded once and kept in the virtual environment. Of those that a package depends
on, the ones that only matter for its installation are left out.
"""

from __future__ import annotations

import fcntl
import io
import re
import subprocess
import sys
import tarfile
from collections.abc import Iterable, Mapping
from pathlib import Path

DOWNLOADS = Path(sys.prefix) / "debian"
# The second half is for just-in-time compilation in PostgreSQL, which small queries do not need.
_NOT_NEEDED = re.compile(
    "perl.*|libperl.*|lib.*-perl|adduser|debconf|dpkg|tar|usrmerge|ucf|ssl-cert|sensible-utils"
    "|init-system-helpers|sysvinit-utils|lsb-base|passwd|locales|libc-l10n|libc-bin|openssl"
    "|libsemanage.*|libsepol.*|libpam-modules.*|postgresql.*-common"
    "|libllvm.*|libz3.*"
)
_LEFT_OUT = re.compile(r"\./(usr/share/(doc|man|locale|info|lintian|bug|perl5?)/|var/|etc/|run/)")
_URI = re.compile(r"'[^']+' (([^_]+)_\S+\.deb) ")


def make_image(
    target: Path,
    packages: Iterable[str],
    *,
    programs: Mapping[str, str],
    users: Mapping[str, int] = {},
    homes: Mapping[str, str] = {},
) -> None:
    """Write the tar of an image's root.

    Args:
        target: the file to write.
        packages: the names of Debian packages; busybox is always there.
        programs: scripts by their paths.
        users: the IDs of users by their names; groups have the same.
        homes: the directories that belong to users.
    """
    DOWNLOADS.mkdir(exist_ok=True)
    with (DOWNLOADS / "lock").open("w") as lock:  # Another test may be fetching the same files.
        fcntl.flock(lock, fcntl.LOCK_EX)
        debs = _downloaded(("busybox-static", *packages))
    with tarfile.open(target, "w") as image:
        for deb in debs:
            _add_package(image, deb)
        for link in ("sh", "cat", "wget", "sleep"):
            entry = tarfile.TarInfo(f"./bin/{link}")
            entry.type, entry.linkname = tarfile.SYMTYPE, "busybox"
            image.addfile(entry)
        _add_directory(image, "tmp", mode=0o1777)
        _add_directory(image, "run")
        names = {"root": 0, **users}
        _add_file(
            image, "etc/passwd", "".join(f"{n}:x:{i}:{i}::/:/bin/sh\n" for n, i in names.items())
        )
        _add_file(image, "etc/group", "".join(f"{n}:x:{i}:\n" for n, i in names.items()))
        for path, text in programs.items():
            _add_file(image, path, text, mode=0o755)
        for path, user in homes.items():
            _add_directory(image, path, mode=0o700, owner=names[user])


def _downloaded(packages: Iterable[str]) -> list[Path]:
    """Return the files of packages and of those that they need; download what is not there."""
    # To a machine on which nothing is installed, apt names all that the packages need.
    (DOWNLOADS / "archives" / "partial").mkdir(parents=True, exist_ok=True)
    (DOWNLOADS / "status").touch()
    places = {"State::status": "status", "Cache": "", "Cache::pkgcache": "pkgcache.bin"}
    wanted = _run(
        *("apt-get", "install", "--print-uris", "-qq", "--no-install-recommends"),
        *(f"-oDir::{setting}={DOWNLOADS / place}" for setting, place in places.items()),
        *packages,
    )
    files = {name: file for file, name in _URI.findall(wanted) if not _NOT_NEEDED.fullmatch(name)}
    missing = [name for name, file in files.items() if not (DOWNLOADS / file).exists()]
    if missing:
        _run("apt-get", "download", "-q", *missing, directory=DOWNLOADS)
    return [DOWNLOADS / file for file in files.values()]


def _run(*command: str, directory: Path | None = None) -> str:
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{' '.join(command)}: {done.stderr} (try apt-get update)"
    return done.stdout


def _add_package(image: tarfile.TarFile, deb: Path) -> None:
    """Copy the files of a package."""
    unpack = ("dpkg-deb", "--fsys-tarfile", str(deb))
    with (
        subprocess.Popen(unpack, stdout=subprocess.PIPE) as process,
        tarfile.open(fileobj=process.stdout, mode="r|") as package,
    ):
        for entry in package:
            if not _LEFT_OUT.match(entry.name):
                image.addfile(entry, package.extractfile(entry) if entry.isreg() else None)
    assert process.returncode == 0, f"{deb.name} cannot be unpacked"


def _add_file(image: tarfile.TarFile, path: str, text: str, *, mode: int = 0o644) -> None:
    entry = tarfile.TarInfo(f"./{path}")
    entry.size, entry.mode = len(text.encode()), mode
    image.addfile(entry, io.BytesIO(text.encode()))


def _add_directory(image: tarfile.TarFile, path: str, *, mode: int = 0o755, owner: int = 0) -> None:
    entry = tarfile.TarInfo(f"./{path}")
    entry.type, entry.mode, entry.uid, entry.gid = tarfile.DIRTYPE, mode, owner, owner
    image.addfile(entry)
