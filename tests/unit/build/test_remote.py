"""Downloads and git checkouts, from a real server on loopback."""

import functools
import hashlib
import http.server
import os
import stat
import subprocess
import threading

import pytest

from proto.errors import DeniedError, InvalidError, ResourceExhaustedError, UnavailableError
from tests.support import needs
from worker.build.dockerfile.sources import git_source
from worker.build.plan import GitSource, UrlSource
from worker.build.remote import checkout, download, git_token
from worker.images import addresses
from worker.images.distribution import dns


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


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", "2130706433", "[::ffff:127.0.0.1]"])
async def test_loopback_needs_host_access(site, tmp_path, host):
    """Under any spelling, for downloads and for each protocol of git."""
    needs.program("git")
    root, url = site
    (root / "f").write_text("content")
    place = f"{host}:{url.rpartition(':')[2]}"
    source = UrlSource(url=f"http://{place}/f", filename="f")
    with pytest.raises(DeniedError, match=r"needs the permission host\.access"):
        await download(source, tmp_path, bytes_max=100, has_host_access=False)
    for scheme in ("http", "git", "ssh"):
        repository = GitSource(remote=f"{scheme}://{place}/r.git")
        with pytest.raises(DeniedError, match=r"needs the permission host\.access"):
            await checkout(repository, tmp_path / "a", has_host_access=False)
    assert [path.name for path in tmp_path.iterdir()] == ["site"]


@pytest.fixture
def outside(site, monkeypatch):
    """The site under a name that only the first lookup knows, as if that were another machine."""
    root, inner = site

    async def look_up(host):
        return [{"git.test": "127.0.0.2"}[host]]

    class Handler(http.server.SimpleHTTPRequestHandler):
        def do_GET(self):
            if not self.path.startswith("/moved"):
                return super().do_GET()
            self.send_response(302)
            self.send_header("Location", inner + self.path.removeprefix("/moved"))
            return self.end_headers()

    monkeypatch.setenv("no_proxy", "127.0.0.1,git.test")
    monkeypatch.setattr(dns, "_lookup", look_up)
    monkeypatch.setattr(addresses, "is_node_local", lambda address: address != "127.0.0.2")
    handler = functools.partial(Handler, directory=root)
    with http.server.ThreadingHTTPServer(("127.0.0.2", 0), handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield f"http://git.test:{server.server_port}"
        server.shutdown()
        thread.join()


async def test_other_hosts_cannot_lead_to_loopback(site, outside, tmp_path):
    """Neither by a redirect nor by a submodule, however deep; the checked address is used."""
    needs.program("git")
    root, inner = site
    script = f"""
        cd {tmp_path}; git config --global user.name t; git config --global user.email t@t.test
        new() {{
            git init -qb main $1; cd $1; echo $1 >file
            if [ -n "$2" ]; then
                git update-index --add --cacheinfo 160000,$(git -C ../$2 rev-parse HEAD),sub
                printf '[submodule "a b"]\\npath = sub\\nurl = %s\\n' $3 >.gitmodules
                git add .gitmodules
            fi
            git add file; git commit -qm m; git clone -q --bare . {root}/$1.git
            git -C {root}/$1.git update-server-info; cd ..
        }}
        new leaf; new good leaf ../leaf.git; new top good {outside}/good.git
        new bad leaf {inner}/leaf.git; new deep bad ../bad.git; new path leaf {root}/leaf.git"""
    environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path)}
    subprocess.run(["sh", "-ec", script], env=environment, check=True)  # noqa: ASYNC221 -- set-up

    async def fetch(name):
        source = GitSource(remote=f"{outside}/{name}.git")
        return await checkout(source, tmp_path / "out", has_host_access=False)

    for name in ("bad", "deep", "path"):
        with pytest.raises(DeniedError, match=r"host\.access"):
            await fetch(name)
    with pytest.raises(UnavailableError, match="302"):
        await fetch("moved/leaf")
    await fetch("top")
    assert (tmp_path / "out/sub/sub/file").read_text() == "leaf\n"
    direct, moved = (
        UrlSource(url=f"{outside}/{p}leaf.git/HEAD", filename="f") for p in ("", "moved/")
    )
    with pytest.raises(DeniedError, match=r"host\.access"):
        await download(moved, tmp_path, bytes_max=100, has_host_access=False)
    await download(direct, tmp_path, bytes_max=100, has_host_access=False)
    assert (tmp_path / "f").read_text() == "ref: refs/heads/main\n"


