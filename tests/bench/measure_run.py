"""How fast single containers are, beside Debian 13's Docker Engine, which runs at the same time.

Prints one JSON line. Both engines are asked in turns, and times are medians.

- `run_ratio`, `exec_ratio`: the time of `docker run --rm IMAGE true` and of `docker exec` of
  `true`, whole processes of the client, ours by its; less is better.
- `api_ms`: create, start, wait and remove of a container that runs `true`, over one connection.
- `attach_ratio`: what a container writes through an attached client, ours by its, both with
  json-file; `attach_mbs`: ours without a log, in MB a second.
- `cp_ratio`: the speed of `docker cp`, ours by its, in the worst of four cases: 1 GiB and 10,000
  files, in and out.
- `idle_mib`: what each of CONTAINERS idle containers takes beside its own processes. `ps_ms`:
  `docker ps` of them, the whole process. `adopt_s`: from the start of the next daemon until it has
  taken over all of them.
- `stats_cores`: what the daemon takes of a processor for `docker stats` of 100 containers.
- `log_over_bytes`: by how much the files of a container that writes as fast as it can exceed their
  limit at most, and `log_over_ms` the time in which it writes that much. `lines_s`: how fast it is.
- `loop_ms`: the longest time for which the daemon's event loop was held meanwhile.

`details` has the times of both. ONLY=run,exec,attach,cp,crowd,log chooses parts.
"""

import contextlib
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))
from tests.bench.measure_memory import memory_kib
from tests.bench.measure_start import Api

ROUNDS = int(os.environ.get("ROUNDS", "30"))
CONTAINERS = int(os.environ.get("CONTAINERS", "500"))
PARTS = ("run", "exec", "attach", "cp", "crowd", "log")
ONLY = os.environ.get("ONLY", ",".join(PARTS)).split(",")
API = "/v1.41"
IMAGE = "bench:1"
WRITTEN_MB = 400
COPIED_MIB = 1024
COPIED_FILES = 10_000
SLOW_ROUNDS = 3
WATCHED = 100
WATCHED_SECONDS = 10.0
LOG_SECONDS = 15.0
LOG_LIMIT = {"max-size": "10m", "max-file": "3"}
LOG_LIMIT_BYTES = 3 * 10_000_000
TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")

# Python runs this at its start, if it finds it. It writes into a file which callbacks have held the
# event loop for long, and how much of that time they computed.
WATCH = """
import asyncio, os, time
run = asyncio.Handle._run
def timed(self):
    started, computed = time.perf_counter(), time.thread_time()
    run(self)
    taken = time.perf_counter() - started
    if taken > 0.002:
        with open(os.environ["SWARM_BENCH_LOOP"], "a") as file:
            print(taken, time.thread_time() - computed, self, file=file)
asyncio.Handle._run = timed
"""


class Engine:
    """One of the two engines, and its client."""

    def __init__(self, path):
        self.path = path
        self.api = Api(str(path))

    def docker(self, *arguments):
        """Run the stock client."""
        command = ["docker", "-H", f"unix://{self.path}", *arguments]
        subprocess.run(command, stdout=subprocess.DEVNULL, check=True)

    def run_by_api(self):
        """Take a container through its whole life."""
        body = {"Image": IMAGE, "Cmd": ["true"]}
        made = self.api("POST", f"{API}/containers/create", body)["Id"]
        self.api("POST", f"{API}/containers/{made}/start")
        assert self.api("POST", f"{API}/containers/{made}/wait")["StatusCode"] == 0
        self.api("DELETE", f"{API}/containers/{made}")

    def write(self, driver):
        """Let a container write through an attached client."""
        # busybox's `head` writes 90 MB a second at most, which would be all that is measured.
        command = ("dd", "if=/dev/zero", "bs=1000000", f"count={WRITTEN_MB}", "status=none")
        self.docker("run", "--rm", "--log-driver", driver, IMAGE, *command)


def median_ms(function, rounds=ROUNDS):
    """Call a function several times; return the median of its time."""
    times = []
    for _ in range(rounds):
        started = time.perf_counter()
        function()
        times.append(1000 * (time.perf_counter() - started))
    return round(statistics.median(times), 1)


def in_turns(ours, theirs, function, rounds):
    """Call a function with each engine in turns; return the medians of its times in ms."""
    times = {ours: [], theirs: []}
    for number in range(rounds + 1):
        for engine in (ours, theirs):
            started = time.perf_counter()
            function(engine)
            if number:  # The first round only makes both warm.
                times[engine].append(1000 * (time.perf_counter() - started))
    return tuple(round(statistics.median(times[engine]), 1) for engine in (ours, theirs))


def ratio(pair):
    return round(pair[0] / pair[1], 2)


