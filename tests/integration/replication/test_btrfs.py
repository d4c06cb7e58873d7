"""Nested subvolumes, holes and `fstrim` under running daemons."""

import pytest

from tests.integration.backups.conftest import create_service, run_cluster, wait_for
from tests.integration.replication.conftest import (
    OPTIONS,
    list_snapshots,
    run_in_task,
    wait_for_copies,
)
from tests.support import needs

pytestmark = [pytest.mark.integration, pytest.mark.long]


def test_trimmed_volume_with_a_subvolume_and_zeros_moves_whole():
    """The former owner becomes a standby, and has no unsent writes."""
    needs.root()
    needs.program("btrfs")
    with run_cluster("btrfs", 1, 1) as cluster:
        cluster.swarm("m1", "volume", "create", "--driver", "replicated", *OPTIONS, "work")
        create_service(cluster, "work", "")
        owner, standby = wait_for_copies(cluster, "work")
        host = cluster.host(owner)
        (image,) = host.state.glob("replicas/*/image")
        root = image.with_name("mnt")
        host.exec("btrfs", "subvolume", "create", f"{root}/live/_data/sub")
        script = "echo kept > /data/sub/note; head -c 1048576 /dev/zero > /data/zeros"
        run_in_task(cluster, "work", script)

        host.exec("fstrim", str(root))
        wait_for(lambda: image.stat().st_blocks * 512 >= 256 << 20, "the image is reserved")

        cluster.swarm("m1", "volume", "migrate", "work", standby)
        assert wait_for_copies(cluster, "work") == [standby, owner]
        script = "cat /data/sub/note; stat -c '%s %b' /data/zeros"
        assert run_in_task(cluster, "work", script).split() == ["kept", "1048576", "0"]
        assert list_snapshots(cluster, "work", "unsent") == []
