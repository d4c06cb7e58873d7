"""Labs with servers that receive alerts."""

import contextlib
import json

from lab.image import make_web_archive
from lab.lab import Lab
from tests.integration.cluster.conftest import Cluster
from tests.support.alertreceiver import run_receiver
from tests.support.labnames import own_name, remove_leftovers


@contextlib.contextmanager
def run_cluster(name, managers, workers):
    """Provide a cluster and its receiver."""
    remove_leftovers()
    cluster = Cluster(own_name(name), managers, workers, is_formed=True)
    try:
        make_web_archive(archive := cluster.lab.data / "web.tar")
        for host in cluster.lab.state.hosts:
            cluster.swarm(host.name, "image", "load", "--input", str(archive))
        with run_receiver(cluster.lab) as receiver:
            yield cluster, receiver
    finally:
        Lab(cluster.lab.name).down()


def add_channel(cluster, name, url, *options):
    """Add a channel, and return what the command prints."""
    arguments = ("alert", "channel", "add", name, "--url-stdin", *options)
    return cluster.swarm("m1", *arguments, data=url).stdout.strip()


def list_alerts(cluster, host, *options):
    """Return the state, the rule and the object of each alert."""
    lines = cluster.swarm(host, "alert", "ls", "--format", "json", *options).stdout.splitlines()
    return [(row["State"], row["Rule"], row["Object"]) for row in map(json.loads, lines)]
