"""A day's commands on one project, under Docker Compose and under Swarm; for `measure_up.py`.

Both clients run in their server's network namespace. The whole day uses the servers' sockets. The
everyday commands are also timed in turns over a socket, over TLS, and over TLS with a round trip of
50 ms.
"""

import contextlib
import re
import shutil
import signal
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from lab.host import Host
from tests.integration.cluster.conftest import _eventually
from tests.long.peers.docker_swarm.engines import docker_engines
from tests.long.peers.test_same_project import import_images

BIN = Path(sys.executable).parent
PROJECT = """\
services:
  web:
    image: probe:1
    command: [sh, -c, "echo edition $$EDITION | tee /www/index.html; exec idle"]
    environment: {EDITION: "${EDITION}"}
    ports: ["8080:80"]
    depends_on: [db]
  worker: {image: "probe:1", restart: unless-stopped}
  db: {image: "probe:1", volumes: ["rows:/p"]}
volumes:
  rows:
"""
COUNT_ROWS = ("exec", "-T", "db", "sh", "-c", "ls /p | wc -l")
WATCH = """\
ask='exec 3<>/dev/tcp/$0/8080 && printf "GET / HTTP/1.0\\r\\n\\r\\n" >&3 && grep -q up_answers <&3'
for _ in {1..1000}; do timeout 0.1 bash -c "$ask" "$0" 2>/dev/null && exit; sleep 0.01; done; exit 1
"""
"""Ends when the edition of the step `up_answers` answers at an address."""
RUNNING = r"(?m)^\S*?(web|worker|db)\b.*\b(?:Up|Running)\b"
REPEATED = ("up_unchanged",)
EVERYDAY = ("ps", "logs", "exec", "run", "stop", "down")
ADDRESS, DISTANT_PORT, ROUND_TRIP_SECONDS = "10.77.0.1", 2390, 0.05
"""Each system's first host has this address, in a network of its own."""


def list_steps(up, down):
    """Return each step's name and words, and the pattern of what counts as its result."""
    run = ("run", "--rm", "-T", "db", "sh", "-c", "echo rows: $(ls /p); exit 3")
    return (
        ("up_first", up, ""),
        ("up_unchanged", up, ""),
        ("ps", ("ps",), RUNNING),
        ("logs", ("logs", "web"), r"web-1 +\| (.*)"),
        ("exec", ("exec", "-T", "db", "sh", "-c", "touch /p/row; ls /p"), r".+"),
        ("run", run, r"rows: .*"),
        ("restart", ("restart", "web"), ""),
        ("stop", ("stop",), ""),
        ("ps_stopped", ("ps",), RUNNING),
        ("start", ("start",), ""),
        ("up_edited", up, ""),
        ("exec_edited", ("exec", "-T", "web", "sh", "-c", "echo $EDITION"), r".+"),
        ("up_answers", up, ""),
        ("up_detached", (*(word for word in up if word not in {"-d", "--wait"}), "-d"), ""),
        ("exec_detached", ("exec", "-T", "web", "sh", "-c", "echo $EDITION"), r".+"),
        ("down", down, ""),
        ("up_again", up, ""),
        ("rows_kept", COUNT_ROWS, r".+"),
        ("down_volumes", (*down, "-v"), ""),
        ("up_afresh", up, ""),
        ("rows_gone", COUNT_ROWS, r".+"),
    )


def _run(command):
    return subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, timeout=180
    )


def work_day(client, rounds):
    """Return each step's median time, and its exit code with its result.

    The time of `up_answers` ends with `WATCH`, while `up` may still be monitoring.
    """
    found, watch = {}, client.enter(["bash", "-c", WATCH, ADDRESS])
    for name, words, pattern in list_steps(client.up, client.down):
        if name in {"up_first", "up_edited", "up_answers", "up_detached"}:
            (client.folder / ".env").write_text(f"EDITION={name}\n")
        times = []
        for _ in range(rounds if name in REPEATED else 1):
            began = time.monotonic()
            with ThreadPoolExecutor() as pool:
                running = pool.submit(_run, client.build(words))
                if name == "up_answers":
                    assert _run(watch).returncode == 0, running.result()
                else:
                    running.result()
                times.append(time.monotonic() - began)
            done = running.result()
        assert done.returncode == (3 if name == "run" else 0), done.stdout + done.stderr
        result = sorted(re.findall(pattern, done.stdout)) if pattern else []
        found[name] = statistics.median(times), (done.returncode, result)
    return found


