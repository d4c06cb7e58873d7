"""What overlay networks cost services on five nodes, and how soon a new task has clients.

Prints one JSON line. `one_net_ratio`: from `service create` of one replica to RUNNING on an overlay
network, as a multiple of the same without one; the median of pairs. `hundred_net_ratio`: the same
of a hundred replicas. `healthy_to_traffic_ms`: from the moment at which the first task of a service
runs until a client outside has reached it by the published port of each of the five nodes, p50.
`hundred_kernel_ratio`: the ratio of CPU times if the network cost only its time in the kernel.
REPS.
"""

import json
import os
import statistics
import sys
import tempfile
import time
from datetime import datetime
from pathlib import Path
from subprocess import PIPE, Popen

from lab.engine import HostEngine
from lab.image import make_rootfs_tar
from lab.lab import Lab

REPS = int(os.environ.get("REPS", "15"))
HUNDREDS = 7
WORKERS = 4
PUBLISHED = 8080
POLL_SECONDS = 0.002
WAIT_SECONDS_MAX = 60.0
SERVE = ["httpd", "-f", "-p", "80"]


def reach(port, *addresses):
    """For each line of input, print the time at which all addresses accept a connection."""
    import socket

    for _ in sys.stdin:
        for address in addresses:
            while True:
                with socket.socket() as client:
                    client.settimeout(0.2)
                    if not client.connect_ex((address, int(port))):
                        break
                time.sleep(POLL_SECONDS)
        print(time.time(), flush=True)


def spec(name, replicas, *, network="", ports=()):
    """Return the body of a request that creates a service."""
    container = {"Image": "bb:latest", "Command": SERVE, "StopGracePeriod": 0, "Init": False}
    return {
        "Name": name,
        "TaskTemplate": {
            "ContainerSpec": container,
            "Networks": [{"Target": network}] if network else [],
        },
        "Mode": {"Replicated": {"Replicas": replicas}},
        "EndpointSpec": {"Ports": list(ports)},
    }


def wait(condition):
    """Wait until a condition holds."""
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"not within {WAIT_SECONDS_MAX:.0f} s: {condition}")
        time.sleep(POLL_SECONDS)


def running(api, name):
    """Return the tasks of a service that run."""
    url = f'/tasks?filters={{"service":["{name}"],"desired-state":["running"]}}'
    return [task for task in api("GET", url) if task["Status"]["State"] == "running"]


def seconds_to_run(api, replicas, network):
    """Create a service, and return how long it took until all its tasks ran."""
    begun = time.perf_counter()
    api("POST", "/services/create", spec("web", replicas, network=network))
    wait(lambda: len(running(api, "web")) == replicas)
    taken = time.perf_counter() - begun
    api("DELETE", "/services/web")
    wait(lambda: not api("GET", "/tasks"))
    time.sleep(0.2)
    return taken


def read_ticks():
    """Return the machine's CPU time in programs, and in the kernel."""
    user, nice, system, _, _, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return user + nice, system + irq + softirq


def count_ticks(api, network):
    """Return the CPU times of a hundred starts; it polls rarely, since that counts too."""
    time.sleep(2.0)
    before = read_ticks()
    api("POST", "/services/create", spec("web", 100, network=network))
    wait(lambda: time.sleep(0.25) or len(running(api, "web")) == 100)
    spent = [end - start for start, end in zip(before, read_ticks(), strict=True)]
    api("DELETE", "/services/web")
    wait(lambda: not api("GET", "/tasks"))
    return spent


def measure_starts(api, figures):
    """Create services with and without a network, in turns."""
    api("POST", "/networks/create", {"Name": "app", "Driver": "overlay"})
    seconds_to_run(api, 1, "app")
    for name, replicas, repetitions in (("one", 1, REPS), ("hundred", 100, HUNDREDS)):
        pairs = [
            (seconds_to_run(api, replicas, "app"), seconds_to_run(api, replicas, ""))
            for _ in range(repetitions)
        ]
        figures[f"{name}_net_ratio"] = round(statistics.median(a / b for a, b in pairs), 2)
        figures[f"{name}_net_ms"] = round(statistics.median(a for a, _ in pairs) * 1e3)
    ticks = [(count_ticks(api, "app"), count_ticks(api, "")) for _ in range(HUNDREDS)]
    ratios = [(user + overlay) / (user + kernel) for (_, overlay), (user, kernel) in ticks]
    figures["hundred_kernel_ratio"] = round(statistics.median(ratios), 2)


def measure_traffic(lab, api, figures):
    """Start the first task of a published service again and again."""
    port = {"Protocol": "tcp", "TargetPort": 80, "PublishedPort": PUBLISHED}
    created = api("POST", "/services/create", spec("web", 0, ports=[port]))
    addresses = [member.host.address for member in lab.members()]
    command = [sys.executable, __file__, "reach", str(PUBLISHED), *addresses]
    taken = []
    with Popen(lab.switch().enter(command), stdin=PIPE, stdout=PIPE, text=True) as client:
        for _ in range(REPS):
            for replicas in (1, 0):
                service = api("GET", f"/services/{created['ID']}")
                service["Spec"]["Mode"]["Replicated"]["Replicas"] = replicas
                if replicas:
                    client.stdin.write("\n")
                    client.stdin.flush()
                version = service["Version"]["Index"]
                api("POST", f"/services/{created['ID']}/update?version={version}", service["Spec"])
                if replicas:
                    reached = float(client.stdout.readline())
                    wait(lambda: running(api, "web"))
                    (task,) = running(api, "web")
                    ran = datetime.fromisoformat(task["Status"]["Timestamp"])
                    taken.append(reached - ran.timestamp())
                else:
                    wait(lambda: not running(api, "web"))
                    time.sleep(0.3)
        client.stdin.close()
        client.stdin = None
    figures["healthy_to_traffic_ms"] = round(statistics.median(taken) * 1e3)


def main():
    """Measure in a lab."""
    figures = {"name": "network"}
    lab = Lab(f"bench{os.getpid()}")
    try:
        lab.up(1, WORKERS, is_formed=True)
        with tempfile.TemporaryDirectory() as folder:
            archive = Path(folder, "rootfs.tar")
            make_rootfs_tar(archive)
            for member in lab.members():
                member.host.exec("swarm", "image", "import", str(archive), "bb:latest")
        api = HostEngine(lab.host("m1").socket, seconds=30.0)
        measure_starts(api, figures)
        measure_traffic(lab, api, figures)
    finally:
        lab.down()
    print(json.dumps(figures | {"load": round(os.getloadavg()[0], 2)}))


if __name__ == "__main__":
    if sys.argv[1:2] == ["reach"]:
        reach(*sys.argv[2:])
    else:
        main()
