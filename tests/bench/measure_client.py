"""How fast the clients of a swarm of three managers and a worker are.

Prints one JSON line; times of programs are whole processes, and medians. `stack_s`: `swarm stack
deploy` of three services with six tasks, a network and a volume, until all of them run. `ls_ms`:
`swarm service ls`. `config_ms`: `swarm stack config` of a file with 50 services. `big_deploy_s`:
`swarm stack deploy` of a file of 1 MiB with 500 services without tasks.

`logs_cores`: how many processors all daemons take while a client follows 100 tasks, which print
`logs_lines_per_s` lines together; `logs_lost` is how many of them did not come. `secret_per_s`: new
secrets, with 32 callers. `list_per_s`: lists of 50 services, with 8 callers. `first_byte_ms`: how
long the list of 10,000 services takes to begin.

`exec_ms`: `docker exec` of `true` in a task on the worker, asked of a manager that does not lead;
`exec_own_ms`: the same asked of the worker itself. `exec_mbs`: what a command there prints through
that manager, in MB a second.

`torn`, `reads`, `swaps`, `swap_ms`, `mounts`: see `measure_swaps.py`.
"""

import base64
import json
import os
import select
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent))
from measure_api import API, Caller, clear, create, pound
from measure_logs import cpu_seconds
from measure_run import median_ms
from measure_swaps import measure_swaps

WRITTEN_MB = 200
ROUNDS = 9
TALKERS, LINES_EACH, TALK_SECONDS = 100, 600, 10
START_SECONDS, SILENT_SECONDS = 20, 5.0
WAIT_SECONDS_MAX = 120.0
STACK = """
services:
  front: {image: "bench:1", command: sleep 100000, deploy: {replicas: 3}, networks: [net]}
  back: {image: "bench:1", command: sleep 100000, deploy: {replicas: 2}, networks: [net]}
  db: {image: "bench:1", command: sleep 100000, networks: [net], volumes: ["data:/data"]}
networks: {net: {}}
volumes: {data: {}}
"""


def run(host, program, *arguments):
    """Run a client with a host's daemon; return what it prints."""
    command = [program, "-H", f"unix://{host.socket}", *arguments]
    done = subprocess.run(command, capture_output=True, check=False)
    if done.returncode != 0:
        raise SystemExit(f"{program} {' '.join(arguments)[:200]}: {done.stderr.decode()}")
    return done.stdout.decode(errors="replace").strip()


def wait_for(what, is_true):
    """Wait until something is true."""
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not is_true():
        if time.monotonic() > deadline:
            raise SystemExit(f"{what}: not within {WAIT_SECONDS_MAX:.0f} s")
        time.sleep(0.02)


def states(lab):
    """Return the states of all tasks."""
    caller = Caller(str(lab.host("m1").socket))
    found = caller("GET", "/tasks")
    caller.close()
    return [task["Status"]["State"] for task in found]


def measure_exec(lab):
    """Measure commands in a task of the worker."""
    manager, worker = lab.host("m2"), lab.host("w1")
    where = ("--detach", "--constraint", "node.role==worker")
    command = ("bench:1", "sleep", "100000")
    run(manager, "docker", "service", "create", "--name", "idle", *where, *command)
    wait_for("a task runs", lambda: states(lab) == ["running"])
    container = run(worker, "docker", "ps", "--quiet", "--no-trunc")
    command = ("docker", "exec", container, "true")
    run(manager, *command)  # The first one waits for the node's connection.
    printing = ("docker", "exec", container, "head", "-c", f"{WRITTEN_MB}000000", "/dev/zero")
    seconds = median_ms(lambda: run(manager, *printing), rounds=3) / 1000
    figures = {
        "exec_ms": median_ms(lambda: run(manager, *command), ROUNDS),
        "exec_own_ms": median_ms(lambda: run(worker, *command), ROUNDS),
        "exec_mbs": round(WRITTEN_MB / seconds),
    }
    run(manager, "docker", "service", "rm", "idle")
    wait_for("the task is gone", lambda: not states(lab))
    return figures


