"""A cluster that hosts three sites from git, and the commits that their developers push.

`shop` has one replica and a migration, `blog` has two replicas, and `wiki` has a local volume.
"""

import contextlib
import itertools
import json
import time

from tests.integration.alerts.conftest import add_channel
from tests.integration.backups.conftest import set_directory_target
from tests.long.failovers.database import Control
from tests.long.soak import outages
from tests.support import needs
from tests.support.alertreceiver import URL, run_receiver
from tests.support.gitcluster import run_git_lab
from tests.support.smalldisks import MIB, shrink_disk

SITES = ("shop", "blog", "wiki")
VOLUME_NODE = "w1"
SMALL_NODE = "w3"
"""Its disk can be filled. It never reboots, since the disk would go with its mounts."""

DOCKERFILE = """FROM scratch
ADD rootfs.tar /
COPY --chmod=755 page serve migrate /www/cgi-bin/
HEALTHCHECK --interval=2s CMD ["wget", "-qO/dev/null", "http://127.0.0.1:8000/cgi-bin/page?health"]
CMD ["/www/cgi-bin/serve"]
"""
SERVE = "trap 'exit 0' TERM; httpd -f -p 8000 -h /www & wait"
FAIL = """[ -e /broken -a -z "$QUERY_STRING" ] && printf 'HTTP/1.0 500 Failed\\r\\n'"""
WRITE = "while [ -d /data ] && sleep 0.2; do echo row >>/data/rows; done &"
"""A backup stops no task whose files stay the same."""


def write_files(site, name, page, fault):
    """Return a commit whose routed service has a name, and which may have a fault."""
    deploy = {"labels": {"swarm.route": f"{site}.example.com:8000"}}
    web = {"build": ".", "deploy": deploy}
    compose = {"services": {name: web}}
    if site == "shop":
        deploy["placement"] = {"constraints": [f"node.hostname!={SMALL_NODE}"]}
        web["depends_on"] = {"migrate": {"condition": "service_completed_successfully"}}
        compose["services"]["migrate"] = {
            "build": ".",
            "command": "/www/cgi-bin/migrate",
            "healthcheck": {"disable": True},
        }
    elif site == "blog":
        deploy["replicas"] = 2
    else:
        deploy["placement"] = {"constraints": [f"node.hostname=={VOLUME_NODE}"]}
        web["volumes"] = ["data:/data"]
        compose["volumes"] = {"data": {"labels": {"swarm.backup.method": "stop"}}}
    report = f"wget -qO/dev/null --post-data {page} {URL}/migrations"
    scripts = {
        "page": f"{FAIL}; printf 'Content-Type: text/plain\\r\\n\\r\\n{page}'",
        "serve": "exit 1" if fault == "crash" else f"{WRITE} {SERVE}",
        "migrate": "exit 1" if fault == "migration" else report,
    }
    return {file: f"#!/bin/sh\n{text}\n" for file, text in scripts.items()} | {
        "Dockerfile": DOCKERFILE + "RUN false\n" * (fault == "build"),
        "compose.yml": json.dumps(compose),
    }


