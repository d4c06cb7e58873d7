"""Downloads and git checkouts, from a real server on loopback."""

import functools
import hashlib
import http.server
import stat
import subprocess
import threading

import pytest

from proto.errors import InvalidError, ResourceExhaustedError, UnavailableError
from tests import needs
from worker.build.plan import GitSource, UrlSource
from worker.build.remote import checkout, download


@pytest.fixture
def site(tmp_path, monkeypatch):
    """A served directory, and its URL."""
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    root = tmp_path / "site"
    root.mkdir()
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=root)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield root, f"http://me:hunter2@127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()


async def test_download(site, tmp_path):
    """It is verified and limited, and errors do not show the password."""
    root, url = site
    (root / "f").write_text("content")
    digest = "sha256:" + hashlib.sha256(b"content").hexdigest()

    async def fetch(path, name, checksum="", bytes_max=100):
        source = UrlSource(url=f"{url}/{path}", filename=name, checksum=checksum)
        return await download(source, tmp_path, bytes_max=bytes_max)

    assert await fetch("f", "a", digest) == digest
    found = (tmp_path / "a").stat()
    assert (stat.S_IMODE(found.st_mode), found.st_mtime) == (
        0o600,
        int((root / "f").stat().st_mtime),
    )
    with pytest.raises(InvalidError, match="digest mismatch"):
        await fetch("f", "b", "sha256:" + "0" * 64)
    with pytest.raises(ResourceExhaustedError):
        await fetch("f", "c", bytes_max=3)
    with pytest.raises(InvalidError, match=r"http://xxxxx@.*status 404"):
        await fetch("none", "d")


async def test_checkout(site, tmp_path):
    """A branch, a commit and a subdirectory; a link cannot lead out of the repository."""
    needs.program("git")
    root, url = site
    work = tmp_path / "work"
    script = f"""
        git init -qb main {work}; cd {work}; mkdir doc; echo 1 >doc/a; ln -s /etc out
        commit() {{ git add .; git -c user.name=t -c user.email=t@example.com commit -qm m; }}
        commit; git rev-parse HEAD; echo 2 >doc/a; commit
        git clone -q --bare . {root}/r.git; git -C {root}/r.git update-server-info"""
    first = subprocess.check_output(["sh", "-ec", script], text=True).strip()  # noqa: ASYNC221 -- set-up

    async def fetch(name, **options):
        return await checkout(GitSource(remote=f"{url}/r.git", **options), tmp_path / name)

    assert await fetch("a", ref=first, subdirectory="doc") == first
    assert (tmp_path / "a/a").read_text() == "1\n"
    await fetch("b")
    assert sorted(path.name for path in (tmp_path / "b").iterdir()) == ["doc", "out"]
    await fetch("c", ref="main", keep_git_dir=True)
    assert "hunter2" not in (tmp_path / "c/.git/config").read_text()
    with pytest.raises(InvalidError, match="no directory"):
        await fetch("d", subdirectory="out")
    with pytest.raises(InvalidError, match="expected checksum"):
        await fetch("d", checksum=first)
    with pytest.raises(UnavailableError, match="couldn't find remote ref nope"):
        await fetch("d", ref="nope")
    assert sorted(path.name for path in tmp_path.iterdir()) == ["a", "b", "c", "site", "work"]