def measure_stacks(lab):
    """Measure compose files of three sizes, and the list of services."""
    manager, folder = lab.host("m1"), Path(tempfile.mkdtemp(prefix="swarm-bench-"))
    small, middle, big = folder / "small.yml", folder / "middle.yml", folder / "big.yml"
    small.write_text(STACK)
    label = "x" * 2000
    for path, count, text in ((middle, 50, "x"), (big, 500, label)):
        # Without addresses, as a network of the default size has none for so many services.
        deploy = f'{{replicas: 0, endpoint_mode: dnsrr, labels: {{note: "{text}"}}}}'
        service = f'{{image: "bench:1", deploy: {deploy}}}'
        lines = [f"  s{number}: {service}" for number in range(count)]
        path.write_text("\n".join(["services:", *lines, ""]))
    times = []
    for _ in range(3):
        started = time.perf_counter()
        run(
            manager,
            "swarm",
            "stack",
            "deploy",
            "-d",
            "--resolve-image",
            "never",
            "-c",
            str(small),
            "s",
        )
        wait_for("the stack runs", lambda: states(lab) == ["running"] * 6)
        times.append(time.perf_counter() - started)
        run(manager, "swarm", "stack", "rm", "s")
        wait_for("the stack is gone", lambda: not states(lab))
    config = ("swarm", "stack", "config", "-c", str(middle))
    config_ms = median_ms(lambda: run(manager, *config), ROUNDS)
    run(
        manager,
        "swarm",
        "stack",
        "deploy",
        "-d",
        "--resolve-image",
        "never",
        "-c",
        str(middle),
        "m",
    )
    ls_ms = median_ms(lambda: run(manager, "swarm", "service", "ls"), ROUNDS)
    started = time.perf_counter()
    run(manager, "swarm", "stack", "deploy", "-d", "--resolve-image", "never", "-c", str(big), "b")
    big_deploy_s = time.perf_counter() - started
    clear(str(manager.socket))
    return {
        "stack_s": round(statistics.median(times), 2),
        "ls_ms": ls_ms,
        "config_ms": config_ms,
        "big_deploy_s": round(big_deploy_s, 2),
    }


def measure_logs(lab):
    """Follow many tasks that print at a steady pace."""
    manager = lab.host("m2")
    begin = int(time.time()) + START_SECONDS
    wait = f"while [ $(date +%s) -lt {begin} ]; do sleep 0.5; done"
    talk = f"for i in $(seq {TALK_SECONDS}); do seq -w {LINES_EACH}; sleep 1; done"
    command = ("bench:1", "sh", "-c", f"{wait}; {talk}")
    options = ("--detach", "--name", "talk", "--replicas", str(TALKERS))
    run(manager, "docker", "service", "create", *options, "--restart-condition=none", *command)
    wait_for("all tasks run", lambda: states(lab) == ["running"] * TALKERS)
    hosts = [member.host for member in lab.members()]
    follow = ["docker", "-H", f"unix://{manager.socket}", "service", "logs", "--raw", "-f", "talk"]
    with subprocess.Popen(follow, stdout=subprocess.PIPE, bufsize=0) as following:
        count = following.stdout.readline().count(b"\n")
        before, started = cpu_seconds(hosts), time.perf_counter()
        ended, after = started, before
        while select.select([following.stdout], [], [], SILENT_SECONDS)[0]:
            count += following.stdout.read(1 << 20).count(b"\n")
            ended, after = time.perf_counter(), cpu_seconds(hosts)
        following.terminate()  # It would wait for new tasks.
        seconds, cores = ended - started, (after - before) / (ended - started)
    run(manager, "docker", "service", "rm", "talk")
    wait_for("the tasks are gone", lambda: not states(lab))
    return {
        "logs_cores": round(cores, 2),
        "logs_lines_per_s": round(count / seconds),
        "logs_lost": TALKERS * LINES_EACH * TALK_SECONDS - count,
    }


def keep_secret(caller, number):
    """Create a secret."""
    data = base64.b64encode(b"secret").decode()
    caller("POST", "/secrets/create", {"Name": f"s{number}", "Data": data})


def first_byte_ms(path):
    """Ask for the list of services; return how long it takes to begin."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(path)
        started = time.perf_counter()
        connection.sendall(f"GET {API}/services HTTP/1.0\r\nHost: swarm\r\n\r\n".encode())
        connection.recv(1)
        waited = time.perf_counter() - started
        while connection.recv(1 << 20):
            pass
    return 1000 * waited


def measure_requests(lab):
    """Measure lists and secrets."""
    path = str(lab.host("m1").socket)
    secrets, _ = pound(path, 32, keep_secret)
    pound(path, 32, create, range(50))
    lists, _ = pound(path, 8, lambda caller, _number: caller("GET", "/services"), range(3000))
    pound(path, 32, create, range(50, 10_000))
    firsts = [first_byte_ms(path) for _ in range(ROUNDS)]
    return {
        "secret_per_s": round(secrets),
        "list_per_s": round(lists),
        "first_byte_ms": round(statistics.median(firsts), 1),
    }


MEASUREMENTS = (measure_exec, measure_stacks, measure_logs, measure_swaps, measure_requests)
"""Each gets the lab without services, and returns some of the fields."""


def main():
    from lab.image import make_rootfs_tar
    from lab.lab import Lab

    archive = Path(tempfile.mkdtemp(prefix="swarm-bench-")) / "rootfs.tar"
    make_rootfs_tar(archive)
    lab = Lab(f"bench{os.getpid()}")
    figures = {"name": "client"}
    try:
        lab.up(3, 1)
        for host in lab.state.hosts:
            run(lab.host(host.name), "docker", "import", str(archive), "bench:1")
        for measurement in MEASUREMENTS:
            figures |= measurement(lab)
    finally:
        Lab(lab.name).down()
    figures["load"] = round(os.getloadavg()[0], 2)
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
