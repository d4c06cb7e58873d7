"""The daemon's CPU time for a stack of 300 services on one network, compared with one of 30.

Prints one JSON line. Each service has one task and one published port. The network's subnet comes
from the address pool, so it has to grow. Each size gets a new daemon, and is measured from the
start of `swarm stack deploy` until all tasks run.

- `ratio`: `large_cpu_s` by `small_cpu_s`; 10 is linear. The latter is the median of ROUNDS.
- `large_s`: how long the large stack took. `subnets`: how many its network has.

SERVICES is the size of the large stack; the small one has a tenth of it.
"""

import json
import os
import statistics
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))
from tests.bench.measure_ports import manager, process_of
from tests.bench.measure_start import Api, wait

SERVICES = int(os.environ.get("SERVICES", "300"))
ROUNDS = int(os.environ.get("ROUNDS", "3"))


def cpu_seconds(host):
    fields = (process_of(host) / "stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def deploy(count):
    """Return the CPU seconds, the seconds, and the number of subnets."""
    services = {
        f"s{n}": {"image": "bench:1", "command": ["sleep", "9999"], "ports": [f"{10000 + n}:80"]}
        for n in range(count)
    }
    with manager() as host:
        api, file = Api(str(host.socket)), host.root / "stack.yml"
        file.write_text(json.dumps({"services": services}))
        before, started = cpu_seconds(host), time.perf_counter()
        deploying = ("swarm", "stack", "deploy", "-d", "--resolve-image", "never")
        host.exec(*deploying, "-c", str(file), "s", timeout=300)

        def are_running():
            # Listing the services would cost the daemon more, the longer it takes.
            if api("GET", "/info")["ContainersRunning"] < count:
                return False
            listed = api("GET", "/services?status=true")
            return sum(service["ServiceStatus"]["RunningTasks"] for service in listed) == count

        wait(are_running, 0.5)
        used, took = cpu_seconds(host) - before, time.perf_counter() - started
        return used, took, len(api("GET", "/networks/s_default")["IPAM"]["Config"])


def main():
    small = statistics.median(deploy(SERVICES // 10)[0] for _ in range(ROUNDS))
    large, took, subnets = deploy(SERVICES)
    result = {
        "name": "services",
        "services": SERVICES,
        "ratio": round(large / small, 1),
        "small_cpu_s": round(small, 2),
        "large_cpu_s": round(large, 2),
        "large_s": round(took, 1),
        "subnets": subnets,
        "load": round(os.getloadavg()[0], 2),
    }
    print(json.dumps(result))


if __name__ == "__main__":
    main()
