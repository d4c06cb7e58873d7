"""Times `stack deploy` against Docker Swarm, each with its own client and one manager.

    measure_stack.py [--rounds 3] [--replicas 1]

`new` is the time until the command returns for a new stack of 100 services, and `unchanged` the
same for its second deployment. `growth` is the time for 1,000 services over that for 100, of Swarm
alone and always without replicas. Images are not resolved. Times are medians, in seconds, and
include the start of the client.
"""

import argparse
import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))
from lab.image import make_rootfs_tar
from lab.lab import Lab
from tests.long.peers.docker_swarm.engines import IMAGE, docker_engines
from tests.support.labnames import own_name

SWARM = str(Path(sys.executable).with_name("swarm"))
REST_SECONDS = 2.0


def compose_file(count, replicas):
    """Return a stack whose services each have a few settings, and share a network."""
    lines = ['version: "3.8"', "services:"]
    for i in range(count):
        lines += [
            f"  s{i}:",
            f"    image: {IMAGE}",
            "    init: true",
            "    command: sleep 100000",
            f"    environment: [NAME=s{i}, MODE=production]",
            f"    deploy: {{replicas: {replicas}, labels: {{team: shop}}}}",
        ]
    return "\n".join(lines) + "\n"


def time_stack(client, path, name):
    """Deploy a stack twice and remove it; return the two times."""

    def run(*words):
        started = time.monotonic()
        done = subprocess.run([*client, *words], check=True, capture_output=True, timeout=900)
        return time.monotonic() - started, done.stdout

    times = {}
    for case in ("new", "unchanged"):
        times[case], _ = run(
            "stack", "deploy", "-d", "--resolve-image", "never", "-c", str(path), name
        )
        time.sleep(REST_SECONDS)
        while b"0/1" in run("service", "ls")[1]:
            time.sleep(REST_SECONDS)
    run("stack", "rm", name)
    time.sleep(REST_SECONDS)
    while subprocess.check_output(["docker", *client[1:], "ps", "-aq"]):
        time.sleep(REST_SECONDS)
    return times


def measure(options, scratch, lab, engine):
    """Return the medians and their ratios."""
    ours = (SWARM, "-H", f"unix://{lab.host('m1').socket}")
    docker = ("docker", "-H", f"unix://{engine.socket}")
    make_rootfs_tar(scratch / "rootfs.tar")
    subprocess.run(
        [*ours, "image", "import", scratch / "rootfs.tar", IMAGE], check=True, capture_output=True
    )
    sides = {
        "swarm": (ours, 100, options.replicas),
        "docker": (docker, 100, options.replicas),
        "swarm_100": (ours, 100, 0),
        "swarm_1000": (ours, 1000, 0),
    }
    samples = defaultdict(list)
    for number in range(options.rounds):
        for side, (client, count, replicas) in sides.items():
            (scratch / "stack.yml").write_text(compose_file(count, replicas))
            times = time_stack(client, scratch / "stack.yml", f"{side}{number}")
            for case, seconds in times.items():
                samples[f"{case}_{side}"].append(seconds)
    found = {name: statistics.median(values) for name, values in samples.items()}
    for case in ("new", "unchanged"):
        found[f"{case}_ratio"] = found[f"{case}_swarm"] / found[f"{case}_docker"]
        found[f"{case}_growth"] = found[f"{case}_swarm_1000"] / found[f"{case}_swarm_100"]
    return {name: round(value, 3) for name, value in sorted(found.items())}


def main():
    """Print one line of JSON."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--replicas", type=int, choices=(0, 1), default=1)
    options = parser.parse_args()
    lab = Lab(own_name("stack"))
    lab.up(1, 0)
    try:
        with tempfile.TemporaryDirectory() as scratch, docker_engines() as (engine,):
            print(json.dumps(measure(options, Path(scratch), lab, engine)))
    finally:
        lab.down()


if __name__ == "__main__":
    main()