class Client(NamedTuple):
    """The client of one system."""

    program: str
    host: Host
    folder: Path
    tls_port: int
    certificates: Path
    up: tuple
    down: tuple

    def enter(self, command):
        """Return the command line that runs a command in the server's network namespace."""
        return ["nsenter", "-t", str(self.host.init_pid), "-n", *command]

    def build(self, words, link="socket"):
        """Return the command line for some words over a kind of connection."""
        variables = [f"DOCKER_HOST=unix://{self.host.socket}"]
        if link != "socket":
            port = self.tls_port if link == "tls" else DISTANT_PORT
            variables = [f"DOCKER_HOST=tcp://{ADDRESS}:{port}", "DOCKER_TLS_VERIFY=1"]
            variables.append(f"DOCKER_CERT_PATH={self.certificates}")
        return self.enter(["env", "-C", self.folder, *variables, BIN / self.program, *words])

    def time(self, name, link):
        """Return how long a step takes. Its project runs before and after."""
        steps = {step[0]: step for step in list_steps(self.up, self.down)}
        began = time.monotonic()
        done = _run(self.build(steps[name][1], link))
        seconds = time.monotonic() - began
        assert done.returncode == (3 if name == "run" else 0), done.stdout + done.stderr
        if name in {"stop", "down"}:
            self.start()
        return seconds

    def start(self):
        """Bring the project up, and wait until all its services run."""
        done = _run(self.build([word for word in (*self.up, "-d") if word != "--wait"]))
        assert done.returncode == 0, done.stderr
        _eventually(lambda: len(re.findall(RUNNING, _run(self.build(["ps"])).stdout)) == 3)
        time.sleep(0.5)  # The work that follows a start must not delay the other system.


def compare(ours, theirs):
    """Return a row of the results."""
    return {"swarm": round(ours, 3), "compose": round(theirs, 3), "ratio": round(ours / theirs, 2)}


def time_everyday(clients, rounds):
    """Return the median times of the everyday commands, which the clients run in turns."""
    found = {}
    with contextlib.ExitStack() as stack:
        for client in clients:
            arguments = map(str, (ADDRESS, DISTANT_PORT, client.tls_port, ROUND_TRIP_SECONDS))
            relay = client.enter([sys.executable, Path(__file__).with_name("delay.py"), *arguments])
            stack.callback(stack.enter_context(subprocess.Popen(relay)).kill)
            client.start()
        for link in ("socket", "tls", "tls_50ms"):
            for name in EVERYDAY:
                pairs = [[client.time(name, link) for client in clients] for _ in range(rounds)]
                medians = map(statistics.median, zip(*pairs, strict=True))
                found.setdefault(link, {})[name] = compare(*medians)
    return found


def enable_tls(engine, folder):
    """Restart dockerd with a TLS port, for a client with the certificates in a new folder."""
    folder.mkdir()
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=day"
    files = ("-keyout", folder / "key.pem", "-out", folder / "cert.pem")
    _run([*request.split(), "-addext", f"subjectAltName=IP:{ADDRESS}", *files]).check_returncode()
    (folder / "ca.pem").write_bytes((folder / "cert.pem").read_bytes())
    shutil.copytree(folder, engine.host.state / "tls")
    engine.options = [f"--host=tcp://{ADDRESS}:2376", "--tlsverify"]
    for option, name in (("cacert", "ca"), ("cert", "cert"), ("key", "key")):
        engine.options.append(f"--tls{option}=/var/lib/swarm/tls/{name}.pem")
    engine.kill(signal.SIGTERM)
    engine.start()


def measure_day(cluster, top, rounds, parts):
    """Return the times of both for each step, and whether their results agree."""
    up = ("up", "--resolve-image", "never")
    ours = Client(
        "swarm", cluster.host("m1"), top / "swarm/shop", 2377, top / "day", up, ("down", "--yes")
    )
    cluster.swarm("m1", "client", "create", "day", "-o", str(ours.certificates))
    result = {}
    with docker_engines(swarm=False) as (engine,):
        up, folder = ("up", "-d", "--wait"), top / "compose/shop"
        theirs = Client("docker-compose", engine.host, folder, 2376, top / "tls", up, ("down",))
        enable_tls(engine, theirs.certificates)
        import_images([engine.host, cluster.host("m1"), cluster.host("w1")], top / "probe.tar")
        for client in (ours, theirs):
            client.folder.mkdir(parents=True)
            (client.folder / "compose.yaml").write_text(PROJECT)
            (client.folder / ".env").write_text("EDITION=first\n")
        if "day" in parts:
            mine, other = work_day(ours, rounds), work_day(theirs, rounds)
            result["day"] = {
                name: compare(seconds, other[name][0])
                | {"same_result": outcome == other[name][1] or [outcome, other[name][1]]}
                for name, (seconds, outcome) in mine.items()
            }
        if "everyday" in parts:
            result["everyday"] = time_everyday((ours, theirs), rounds)
    return result
