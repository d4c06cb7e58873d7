"""What the page on differences calls missing is missing; whoever builds it changes that page."""

import pytest

from tests.integration.cluster.conftest import make_cluster  # noqa: F401 -- a fixture


@pytest.fixture(scope="module")
def cluster(request):
    """One manager."""
    return request.getfixturevalue("make_cluster")("miss", 1, 0, is_formed=True)


def service(container=(), **task):
    """Return the spec of a service."""
    return {"TaskTemplate": {"ContainerSpec": {"Image": "web:1", **dict(container)}, **task}}


@pytest.mark.integration
@pytest.mark.parametrize(
    ("url", "body", "sentence"),
    [
        ("/plugins/pull", {}, "not supported"),
        ("/images/search?term=web", None, "not supported"),
        ("/services/create", service({"Mounts": [{"Type": "cluster", "Target": "/x"}]}), "CSI"),
        (
            "/secrets/create",
            {"Name": "x", "Driver": {"Name": "vault"}},
            "does not support external drivers",
        ),
        ("/networks/create", {"Name": "x", "Driver": "bridge", "Scope": "swarm"}, "not supported"),
        ("/services/create", service(LogDriver={"Name": "awslogs"}), "awslogs"),
        ("/services/create", service({"Isolation": "hyperv"}), "Windows"),
    ],
)
def test_it_is_refused_with_a_sentence(cluster, url, body, sentence):
    """Nothing of it is silently ignored."""
    assert sentence in cluster.refused("m1", "GET" if body is None else "POST", url, body)
