"""Checks that each outage is reported and resolved once, and that planned work is not reported.

`python -m tests.long.torture.outages.run [--planned-minutes 60] [--seed 1]`.
A lab has three managers
with autolock, two workers, a routed web service, and a routed service with a volume on w1. Each
fault lasts 70 s. The planned work is drains, reboots, restarts of daemons and updates, at random.
At the end a follower's disk is filled.

Prints one line of JSON. The exit code is 0 if the webhook and the mailbox got exactly what is due.
"""

import argparse
import json
import random
import sys
import time
from collections import Counter
from functools import partial

from lab.image import WEB_IMAGE
from manager.alerts.tracker import FLAPPING_CLEAR_SECONDS
from tests.integration.alerts.conftest import add_channel, run_cluster
from tests.integration.cluster.conftest import _eventually as eventually
from tests.integration.cluster.test_full_disk import FILL
from tests.support.alertreceiver import MAIL_URL, URL
from tests.support.smalldisks import shrink_disk

OUTAGE_SECONDS = 70
MANAGERS, WORKERS = ("m1", "m2", "m3"), ("w1", "w2")
FULL = "m3"


class Site:
    """The cluster and its services."""

    def __init__(self, cluster, receiver):
        self.cluster, self.lab, self.receiver = cluster, cluster.lab, receiver
        add_channel(cluster, "hook", f"{URL}/hook")
        add_channel(cluster, "mail", MAIL_URL)
        self.swarm("proxy enable --issuer cluster")
        self.swarm(f"service create --name web --replicas 3 --route web.test:80 {WEB_IMAGE}")
        place = "--constraint node.hostname==w1 --mount source=data,target=/data"
        self.swarm(f"service create --name db --route db.test:80 {place} {WEB_IMAGE}")
        self.key = ""

    def swarm(self, command, host="m1", data=""):
        """Run a command."""
        return self.cluster.swarm(host, *command.split(), data=data).stdout

    def find_leader(self):
        """Return the leader's name."""
        nodes = self.cluster.nodes("m1")
        return next(name for name in MANAGERS if nodes[name]["ManagerStatus"].get("Leader"))

    def start(self, *names):
        """Start hosts or their daemons."""
        for name in names:
            self.lab.start(name)
        self.unlock(*names)

    def unlock(self, *names):
        """Unlock those that are locked."""
        for name in names:
            if self.cluster.state(name) == "locked":
                self.swarm("unlock", name, self.key)

    def settle(self):
        """Wait until all nodes and tasks run, and no manager has an alert or a message left."""

        def is_settled():
            api = self.cluster.api
            services = api("m1", "GET", "/services?status=true")
            counts = (row["ServiceStatus"] for row in services)
            return (
                all(row["Status"]["State"] == "ready" for row in api("m1", "GET", "/nodes"))
                and all(row["RunningTasks"] == row["DesiredTasks"] for row in counts)
                and not any(api(name, "GET", "/alerts/v1/alerts") for name in MANAGERS)
                and not any(row["Pending"] for row in api("m1", "GET", "/alerts/v1/channels"))
            )

        # A third lost quorum within 15 minutes is damped.
        eventually(is_settled, within=300 + FLAPPING_CLEAR_SECONDS)

    def check(self, act, *alerts):
        """Do something, and return how the messages differ from the start and end of `alerts`."""
        hooks, mails = len(self.receiver.events()), len(self.receiver.read("mail"))
        act()
        self.settle()
        due = Counter((status, *alert) for alert in alerts for status in ("firing", "resolved"))
        deadline = time.monotonic() + 30
        while len(self.receiver.read("mail")) < mails + due.total() and time.monotonic() < deadline:
            time.sleep(0.5)
        got = Counter(self.receiver.events()[hooks:])
        wrong = {"missing": list((due - got).elements()), "extra": list((got - due).elements())}
        wrong["mails_too_many"] = len(self.receiver.read("mail")) - mails - due.total()
        return {key: value for key, value in wrong.items() if value}


