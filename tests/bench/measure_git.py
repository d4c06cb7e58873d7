"""Times a push against `swarm stack deploy`, and measures a leader that follows 100 stacks.

    measure_git.py [--rounds 9] [--idle-seconds 120]

The lab has three managers and two workers. `push_seconds` is the median time from the start of
`git push`, whose hook sends a webhook through a proxy, until the new version answers over HTTPS.
`deploy_seconds` is the same from the start of `swarm stack deploy --build` in the same folder, on
the leader. `by_hand` and `following` describe the idle leader with 100 stacks without tasks, before
and after they follow git with the default interval: its daemon's RSS, and the CPU time of that and
of its child processes, as a percentage of one core.
"""

import argparse
import json
import os
import shlex
import statistics
import subprocess
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))
from tests.integration.cluster.conftest import _eventually as eventually
from tests.support.gitcluster import DOCKERFILE, run_git_lab
from tests.support.gitserver import ENVIRONMENT

SWARM = str(Path(sys.executable).with_name("swarm"))
STACKS = 100
REST_SECONDS = 3.0
COMPOSE = """
services:
  web:
    build: .
    deploy:
      replicas: 3
      labels: {swarm.route: "${STACK_HOST}:8000"}
      update_config: {monitor: 1ms}
"""


def measure_idle(cluster, seconds):
    """Return the use of the leader's daemon over some time."""
    process = Path(f"/proc/{cluster.host('m1').daemon.pid}")

    def read_cpu_seconds():
        ticks = (process / "stat").read_text().rpartition(")")[2].split()[11:15]
        return [int(count) / os.sysconf("SC_CLK_TCK") for count in ticks]

    time.sleep(10 * REST_SECONDS)
    before = read_cpu_seconds()
    time.sleep(seconds)
    used = [
        100 * (new - old) / seconds for old, new in zip(before, read_cpu_seconds(), strict=True)
    ]
    rss_kib = int((process / "status").read_text().partition("VmRSS:")[2].split()[0])
    return {
        "daemon_cpu_percent": round(sum(used[:2]), 2),
        "children_cpu_percent": round(sum(used[2:]), 2),
        "rss_mib": round(rss_kib / 1024, 1),
    }


def compare_idle(cluster, seconds):
    """Deploy stacks by hand, let them follow git, and remove them."""
    repository, names = cluster.create_repository("idle"), [f"idle{i}" for i in range(STACKS)]
    text = "services: {web: {image: 'idle:1', deploy: {replicas: 0}}}"
    commit = repository.commit({"compose.yml": text, "Dockerfile": DOCKERFILE, "page": ""})
    cluster.swarm("m1", "build", "-t", "idle:1", str(repository.path))
    for name in names:
        cluster.stack("deploy", "-d", "-c", str(repository.path / "compose.yml"), name)
    found = {"by_hand": measure_idle(cluster, seconds)}
    for name in names:
        cluster.api("m1", "POST", f"/stacks/v1/{name}/follow", {"URL": repository.url})
        assert cluster.await_commit(name, commit)["State"] == "deployed"
    found["following"] = measure_idle(cluster, seconds)
    cluster.stack("rm", *names)
    return found


def time_version(cluster, stack, text, command, **options):
    """Return the time from the start of a command until a stack serves a text; await the rest."""
    started = time.monotonic()
    with subprocess.Popen(
        command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, **options
    ) as process:
        while cluster.get("w1", f"https://{stack}.example.com/") != (200, text):
            assert time.monotonic() < started + 120, f"{stack} does not serve {text}"
            time.sleep(0.03)
        seconds = time.monotonic() - started
    assert process.returncode == 0, command

    def has_settled():
        service = cluster.api("m1", "GET", f"/services/{stack}_web")
        return service.get("UpdateStatus", {}).get("State", "completed") == "completed"

    eventually(has_settled)
    time.sleep(REST_SECONDS)
    return seconds


def compare_deployments(cluster, rounds):
    """Let a push and a deployment by hand take turns; the first round is not counted."""
    repository, bare = cluster.create_repository("work"), cluster.server.folder / "pushed.git"
    repository.commit({"compose.yml": COMPOSE, "Dockerfile": DOCKERFILE, "page": ""})
    repository.git("clone", "-q", "--bare", "-c", "http.receivepack=true", ".", str(bare))
    url = f"{cluster.server.url}/{bare.name}"
    cluster.stack("follow", "push", "--git", url, "--host", "push.example.com", "--interval", "1h")
    source = cluster.source("push")
    header = f"X-Gitlab-Token: {source['WebhookSecret']}"
    webhook = cluster.curl("w2", source["WebhookURL"], "-H", header, "-d", "{}")
    (bare / "hooks/post-receive").write_text(f"#!/bin/sh\n{shlex.join(webhook)}\n")
    (bare / "hooks/post-receive").chmod(0o755)
    cluster.stack("env", "set", "deploy", "STACK_HOST=deploy.example.com")
    client = (SWARM, "-H", f"unix://{cluster.host('m1').socket}")
    commands = {
        "push": cluster.lab.switch().enter(
            ["git", "-C", str(repository.path), "push", url, "main"]
        ),
        "deploy": [*client, "stack", "deploy", "--build", "-d", "deploy"],
    }
    samples = {stack: [] for stack in commands}
    for number in range(rounds + 1):
        for stack, command in commands.items():
            repository.commit({"page": (text := f"{stack} {number}")})
            options = {"cwd": repository.path, "env": ENVIRONMENT}
            samples[stack].append(round(time_version(cluster, stack, text, command, **options), 3))
    push, deploy = (statistics.median(samples[stack][1:]) for stack in commands)
    return {
        "push_seconds": push,
        "deploy_seconds": deploy,
        "extra_seconds": round(push - deploy, 3),
        "ratio": round(push / deploy, 2),
        "samples": samples,
    }


def main():
    """Print one line of JSON."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--idle-seconds", type=float, default=120.0, help="0 leaves that part out")
    options = parser.parse_args()
    with run_git_lab("gitb", 3, 2) as cluster:
        assert cluster.nodes("m1")["m1"]["ManagerStatus"]["Leader"]
        found = compare_idle(cluster, options.idle_seconds) if options.idle_seconds else {}
        print(json.dumps(found | compare_deployments(cluster, options.rounds)))


if __name__ == "__main__":
    main()
