"""Git LFS, redirects and submodules, for stacks and for builds, with two servers on loopback."""

import shutil
import tempfile
from pathlib import Path

import pytest

from manager.controllers.git.repository import check_out, poll
from manager.git.jobs import Remote
from proto.errors import DeniedError, InvalidError, ResourceExhaustedError, UnavailableError
from proto.objects import GitCredentials
from tests.support.gitserver import run_git_server
from tests.support.ports import free_port
from worker.build.git.lfscache import LfsCache
from worker.build.plan import GitSource
from worker.build.remote import checkout
from worker.images import addresses

pytestmark = pytest.mark.integration
TOKEN = "sesame"


@pytest.fixture(scope="module")
def own(tmp_path_factory):
    """The repository's server, whose address counts as another machine's."""
    with (
        pytest.MonkeyPatch.context() as patch,
        run_git_server(tmp_path_factory.mktemp("own") / "all", "127.0.0.2", free_port()) as server,
    ):
        patch.setenv("no_proxy", "*")
        patch.setattr(addresses, "is_node_local", lambda address: address != "127.0.0.2")
        yield server


@pytest.fixture(scope="module")
def other(tmp_path_factory):
    """A server that needs `host.access`."""
    with run_git_server(tmp_path_factory.mktemp("other") / "all", "127.0.0.1", free_port()) as made:
        yield made


@pytest.fixture
def for_stack(tmp_path):
    """Returns the directory of a stack's checkout."""

    async def fetch(url, bytes_max=1 << 30, cache=None, **options):
        root = Path(tempfile.mkdtemp(dir=tmp_path))
        await check_out(
            Remote(url, "HEAD", GitCredentials(TOKEN), **options), root, bytes_max, cache
        )
        return root

    return fetch


@pytest.fixture
def for_build(tmp_path):
    """Returns the directory of a build's context."""

    async def fetch(url, *, has_host_access=False, **options):
        root, source = Path(tempfile.mkdtemp(dir=tmp_path)), GitSource(remote=url, **options)
        await checkout(source, root, token=TOKEN, has_host_access=has_host_access)
        return root

    return fetch


def create_with_lfs(server, name, token=TOKEN):
    """Create a repository whose `a.bin` is in LFS."""
    repository = server.create(name, token)
    repository.track_in_lfs("*.bin")
    repository.commit({"a.bin": "picture"})
    assert repository.git("show", "HEAD:a.bin").startswith("version https://git-lfs")
    return repository


def read_tree(root):
    """Return the content of each file, and whether it is executable or a link."""
    return {
        str(path.relative_to(root)): (path.read_bytes(), path.lstat().st_mode & 0o170100)
        for path in root.rglob("*")
        if path.is_file() and ".git" not in path.parts
    }


async def test_checkout_equals_that_of_git_lfs(own, for_stack, for_build, tmp_path):
    """With two batches, equal and empty files, odd names, a link and an excluded folder."""
    repository = create_with_lfs(own, "many")
    (repository.path / "a.bin").chmod(0o755)
    repository.commit(
        {f"many/{i}.bin": str(i) for i in range(101)}
        | {" ä\udcff b.bin": "picture", "empty.bin": "", "link.bin": Path("a.bin")}
        | {"raw/big.bin": "unused", ".lfsconfig": "[lfs]\r\nfetchexclude = x, raw\r\n"}
        | {"pointer.txt": repository.git("show", "HEAD:a.bin")}
    )
    repository.git(
        *("clone", "-qc", "filter.lfs.process=git-lfs filter-process"),
        *(repository.url.replace("//", f"//me:{TOKEN}@"), tmp_path / "stock"),
    )
    expected = read_tree(tmp_path / "stock")
    assert expected["a.bin"] == (b"picture", 0o100100)
    assert read_tree(await for_stack(repository.url)) == expected
    assert read_tree(await for_build(repository.url)) == expected


async def test_lfs_file_is_downloaded_once(own, for_stack, tmp_path):
    """A preview reads those of its parent; a damaged one is fetched again."""
    repository, kept = create_with_lfs(own, "cached"), tmp_path / "cache"
    (stored,) = repository.path.glob(".git/lfs/objects/*/*/*")

    async def read(*directories):
        return (
            (await for_stack(repository.url, cache=LfsCache(*directories))) / "a.bin"
        ).read_text()

    assert await read(kept) == "picture"
    (kept / stored.name).write_text("pictuRe")
    assert await read(kept) == "picture"
    stored.unlink()
    assert await read(kept) == await read(tmp_path / "preview", kept) == "picture"
    repository.commit({"a.bin": "another"})
    assert await read(kept) == "another"
    assert [path.read_text() for path in kept.iterdir()] == ["another"]