class Hosting:
    """The cluster and its clients.

    Attributes:
        names: by site, the name of its routed service in the next commit.
        working: by site, the page of its last commit without a fault.
    """

    def __init__(self, cluster, receiver, directory):
        self.cluster, self.receiver = cluster, receiver
        self.control = Control(cluster.lab)
        self.clients = outages.Clients(cluster, self.control, SITES)
        self.names, self.working = dict.fromkeys(SITES, "web"), {}
        self._numbers, self._allowances = itertools.count(1), []
        shrink_disk(cluster, SMALL_NODE, 400 * MIB)
        set_directory_target(cluster, directory)
        self._repositories = {site: cluster.create_repository(site) for site in SITES}
        for site, repository in self._repositories.items():
            self.push(site)
            cluster.stack("follow", site, "--git", repository.url, "--interval", "2s")
        for site in SITES:
            cluster.wait_for(f"https://{site}.example.com/cgi-bin/page", self.control.hosts)
        add_channel(cluster, "hook", f"{URL}/hook")

    def push(self, site, fault=""):
        """Push a commit, and return it. A fault is `build`, `crash` or `migration`."""
        page = f"{fault or 'good'}-{next(self._numbers)}"
        if not fault:
            self.working[site] = page
        return self._repositories[site].commit(write_files(site, self.names[site], page, fault))

    def await_failure(self, site, commit):
        """Wait until the deployment of a commit, or its rollout, is listed as failed."""

        def has_failed():
            row = self.control.get(f"/stacks/v1/{site}/deployments")[0]
            return row["Commit"] == commit and (row["State"] == "failed" or row["RolloutFailed"])

        self.control.wait_for(has_failed)

    def await_pages(self, *sites):
        """Wait until sites serve their working versions for a whole round of the nodes."""
        since = dict(self.clients.requests)

        def are_served():
            for site in sites:
                if self.clients.latest[site] != self.working[site]:
                    since[site] = self.clients.requests[site]
            return all(self.clients.requests[s] > since[s] + len(self.control.hosts) for s in sites)

        self.control.wait_for(are_served)

    def settle(self):
        """Wait until all sites serve, and no update is in progress."""

        def is_at_rest():
            statuses = (row.get("UpdateStatus") or {} for row in self.control.get("/services"))
            return all(status.get("State") != "updating" for status in statuses)

        self.await_pages(*SITES)
        self.control.wait_for(is_at_rest)

    def list_nodes(self, site):
        """Return the nodes that run tasks of a site."""
        options = ("--filter=desired-state=running", "--format={{.Node}} {{.CurrentState}}")
        lines = self.control.swarm("stack", "ps", site, *options).splitlines()
        return sorted({line.split()[0] for line in lines if " Running" in line})

    @contextlib.contextmanager
    def allow_outage(self, *sites, is_unable=False):
        """Let sites go down in this block; see `outages.Allowance`."""
        start = time.time()
        yield
        self._allowances += [outages.Allowance(s, start, time.time(), is_unable) for s in sites]

    @contextlib.contextmanager
    def avoid(self, node):
        """Send no request to a node, until its proxy answers again after the block."""
        self.control.avoided = {node}
        yield
        self.control.wait_for(self.control.is_whole)
        self.cluster.wait_for("https://blog.example.com/cgi-bin/page", [node])
        self.control.avoided = set()

    def list_problems(self):
        """Describe the outages that the manual does not allow, and versions wrongly served."""
        found = [o for o in self.clients.outages if not outages.is_allowed(o, self._allowances)]
        migrated = {row["body"] for row in self.receiver.read("/migrations")}
        early = sorted(self.clients.pages["shop"] - migrated)
        return [*map(str, found), *(f"shop has served {page} unmigrated" for page in early)]

    def describe(self):
        """Return the measurements and the alerts."""
        return "\n".join(
            [
                f"requests: {self.clients.requests}; last pages: {self.clients.latest}",
                *map(str, self.clients.outages),
                *(
                    f"{time.strftime('%T', time.gmtime(row.time))} {row.status}: {row.text}"
                    for row in outages.read_messages(self.receiver)
                ),
            ]
        )


@contextlib.contextmanager
def run_hosting(directory):
    """Provide the cluster, of three managers and three workers, with its clients at work."""
    needs.root()
    with run_git_lab("sites", 3, 3) as cluster, run_receiver(cluster.lab) as receiver:
        hosting = Hosting(cluster, receiver, directory)
        with hosting.clients.measure():
            hosting.settle()
            yield hosting
        print(hosting.describe())
        for site in SITES:
            if hosting.clients.latest[site] != hosting.working[site]:
                print(hosting.control.swarm("stack", "ps", "--no-trunc", site))
            for row in hosting.control.get(f"/stacks/v1/{site}/deployments"):
                if row["State"] == "failed":
                    print(f"commit {row['Commit'][:12]} of {site} failed: {row['Error'][-500:]}")
