"""One server with both versions of PostgreSQL and a backup target."""

import pytest

from tests.integration.backups.conftest import run_cluster, set_directory_target
from tests.long.databases.shop import Shop, import_images
from tests.support import needs


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """The cluster."""
    needs.root()
    with run_cluster("postgres", 1, 0) as cluster:
        import_images(cluster, directory := tmp_path_factory.mktemp("postgres"), "m1")
        set_directory_target(cluster, directory)
        yield cluster


@pytest.fixture
def shop(server, tmp_path):
    """A stack that is not deployed yet."""
    shop = Shop(server, tmp_path)
    yield shop
    shop.swarm("stack", "rm", shop.name)
