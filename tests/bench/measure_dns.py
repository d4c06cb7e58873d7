"""What containers' questions for names cost, and how soon they are answered.

Prints one JSON line. Containers are network namespaces; the resolver is the real process; clients
are processes of their own, on the same two cores.

`queries_per_s`: answered for one container that keeps 32 questions in flight. `p50_us`: of 1,000
questions a second, one by one. `neighbour_p50_us`: the same while another container floods with
questions for known names, with nonsense, with names that other servers are asked for, and by TCP.
`beat_late_ms`: how late a timer of the daemon's loop is during the first flood, 99th percentile.
`process_mib`: private memory of the resolver's process; `services_mib`: its growth by 10,000
services; `names_mib`: by these and a task of each. `update_ms`: one backend changed among them,
until answers follow it.
"""

from __future__ import annotations

import asyncio
import ctypes
import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

SERVICES = 10_000
ROUNDS = 5
ROUND_SECONDS = 2.0
WINDOW = 32
RATE = 1_000


def question(number, name):
    labels = b"".join(bytes([len(part)]) + part.encode() for part in name.split("."))
    return number.to_bytes(2, "big") + b"\1\0\0\1\0\0\0\0\0\0" + labels + b"\0\0\1\0\1"


def flood(name):
    """Keep questions in flight; print how many were answered in a second."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as opened:
        opened.connect(("127.0.0.11", 53))
        opened.settimeout(1.0)
        data = question(7, name)
        answered, begun = 0, time.perf_counter()
        while time.perf_counter() - begun < ROUND_SECONDS:
            for _ in range(WINDOW):
                opened.send(data)
            for _ in range(WINDOW):
                opened.recv(2048)
            answered += WINDOW
        print(answered / (time.perf_counter() - begun))


def send_only(data):
    """Send without end and read nothing."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as opened:
        opened.connect(("127.0.0.11", 53))
        sent, begun = 0, time.perf_counter()
        while time.perf_counter() - begun < ROUND_SECONDS:
            for _ in range(WINDOW):
                opened.send(data)
            sent += WINDOW
        print(sent / (time.perf_counter() - begun))


def nonsense(name):
    send_only(question(7, name)[:-7])


def foreign(name):
    send_only(question(7, f"{name}.example"))


def stream(name):
    """Fill connections with questions, and read what is answered."""
    data = question(7, name)
    data = (len(data).to_bytes(2, "big") + data) * WINDOW
    answered, begun = 0, time.perf_counter()
    opened = [socket.create_connection(("127.0.0.11", 53)) for _ in range(16)]
    while time.perf_counter() - begun < ROUND_SECONDS:
        for one in opened:
            one.sendall(data)
        for one in opened:
            answered += len(one.recv(1 << 16))
    print(answered / (time.perf_counter() - begun))
    for one in opened:
        one.close()


