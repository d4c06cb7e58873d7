"""The labels that ask for an API socket."""

import pytest

from proto.access.taskapi import check_api_labels, socket_path_of
from proto.errors import InvalidError

ACCOUNT = {"swarm.api.account": "router"}


@pytest.mark.parametrize(
    "path", ["api.sock", "/", "/run/", "/proc/x", "/a/../sys", "/a\n", "/" + "a" * 107]
)
def test_the_path_must_be_one_that_a_client_can_use(path):
    """The error names the label."""
    with pytest.raises(InvalidError, match=r"swarm\.api\.socket"):
        check_api_labels(ACCOUNT | {"swarm.api.socket": path}, ())


def test_the_socket_does_not_hide_a_mount():
    """A stack that has mounted the node's socket so far must drop that mount."""
    assert socket_path_of(ACCOUNT) == "/var/run/docker.sock"
    check_api_labels({}, ["/run/docker.sock"])
    with pytest.raises(InvalidError, match="remove the mount"):
        check_api_labels(ACCOUNT, ["/run/docker.sock"])


def test_a_path_needs_an_account():
    """It would have no effect."""
    with pytest.raises(InvalidError, match="needs an account"):
        check_api_labels({"swarm.api.socket": "/api.sock"}, ())
