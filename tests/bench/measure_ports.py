"""What a range of 10,000 published ports costs, compared with one port.

Prints one JSON line with an entry for each kind of publishing. Times are medians of ROUNDS, from
the start of the stock client until the container or task runs. Each kind gets a new daemon.

- `ratio`: the time for the range by that for one port; `one_ms` and `range_ms` are both.
- `mib`: how much more private memory the daemon has while the first range is published.
- `descriptors`: how many more files it has open then.

ONLY=run,run_udp,run_shifted,ingress,ingress_udp,host chooses kinds; PORTS is the range's size.
"""

import contextlib
import json
import os
import statistics
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))
from lab.host import HOST_ADDRESS, Host
from lab.image import make_rootfs_tar
from tests.bench.measure_start import Api, wait

PORTS = int(os.environ.get("PORTS", "10000"))
ROUNDS = int(os.environ.get("ROUNDS", "5"))
FIRST = 10_000
KINDS = ("run", "run_udp", "run_shifted", "ingress", "ingress_udp", "host")
ONLY = os.environ.get("ONLY", ",".join(KINDS)).split(",")
SLEEP = ("bench:1", "sleep", "9999")
SETTLE_SECONDS = 1.0


@contextlib.contextmanager
def manager():
    """Start a cluster of one node that has the image bench:1."""
    host = Host("bench", Path(tempfile.mkdtemp(prefix="swarm-bench-")))
    try:
        host.start()
        host.start_daemon()
        archive = host.root / "rootfs.tar"
        make_rootfs_tar(archive)
        host.exec("swarm", "init", "--advertise-addr", HOST_ADDRESS)
        host.exec("swarm", "image", "import", str(archive), "bench:1")
        yield host
    finally:
        host.stop()


def process_of(host):
    """Return the daemon's folder in /proc."""
    pid = (host.run / "swarmd.pid").read_text().strip()
    return Path(f"/proc/{host.init_pid}/root/proc/{pid}")


def footprint(host):
    time.sleep(SETTLE_SECONDS)
    process = process_of(host)
    status = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
    return int(status["RssAnon"].split()[0]) / 1024, len(list((process / "fd").iterdir()))


def changes(host):
    """Count how often the node has changed its published ports."""
    return host.log.read_text().count("ports_published")


def publish(host, kind, count):
    """Start a container or a service; return the milliseconds until it runs."""
    protocol = "udp" if kind.endswith("_udp") else "tcp"
    outer = FIRST + 10_001 * (kind == "run_shifted")
    ports = f"{outer}-{outer + count - 1}:{FIRST}-{FIRST + count - 1}/{protocol}"
    before, started = changes(host), time.perf_counter()
    if kind.startswith("run"):
        host.exec("docker", "run", "-d", "--name", "it", "-p", ports, *SLEEP)
        return 1000 * (time.perf_counter() - started)
    options = ["-p", ports]
    if kind == "host":
        # The stock client has no syntax for a range of mode host.
        file = host.root / "spec.json"
        spec = {
            "Name": "it",
            "TaskTemplate": {
                "ContainerSpec": {"Image": SLEEP[0], "Command": SLEEP[1:], "StopGracePeriod": 1}
            },
            "EndpointSpec": {
                "Ports": [
                    {"PublishMode": "host", "PublishedPort": port, "TargetPort": port}
                    for port in range(FIRST, FIRST + count)
                ]
            },
        }
        file.write_text(json.dumps(spec))
        started = time.perf_counter()
        curl = ("curl", "-fsS", "--unix-socket", str(host.socket), "--json", f"@{file}")
        host.exec(*curl, "http://swarm/services/create")
    else:
        options += ["--name", "it", "--no-resolve-image", "--stop-grace-period", "1ms"]
        host.exec("docker", "service", "create", "-d", *options, *SLEEP)
    # Tasks and services would be listed with all their ports.
    wait(lambda: changes(host) > before, 0.005)
    return 1000 * (time.perf_counter() - started)


def remove(api, kind):
    api("DELETE", "/containers/it?force=1" if kind.startswith("run") else "/services/it")
    wait(lambda: not api("GET", "/containers/json?all=1"), 0.1)
    time.sleep(0.2)


def measure(kind):
    with manager() as host:
        api = Api(str(host.socket))
        times, footprints = {1: [], PORTS: []}, {}
        for _ in range(ROUNDS):
            for count, taken in times.items():
                taken.append(publish(host, kind, count))
                if count not in footprints:
                    footprints[count] = footprint(host)
                remove(api, kind)
    one, many = map(statistics.median, times.values())
    return {
        "ratio": round(many / one, 1),
        "one_ms": round(one),
        "range_ms": round(many),
        "mib": round(footprints[PORTS][0] - footprints[1][0], 1),
        "descriptors": footprints[PORTS][1] - footprints[1][1],
    }


def main():
    results = {kind: measure(kind) for kind in ONLY}
    load = round(os.getloadavg()[0], 2)
    print(json.dumps({"name": "ports", "ports": PORTS, **results, "load": load}))


if __name__ == "__main__":
    main()