def steady(name):
    """Ask at a fixed rate, one by one; print the median in microseconds."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as opened:
        opened.connect(("127.0.0.11", 53))
        opened.settimeout(5.0)
        taken = []
        start = time.perf_counter()
        for number in range(int(ROUND_SECONDS * RATE)):
            time.sleep(max(0.0, start + number / RATE - time.perf_counter()))
            begun = time.perf_counter()
            opened.send(question(number & 0xFFFF, name))
            opened.recv(2048)
            taken.append(time.perf_counter() - begun)
        print(statistics.median(taken) * 1e6)


def private_mib(pid):
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return sum(int(line.split()[1]) for line in lines if line.startswith("Private_")) / 1024


def start(container, what, name="service-5"):
    command = ["nsenter", f"--net={container}", sys.executable, "-S", __file__, what, name]
    return subprocess.Popen(command, stdout=subprocess.PIPE, text=True)


async def finish(client):
    out, _ = await asyncio.to_thread(client.communicate)
    return float(out)


async def lateness(until):
    """Say how late a timer of 10 ms is, until told to stop."""
    late = []
    while not until.is_set():
        begun = time.perf_counter()
        await asyncio.sleep(0.01)
        late.append(time.perf_counter() - begun - 0.01)
    return statistics.quantiles(late, n=100)[-1] * 1e3


def update_of(version, services, tasks, *, is_complete=False):
    from proto.networking.networks import (
        Endpoint,
        NetworkUpdate,
        OverlayNetwork,
        ServiceAddress,
        Subnet,
    )

    def address(net, number):
        return (f"10.{net}.{number >> 8}.{number & 255}",)

    return NetworkUpdate(
        version=version,
        is_complete=is_complete,
        networks=(OverlayNetwork(id="app", name="app", vni=4097, subnets=(Subnet("10.0.0.0/8"),)),),
        services=tuple(
            ServiceAddress(
                id=f"s{number:024}",
                network_id="app",
                names=(f"service-{number}",),
                addresses=address(1, number),
            )
            for number in services
        ),
        endpoints=tuple(
            Endpoint(
                id=f"t{number:024}",
                network_id="app",
                node_id="node",
                names=(f"service-{number}.1.t{number:024}", f"{number:012x}"),
                addresses=address(2 + version, number),
                service_id=f"s{number:024}",
            )
            for number in tasks
        ),
    )


async def measure(folder):
    from overlay.kernel import netns
    from resolver.api import Asker
    from resolver.client import ResolverProcess

    def container():
        netns.enter_new_namespace()
        path = folder / f"{len(paths):064x}"
        netns.pin(path)
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        paths.append(path)

    paths = []
    for _ in range(2):
        await netns.in_new_thread(container)
    resolver = ResolverProcess(folder / "run", lambda: None)
    figures = {"name": "dns"}
    try:
        await resolver.start(frozenset())
        for path in paths:
            asker = Asker(
                container_id=path.name,
                netns_path=str(path),
                networks=("app",),
                servers=("127.0.0.9",),
            )
            await resolver.attach(asker)
        pid = resolver._process.pid
        await resolver.update(update_of(0, range(1), range(1), is_complete=True))
        base = private_mib(pid)
        figures["process_mib"] = round(base, 1)
        await resolver.update(update_of(0, range(SERVICES), ()))
        figures["services_mib"] = round(private_mib(pid) - base, 1)
        await resolver.update(update_of(0, (), range(SERVICES)))
        figures["names_mib"] = round(private_mib(pid) - base, 1)
        changes = []
        for version in range(1, 51):
            change = update_of(version, (), range(version, version + 1))
            begun = time.perf_counter()
            await resolver.update(change)
            changes.append(time.perf_counter() - begun)
        figures["update_ms"] = round(statistics.median(changes) * 1e3, 2)
        await rounds(paths, figures)
    finally:
        await resolver.destroy()
        for path in paths:
            netns.unpin(path)
    return figures


async def rounds(paths, figures):
    found = {"queries_per_s": [], "p50_us": [], "beat_late_ms": []}
    neighbour = {"flood": [], "nonsense": [], "foreign": [], "stream": []}
    for _ in range(ROUNDS):
        found["p50_us"].append(await finish(start(paths[0], "steady")))
        ended = asyncio.Event()
        beats = asyncio.create_task(lateness(ended))
        found["queries_per_s"].append(await finish(start(paths[1], "flood")))
        ended.set()
        found["beat_late_ms"].append(await beats)
        for kind, values in neighbour.items():
            flooding = start(paths[1], kind)
            values.append(await finish(start(paths[0], "steady")))
            await finish(flooding)
    for name, values in found.items():
        figures[name] = round(statistics.median(values), 2 if name.endswith("ms") else None)
    figures["neighbour_p50_us"] = {
        kind: round(statistics.median(values)) for kind, values in neighbour.items()
    }


def main():
    import structlog

    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(40))
    libc = ctypes.CDLL(None, use_errno=True)

    def run():
        # Network and mounts of its own, which go with the thread.
        assert libc.unshare(0x40000000 | 0x00020000) == 0, "this needs root"
        assert libc.mount(b"none", b"/", None, (1 << 18) | (1 << 14), None) == 0
        with tempfile.TemporaryDirectory(prefix="swarm-bench-") as folder:
            figures = asyncio.run(measure(Path(folder)))
        figures["load"] = round(os.getloadavg()[0], 2)
        print(json.dumps(figures))

    thread = threading.Thread(target=run)
    thread.start()
    thread.join()


if __name__ == "__main__":
    if len(sys.argv) > 1:
        kinds = (flood, nonsense, foreign, stream, steady)
        {kind.__name__: kind for kind in kinds}[sys.argv[1]](sys.argv[2])
    else:
        main()