def measure_run(ours, theirs):
    api = in_turns(ours, theirs, Engine.run_by_api, ROUNDS)
    run = in_turns(ours, theirs, lambda one: one.docker("run", "--rm", IMAGE, "true"), ROUNDS)
    figures = {"run_ratio": ratio(run), "api_ms": api[0]}
    return figures, {"api_ms": api, "run_ms": run}


def measure_exec(ours, theirs):
    with measured_container(ours, theirs):
        times = in_turns(ours, theirs, lambda one: one.docker("exec", "measured", "true"), ROUNDS)
    return {"exec_ratio": ratio(times)}, {"exec_ms": times}


@contextlib.contextmanager
def measured_container(*engines):
    for engine in engines:
        engine.docker("run", "-d", "--name", "measured", IMAGE, "sleep", "100000")
    try:
        yield
    finally:
        for engine in engines:
            engine.docker("rm", "-f", "measured")


def measure_attach(ours, theirs):
    rates = {}
    for driver in ("json-file", "none"):
        times = in_turns(ours, theirs, lambda one, driver=driver: one.write(driver), SLOW_ROUNDS)
        rates[driver] = [round(1000 * WRITTEN_MB / each) for each in times]
    figures = {"attach_ratio": ratio(rates["json-file"]), "attach_mbs": rates["none"][0]}
    return figures, {"attach_mbs": rates}


def measure_copies(ours, theirs, scratch):
    """Copy one large file and many small ones, both ways."""
    big, many = scratch / "big", scratch / "many"
    many.mkdir()
    with big.open("wb") as file:
        for _ in range(COPIED_MIB):
            file.write(os.urandom(1 << 20))
    for number in range(COPIED_FILES):
        folder = many / str(number % 100)
        folder.mkdir(exist_ok=True)
        (folder / str(number)).write_bytes(b"x" * (number % 5000))
    found = {}
    with measured_container(ours, theirs):
        for source in (big, many):
            copies = {ours: scratch / "ours", theirs: scratch / "theirs"}

            def copy_in(engine, source=source):
                engine.docker("cp", "-q", str(source), "measured:/root/")

            def copy_out(engine, source=source, copies=copies):
                # The client replaces the files of the round before.
                copies[engine].mkdir(exist_ok=True)
                engine.docker("cp", "-q", f"measured:/root/{source.name}", str(copies[engine]))

            for way, copy in (("in", copy_in), ("out", copy_out)):
                found[f"{source.name}_{way}"] = in_turns(ours, theirs, copy, SLOW_ROUNDS)
            for copied in copies.values():
                shutil.rmtree(copied)
    figures = {"cp_ratio": round(min(1 / ratio(pair) for pair in found.values()), 2)}
    return figures, {"cp_ms": found}


def pss_kib(host):
    """Return the memory of all of a host but its containers, which have PIDs of their own."""
    own = Path(f"/proc/{host.init_pid}/ns/pid").readlink()
    total = 0
    for entry in os.scandir("/proc"):
        if entry.name.isdigit():
            with contextlib.suppress(OSError):
                if Path(entry.path, "ns/pid").readlink() == own:
                    total += memory_kib(int(entry.name), "Pss")
    return total


def cpu_seconds(pid):
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / TICKS_PER_SECOND


def measure_crowd(host):
    """Measure a node with many idle containers, and a restart of its daemon."""
    ours = Engine(host.socket)
    before = pss_kib(host)
    for number in range(CONTAINERS):
        body = {"Image": IMAGE, "Cmd": ["sleep", "100000"]}
        made = ours.api("POST", f"{API}/containers/create?name=idle{number}", body)["Id"]
        ours.api("POST", f"{API}/containers/{made}/start")
    figures = {"idle_mib": round((pss_kib(host) - before) / 1024 / CONTAINERS, 2)}
    figures["ps_ms"] = median_ms(lambda: ours.docker("ps"))
    figures["adopt_s"] = statistics.median(adopted_seconds(host) for _ in range(3))
    ours = Engine(host.socket)
    figures["stats_cores"] = stats_cores(ours, host.daemon.pid)
    for number in range(CONTAINERS):
        ours.api("DELETE", f"{API}/containers/idle{number}?force=1")
    return figures, {"containers": CONTAINERS}


def adopted_seconds(host):
    """Kill the daemon; return how long the next one takes until it has taken over everything."""
    host.kill_daemon()
    started = time.perf_counter()
    host.start_daemon()
    api = Api(str(host.socket))
    last = f"{API}/containers/idle{CONTAINERS - 1}"
    # A change waits until nothing of the former daemon can be harmed by it.
    api("POST", f"{last}/pause")
    api("POST", f"{last}/unpause")
    running = api("GET", f"{API}/containers/json")
    taken = time.perf_counter() - started
    assert len(running) == CONTAINERS
    return round(taken, 2)


