"""What access control costs with 1,000 users and 10,000 grants: `make bench NAME=access`.

Prints one JSON line; ONLY selects among its parts.

- `decision`: microseconds for all that the gate asks the policy about one request on one object,
  for random users. `cold` is a user's first request after any grant has changed.
- `list`: `GET /services` of 10,000 services over TLS, in ms, for an administrator, for a user who
  sees all of them through a grant on each collection, and for one who sees a hundredth.
- `writes`: `service create` by 32 callers over TLS at the leader of three managers, against the
  release before access control, in turns. `admin` and `user` are ratios of the daemons' CPU time
  for each request, and `admin_rate` and `user_rate` of the requests a second.
- `burst`: see `signin_burst.py`.
"""

import gc
import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

sys.path.insert(0, str(Path(__file__).parents[2]))

import measure_api
from measure_api import TOTAL, Caller, clear, pound, spec
from measure_gate import cpu_seconds, daemons_of
from signin_burst import measure_burst

from engine.gate.clusterpolicy import ClusterPolicy
from engine.gate.policy import Access, Resource
from engine.interfaces.principal import Principal
from lab.engine import HostEngine
from lab.lab import Lab
from manager.access.actions import BUILT_IN_ROLES
from manager.store import Transaction, View
from proto.clock import SystemClock
from proto.levels import FEATURE_LEVEL
from proto.objects import Account, ApiToken, Cluster, Grant, Group, Membership
from tests.support.bundles import Bundle

ROOT = Path(__file__).parents[2]
BEFORE_ACCESS_CONTROL = "65199a4a"
USERS, TEAMS, COLLECTIONS, GRANTS, SERVICES = 1000, 100, 100, 10_000, 10_000
ROUNDS = int(os.environ.get("ROUNDS", "7"))
ONLY = os.environ.get("ONLY", "decision list writes burst").split()
PATHS = [f"/Shared/c{number}" for number in range(COLLECTIONS)]


def population():
    """Return each user's two teams, and the grants: a tenth go to teams, the rest to users."""
    rng = random.Random(1)
    teams = {f"u{n}": rng.sample([f"org/t{t}" for t in range(TEAMS)], 2) for n in range(USERS)}
    grants = set()
    while len(grants) < GRANTS:
        subject = f"u{rng.randrange(USERS)}" if len(grants) % 10 else f"org/t{rng.randrange(TEAMS)}"
        grants.add((subject, rng.choice(sorted(BUILT_IN_ROLES)), rng.choice(PATHS)))
    return teams, sorted(grants)


def state_in_memory():
    teams, grants = population()
    tx = Transaction(View.empty(), 0.0)
    tx.create(Cluster("cluster", feature_level=FEATURE_LEVEL))
    tx = Transaction(tx.to_view(), 0.0)
    for name in ("org", *(f"org/t{number}" for number in range(TEAMS))):
        tx.create(Group(name, name=name, organization_id="org" if "/" in name else ""))
    for user, names in teams.items():
        tx.create(Account(user, name=user))
        tx.create(ApiToken(user, account_id=user, expires_at=time.time() + 3600))
        for name in names:
            tx.create(Membership(f"{name}.{user}", group_id=name, account_id=user))
    for number, (subject, role, path) in enumerate(grants):
        tx.create(Grant(str(number), subject_id=subject, role_id=role, collection=path))
    return tx.to_view()


def measure_decision():
    view, rng = state_in_memory(), random.Random(2)
    control = SimpleNamespace(view=lambda: view)
    policy = ClusterPolicy(SimpleNamespace(control=lambda: control), SystemClock())
    gc.collect()

    def decide(user):
        principal = Principal("user", user, user, credential=f"token:{user}")
        resource = Resource("service", "id", "web", collection=f"{rng.choice(PATHS)}/a/b")
        started = time.perf_counter()
        assert not policy.is_unrestricted(principal)
        assert policy.grants(principal, "service.update")
        if policy.knows(principal, resource):
            policy.allows(Access(principal, "service.update", resource))
        return 1e6 * (time.perf_counter() - started)

    cold = [decide(f"u{number}") for number in range(USERS)]
    warm = [decide(f"u{rng.randrange(USERS)}") for _ in range(50_000)]
    return {
        "median_us": round(statistics.median(warm), 1),
        "p99_us": round(statistics.quantiles(warm, n=100)[98], 1),
        "cold_median_us": round(statistics.median(cold), 1),
    }


def post_all(path, url, bodies):
    pound(path, 16, lambda caller, body: caller("POST", url, body), bodies)


