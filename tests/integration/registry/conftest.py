"""The fixtures of the registry's tests."""

import pytest

from lab.image import make_rootfs_tar
from tests.integration.registry.site import registry_site


@pytest.fixture(scope="module")
def site():
    """Three managers with the HTTPS port, and a worker."""
    with registry_site("rg", 3, 1) as found:
        yield found


@pytest.fixture(scope="session")
def base_layer(tmp_path_factory):
    """The archive of a root file system with busybox."""
    path = tmp_path_factory.mktemp("image") / "rootfs.tar"
    make_rootfs_tar(path)
    return path.read_bytes()
