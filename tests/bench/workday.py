"""A day's commands on one project, under Docker Compose and under Swarm; for `measure_up.py`.

Both clients run beside their server. Swarm's connects over TLS, and Compose to dockerd's socket.
"""

import re
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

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
REPEATED = ("up_unchanged", "ps", "logs", "exec", "run")


def list_steps(up, down):
    """Return each step's name and words, and the pattern of what counts as its result."""
    run = ("run", "--rm", "-T", "db", "sh", "-c", "echo rows: $(ls /p); exit 3")
    states = r"(?m)^\S*?(web|worker|db)\b.*\b(?:Up|Running)\b"
    return (
        ("up_first", up, ""),
        ("up_unchanged", up, ""),
        ("ps", ("ps",), states),
        ("logs", ("logs", "web"), r"web-1 +\| (.*)"),
        ("exec", ("exec", "-T", "db", "sh", "-c", "touch /p/row; ls /p"), r".+"),
        ("run", run, r"rows: .*"),
        ("restart", ("restart", "web"), ""),
        ("stop", ("stop",), ""),
        ("ps_stopped", ("ps",), states),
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


def work_day(client, watch, steps, folder, rounds):
    """Return each step's median time, and its exit code with its result.

    The time of `up_answers` ends with the command `watch`, while `up` may still be monitoring.
    """
    folder.mkdir(parents=True)
    (folder / "compose.yaml").write_text(PROJECT)
    found = {}
    for name, words, pattern in steps:
        if name in {"up_first", "up_edited", "up_answers", "up_detached"}:
            (folder / ".env").write_text(f"EDITION={name}\n")
        times = []
        for _ in range(rounds if name in REPEATED else 1):
            began = time.monotonic()
            with ThreadPoolExecutor() as pool:
                running = pool.submit(_run, client(folder, words))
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


def measure_day(cluster, top, rounds):
    """Return the times of both for each step, and whether their results agree."""
    from tests.long.peers.docker_swarm.engines import docker_engines
    from tests.long.peers.test_same_project import import_images

    bundle = top / "day"
    cluster.swarm("m1", "client", "create", "day", "-o", str(bundle))

    def swarm(folder, words):
        variables = [f"DOCKER_CERT_PATH={bundle}", "DOCKER_TLS_VERIFY=1"]
        variables.append(f"DOCKER_HOST=tcp://{cluster.host('m1').address}:2377")
        return cluster.lab.outside(["env", "-C", str(folder), *variables, f"{BIN}/swarm", *words])

    with docker_engines(swarm=False) as (engine,):

        def compose(folder, words):
            host = f"DOCKER_HOST=unix://{engine.socket}"
            return ["env", "-C", str(folder), host, f"{BIN}/docker-compose", *words]

        import_images([engine.host, cluster.host("m1"), cluster.host("w1")], top / "probe.tar")
        steps = list_steps(("up", "-d", "--wait"), ("down",))
        watch = engine.host.enter(["bash", "-c", WATCH, "127.0.0.1"])
        theirs = work_day(compose, watch, steps, top / "compose/shop", rounds)
    steps = list_steps(("up", "--resolve-image", "never"), ("down", "--yes"))
    watch = cluster.lab.outside(["bash", "-c", WATCH, cluster.host("m1").address])
    ours = work_day(swarm, watch, steps, top / "swarm/shop", rounds)
    return {
        name: {
            "swarm": round(seconds, 2),
            "compose": round(theirs[name][0], 2),
            "ratio": round(seconds / theirs[name][0], 2),
            "same_result": result == theirs[name][1] or [result, theirs[name][1]],
        }
        for name, (seconds, result) in ours.items()
    }