def populate(path):
    teams, grants = population()
    post_all(path, "/access/v1/users", [{"Name": name} for name in (*teams, "all", "some")])
    HostEngine(Path(path))("POST", "/access/v1/orgs", {"Name": "org"})
    members = {f"org/t{number}": [] for number in range(TEAMS)}
    for user, names in teams.items():
        for name in names:
            members[name].append(user)
    bodies = [{"Name": name, "AddMembers": users} for name, users in members.items()]
    post_all(path, "/access/v1/teams", bodies)
    post_all(path, "/access/v1/collections", [{"Path": path} for path in PATHS])
    grants += [("all", "restricted-control", path) for path in PATHS]
    grants += [("some", "restricted-control", PATHS[0])]
    keys = ("Subject", "Role", "Collection")
    post_all(path, "/access/v1/grants", [dict(zip(keys, row, strict=True)) for row in grants])


class Remote:
    """The leader's API port, with a client certificate."""

    def __init__(self, lab, folder, user=""):
        nodes = HostEngine(lab.host("m1").socket)("GET", "/nodes")
        leader = next(node for node in nodes if node["ManagerStatus"].get("Leader"))
        self.lab, self.host = lab, lab.host(leader["Description"]["Hostname"])
        self.socket, name = str(self.host.socket), user or "admin"
        bundle = folder / f"{lab.name}-{name}"
        command = [Path(sys.executable).with_name("swarm"), "-H", f"unix://{self.socket}"]
        command += ["client", "create", name, "-o", bundle, *(("--user", user) if user else ())]
        subprocess.run(command, check=True, capture_output=True)
        self._bundle = Bundle(bundle)

    def connect(self, _path=None):
        """Return a `Caller` on a new connection."""
        return Caller(self._bundle.connect(self.host))


def measure_list(folder):
    lab = Lab(f"list{os.getpid()}")
    lab.up(1, 0)
    try:
        path = str(lab.host("m1").socket)
        populate(path)

        def create(caller, number):
            url = f"/services/create?collection={PATHS[number % COLLECTIONS]}"
            caller("POST", url, spec(f"z{number}"))

        pound(path, 16, create, range(SERVICES))
        callers = {
            user or "admin": Remote(lab, folder, user).connect() for user in ("", "all", "some")
        }
        times = {name: [] for name in callers}
        for _ in range(ROUNDS):
            for name, caller in callers.items():
                started = time.perf_counter()
                answer = caller.raw("GET", "/services")
                times[name].append(1e3 * (time.perf_counter() - started))
                assert len(json.loads(answer)) == SERVICES // (COLLECTIONS if name == "some" else 1)
        for caller in callers.values():
            caller.close()
    finally:
        lab.down()
    admin, everything, some = map(statistics.median, times.values())
    return {
        "admin_ms": round(admin),
        "all": round(everything / admin, 2),
        "some": round(some / admin, 2),
    }


def write_round(remote, query):
    """Return the daemons' CPU seconds for a request, and the requests a second."""
    daemons = daemons_of(remote.lab)
    before = cpu_seconds(daemons)
    with mock.patch.object(measure_api, "Caller", remote.connect):
        rate, _ = pound(
            "", 32, lambda caller, n: caller("POST", f"/services/create{query}", spec(f"z{n}"))
        )
    used = cpu_seconds(daemons) - before
    clear(remote.socket)
    return used / TOTAL, rate


def measure_writes(folder):
    archive = subprocess.run(
        ["git", "archive", BEFORE_ACCESS_CONTROL], cwd=ROOT, capture_output=True, check=True
    )
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    with ExitStack() as stack:
        labs = {}
        for name, tree in (("before", folder), ("now", ROOT)):
            lab = labs[name] = Lab(f"{name}{os.getpid()}")
            with mock.patch.dict(os.environ, PYTHONPATH=str(tree)):
                lab.up(3, 0)
            stack.callback(lab.down)
        populate(str(labs["now"].host("m1").socket))
        cases = {
            "before": (Remote(labs["before"], folder), ""),
            "admin": (Remote(labs["now"], folder), ""),
            "user": (Remote(labs["now"], folder, "some"), f"?collection={PATHS[0]}"),
        }
        found = {name: [] for name in cases}
        for number in range(ROUNDS + 1):
            for name in sorted(cases, reverse=number % 2):
                found[name].append(write_round(*cases[name]))
    # The first round warms the daemons up.
    medians = {
        name: [*map(statistics.median, zip(*rounds[1:], strict=True))]
        for name, rounds in found.items()
    }
    cpu, rate = medians.pop("before")
    figures = {"before_us": round(1e6 * cpu), "before_rate": round(rate)}
    for name, (own_cpu, own_rate) in medians.items():
        figures |= {name: round(own_cpu / cpu, 3), f"{name}_rate": round(own_rate / rate, 3)}
    return figures


def main():
    with tempfile.TemporaryDirectory(prefix="swarm-bench-") as folder:
        parts = {
            "decision": measure_decision,
            "list": lambda: measure_list(Path(folder)),
            "writes": lambda: measure_writes(Path(folder)),
            "burst": measure_burst,
        }
        figures = {name: parts[name]() for name in ONLY}
    print(json.dumps({"name": "access", **figures, "load": round(os.getloadavg()[0], 2)}))


if __name__ == "__main__":
    main()
