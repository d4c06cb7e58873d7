"""Times builds against dockerd with BuildKit, and the way of an image to five nodes.

    measure_build.py [--rounds 5] [--only steps,context,output,spread,edit]

Each side uses its own client: `swarm build`, and Docker 26.1's `docker build` with buildx. Times
are medians of alternating runs, in seconds, and include the start of the client. Swarm's node is
a swarm's only manager, so its times include storing the image in the cluster's store.

first     one sample: the ten steps as each daemon's first build, which starts Swarm's builder
steps     ten steps on busybox, of which four are RUN and two COPY: with an empty cache (`cold`),
          after a change of the file that the last COPY reads (`changed`), and with none (`cached`)
context   `COPY` of 50,000 files of 200 bytes: from a new directory, and again with one file changed
output    a step that writes 500 MB; `growth_mib` is the most that the daemon's anonymous memory
          grew during `context` and `output`
spread    a 200 MB Debian image, from the end of its build until a global service runs on three
          managers and two workers; for Docker this includes the push to a registry on m1. For
          Swarm it includes `swarm image publish`, which a build does without `--local`
edit      Swarm alone: from saving a file under `stack deploy --watch` until the tasks on all five
          nodes serve it, all replaced at once

`*_floor` is the time that cp, dd, tar and OpenSSL need for the work that a layer cannot do without:
its files, its archive and that archive's digest, all synced. For `spread` they do so four times at
once, with no network and no container.
"""

import argparse
import contextlib
import json
import os
import re
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections import defaultdict
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))
from lab.example import write_example
from lab.image import make_web_archive
from lab.lab import Lab
from lab.processes import wait_for
from tests.bench.measure_pull import write_rootfs
from tests.long.peers.docker_swarm.engines import IMAGE, docker_engines
from tests.support.labnames import own_name
from tests.support.registries import serving

INSIDE = "/var/lib/swarm"
REGISTRY = "10.77.0.1:5000"
NODES = 5
TEN_STEPS = f"""FROM {IMAGE}
ENV APP=shop
WORKDIR /app
COPY deps.txt .
RUN cat deps.txt >installed
RUN mkdir -p /var/cache/app && echo ready >/var/cache/app/state
COPY main.sh .
RUN chmod +x main.sh
RUN ./main.sh >built
CMD ["./main.sh"]
"""
PACK = "tar -c layer | tee layer.tar | openssl sha256"
UNPACK = """for i in 1 2 3 4; do
  (mkdir $i; tee $i.tar <../layer.tar | tar -x -C $i) & jobs="$jobs $!"
  openssl sha256 ../layer.tar & jobs="$jobs $!"
done
for job in $jobs; do wait $job; done"""
# Asks every node's own task until all serve a text.
AWAIT_PAGE = """
import sys, time, urllib.request
text, *addresses = sys.argv[1:]
print(flush=True)
for _ in range(6000):
    try:
        while addresses and text in urllib.request.urlopen(addresses[0], timeout=1).read().decode():
            del addresses[0]
    except OSError:
        pass  # The task is being replaced.
    if not addresses:
        sys.exit(0)
    time.sleep(0.02)
sys.exit("the page has not changed")
"""


class Side:
    """An engine, with its client on the same host."""

    def __init__(self, name, host):
        self.name = name
        self.host = host
        # Where the client sees the host's state directory.
        self.state = INSIDE if name == "docker" else host.state

    def run(self, *words):
        started = time.monotonic()
        self.host.exec(self.name, *words, timeout=900)
        return time.monotonic() - started

    def write(self, context, files):
        for name, text in files.items():
            path = self.host.state / "bench" / context / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)

    def build(self, context, *flags):
        os.sync()
        return self.run("build", "-t", "bench:1", *flags, f"{self.state}/bench/{context}")

    def time_floor(self, script):
        """Time a script, and the sync of what it has written in a new directory."""
        with tempfile.TemporaryDirectory(dir=self.host.state / "bench") as folder:
            os.sync()
            started = time.monotonic()
            command = ["bash", "-eo", "pipefail", "-c", f"{script}\nsync -f ."]
            subprocess.run(command, cwd=folder, check=True, capture_output=True)
            return time.monotonic() - started

    def forget(self):
        self.run("image", "rm", "bench:1")
        self.run("image", "prune", "-f")
        self.run("builder", "prune", "-af")


