"""The guards of managers also hold for a worker of the last release."""

import pytest

from tests.integration.access import test_other_nodes
from tests.integration.access.teams import SHOP, cluster_with_teams
from tests.long.migration.upgrading import install
from tests.support.releases import LAST_RELEASE, extract_release

pytestmark = pytest.mark.integration


def test_values_of_its_containers_are_hidden(tmp_path):
    """It sends them to everybody."""
    with cluster_with_teams("ow", 1, 1, tmp_path) as cluster:
        install(cluster, "w1", extract_release(LAST_RELEASE, tmp_path / "code"))
        alice = test_other_nodes.Member(cluster, "alice", SHOP)
        test_other_nodes.test_values_are_hidden_from_those_who_cannot_deploy(
            cluster, alice, tmp_path
        )
