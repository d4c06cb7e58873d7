"""Cuts a worker of a large cluster from its own manager alone; it must never be marked down.

`cuts.py [--nodes 50 1500] [--cuts 6]`. A lab has three managers and one worker. The other nodes
have joined and never connect, which is enough to make the worker wait for its turn.

Prints one line of JSON. The exit code is 0 if the worker kept its task.
"""

import argparse
import asyncio
import json
import os
import sys
import time

from run import MANAGERS, events, running, wait_until

from engine.internode.joinclient import fetch_certificate
from lab.engine import HostEngine
from lab.image import WEB_IMAGE
from lab.lab import Lab
from proto.access.csr import new_key_and_csr
from proto.objects import NodeAvailability

SETTLE_SECONDS = 5


async def join_nodes(address, token, numbers):
    """Give certificates to nodes that do not exist."""
    for number in numbers:
        await fetch_certificate(
            *(address, token, new_key_and_csr()[1]),
            hostname=f"absent{number}",
            availability=NodeAvailability.ACTIVE,
            address=f"198.18.{number // 250}.{number % 250 + 1}",
            now=time.time(),
        )


def find_manager(lab):
    """Return the manager with which the worker has opened its last session."""
    lines = lab.host("w1").log.read_text().splitlines()
    found = [json.loads(line) for line in lines if '"event": "dispatcher_found"' in line]
    address = found[-1]["address"].rpartition(":")[0]
    return next(name for name in MANAGERS if lab.host(name).address == address)


def cut_once(lab):
    """Return the seconds until the worker has a session with another manager."""
    time.sleep(SETTLE_SECONDS)
    manager, began = find_manager(lab), time.monotonic()
    lab.cut("w1", [manager])
    wait_until(lambda: find_manager(lab) != manager)
    seconds = time.monotonic() - began
    lab.heal()
    return round(seconds, 1)


def run_cuts(lab, sizes, cuts):
    """Grow the cluster to each size, and cut the worker there."""
    leader = lab.host("m1")
    api, count, moves = HostEngine(leader.socket), len(MANAGERS) + 1, {}
    create = ("service", "create", "--no-resolve-image", "--constraint", "node.role==worker")
    leader.exec("swarm", *create, WEB_IMAGE)
    for size in sizes:
        joining = [sys.executable, __file__, "--join", leader.socket, count, size]
        leader.exec(*map(str, joining), timeout=900)
        count = size
        moves[size] = [cut_once(lab) for _ in range(cuts)]
    assert running(api)
    return {
        "seconds_to_move": moves,
        "nodes_down": len(events(lab, "node_down")),
        "tasks_replaced": len(events(lab, "task_created")) - 1,
    }


def main():
    """Run the trial, or inside a host the joins."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--nodes", type=int, nargs="+", default=[50, 1500])
    parser.add_argument("--cuts", type=int, default=6)
    parser.add_argument("--join", nargs=3, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.join:
        socket, first, end = options.join
        token = HostEngine(socket)("GET", "/swarm")["JoinTokens"]["Worker"]
        asyncio.run(join_nodes("127.0.0.1:2377", token, range(int(first), int(end))))
        return
    lab = Lab(f"cuts{os.getpid()}")
    lab.up(len(MANAGERS), 1, has_web_image=True)
    try:
        figures = run_cuts(lab, options.nodes, options.cuts)
    finally:
        lab.down()
    print(json.dumps(figures))
    sys.exit(1 if figures["nodes_down"] or figures["tasks_replaced"] else 0)


if __name__ == "__main__":
    main()