def steps(side, number):
    files = {"Dockerfile": TEN_STEPS, "deps.txt": f"{number}\n", "main.sh": "echo 1\n"}
    side.write("steps", files)
    times = {"cold": side.build("steps"), "cached": side.build("steps")}
    side.write("steps", {"main.sh": "echo two\n"})
    return times | {"changed": side.build("steps")}


def context(side, number):
    name = f"context{number}"
    files = {f"src/{i // 100}/{i}.txt": f"{number} {i}".ljust(200) for i in range(50_000)}
    side.write(name, files | {"Dockerfile": f"FROM {IMAGE}\nCOPY src /src\n"})
    times = {"context": side.build(name)}
    side.write(name, {"src/0/0.txt": "changed"})
    times["context_changed"] = side.build(name)
    if side.name == "swarm":
        times["context_changed_floor"] = side.time_floor(f"cp -a ../{name}/src layer; {PACK}")
    shutil.rmtree(side.host.state / "bench" / name)
    return times


def output(side, number):
    write = "dd if=/dev/urandom of=layer bs=1000000 count=500"
    step = f"RUN echo {number} && {write}"
    side.write("output", {"Dockerfile": f"FROM {IMAGE}\n{step}\n"})
    times = {"output": side.build("output")}
    if side.name == "swarm":
        times["output_floor"] = side.time_floor(f"{write}; {PACK}")
    return times


def anonymous_mib(pid):
    return int(re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) / 1024


@contextlib.contextmanager
def sampling(pid, sizes):
    """Append the memory of a process to a list, ten times a second."""
    done = threading.Event()

    def sample():
        while not done.wait(0.1):
            sizes.append(anonymous_mib(pid))

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


@contextlib.contextmanager
def lab_of(managers, workers):
    lab = Lab(own_name("build"))
    lab.up(managers, workers)
    try:
        yield lab
    finally:
        lab.down()


def measure_builds(cases, rounds, samples):
    """Run the cases of one node; return the growth of Swarm's daemon."""
    with lab_of(1, 0) as lab, docker_engines(swarm=False) as (engine,):
        sides = Side("swarm", lab.host("m1")), Side("docker", engine.host)
        shutil.copy(engine.host.state / "rootfs.tar", sides[0].host.state)
        sides[0].run("image", "import", f"{sides[0].state}/rootfs.tar", IMAGE)
        pid = sides[0].host.daemon.pid
        sizes = [anonymous_mib(pid)]
        for side in sides:
            samples["first", side.name].append(steps(side, -1)["cold"])
        for case in cases:
            for number in range(rounds if case is steps else min(rounds, 3)):
                for side in sides:
                    side.forget()
                    with contextlib.nullcontext() if case is steps else sampling(pid, sizes):
                        for name, seconds in case(side, number).items():
                            samples[name, side.name].append(seconds)
    return {"growth_mib": max(sizes) - min(sizes)} if sizes[1:] else {}


def spread(side, number):
    """Time one image's way to all nodes. Each round has a new layer."""
    directory = side.host.state / "bench/spread"
    dockerfile = f"FROM {IMAGE}\nCOPY number rootfs /debian/\n"
    side.write("spread", {"Dockerfile": dockerfile, "number": str(number)})
    if not (directory / "rootfs").exists():
        write_rootfs(directory / "rootfs.tar", 200)
        (directory / "rootfs").mkdir()
        subprocess.run(["tar", "-C", "rootfs", "-xf", "rootfs.tar"], cwd=directory, check=True)
        (directory / "rootfs.tar").rename(directory.parent / "layer.tar")
    is_ours = side.name == "swarm"
    image = f"big:{number}" if is_ours else f"{REGISTRY}/big:{number}"
    side.build("spread", "-t", image, *["--local"] * is_ours)
    os.sync()
    started = time.monotonic()
    side.run(*(("image", "publish") if is_ours else ("push",)), image)
    side.run(
        "service",
        "create",
        "-d",
        "--name",
        "big",
        "--mode",
        "global",
        "--init",
        image,
        "sleep",
        "1000",
    )
    query = ("curl", "-s", "--unix-socket", side.host.socket, "http://swarm/tasks")

    def running():
        tasks = json.loads(subprocess.check_output(query))
        return sum(task["Status"]["State"] == "running" for task in tasks)

    wait_for(lambda: running() == NODES, "the tasks did not start", seconds=600, poll_seconds=0.1)
    seconds = time.monotonic() - started
    side.run("service", "rm", "big")
    wait_for(lambda: not running(), "the tasks did not stop", seconds=600, poll_seconds=0.1)
    return seconds


