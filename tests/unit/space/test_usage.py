"""Each file of the state directory counts once."""

import os
import subprocess

from node.settings.config import DaemonConfig
from node.space.usage import measure_usage

MIB = 1 << 20


def test_each_file_counts_once(tmp_path):
    """Hard links count once, and symbolic links are not followed."""
    container = "containers/" + "a" * 64
    sizes = {
        "images/l/x/file": 1,
        "blobs/sha256/y": 2,
        f"{container}/log": 4,
        f"{container}/log.1": 5,
        f"{container}/upper/tmp/file": 3,
        "worker/volumes/data/_data/file": 7,
        "build/cache/z": 1,
        "unknown": 6,
    }
    for name, size in sizes.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(b"x" * size * MIB)
    os.link(tmp_path / "blobs/sha256/y", tmp_path / "images/y")
    (tmp_path / "worker/volumes/data/_data/link").symlink_to("/usr")

    usage = measure_usage(DaemonConfig(state_dir=tmp_path))

    assert {kind: size // MIB for kind, size in usage.kinds.items() if size} == {
        "images": 1,
        "image store": 2,
        "container logs": 9,
        "containers": 3,
        "volumes": 7,
        "build cache": 1,
        "other files": 6,
    }
    du = int(subprocess.check_output(["du", "-sB1", tmp_path]).split()[0])
    assert 0 <= du - sum(usage.kinds.values()) < 64 * 1024
    names = [item.name for item in usage.largest if "outside" not in item.name]
    assert names[:3] == ["log of aaaaaaaaaaaa", "volume data", str(tmp_path / "unknown")]
