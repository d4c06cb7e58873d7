"""What each layer under a replicated volume costs, without Swarm: `make bench NAME=layers`.

Prints one JSON line, with the medians for each design. `ratio` is its cost relative to `local`.

sync_us   a write of 8 kB with fdatasync, and for each the flushes and KiB of the `loop` and `disk`
tps       pgbench with 4 clients at scale 10; btrfs takes a snapshot every 5 s, and sends nothing
"""

import argparse
import contextlib
import json
import os
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

WRITES, IMAGE_MIB = 1000, 2048
POSTGRES = ("setpriv", "--reuid=nobody", "--clear-groups")


class Design(NamedTuple):
    """A file system in an image. The defaults are those of a replicated volume."""

    system: str = "btrfs"
    options: str = "nodatasum"
    mkfs: tuple[str, ...] = ()
    is_written: bool = False
    is_direct: bool = True


DESIGNS = {
    "local": None,
    "cow": Design(),
    "written": Design(is_written=True),
    "buffered": Design(is_direct=False),
    "small-nodes": Design(mkfs=("--nodesize=4096",)),
    "nocow": Design(options="nodatacow"),
    "all": Design(options="nodatacow", mkfs=("--nodesize=4096",), is_written=True),
    "ext4": Design("ext4", "rw", is_written=True),
}
MKFS = {
    "btrfs": ("--nodiscard", "--metadata=single"),
    "ext4": ("-E", "nodiscard,assume_storage_prezeroed=1"),
}


def run(*command):
    """Return the output of a command."""
    return subprocess.check_output(command, text=True, cwd="/").strip()


def create_volume(stack, folder, design):
    """Create the directory `live` in a folder, and return its devices' files of counters."""
    folder.mkdir()
    disk = folder.stat().st_dev
    devices = {"disk": Path(f"/sys/dev/block/{os.major(disk)}:{os.minor(disk)}/stat")}
    if design:
        image = folder.with_suffix(".image")
        run("fallocate", "-l", f"{IMAGE_MIB}M", image)
        if design.is_written:
            options = "bs=1M", f"count={IMAGE_MIB}", "conv=notrunc", "oflag=direct", "status=none"
            run("dd", "if=/dev/zero", f"of={image}", *options)
        run(f"mkfs.{design.system}", "-q", *MKFS[design.system], *design.mkfs, image)
        direct = f"--direct-io={'on' if design.is_direct else 'off'}"
        loop = run("losetup", "--find", "--show", "--sector-size=4096", direct, image)
        try:
            run("mount", "-o", f"noatime,nodiscard,{design.options}", loop, folder)
        finally:
            run("losetup", "--detach", loop)  # It goes with the mount.
        stack.callback(run, "umount", folder)
        devices["loop"] = Path("/sys/block", Path(loop).name, "stat")
    is_btrfs = design and design.system == "btrfs"
    run(*(("btrfs", "subvolume", "create") if is_btrfs else ("mkdir",)), folder / "live")
    shutil.chown(folder / "live", "nobody")
    return devices


def take_snapshot(folder):
    """Replace the snapshot of a btrfs."""
    if (design := DESIGNS[folder.name]) and design.system == "btrfs":
        older = list(folder.glob("snapshot-*"))
        run(
            "btrfs",
            "subvolume",
            "snapshot",
            "-r",
            folder / "live",
            folder / f"snapshot-{time.time()}",
        )
        for path in older:
            run("btrfs", "subvolume", "delete", path)


def measure_sync(folder, devices):
    """Overwrite a file that a snapshot shares, as a database does its log."""

    def count():
        rows = {name: list(map(int, path.read_text().split())) for name, path in devices.items()}
        found = {f"{name}_flushes": row[15] for name, row in rows.items()}
        found |= {f"{name}_kib": row[6] / 2 for name, row in rows.items()}
        return found | {"sync_us": time.monotonic() * 1e6}

    with (folder / "live/log").open("wb", buffering=0) as file:
        for _ in range(WRITES):
            file.write(bytes(8192))
        os.fsync(file)
        take_snapshot(folder)
        before = count()
        for number in range(WRITES):
            os.pwrite(file.fileno(), b"x" * 8192, number // 4 * 8192)
            os.fdatasync(file)
        return {key: (value - before[key]) / WRITES for key, value in count().items()}


def start_database(stack, folder):
    """Start PostgreSQL with pgbench's tables, on a socket in its volume."""
    control = (*POSTGRES, "pg_ctl", "-D", folder / "live/db")
    run(*POSTGRES, "initdb", "--no-sync", "--auth=trust", folder / "live/db")
    run(*control, "-l", "/dev/null", "-o", f"-k {folder}/live -h ''", "start")
    stack.callback(run, *control, "-m", "immediate", "stop")
    run(*POSTGRES, "pgbench", "-h", folder / "live", "-iq", "--scale=10", "postgres")
    run(*POSTGRES, "psql", "-h", folder / "live", "-c", "CHECKPOINT", "postgres")


def measure_pgbench(folder):
    """Return the transactions per second between two snapshots."""
    take_snapshot(folder)
    output = run(*POSTGRES, "pgbench", "-h", folder / "live", "-n", "-c4", "-T5", "postgres")
    run("sync", "-f", folder / "live")
    return float(re.search(r"tps = ([\d.]+)", output)[1])


def main():
    """Measure the designs in turn, in a mount namespace."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default=",".join(DESIGNS))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.inside:
        sys.exit(subprocess.call(["unshare", "--mount", sys.executable, *sys.argv, "--inside"]))
    os.environ["PATH"] = f"{max(Path('/usr/lib/postgresql').glob('*/bin'))}:{os.environ['PATH']}"
    rounds = {name: [] for name in ("local", *options.only.split(","))}
    with tempfile.TemporaryDirectory(dir="/var/tmp") as top, contextlib.ExitStack() as stack:
        Path(top).chmod(0o755)
        devices = {name: create_volume(stack, Path(top, name), DESIGNS[name]) for name in rounds}
        for name in rounds:
            start_database(stack, Path(top, name))
        for name in [*rounds] * options.rounds:
            row = measure_sync(Path(top, name), devices[name])
            rounds[name].append(row)
            row["tps"] = measure_pgbench(Path(top, name))
            row["ratio"] = rounds["local"][-1]["tps"] / row["tps"]
    figures = {
        name: {key: round(statistics.median(row[key] for row in rows), 2) for key in rows[0]}
        for name, rows in rounds.items()
    }
    print(json.dumps({"name": "layers", **figures}))


if __name__ == "__main__":
    main()
