"""The floor of a task's start: conmon and crun, with nothing of Swarm.

Prints one JSON line: the median time until `crun start` has returned for one container
(`one_ms`), and for 100 that start four at a time (`hundred_s`). Each has its own namespaces and
cgroup, but no overlay mount, seccomp filter or network link, all of which a task needs too.
"""

import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from lab.image import make_rootfs_tar
from lab.lab import Lab


def start_container(bundle, name):
    read_end, write_end = os.pipe()
    command = ["conmon", "--api-version=1", "-c", name, "-u", name, "-r", "/usr/bin/crun"]
    command += ["-b", bundle / name, "-p", bundle / name / "pid", "-l", "none", "--full-attach"]
    command.append(f"--runtime-arg=--root={bundle}/state")
    environment = os.environ | {"_OCI_SYNCPIPE": str(write_end)}
    subprocess.run(command, env=environment, pass_fds=[write_end], check=True)
    os.close(write_end)
    with os.fdopen(read_end) as pipe:
        report = json.loads(pipe.readline())
    assert report["data"] > 0, report
    subprocess.run(["crun", f"--root={bundle}/state", "start", name], check=True)


def time_starts(bundle, count, number):
    names = [f"floor{os.getpid()}-{count}-{number}-{i}" for i in range(count)]
    config = json.loads((bundle / "config.json").read_text())
    config["process"] |= {"terminal": False, "args": ["sleep", "600"]}
    config["root"]["path"] = f"{bundle}/rootfs"
    for name in names:
        (bundle / name).mkdir()
        (bundle / name / "config.json").write_text(json.dumps(config))
    time.sleep(0.2)
    began = time.perf_counter()
    try:
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(partial(start_container, bundle), names))
        return time.perf_counter() - began
    finally:
        for name in names:
            subprocess.run(["crun", f"--root={bundle}/state", "delete", "-f", name], check=True)


def measure():
    with tempfile.TemporaryDirectory(dir="/run") as folder:
        bundle = Path(folder)
        make_rootfs_tar(bundle / "rootfs.tar")
        prepare = "mkdir rootfs; tar -C rootfs -xf rootfs.tar; crun spec"
        subprocess.run(["sh", "-ec", prepare], cwd=bundle, check=True)
        one = statistics.median(time_starts(bundle, 1, i) for i in range(15))
        hundred = statistics.median(time_starts(bundle, 100, i) for i in range(3))
    print(json.dumps({"name": "crun", "one_ms": round(one * 1e3), "hundred_s": round(hundred, 2)}))


def main():
    lab = Lab(f"crun{os.getpid()}")
    lab.up(1, 0)
    try:
        print(lab.host("m1").exec(sys.executable, __file__, "inside", timeout=600).stdout, end="")
    finally:
        lab.down()


if __name__ == "__main__":
    measure() if sys.argv[1:] else main()