async def test_lfs_failures_name_their_cause(own, for_stack, for_build):
    """A build needs only the files of its directory."""
    repository = create_with_lfs(own, "damaged")
    (stored,) = repository.path.glob(".git/lfs/objects/*/*/*")
    for content in ("pictuRe", "pict", "picture and more"):
        stored.write_text(content)
        with pytest.raises(UnavailableError, match=r"a\.bin.*does not match its pointer"):
            await for_stack(repository.url)
    stored.unlink()
    with pytest.raises(UnavailableError, match=r"LFS.*a\.bin.*Object does not exist"):
        await for_stack(repository.url)
    repository.commit({"web/large.bin": "x" * 2_000_000})
    stored.unlink(missing_ok=True)
    context = await for_build(repository.url, subdirectory="web")
    assert (context / "large.bin").stat().st_size == 2_000_000
    with pytest.raises(ResourceExhaustedError, match=r"LFS.*limit of 1 MiB"):
        await for_stack(repository.url, 1 << 20)
    for url in (f"file://{repository.path}", f"{own.url}/api?x="):
        repository.commit({".lfsconfig": f"[lfs]\nurl = {url}\n"})
        with pytest.raises(InvalidError, match=r"correct \.lfsconfig"):
            await for_stack(repository.url)


@pytest.mark.parametrize("way", ["config", "batch", "redirect"])
async def test_other_lfs_server_is_checked_and_gets_no_token(own, other, for_stack, for_build, way):
    """Whoever names it."""
    repository, storage = create_with_lfs(own, way), create_with_lfs(other, way, "")
    if way == "config":
        repository.commit({".lfsconfig": f"[lfs]\nurl = {storage.url}/info/lfs\n"})
    elif way == "batch":
        (repository.path / ".git/storage").write_text(storage.url)
    else:
        (own.create("hop").path / ".git/moved").write_text(storage.url)
        (repository.path / ".git/storage").write_text(f"{own.url}/hop")
    for fetch in (for_stack, for_build):
        with pytest.raises(DeniedError, match=r"host\.access"):
            await fetch(repository.url)
    assert not other.list_passwords(way)
    root = await for_stack(repository.url, has_host_access=True)
    assert (root / "a.bin").read_text() == "picture"
    assert other.list_passwords(way) == {""}


async def test_preview_gets_only_its_own_lfs_files(own, for_stack):
    """Also at an address without `.git`."""
    repository, foreign = create_with_lfs(own, "branch.git"), create_with_lfs(own, "foreign")
    root = await for_stack(f"{own.url}/branch", is_preview=True)
    assert (root / "a.bin").read_text() == "picture"
    repository.commit({".lfsconfig": f"[lfs]\nurl = {foreign.url}/info/lfs\n"})
    with pytest.raises(UnavailableError, match="a preview has none for other repositories"):
        await for_stack(repository.url, is_preview=True)
    assert own.list_passwords("foreign") == {""}


async def test_addresses_without_suffix_and_ssh_submodule(own, for_stack, for_build):
    """The submodule is on the repository's host, so it is fetched with the token."""
    repository, library = own.create("app.git", TOKEN), create_with_lfs(own, "lib.git")
    repository.add_submodule("lib", "git@127.0.0.2:lib", library.git("rev-parse", "HEAD"))
    url = f"{own.url}/app"
    found = await poll(Remote(url, "HEAD", GitCredentials(TOKEN)))
    assert found.refs == {"HEAD": repository.git("rev-parse", "HEAD")}
    for fetch in (for_stack, for_build):
        assert (await fetch(url) / "lib/a.bin").read_text() == "picture"
    with pytest.raises(UnavailableError, match=r"submodule lib .*a preview has none"):
        await for_stack(url, is_preview=True)


async def test_submodule_on_another_host_gets_no_token(own, other, for_stack):
    """A private one fails with that cause."""
    repository, library = own.create("user", TOKEN), create_with_lfs(other, "public.git", "")
    repository.add_submodule("lib", library.url, library.git("rev-parse", "HEAD"))
    root = await for_stack(repository.url, has_host_access=True)
    assert (root / "lib/a.bin").read_text() == "picture"
    (library.path / ".git/token").write_text(TOKEN)
    with pytest.raises(UnavailableError, match=r"submodule lib .*go only to the server of"):
        await for_stack(repository.url, has_host_access=True)
    assert other.list_passwords("public.git") == {""}


async def test_redirect_to_another_server_gets_no_token(own, other, for_stack, for_build):
    """Only a build with `host.access` follows it."""
    old, new = own.create("old"), create_with_lfs(other, "new.git", "")
    (old.path / ".git/moved").write_text(new.url)
    for fetch in (for_stack, for_build):
        with pytest.raises(UnavailableError, match=f"{new.url}, which is another server"):
            await fetch(old.url)
    assert not other.list_passwords("new.git")
    assert (await for_build(old.url, has_host_access=True) / "a.bin").read_text() == "picture"
    assert other.list_passwords("new.git") == {""}


async def test_sha256_repository_is_checked_out(own, for_stack, for_build):
    """Git must know the format before it fetches."""
    repository = own.create("sha256")
    shutil.rmtree(repository.path / ".git")
    repository.git("init", "-qb", "main", "--object-format=sha256")
    repository.commit({"file": "text"})
    for fetch in (for_stack, for_build):
        assert (await fetch(repository.url) / "file").read_text() == "text"
