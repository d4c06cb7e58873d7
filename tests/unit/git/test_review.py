"""The review of a repository: its rights, its keys, and files with mistakes."""

import json
from types import SimpleNamespace

import msgspec
import pytest

from engine.git.keys import KeyOwner, PendingKeys
from manager.git.jobs import find_remote
from manager.git.rehearsal import rehearse_follow
from node.git.review import review_commit
from proto.deployments.gitwire import (
    CommitJob,
    FollowChange,
    ReviewFacts,
    ReviewRequest,
    WireVariable,
)
from proto.errors import SwarmError

VALID = {
    "services": {
        "web": {
            "build": {
                "context": ".",
                "dockerfile": "Dockerfile",
                "args": {"A": "1"},
                "secrets": ["s"],
            },
            "ports": [{"target": 80, "published": 80}],
            "volumes": [{"type": "bind", "source": "./data", "target": "/data"}],
            "depends_on": ["db"],
            "secrets": [{"source": "s"}],
            "configs": ["c"],
            "networks": {"n": {"aliases": ["a"]}},
            "deploy": {"labels": {"a": "b"}},
        },
        "db": {"image": "db", "environment": {"A": "$KEY"}, "volumes": ["v:/v"]},
    },
    "secrets": {"s": {"environment": "KEY"}},
    "configs": {"c": {"file": "Dockerfile"}},
    "volumes": {"v": {}},
    "networks": {"n": {}},
}


@pytest.fixture
def review(tmp_path):
    """Returns the review of a compose file."""
    (tmp_path / "Dockerfile").write_text("FROM scratch")
    job = CommitJob(
        stack="app",
        collection="/",
        socket="",
        root=str(tmp_path),
        host="a.test",
        adds_route=True,
        secrets={"KEY": "k"},
        origin="a/b",
        review=ReviewFacts(),
    )

    def read(content):
        (tmp_path / "compose.yml").write_text(json.dumps(content))
        outcome = review_commit(SimpleNamespace(warn=len), job)
        return msgspec.json.decode(msgspec.json.encode(outcome), type=type(outcome)).review

    return read


def damage(value, wrong):
    """Yield copies of a value, in each of which one part is wrong."""
    yield wrong
    if isinstance(value, dict):
        yield from (value | {key: new} for key in value for new in damage(value[key], wrong))
    elif isinstance(value, list):
        yield from ([new] for new in damage(value[0], wrong))


@pytest.mark.parametrize("wrong", [None, 7, "other", "${X:?}", [[]], {}, {"x": []}])
def test_reading_goes_on_after_any_mistake(review, wrong):
    """Later steps get a manifest that has failed its checks."""
    assert review(VALID).problems == []
    for content in damage(VALID, wrong):
        found = review(content)
        assert found.problems or found.services


def test_example_of_dotenv_names_variables(review, tmp_path):
    """Also as Windows saves it, and not if `.env` is committed."""
    (tmp_path / ".env.example").write_text("\ufeffA='1'\r\n# B=2\r\nexport C=\r\nKEY=x")
    assert [(row.name, row.example) for row in review(VALID).variables] == [("A", "1"), ("C", "")]
    (tmp_path / ".env").touch()
    assert review(VALID).variables == []


async def test_rehearsal_stores_nothing_and_needs_the_rights_to_follow(leader, world):
    """Another address does not get the stored token, and the process gets no secret."""
    secret = WireVariable(name="KEY", value="private", secret=True)
    asked = ReviewRequest(source=FollowChange(url="https://other.test/a"), variables=[secret])
    before = world.view.version, leader.source(), leader.rows()

    def rehearse(tx):
        return rehearse_follow(tx, "app", asked, world.rng, lambda: ("", ""))

    found = await world.as_("alice").transact(rehearse)
    remote = find_remote(found.view, found.source, found.now)
    assert (remote.credentials.token, remote.has_host_access) == ("", False)
    assert found.create_job("/checkout").secrets == {"KEY": "hidden"}
    assert (world.view.version, leader.source(), leader.rows()) == before
    with pytest.raises(SwarmError):
        await world.as_("bob").transact(rehearse)


async def test_key_of_a_review_is_kept_for_its_caller():
    """The host key that it has shown is pinned. Azure DevOps gets RSA."""
    keys, owner = PendingKeys(), KeyOwner("alice", "app", "git@ssh.dev.azure.com:v3/a/b/c")
    keys.keep(owner, pair := ("private", "public"), "seen")
    assert await keys.prepare(owner, FollowChange()) == (FollowChange(known_hosts="seen"), pair)
    _, other = await keys.prepare(owner._replace(caller="bob"), FollowChange())
    assert other[1].startswith("ssh-rsa ")