def test_addresses_of_the_node():
    """Nothing is sent to them here."""
    own = ["127.9.9.9", "::1", "0.0.0.0", "::", "169.254.1.1", "::ffff:169.254.1.1", "fe80::1%eth0"]
    others = ["10.0.0.1", "192.0.2.1", "2001:db8::1"]
    assert [text for text in own + others if addresses.is_node_local(text)] == own


async def test_a_url_is_requested_as_written(tmp_path, monkeypatch):
    """So is the target of a redirect; only what HTTP cannot carry is encoded."""
    asked = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            asked.append(self.path)
            self.send_response(302 if len(asked) == 1 else 200)
            self.send_header("Location", "/b%3Ac?sig=x%2Fy%7e")
            self.end_headers()

    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            url = f"http://127.0.0.1:{server.server_port}/a%40b/ä b?key=x%2Fy#part"
            await download(UrlSource(url=url, filename="f"), tmp_path, bytes_max=100)
        finally:
            server.shutdown()
            thread.join()
    assert asked == ["/a%40b/%C3%A4%20b?key=x%2Fy", "/b%3Ac?sig=x%2Fy%7e"]


async def test_the_token_for_a_host_comes_before_the_general_one():
    """No other host gets it."""
    secrets = {"GIT_AUTH_TOKEN.a.test:81": b"own\n", "GIT_AUTH_TOKEN": b"general"}

    async def secret(name):
        return secrets.get(name)

    remotes = ("https://a.test:81/r.git", "https://b.test/r.git", "git://a.test:81/r.git")
    found = [await git_token(GitSource(remote=remote), secret) for remote in remotes]
    assert found == ["own", "general", ""]


async def test_options_of_a_git_url(site, tmp_path):
    """The submodule does not exist, and the branch has moved on from the tagged commit."""
    needs.program("git")
    root, url = site
    script = f"""
        cd {tmp_path}; git init -qb main work; cd work; echo 1 >a
        git config user.name t; git config user.email t@example.com
        printf '[submodule "s"]\\npath = s\\nurl = ../none.git\\n' >.gitmodules; git add .
        git update-index --add --cacheinfo 160000,{"1" * 40},s
        GIT_COMMITTER_DATE='@1000000000 +0000' git commit -qm m; git tag -am m v1
        git rev-parse HEAD; echo 2 >a; git commit -qm m a
        git clone -q --bare . {root}/r.git; git -C {root}/r.git update-server-info"""
    first = subprocess.check_output(["sh", "-ec", script], text=True).strip()  # noqa: ASYNC221 -- set-up

    async def fetch(name, query):
        return await checkout(git_source(f"{url}/r.git?submodules=false&{query}"), tmp_path / name)

    await fetch("a", "ref=v1&mtime=commit&keep-git-dir")
    assert (tmp_path / "a/a").stat().st_mtime == 10**9
    assert subprocess.check_output(["git", "describe"], cwd=tmp_path / "a") == b"v1\n"  # noqa: ASYNC221 -- quick
    assert await fetch("b", f"branch=main&checksum={first}&fetch-by-commit") == first
    for query in ("fetch-by-commit", "mtime=now", "keep-git-dir=maybe"):
        with pytest.raises(InvalidError, match=query.partition("=")[0]):
            await fetch("c", query)
    with pytest.raises(UnavailableError, match=r"none\.git"):
        await checkout(git_source(f"{url}/r.git"), tmp_path / "c")
