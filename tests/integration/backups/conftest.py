"""Labs with a backup target."""

import contextlib
import json
import time
from pathlib import Path

from lab.image import make_web_archive
from lab.lab import Lab
from tests.integration.cluster.conftest import Cluster
from tests.support.labnames import own_name, remove_leftovers


@contextlib.contextmanager
def run_cluster(name, managers, workers, *, is_formed=True):
    """Provide a cluster whose hosts have the image web:1."""
    remove_leftovers()
    cluster = Cluster(own_name(name), managers, workers, is_formed=is_formed)
    try:
        make_web_archive(archive := cluster.lab.data / "web.tar")
        for host in cluster.lab.state.hosts:
            cluster.swarm(host.name, "image", "load", "--input", str(archive))
        yield cluster
    finally:
        Lab(cluster.lab.name).down()


def set_directory_target(cluster, directory):
    """Make a key pair and a target in a directory; return what the command prints."""
    (directory / "target").mkdir()
    cluster.swarm("m1", "backup-key", str(directory / "key"))
    arguments = (str(directory / "target"), "--recipient", str(directory / "key.pub"))
    return set_target(cluster, *arguments).stdout


def set_target(cluster, *arguments):
    """Set a directory on the data's disk. Earlier releases neither ask, nor know the flag."""
    done = cluster.swarm("m1", "backup-target", "set", *arguments, check=False)
    if done.returncode:
        return cluster.swarm("m1", "backup-target", "set", *arguments, "--accept=same-disk")
    return done


def create_service(cluster, name, node, script="", *options, labels=()):
    """Run a script in a service that has the volume of its name at /data."""
    fields = "".join(f',"volume-label={label}"' for label in labels)
    cluster.swarm(
        *("m1", "service", "create", "--detach", "--name", name, "--no-resolve-image", *options),
        *(("--constraint", f"node.hostname=={node}") if node else ()),
        *("--mount", f"source={name},target=/data{fields}", "--entrypoint", "sh", "web:1"),
        *("-c", f"trap exit TERM\n{script}\nsleep 86400 & wait"),
    )
    wait_for(lambda: list_running(cluster, name), f"{name} runs")


def find_content(cluster, host, name):
    """Return the directory of a volume."""
    return Path(cluster.api(host, "GET", f"/volumes/{name}")["Mountpoint"])


def list_backups(cluster, name, host="m1"):
    """Return the backups of the volumes with a name, newest first."""
    rows = cluster.api(host, "GET", f"/backups/v1/volumes?name={name}")
    return [backup for row in rows for backup in row["Backups"]]


def list_running(cluster, service, host="m1"):
    """Return the IDs of a service's tasks that run."""
    wanted = json.dumps({"service": [service]}, separators=(",", ":"))
    tasks = cluster.api(host, "GET", f"/tasks?filters={wanted}")
    return [task["ID"] for task in tasks if task["Status"]["State"] == "running"]


def wait_for(condition, what, seconds=60):
    """Return the first true result of a function."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, f"not within {seconds} s: {what}"
        time.sleep(0.05)
    return result


def is_busy(cluster):
    """Tell whether a job runs."""
    return any(
        job["State"] in {"queued", "running"}
        for job in cluster.api("m1", "GET", "/backups/v1/jobs")
    )
