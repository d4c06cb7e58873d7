"""These tests use the labs of the cluster's tests."""

from tests.integration.cluster.conftest import (  # noqa: F401 -- pytest finds fixtures by name
    _without_leftovers,
    eventually,
    make_cluster,
    rootfs,
)
