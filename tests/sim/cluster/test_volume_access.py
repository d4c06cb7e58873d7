"""Volumes on the nodes, among users and collections."""

import json
from unittest import mock

import pytest

from cli.connection import transport

from .cluster import open_cluster
from .play import Player
from .test_trash import connect, fill

OPTIONS = "-o type=cifs -o device=//nas/docs -o o=username=ann,password=sesame"


@pytest.fixture
def cluster():
    """The manager n1 and the worker n2."""
    with open_cluster(1) as cluster:
        Player(cluster).perform("cluster 1 1")
        cluster.require("n1", "collection create /Shared/team")
        yield cluster


@pytest.mark.parametrize("place", ["", "--node n2"])
def test_viewer_sees_no_password_of_a_volume(cluster, place):
    """An administrator does."""
    run = connect(cluster, "anna", "list inspect", "/Shared/team")
    cluster.require("n1", f"volume create {place} --collection /Shared/team {OPTIONS} docs")
    line = f"volume inspect {place} docs"
    assert json.loads(run(line).output)[0]["Options"]["o"] == "username=ann,password=(hidden)"
    assert "password=sesame" in cluster.require("n1", line)
    with mock.patch.object(transport, "decoded", wraps=transport.decoded) as decode:
        assert "docs" in run(f"volume ls {place}").output
        assert "docs" in run("volume ls --all-nodes").output
    bodies = b"".join(call.args[1] for call in decode.call_args_list)
    assert (bodies.count(b"password=(hidden)"), b"sesame" in bodies) == (2, False)


def test_collection_with_a_volume_is_not_removed(cluster):
    """A later one with the same path would get the data."""
    fill(cluster, "ours", "--collection /Shared/team")
    cluster.wait(15)
    assert "(volumes: 1)" in cluster.run("n1", "collection rm /Shared/team").errors
    cluster.require("n2", "volume rm ours")
    cluster.require("n1", "collection rm /Shared/team")


def test_service_does_not_fill_a_volume_that_a_user_has_prepared(cluster):
    """Its owner could read what the service writes."""
    connect(cluster, "anna", "list", "/Shared/team")
    fill(cluster, "data", "--collection /Shared/Private/anna")
    line = "service create -d --name db --mount source=data,target=/d web:1"
    assert "private collection /Shared/Private/anna" in cluster.run("n1", line).errors
    cluster.require("n2", "volume update --collection / data")
    cluster.require("n1", line)
