"""What the gate and the audit log cost: `make bench NAME=gate`, or `measure_gate.py [COMMIT]`.

Sends the requests of `measure_api.py` to this checkout, with the audit log at its default, and to a
commit from before the gate. Both clusters have MANAGERS managers and run at the same time; they get
their requests in turns. Prints one JSON line with the CPU time of all daemons for each
request, in microseconds, as the median of ROUNDS rounds of TOTAL requests, and the ratio; `all` is
the ratio of their sums. ONLY selects cases.
"""

import json
import os
import statistics
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from unittest import mock

from measure_api import TOTAL, clear, create, pound, update

from lab.engine import HostEngine
from lab.lab import Lab

ROOT = Path(__file__).parents[2]
BEFORE_THE_GATE = "61f92520"
ROUNDS = int(os.environ.get("ROUNDS", "5"))
MANAGERS = int(os.environ.get("MANAGERS", "3"))
CASES = {
    "create_c1": ("leader", 1, create),
    "create_c32": ("leader", 32, create),
    "follower_c32": ("follower", 32, create),
    "update_c32": ("leader", 32, update),
}


ONLY = os.environ.get("ONLY", " ".join(CASES)).split()


def daemons_of(lab):
    """Return the /proc directories of a lab's daemons."""
    states = {str(member.host.state).encode() for member in lab.members()}
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        try:
            words = (process / "cmdline").read_bytes().split(b"\0")
        except OSError:
            continue  # It has ended.
        if len(words) > 1 and words[1].endswith(b"/swarmd") and states & set(words):
            found.append(process)
    assert len(found) == len(states)
    return found


def cpu_seconds(processes):
    """Return the user and system time of all their threads."""
    fields = [(process / "stat").read_text().rpartition(")")[2].split() for process in processes]
    return sum(int(row[11]) + int(row[12]) for row in fields) / os.sysconf("SC_CLK_TCK")


def microseconds(lab, case):
    """Run one round of a case."""
    role, callers, work = CASES[case]
    hosts = {member.host.name: member.host for member in lab.members()}
    nodes = HostEngine(hosts["m1"].socket)("GET", "/nodes")
    leads = {n["Description"]["Hostname"]: n["ManagerStatus"].get("Leader", False) for n in nodes}
    path = str(next(hosts[name].socket for name in hosts if leads[name] == (role == "leader")))
    if work is update:
        pound(path, 8, create)
    daemons = daemons_of(lab)
    before = cpu_seconds(daemons)
    pound(path, callers, work)
    used = cpu_seconds(daemons) - before
    clear(path)
    return 1e6 * used / TOTAL / (2 if work is update else 1)


def main():
    commit = sys.argv[1] if len(sys.argv) > 1 else BEFORE_THE_GATE
    with ExitStack() as stack:
        old = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="swarm-bench-")))
        archive = subprocess.run(
            ["git", "archive", commit], cwd=ROOT, capture_output=True, check=True
        )
        subprocess.run(["tar", "-x", "-C", old], input=archive.stdout, check=True)
        labs = {}
        for name, tree in (("before", old), ("now", ROOT)):
            lab = labs[name] = Lab(f"{name}{os.getpid()}")
            with mock.patch.dict(os.environ, PYTHONPATH=str(tree)):
                lab.up(MANAGERS, 0)
            stack.callback(lab.down)
            assert (lab.host("m1").state / "audit").exists() == (name == "now")
            microseconds(lab, "create_c32")  # Warms it up.
        figures = {"name": "gate", "commit": commit}
        totals = dict.fromkeys(labs, 0.0)
        for case in (name for name in ONLY if MANAGERS > 1 or "follower" not in name):
            found = {name: [] for name in labs}
            for number in range(ROUNDS):
                for name in sorted(labs, reverse=number % 2):
                    found[name].append(microseconds(labs[name], case))
            before, now = (statistics.median(found[name]) for name in ("before", "now"))
            totals = {"before": totals["before"] + before, "now": totals["now"] + now}
            figures[case] = {
                "before": round(before),
                "now": round(now),
                "ratio": round(now / before, 3),
            }
    figures["all"] = round(totals["now"] / totals["before"], 3)
    print(json.dumps({**figures, "load": round(os.getloadavg()[0], 2)}))


if __name__ == "__main__":
    main()
