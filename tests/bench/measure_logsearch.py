"""A search of 1 GB of kept logs on a worker, through the manager, beside `grep` on the same files.

Ten tasks copy an access log to their output as fast as they can, so conmon splits a line every
8 KiB, which is the worst case. Their service is then removed. Prints one JSON line: for each
pattern the median seconds of the API's request, of the whole command and of `grep`, from the page
cache; and `ping_ms`, the slowest answer of the worker's event loop, which also sends its
heartbeats, at rest and during searches.
"""

import json
import os
import random
import socket
import statistics
import subprocess
import sys
import threading
import time
from functools import partial
from pathlib import Path
from urllib.parse import quote

from lab.engine import HostEngine
from lab.image import make_rootfs_tar
from lab.lab import Lab

TASKS = 10
REPS = int(os.environ.get("REPS", "7"))
PATTERNS = ("connection refused", "request=deadbeef01234567", "Traceback", "(?i)timeout|refused")
RARE = "Traceback: connection refused, request=deadbeef01234567"
PROGRAM = str(Path(sys.executable).with_name("swarm"))


def write_sample(path):
    """Write 65 MB, to which conmon adds 35 MB of timestamps."""
    rng = random.Random(1)
    with path.open("w") as file:
        while file.tell() < 65_000_000:
            file.write(
                f'10.0.{rng.randrange(256)}.{rng.randrange(256)} - - "{rng.choice(["GET", "POST"])}'
                f' /api/items/{rng.randrange(10**6)} HTTP/1.1" 200 {rng.randrange(9999)} '
                f"request={rng.getrandbits(64):016x}\n"
            )
        file.write(RARE + "\n")


def wait_for(condition):
    deadline = time.monotonic() + 300
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit("the tasks did not end in time")
        time.sleep(0.2)


def fill(manager, worker, sample):
    engine, kept = HostEngine(manager.socket), worker.state / "kept-logs"
    container = {"Image": "bb:1", "Command": ["cat", "/sample"]}
    container["Mounts"] = [{"Type": "bind", "Source": str(sample), "Target": "/sample"}]
    template = {
        "ContainerSpec": container,
        "RestartPolicy": {"Condition": "none"},
        "Placement": {"Constraints": ["node.role==worker"]},
        "LogDriver": {"Name": "json-file", "Options": {"max-size": "20m", "max-file": "10"}},
    }
    spec = {"Name": "talk", "Mode": {"Replicated": {"Replicas": TASKS}}, "TaskTemplate": template}
    engine("POST", "/services/create", spec)
    wait_for(
        lambda: [t["Status"]["State"] for t in engine("GET", "/tasks")] == ["complete"] * TASKS
    )
    engine("DELETE", "/services/talk")
    wait_for(lambda: len(list(kept.glob("[!.]*/*/task.json"))) == TASKS)
    return sorted(kept.glob("*/*/log*"))


def request(host, target):
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(str(host.socket))
        connection.sendall(f"GET {target} HTTP/1.0\r\n\r\n".encode())
        return b"".join(iter(partial(connection.recv, 1 << 16), b""))


def search(manager, pattern):
    return request(manager, f"/services/talk/logs?stdout=1&removed=1&grep={quote(pattern)}")


def run(*command):
    return subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout


def compare(manager, files, pattern):
    grep = ("-iE", pattern.removeprefix("(?i)")) if "|" in pattern else ("-F", pattern)
    swarm = (PROGRAM, "-H", f"unix://{manager.socket}", "service", "logs", "--all", "talk")
    ways = {
        "api_s": partial(search, manager, pattern),
        "command_s": partial(run, *swarm, "--grep", pattern),
        "grep_s": partial(run, "env", "LC_ALL=C", "grep", *grep, *files),
    }
    times = {name: [] for name in ways}
    for _ in range(REPS):
        for name, way in ways.items():
            started = time.perf_counter()
            count = way().count(RARE.encode())
            times[name].append(time.perf_counter() - started)
            if name != "grep_s" and count != TASKS:
                raise SystemExit(f"{name} has found {count} lines for {pattern}, not {TASKS}")
    medians = {name: round(statistics.median(values), 3) for name, values in times.items()}
    return medians | {"ratio": round(medians["api_s"] / medians["grep_s"], 2)}


def measure_pings(worker, work):
    thread, slowest = threading.Thread(target=work), 0.0
    thread.start()
    while thread.is_alive():
        started = time.perf_counter()
        request(worker, "/_ping")
        slowest = max(slowest, time.perf_counter() - started)
        time.sleep(0.01)
    return round(slowest * 1000, 1)


def main():
    lab = Lab(f"bench{os.getpid()}")
    lab.up(1, 1)
    try:
        manager, worker = (member.host for member in lab.members())
        make_rootfs_tar(archive := lab.data / "rootfs.tar")
        worker.exec("swarm", "image", "import", str(archive), "bb:1")
        write_sample(sample := lab.data / "sample")
        files = fill(manager, worker, sample)
        os.sync()
        figures = {"name": "logsearch", "bytes": sum(file.stat().st_size for file in files)}
        figures |= {pattern: compare(manager, files, pattern) for pattern in PATTERNS}
        figures["ping_ms"] = {
            "rest": measure_pings(worker, partial(time.sleep, 3)),
            "search": measure_pings(worker, lambda: [search(manager, p) for p in PATTERNS * 2]),
        }
    finally:
        lab.down()
    print(json.dumps(figures | {"load": round(os.getloadavg()[0], 2)}))


if __name__ == "__main__":
    main()
