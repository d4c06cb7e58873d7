"""Records the state directory and a backup of a small cluster, once for each feature level.

python -m tests.golden.state.record LEVEL
"""

import sys
import tarfile
import tempfile
from pathlib import Path

from lab.image import make_rootfs_tar
from proto.levels import (
    ACCESS_LEVEL,
    ALERTS_LEVEL,
    BACKUPS_LEVEL,
    HOMING_LEVEL,
    IMAGE_STORE_LEVEL,
    PROXY_LEVEL,
    REGISTRY_LEVEL,
    RESTORE_LEVEL,
    STACK_LEVEL,
)
from tests.integration.cluster.conftest import Cluster, _eventually
from tests.support.scansamples import load_advisories

HERE = Path(__file__).parent
STACK = """
services: {db: {image: "bb:1", networks: [back], secrets: [password], deploy: {replicas: 0}}}
networks: {back: {external: true}}
secrets: {password: {external: true}}
"""
ACCESS = (
    "user create alice --password-stdin",
    "service-account create robot",
    "token create ci --account robot",
    "org create ops",
    "team create ops/web",
    "team add ops/web alice",
    "role create reader --action service.list",
    "collection create /Shared/shop --quota-tasks 5",
    "grant create --subject ops/web --role reader --collection /Shared/shop",
    "access update --schedule-on-managers",
    "service update -d --collection /Shared/shop nightly",
    "web enable",
)
REGISTRY = (
    "repo create ops/shop --collection /Shared/shop --scan-on-push",
    "repo webhook allow http://localhost:1/",
    "repo webhook add ops/shop http://localhost:1/",
    "image tag bb:1 ops/shop:1",
    "image publish --collection /Shared/shop ops/shop:1",
    "image scan ops/shop:1",
    "vuln dismiss CVE-2024-1 --reason unused --expiry 30d",
    "trust require --max-severity high --warn-only --collection /Shared/shop",
    "registry cache enable registry.example.com",
)
PROXY = (
    "proxy enable --issuer cluster --node-label edge --trusted-proxy 192.0.2.0/24",
    "domain assign shop.example.com /Shared/shop",
    "service update -d --route-add web.example.com:80,sticky web",
)


def add_volume(cluster, level):
    """Leave a stopped service that remembers where its data is."""
    if level >= HOMING_LEVEL:
        options = "--init --constraint node.role==manager --mount src=cache,dst=/data"
        cluster.swarm("m1", *f"service create --name cache {options} bb:1 sleep 999".split())
        cluster.swarm("m1", "service", "stop", "cache")


def add_routes(cluster, level):
    """Enable the proxy, and wait for the certificate of a route."""
    if level >= PROXY_LEVEL:
        for line in PROXY:
            cluster.swarm("m1", *line.split())
        _eventually(
            lambda: cluster.api("m1", "GET", "/proxy/v1/routes")[0]["Certificate"]["ExpiresAt"]
        )


def add_alerts(cluster, level):
    """Leave a channel, a silence, and an alert that could not be delivered."""
    if level >= ALERTS_LEVEL:
        cluster.swarm("m1", "alert", "allow", "slack://")
        cluster.swarm(
            "m1", "alert", "channel", "add", "ops", "--url-stdin", data="http://localhost:1/"
        )
        cluster.swarm("m1", "alert", "silence", "service/web", "--for", "1h")
        options = "-d --name broken --restart-delay 10ms bb:1 false"
        cluster.swarm("m1", "service", "create", *options.split())
        _eventually(lambda: cluster.api("m1", "GET", "/alerts/v1/channels")[0]["LastError"])
        cluster.swarm("m1", "service", "rm", "broken")
        _eventually(lambda: "service/broken" not in cluster.swarm("m1", "alert", "ls").stdout)


def add_backups(cluster, level):
    """Leave a target with the backups of the cluster and a volume, and keep the volume's record."""
    if level >= BACKUPS_LEVEL:
        (target := cluster.lab.data / "target").mkdir()
        key = cluster.lab.data / "key"
        cluster.swarm("m1", "backup-key", key)
        cluster.swarm("m1", "backup-target", "set", target, "--recipient", f"{key}.pub")
        cluster.swarm("m1", "backup-target", "run")
        newest = max((path for path in target.glob("records/*") if path.stem != "cluster"), key=str)
        (HERE / f"level-{level}.record").write_bytes(newest.read_bytes())


def record(cluster, level):
    """Fill the cluster, cut the power of its manager, and keep its files."""
    with tempfile.NamedTemporaryFile() as image:
        make_rootfs_tar(Path(image.name))
        cluster.docker("m1", "import", image.name, "bb:1")
    for line in (
        "update --snapshot-interval 10",
        "network create -d overlay back",
        "secret create password -",
        "service create --name web --init --network back --secret password -p 80 bb:1 sleep 999",
        "service update --env-add A=b web",
        "service create -d --name nightly --mode cron --schedule @daily bb:1 true",
    ):
        cluster.swarm("m1", *line.split(), data="sesame")
    if level >= IMAGE_STORE_LEVEL:
        cluster.swarm("m1", "image", "publish", "bb:1")
    if level >= STACK_LEVEL:
        cluster.swarm("m1", "stack", "deploy", "-c", "-", "shop", data=STACK)
    for line in ACCESS if level >= ACCESS_LEVEL else ():
        cluster.swarm("m1", *line.split(), data="open sesame")
    if level >= REGISTRY_LEVEL:
        load_advisories(cluster)
        for line in REGISTRY:
            cluster.swarm("m1", *line.split())
    add_routes(cluster, level)
    add_volume(cluster, level)
    add_alerts(cluster, level)
    add_backups(cluster, level)
    if level >= RESTORE_LEVEL:
        backup = HERE / f"level-{level}.backup"
        cluster.swarm("m1", "backup", "--passphrase-file", "-", backup, data="sesame")
    cluster.lab.kill("m1")
    state = cluster.host("m1").state
    with tarfile.open(HERE / f"level-{level}.tar.xz", "x:xz") as tar:
        for pattern in ("node.json", "certificates", "raft", "worker/worker.db*"):
            for path in state.glob(pattern):
                tar.add(path, path.relative_to(state))


if __name__ == "__main__":
    made = Cluster("record", 1, 0, is_formed=True)
    try:
        record(made, int(sys.argv[1]))
    finally:
        made.lab.down()
