"""Pauses the daemons of a cluster at random, as a busy hypervisor does.

`run.py [--minutes 10] [--seed 1] [--recover]`. A lab has three managers and two workers with 15
tasks. Each daemon is stopped for 2 to 4 s after every 10 to 50 s, independently of the others, so
some pauses overlap. After the first two minutes no task may be replaced, and the leader may change
once at most. With `--recover` the pauses then end, and after five minutes a worker loses its power:
its tasks have to move without the extra time for slow nodes.

Prints one line of JSON. The exit code is 0 if all of that held.
"""

import argparse
import json
import os
import random
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from lab.engine import HostEngine
from lab.image import WEB_IMAGE
from lab.lab import Lab
from proto.sessions.delays import MEMORY_SECONDS

MANAGERS, WORKERS = ("m1", "m2", "m3"), ("w1", "w2")
LEARNING_SECONDS = 120.0
REPLICAS = 10


def pause_at_random(pid, rng, until):
    """Stop a process again and again; return how often."""
    count = 0
    while (gap := rng.uniform(10, 50)) < until - time.monotonic():
        time.sleep(gap)
        os.kill(pid, signal.SIGSTOP)
        try:
            time.sleep(rng.uniform(2, 4))
        finally:
            os.kill(pid, signal.SIGCONT)
        count += 1
    time.sleep(max(until - time.monotonic(), 0))
    return count


def events(lab, name):
    """Return the log records of all managers with this event."""
    lines = (line for host in MANAGERS for line in lab.host(host).log.read_text().splitlines())
    return [json.loads(line) for line in lines if f'"event": "{name}"' in line]


def counts(lab):
    """Count what the managers have done so far."""
    return {
        "tasks_created": len(events(lab, "task_created")),
        "nodes_down": len(events(lab, "node_down")),
        "leader_changes": sum(one["is_leader"] for one in events(lab, "leadership_changed")),
        "out_of_load_balancers": len(events(lab, "node_silent")),
    }


def running(api):
    """Return the tasks that run and are to run."""
    tasks = api("GET", "/tasks")
    return [t for t in tasks if t["Status"]["State"] == t["DesiredState"] == "running"]


def wait_until(condition):
    """Wait for a minute at most."""
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "the cluster did not settle"
        time.sleep(0.1)


def recovery(lab, api):
    """Cut the power of a worker after a quiet time; return why it is down, and after how long."""
    time.sleep(MEMORY_SECONDS)
    began = time.monotonic()
    lab.kill("w1")
    wait_until(lambda: api("GET", "/nodes/w1")["Status"]["State"] == "down")
    seconds = round(time.monotonic() - began, 1)
    return {"down_after_s": seconds, "reason": api("GET", "/nodes/w1")["Status"]["Message"]}


def measure(lab, options):
    """Run the services under pauses, and return what happened."""
    api = HostEngine(lab.host("m1").socket)
    template = {"ContainerSpec": {"Image": WEB_IMAGE}}
    for name, mode in (("web", {"Replicated": {"Replicas": REPLICAS}}), ("all", {"Global": {}})):
        api("POST", "/services/create", {"Name": name, "TaskTemplate": template, "Mode": mode})
    total = REPLICAS + len(MANAGERS + WORKERS)
    wait_until(lambda: len(running(api)) == total)
    start, until = counts(lab), time.monotonic() + 60 * options.minutes
    with ThreadPoolExecutor() as pool:
        pausing = [
            pool.submit(
                pause_at_random,
                lab.host(name).daemon.pid,
                random.Random(f"{options.seed} {name}"),
                until,
            )
            for name in MANAGERS + WORKERS
        ]
        time.sleep(LEARNING_SECONDS)
        learned = counts(lab)
    end = counts(lab)
    wait_until(lambda: len(running(api)) == total)
    return {
        "pauses": sum(one.result() for one in pausing),
        "first_two_minutes": {key: learned[key] - start[key] for key in start},
        "afterwards": {key: end[key] - learned[key] for key in start},
        **(recovery(lab, api) if options.recover else {}),
    }


def main():
    """Make the lab, measure, and remove the lab."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=10)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--recover", action="store_true")
    options = parser.parse_args()
    lab = Lab(f"stalls-{os.getpid()}")
    try:
        lab.up(len(MANAGERS), len(WORKERS), has_web_image=True)
        found = measure(lab, options)
    finally:
        lab.down()
    print(json.dumps(found))
    later = found["afterwards"]
    has_shrunk = "grace period" not in found.get("reason", "")
    sys.exit(not (later["tasks_created"] == 0 and later["leader_changes"] <= 1 and has_shrunk))


if __name__ == "__main__":
    main()
