"""The stock git against `git http-backend` on loopback."""

import pytest

from manager.controllers.git.repository import check_out, poll
from manager.git.jobs import Remote
from proto.errors import DeniedError, ResourceExhaustedError, UnavailableError
from proto.objects import GitCredentials
from tests.support.certificates import issue
from tests.support.gitserver import run_git_server
from tests.support.ports import free_port

pytestmark = pytest.mark.integration
MAIN = "refs/heads/main"


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """It has HTTPS, with a CA that the daemon's `SSL_CERT_FILE` names."""
    folder, ca = tmp_path_factory.mktemp("git"), issue("ca", is_ca=True)
    (folder / "ca.pem").write_text(ca.pem)
    with (
        pytest.MonkeyPatch.context() as patch,
        run_git_server(folder / "all", "127.0.0.1", free_port(), tls=issue("git", ca)) as made,
    ):
        patch.setenv("SSL_CERT_FILE", str(folder / "ca.pem"))
        patch.setenv("no_proxy", "*")
        yield made


def list_names(directory):
    """Return what a directory has."""
    return [path.name for path in directory.iterdir()]


def reach(repository, token="", ref=MAIN, **options):
    """Return the remote for an account that may reach loopback."""
    return Remote(repository.url, ref, GitCredentials(token), has_host_access=True, **options)


async def test_private_repository_needs_its_token_and_a_trusted_server(
    server, tmp_path, monkeypatch
):
    """The checkout has no `.git`."""
    repository = server.create("private", "sesame")
    commit = repository.commit({"file": "text"}, message="First\n\nMore")
    repository.git("tag", "-a", "-m", "release", "v1")
    assert "asks for a valid token" in (await poll(reach(repository, "wrong"))).error
    remote = reach(repository, "me:sesame", "refs/tags/v1")
    assert (await poll(remote)).refs["refs/tags/v1"] == commit
    assert await check_out(remote, tmp_path) == (commit, "Tester", "First")
    assert list_names(tmp_path) == ["file"]
    monkeypatch.delenv("SSL_CERT_FILE")
    assert "certificate" in (await poll(remote)).error


async def test_followed_default_branch_is_not_listed_for_previews(server):
    """The pattern matches it."""
    repository = server.create("default")
    main, other = repository.commit({"file": ""}), repository.commit({"file": "x"}, "other")
    found = await poll(reach(repository, ref="HEAD"), "*")
    assert found.refs == {"HEAD": main, "refs/heads/other": other}


async def test_loopback_needs_host_access(server, tmp_path):
    """The server gets no request."""
    repository = server.create("local")
    repository.commit({"file": ""})
    remote = Remote(repository.url, MAIN)
    assert "needs the permission host.access" in (await poll(remote)).error
    with pytest.raises(DeniedError):
        await check_out(remote, tmp_path)
    assert not server.list_passwords("local")


async def test_size_is_limited(server, tmp_path):
    """The files count as they are checked out, however well they compress."""
    repository = server.create("large")
    repository.commit(dict.fromkeys("ab", "x" * 700_000))
    with pytest.raises(ResourceExhaustedError, match="larger than the limit of 1 MiB"):
        await check_out(reach(repository), tmp_path, 1 << 20)


async def test_checkout_leaves_the_reserve_of_the_disk(server, tmp_path, monkeypatch):
    """The leader's log is on that disk."""
    repository = server.create("small")
    repository.commit({"file": ""})
    monkeypatch.setattr("worker.diskspace.reserve_bytes", lambda total_bytes: total_bytes + 1)
    with pytest.raises(ResourceExhaustedError, match="no space left on device"):
        await check_out(reach(repository), tmp_path)


async def test_submodule_is_no_path_of_the_node_and_gets_no_token_in_a_preview(server, tmp_path):
    """Whoever can push a branch could otherwise read all that the token can."""
    library, repository = server.create("library", "sesame"), server.create("app", "sesame")
    commit = library.commit({"file": "library"})
    repository.add_submodule("lib", "../library", commit)
    for name in ("production", "preview", "path"):
        (tmp_path / name).mkdir()
    await check_out(reach(repository, "sesame"), tmp_path / "production")
    assert list_names(tmp_path / "production/lib") == ["file"]
    with pytest.raises(UnavailableError):
        await check_out(reach(repository, "sesame", is_preview=True), tmp_path / "preview")
    repository.add_submodule("lib", str(library.path), commit)
    with pytest.raises(UnavailableError, match="not allowed"):
        await check_out(reach(repository, "sesame"), tmp_path / "path")