def stats_cores(ours, daemon_pid):
    names = [f"idle{number}" for number in range(min(WATCHED, CONTAINERS))]
    client = subprocess.Popen(
        ["docker", "-H", f"unix://{ours.path}", "stats", *names], stdout=subprocess.DEVNULL
    )
    try:
        time.sleep(3)  # Until all streams are open.
        before = cpu_seconds(daemon_pid)
        time.sleep(WATCHED_SECONDS)
        return round((cpu_seconds(daemon_pid) - before) / WATCHED_SECONDS, 3)
    finally:
        client.kill()
        client.wait()


def measure_log(host, scratch):
    """Let a container write as fast as it can, and look at its files and at the daemon."""
    said = scratch / "loop"
    (scratch / "watch").mkdir()
    (scratch / "watch/sitecustomize.py").write_text(WATCH)
    host.kill_daemon("TERM")
    os.environ.update(PYTHONPATH=str(scratch / "watch"), SWARM_BENCH_LOOP=str(said))
    try:
        host.start_daemon()
    finally:
        del os.environ["PYTHONPATH"]
    ours = Engine(host.socket)
    said.unlink(missing_ok=True)  # What the start has taken does not count.
    host_config = {"LogConfig": {"Type": "json-file", "Config": LOG_LIMIT}}
    body = {
        "Image": IMAGE,
        "Cmd": ["yes", "a line of a program that has much to say"],
        "HostConfig": host_config,
    }
    made = ours.api("POST", f"{API}/containers/create", body)["Id"]
    ours.api("POST", f"{API}/containers/{made}/start")
    files = Path(ours.api("GET", f"{API}/containers/{made}/json")["LogPath"]).parent
    sizes, written = watched_sizes(files)
    ours.api("DELETE", f"{API}/containers/{made}?force=1")
    over = max(sizes) - LOG_LIMIT_BYTES
    line_bytes = len("2026-01-01T00:00:00.000000000+00:00 stdout F ") + len(body["Cmd"][1]) + 1
    rate = written / LOG_SECONDS
    held = [line.split(" ", 2) for line in said.read_text().splitlines()] if said.exists() else []
    longest = max(held, key=lambda one: float(one[0]), default=("0", "0", ""))
    figures = {
        "log_over_bytes": max(0, over),
        "log_over_ms": round(1000 * max(0, over) / rate),
        "lines_s": round(rate / line_bytes),
        "loop_ms": round(1000 * float(longest[0]), 1),
    }
    return figures, {"loop_computed_ms": round(1000 * float(longest[1]), 1), "loop": longest[2]}


def watched_sizes(files):
    """Return the sizes of a container's log files together, from moment to moment, and their sum.

    A file is known by its inode, so one that is renamed meanwhile counts once.
    """
    sizes, all_files = [], {}
    deadline = time.perf_counter() + LOG_SECONDS
    while time.perf_counter() < deadline:
        present = {}
        for entry in os.scandir(files):
            if entry.name == "log" or entry.name.startswith("log."):
                with contextlib.suppress(FileNotFoundError):
                    status = Path(entry.path).stat()
                    present[status.st_ino] = status.st_size
        sizes.append(sum(present.values()))
        for inode, size in present.items():
            # An inode that has become smaller is that of another file.
            versions = all_files.setdefault(inode, [0])
            if size < versions[-1]:
                versions.append(size)
            versions[-1] = size
        time.sleep(0.002)
    return sizes, sum(map(sum, all_files.values()))


def main():
    from lab.host import Host
    from lab.image import make_rootfs_tar
    from tests.long.peers.docker_swarm.engines import docker_engines

    found = []
    with contextlib.ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="swarm-bench-")))
        archive = scratch / "rootfs.tar"
        make_rootfs_tar(archive)
        host = Host("bench", scratch / "s")
        stack.callback(host.stop)
        host.start()
        host.start_daemon()
        host.exec("swarm", "image", "import", str(archive), IMAGE)
        if {"run", "exec", "attach", "cp"} & set(ONLY):
            with docker_engines(swarm=False) as (engine,):
                ours, theirs = Engine(host.socket), Engine(engine.socket)
                theirs.docker("import", str(archive), IMAGE)
                if "run" in ONLY:
                    found.append(measure_run(ours, theirs))
                if "exec" in ONLY:
                    found.append(measure_exec(ours, theirs))
                if "attach" in ONLY:
                    found.append(measure_attach(ours, theirs))
                if "cp" in ONLY:
                    found.append(measure_copies(ours, theirs, scratch))
        if "crowd" in ONLY:
            found.append(measure_crowd(host))
        if "log" in ONLY:
            found.append(measure_log(host, scratch))
    figures, details = {"name": "run"}, {}
    for some, more in found:
        figures |= some
        details |= more
    load = round(os.getloadavg()[0], 2)
    print(json.dumps({**figures, "load": load, "details": details}))


if __name__ == "__main__":
    main()