def run_faults(site):
    """Return what was wrong for each fault."""
    lab, results = site.lab, {}

    def check(name, begin, end, *alerts):
        def act():
            begin()
            time.sleep(OUTAGE_SECONDS)
            end()

        results[name] = site.check(act, *alerts)
        print(name, results[name], file=sys.stderr)

    def down(name):
        return "node-down", f"node/{name}"

    check("power of a worker", lambda: lab.kill("w1"), lambda: site.start("w1"), down("w1"))
    check("link of a worker", lambda: lab.cut("w2"), lab.heal, down("w2"))
    leader = site.find_leader()
    check("power of the leader", lambda: lab.kill(leader), lambda: site.start(leader), down(leader))
    check("daemon of a worker", lambda: lab.kill_daemon("w1"), lambda: site.start("w1"), down("w1"))
    lost = [site.find_leader()]
    lost.append(next(name for name in MANAGERS if name not in lost))
    check(
        "power of two managers",
        lambda: [lab.kill(name) for name in lost],
        lambda: site.start(*lost),
        ("quorum-lost", "quorum"),
    )
    site.swarm("update --autolock=true")
    site.key = site.swarm("unlock-key --quiet")
    check(
        "locked manager",
        lambda: (lab.kill_daemon("m3"), lab.start("m3")),
        lambda: site.unlock("m3"),
        ("manager-locked", "node/m3"),
    )
    return results


def run_full_follower(site):
    """Fill a follower's disk, and then cut the power of the other follower, or of the leader."""
    cluster, results = site.cluster, {}

    def act(*, kills_leader):
        while (leader := eventually(site.find_leader)) == FULL:
            site.lab.kill_daemon(FULL, "TERM")
            site.start(FULL)
        host, seen = cluster.host(FULL), len(site.receiver.events())
        host.exec("sh", "-c", FILL, "sh", str(host.state))
        for i in range(20):  # More than the log's last block takes.
            site.swarm(f"node update --label-add padding={i}{'x' * 500} w2")
        eventually(lambda: len(site.receiver.events()) >= seen + 2, within=120)
        report = cluster.swarm(leader, "doctor", check=False).stdout
        assert "1 cannot store changes" in report, report
        assert "disk is full or failing" in cluster.swarm(FULL, "service", "ls").stderr
        assert "no quorum" not in cluster.swarm(FULL, "image", "prune", "--force").stderr
        killed = leader if kills_leader else next(n for n in MANAGERS if n not in {leader, FULL})
        site.lab.kill(killed)
        time.sleep(OUTAGE_SECONDS)
        site.start(killed)
        host.exec("sh", "-c", 'rm "$1"/filler*', "sh", str(host.state))

    shrink_disk(cluster, FULL, 256 << 20)
    site.unlock(FULL)
    site.settle()
    due = ("disk", f"node/{FULL}"), ("state-not-stored", f"node/{FULL}"), ("quorum-lost", "quorum")
    for role in ("follower", "leader"):
        name = f"full follower and power of the {role}"
        results[name] = site.check(partial(act, kills_leader=role == "leader"), *due)
        print(name, results[name], file=sys.stderr)
    return results


def run_planned_work(site, rng, minutes):
    """Do planned work, with absences that are longer than the outages; return the steps' counts."""
    lab, steps = site.lab, Counter()

    def drain(name):
        site.swarm(f"node update --force --availability drain {name}")
        time.sleep(OUTAGE_SECONDS)
        site.swarm(f"node update --availability active {name}")

    def reboot(name):
        lab.host(name).shut_down()
        lab.kill(name)
        time.sleep(OUTAGE_SECONDS)
        site.start(name)

    def restart(name):
        lab.kill_daemon(name, "TERM")
        time.sleep(OUTAGE_SECONDS)
        site.start(name)

    def update(_name):
        for service in ("web", "db"):
            site.swarm(f"service update --env-add VERSION={rng.random()} {service}")

    until = time.monotonic() + 60 * minutes
    while time.monotonic() < until:
        for step in rng.sample((drain, reboot, restart, update), 4):
            name = rng.choice(("w1", site.find_leader(), rng.choice(MANAGERS + WORKERS)))
            print(step.__name__, name, file=sys.stderr)
            step(name)
            site.settle()
            steps[step.__name__] += 1
    return steps


def main():
    """Make the lab, and run both parts."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--planned-minutes", type=float, default=60)
    parser.add_argument("--seed", type=int, default=1)
    options, steps = parser.parse_args(), Counter()
    with run_cluster("outage", len(MANAGERS), len(WORKERS)) as (cluster, receiver):
        site, rng = Site(cluster, receiver), random.Random(options.seed)
        wrong = run_faults(site)
        wrong["planned work"] = site.check(
            lambda: steps.update(run_planned_work(site, rng, options.planned_minutes))
        )
        print("planned work", wrong["planned work"], file=sys.stderr)
        wrong |= run_full_follower(site)  # Last, since the small disk would not survive a reboot.
    print(json.dumps({"wrong": wrong, "planned_steps": steps}))
    sys.exit(any(wrong.values()))


if __name__ == "__main__":
    main()
