"""Times a day's commands, and the upload of a project's data. Prints JSON, in seconds.

`day` compares each command's time and result with Docker Compose's, and `everyday` the times of six
of them over three kinds of connection; see `workday.py`.

The data goes from a client over a manager's API port to a worker. `tar` takes the same two hops,
each with TLS by `socat`, and ends with a sync. The upload's time is all that `swarm up -d` takes.
"""

import argparse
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

PARTS = ("day", "everyday", "data")
FILE_BYTES = 4_000_000


def time_command(command):
    """Return how long a command takes, after all earlier writes have reached the disk."""
    os.sync()
    began = time.monotonic()
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert not done.returncode, done.stderr
    return time.monotonic() - began


def measure_tar(cluster, bundle, source, target):
    """Return the time until the worker has all files on its disk."""
    from tests.integration.cluster.conftest import _eventually

    listen = f"OPENSSL-LISTEN:7000,reuseaddr,cert={bundle}/cert.pem,key={bundle}/key.pem,verify=0"
    socat, manager, worker = "socat -b 262144", cluster.host("m1"), cluster.host("w1")
    target.mkdir()
    scripts = (
        (worker, f"{socat} -u {listen} - | tar -x -C {target} && sync -f {target}"),
        (manager, f"exec {socat} -u {listen} OPENSSL:{worker.address}:7000,verify=0"),
    )
    with contextlib.ExitStack() as stack:
        servers = []
        for host, script in scripts:
            enter = ["nsenter", "-t", str(host.daemon.pid), "-n"]
            servers.append(stack.enter_context(subprocess.Popen([*enter, "sh", "-c", script])))
            stack.callback(servers[-1].kill)
            _eventually(lambda e=enter: b":7000" in subprocess.check_output([*e, "ss", "-ltn"]))
        send = f"tar -c -C {source} . | {socat} -u - OPENSSL:{manager.address}:7000,verify=0"
        seconds = time_command(cluster.lab.outside(["sh", "-c", send]))
        began = time.monotonic()
        assert servers[0].wait() == 0
        seconds += time.monotonic() - began
    assert len(list(target.iterdir())) == len(list(source.iterdir()))
    shutil.rmtree(target)
    return seconds


def measure(cluster, top, options):
    """Return the median times of the rounds."""
    bundle, data = top / "bundle", top / "data"
    cluster.swarm("m1", "client", "create", "bench", "-o", str(bundle))
    place = {"placement": {"constraints": ["node.role==worker"]}}
    service = {"image": "web:1", "init": True, "volumes": ["./data:/data"], "deploy": place}
    (top / "compose.yaml").write_text(json.dumps({"services": {"web": service}}))
    swarm = ["env", f"DOCKER_CERT_PATH={bundle}", "DOCKER_TLS_VERIFY=1"]
    swarm += [str(Path(sys.executable).with_name("swarm"))]
    swarm += ["-H", f"tcp://{cluster.host('m1').address}:2377"]
    swarm += ["up", "-d", "--resolve-image", "never", "-c", str(top / "compose.yaml")]

    def deploy(stack):
        return time_command(cluster.lab.outside([*swarm, stack]))

    data.mkdir()
    deploy("few")
    times = {"deploy_empty": [deploy("few") for _ in range(options.rounds)], "tar": [], "up": []}
    for i in range(options.megabytes * 10**6 // FILE_BYTES):
        (data / str(i)).write_bytes(os.urandom(FILE_BYTES))
    for i in range(options.rounds):
        times["tar"].append(measure_tar(cluster, bundle, data, top / "copy"))
        times["up"].append(deploy(f"large{i}"))
    shutil.rmtree(data)
    data.mkdir()
    for i in range(options.files):
        (data / str(i)).write_text(str(i))
    times["up_many_files"] = [deploy("many")]
    times["deploy_unchanged_files"] = [deploy("many") for _ in range(options.rounds)]
    return {name: round(statistics.median(found), 2) for name, found in times.items()}


def main():
    """Measure on a manager and a worker."""
    from tests.bench.workday import measure_day
    from tests.integration.backups.conftest import run_cluster
    from tests.support import needs

    parser = argparse.ArgumentParser(description=__doc__)
    for name, default in (("megabytes", 2000), ("files", 50_000), ("rounds", 3)):
        parser.add_argument(f"--{name}", type=int, default=default)
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS)
    options = parser.parse_args()
    result = vars(options).copy()
    with run_cluster("up", 1, 1) as cluster, tempfile.TemporaryDirectory() as top:
        if set(options.only) != {"data"}:
            result |= measure_day(cluster, Path(top), options.rounds, options.only)
        if "data" in options.only:
            needs.program("socat")
            result |= measure(cluster, Path(top), options)
            result["ratio"] = round(result["up"] / result["tar"], 2)
    print(json.dumps(result))


if __name__ == "__main__":
    main()