def measure_spread(rounds, samples):
    options = ("--insecure-registry", REGISTRY)
    with lab_of(3, 2) as lab, docker_engines(3, 2, options=options, pulls=True) as engines:
        sides = Side("swarm", lab.host("m1")), Side("docker", engines[0].host)
        first = engines[0].host
        engines[0].docker("save", "-o", f"{INSIDE}/base.tar", IMAGE)
        shutil.copy(first.state / "base.tar", sides[0].host.state)
        sides[0].run("image", "load", "-i", f"{sides[0].state}/base.tar")
        registry = serving(first.state / "registry", REGISTRY, is_locked=False)
        quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        with subprocess.Popen(
            ["nsenter", "-t", str(first.init_pid), "--net", *registry], **quiet
        ) as server:
            try:
                for number in range(min(rounds, 3)):
                    for side in sides:
                        samples["spread", side.name].append(spread(side, number))
                    samples["spread_floor", "swarm"].append(sides[0].time_floor(UNPACK))
            finally:
                server.terminate()


def measure_edit(rounds):
    with lab_of(3, 2) as lab:
        host = lab.host("m1")
        make_web_archive(host.state / "web.tar")
        host.exec("swarm", "image", "load", "-i", str(host.state / "web.tar"))
        write_example(host.state / "shop")
        (host.state / "shop/compose.yml").write_text(
            "services:\n  web:\n    build: .\n"
            "    ports: [{target: 80, published: 8080, mode: host}]\n"
            "    deploy:\n      mode: global\n      update_config: {parallelism: 0}\n"
            "      labels: {swarm.update.canary: 'false'}\n"
        )
        urls = [f"http://{member.host.address}:8080/" for member in lab.members()]
        deploy = [
            "swarm",
            "stack",
            "deploy",
            "--watch",
            "-c",
            f"{host.state}/shop/compose.yml",
            "shop",
        ]
        times = []
        quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        with subprocess.Popen(
            host.enter(deploy), env=host.environment, process_group=0, **quiet
        ) as watch:
            try:
                for number in range(rounds + 1):
                    ask = lab.outside([sys.executable, "-c", AWAIT_PAGE, f"edit {number}", *urls])
                    with subprocess.Popen(ask, stdout=subprocess.PIPE) as client:
                        client.stdout.readline()
                        started = time.monotonic()
                        (host.state / "shop/index.html").write_text(f"edit {number}\n")
                        assert client.wait() == 0
                    times.append(time.monotonic() - started)
                    time.sleep(7)  # The update's monitoring ends.
            finally:
                os.killpg(watch.pid, signal.SIGTERM)
    return statistics.median(times[1:])


def main():
    """Print one line of JSON."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--only", default="steps,context,output,spread,edit")
    options = parser.parse_args()
    wanted = options.only.split(",")
    samples, found = defaultdict(list), {}
    if cases := [case for case in (steps, context, output) if case.__name__ in wanted]:
        found |= measure_builds(cases, options.rounds, samples)
    if "spread" in wanted:
        measure_spread(options.rounds, samples)
    if "edit" in wanted:
        found["edit_swarm"] = measure_edit(options.rounds)
    for (case, side), times in samples.items():
        seconds = statistics.median(times)
        found[case if case.endswith("_floor") else f"{case}_{side}"] = seconds
        if side == "swarm":
            of_docker = samples[case.removesuffix("_floor"), "docker"]
            found[f"{case}_ratio"] = seconds / statistics.median(of_docker)
    print(json.dumps({name: round(value, 3) for name, value in sorted(found.items())}))


if __name__ == "__main__":
    main()
