"""What happens to the sites: changes, which are contexts, and the work that overlaps with them.

A site may go down only where a step allows it, as the manual does.
"""

import contextlib
import time

from tests.long.soak.hosting import SITES, SMALL_NODE, VOLUME_NODE
from tests.support.smalldisks import free_bytes


@contextlib.contextmanager
def push_commits(hosting):
    """Update all sites. The one with a volume stops first."""
    with hosting.allow_outage("wiki"):
        for site in SITES:
            hosting.push(site)
        yield
        hosting.settle()


def rename_services(hosting):
    """Give each routed service another name."""
    for site, name in hosting.names.items():
        hosting.names[site] = "app" if name == "web" else "web"
    return push_commits(hosting)


@contextlib.contextmanager
def _push_fault(hosting, fault, *sites):
    commits = {site: hosting.push(site, fault) for site in sites}
    yield
    for site, commit in commits.items():
        hosting.await_failure(site, commit)
    hosting.await_pages(*SITES)
    for site in sites:
        hosting.push(site)


def break_build(hosting):
    """Push a commit that cannot be built."""
    return _push_fault(hosting, "build", "shop")


def push_crash(hosting):
    """Push commits whose tasks exit at once."""
    return _push_fault(hosting, "crash", "shop", "blog")


def fail_migration(hosting):
    """Push a commit whose migration fails."""
    return _push_fault(hosting, "migration", "shop")


@contextlib.contextmanager
def fill_disk(hosting):
    """Fill a worker's disk, and update the site that may run there.

    That update may fail, so another commit follows when there is space again.
    """
    host = hosting.cluster.host(SMALL_NODE)
    filler = str(host.state / "filler")
    host.exec("sh", "-c", '! head -c 500M /dev/zero >"$0"', filler)
    assert free_bytes(hosting.cluster, SMALL_NODE) < 1 << 20
    hosting.push("blog")
    yield
    time.sleep(30)
    host.exec("rm", filler)
    hosting.push("blog")


def _lose_tasks(hosting, node):
    """A site with a replica on another node stays up."""
    return hosting.allow_outage("shop", *["blog"] * (hosting.list_nodes("blog") == [node]))


def _lose_volume(hosting, node):
    return hosting.allow_outage(*["wiki"] * (node == VOLUME_NODE), is_unable=True)


def reboot_worker(hosting):
    """Reboot the node of the only task of `shop`. Its tasks stop while their successors start."""
    node = hosting.list_nodes("shop")[0]
    with _lose_tasks(hosting, node), hosting.avoid(node), _lose_volume(hosting, node):
        hosting.cluster.lab.reboot(node)


def reboot_leader(hosting):
    """Reboot the leader, which runs no task of a site."""
    node = hosting.control.find_leader()
    with hosting.avoid(node):
        hosting.cluster.lab.reboot(node)


def drain_worker(hosting):
    """Drain the node of the only task of `shop` for a while."""
    node = hosting.list_nodes("shop")[0]
    with _lose_tasks(hosting, node), hosting.avoid(node), _lose_volume(hosting, node):
        hosting.control.swarm("node", "update", "--availability=drain", node)
        time.sleep(40)  # Longer than a site may be down, and than most alerts wait.
        hosting.control.swarm("node", "update", "--availability=active", node)


def back_up(hosting):
    """Back up the volume, which stops its task."""
    with hosting.allow_outage("wiki"):
        hosting.control.swarm("volume", "backup", "wiki_data")


@contextlib.contextmanager
def cut_power(hosting):
    """Take the node with the volume away."""
    node = VOLUME_NODE
    with hosting.allow_outage("shop", "blog"), hosting.avoid(node), _lose_volume(hosting, node):
        hosting.cluster.lab.kill(node)
        yield "wiki"
        hosting.cluster.lab.start(node)


@contextlib.contextmanager
def crash_on_volume(hosting):
    """Push a crash to the site that stops first; old code is not started on its data again."""
    with hosting.allow_outage("wiki", is_unable=True):
        hosting.push("wiki", "crash")
        yield "wiki"
        hosting.cluster.await_commit("wiki", hosting.push("wiki"))


@contextlib.contextmanager
def answer_errors(hosting):
    """Let a task answer clients with 500, while it passes its health check."""
    service = f"shop_{hosting.names['shop']}"
    with hosting.allow_outage("shop", is_unable=True):
        hosting.control.swarm("exec", service, "touch", "/broken")
        yield "shop"
        hosting.control.swarm("exec", service, "rm", "/broken")


PLANNED_CHANGES = (push_commits, rename_services)
RISKY_CHANGES = (break_build, push_crash, fail_migration, rename_services, fill_disk)
WORK = (reboot_worker, reboot_leader, drain_worker, back_up)
OUTAGES = (cut_power, crash_on_volume, answer_errors)
