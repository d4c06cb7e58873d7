"""The model of git gives the results of the real program and `git http-backend`."""

import asyncio
import contextlib

import pytest

from manager.controllers.git.repository import check_out, poll
from manager.git.jobs import Remote
from proto.clock import SystemClock
from proto.errors import UnavailableError
from proto.objects import GitCredentials
from proto.world import enter_world
from tests.sim.cluster.models.git import MAIN, Repository
from tests.sim.cluster.programs import model_programs
from tests.sim.seeded import SeededWorld
from tests.support.gitserver import run_git_server
from tests.support.ports import free_port


@contextlib.contextmanager
def _serve_model(_directory):
    repository = Repository(asyncio.get_running_loop(), "sesame")
    with enter_world(SeededWorld(0, SystemClock(), model_programs(repository.programs))):
        yield repository, "http://127.0.0.1/shop"


@contextlib.contextmanager
def _serve_git(directory):
    with run_git_server(directory, "127.0.0.1", free_port()) as server:
        repository = server.create("shop", "sesame")
        yield repository, repository.url


@pytest.mark.parametrize("serve", [_serve_model, _serve_git])
async def test_refs_are_listed_and_checked_out(serve, tmp_path, monkeypatch):
    """A wrong token and a missing branch fail."""
    monkeypatch.setenv("no_proxy", "*")
    (tree := tmp_path / "tree").mkdir()
    with serve(tmp_path / "server") as (repository, url):
        first, second = repository.commit({"a": "1"}), repository.commit({"b": "2"}, "new/a/b")
        remote = Remote(url, MAIN, GitCredentials("sesame"), has_host_access=True)
        branch = "refs/heads/new/a/b"
        assert (await poll(remote)).refs == {MAIN: first}
        assert (await poll(remote, "new/*")).refs == {MAIN: first, branch: second}
        found = await poll(remote._replace(ref="HEAD"), "*")
        assert found.refs == {"HEAD": first, branch: second}
        found = await poll(remote._replace(credentials=GitCredentials("wrong")))
        assert "asks for a valid token" in found.error
        assert await check_out(remote._replace(ref=branch), tree) == (second, "Tester", "change")
        assert {path.name: path.read_text() for path in tree.iterdir()} == {"a": "1", "b": "2"}
        with pytest.raises(UnavailableError, match="couldn't find remote ref refs/heads/gone"):
            await check_out(remote._replace(ref="refs/heads/gone"), tree)
