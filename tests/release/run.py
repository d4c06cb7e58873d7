"""Runs the suites beyond CI, and records their results: `make release-check` and `make suites`.

Results are in tests/release/results.txt, and logs in dist/suites. The exit code is 0 if no suite
that had to run has failed or was left unfinished.
"""

import argparse
import fcntl
import os
import shutil
import subprocess
import sys
import time

from tests.release.results import (
    FAILED,
    NOT_RUN,
    PASSED,
    RESULTS_FILE,
    Result,
    clean_environment,
    compute_digest,
    covers,
    derive_seed,
    format_results,
    format_table,
    judge_run,
    list_pending,
    parse_results,
    select_suites,
    sort_by_last_pass,
)
from tests.release.suites import OTHERS, REQUIRED
from tests.support.packages import ROOT

_UNPACK = """
cd "$1"
apt-get download -q "$2" || { apt-get update -q && apt-get download -q "$2"; }
DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=300 satisfy -qy \
    --no-install-recommends "$(dpkg-deb --field "$2"_*.deb Depends)"
dpkg-deb --extract "$2"_*.deb .
rm "$2"_*.deb
"""


class Checkout:
    """A checkout, with its stored results."""

    def __init__(self, root, suites):
        self._root, self._suites, self.folder = root, suites, root / "dist/suites"
        self.folder.mkdir(parents=True, exist_ok=True)

    def _list(self, command, *arguments):
        words = ["git", command, "-z", *arguments]
        return subprocess.check_output(words, cwd=self._root, text=True).split("\0")[:-1]

    def list_changes(self, suite):
        """Return the files that differ from the last commit and could affect a suite."""
        changed = self._list("diff", "--name-only", "--no-renames", "HEAD", "--")
        new = self._list("ls-files", "--others", "--exclude-standard")
        return [
            path
            for path in (*changed, *new)
            if path != RESULTS_FILE and (covers(suite, path) or not path.endswith(".md"))
        ]

    def read_results(self):
        """Return the results by suite."""
        try:
            return parse_results((self._root / RESULTS_FILE).read_text())
        except ValueError as error:
            sys.exit(str(error))

    def compute_digests(self, suites):
        """Return each suite's digest in the last commit."""
        entries = (entry.split("\t", 1) for entry in self._list("ls-tree", "-r", "HEAD"))
        files = {path: blob for blob, path in entries}
        return {suite.name: compute_digest(suite, files) for suite in suites}

    def list_pending(self, suites):
        """Return the suites without a result that holds."""
        return list_pending(suites, self.read_results(), self.compute_digests(suites))

    def run(self, suite):
        """Run a suite, and tell whether it has passed. Only a result for a commit is stored."""
        digests, changes = self.compute_digests([suite]), self.list_changes(suite)
        began, log = time.monotonic(), self.folder / f"{suite.name}.log"
        print(f"{suite.name}: about {suite.minutes} minutes; see {log}", flush=True)
        with log.open("w") as output:
            state, detail = self._execute(suite, derive_seed(digests[suite.name]), output)
        if state != PASSED:
            print(*log.read_text(errors="replace").splitlines()[-15:], sep="\n")
        print(f"{suite.name}: {state}{f' ({detail})' if detail else ''}", flush=True)
        if changes or self.list_changes(suite) or self.compute_digests([suite]) != digests:
            print(f"{suite.name}: not recorded, since the files were not those of one commit")
        else:
            minutes = f"{(time.monotonic() - began) / 60:.1f}"
            now = time.strftime("%F %R", time.gmtime())
            self._record(suite, Result(state, digests[suite.name], now, minutes, detail))
        return state == PASSED

    def _record(self, suite, result):
        draft = self.folder / "results.new"
        draft.write_text(format_results(self._suites, self.read_results() | {suite.name: result}))
        draft.replace(self._root / RESULTS_FILE)

    def _execute(self, suite, seed, output):
        if missing := [name for name in suite.programs if shutil.which(name) is None]:
            return NOT_RUN, f"install {' and '.join(missing)}"
        outcomes, servers = self.folder / f"{suite.name}.outcomes", self.folder / "servers"
        outcomes.write_text("")
        outcomes.with_suffix(".failures").unlink(missing_ok=True)
        servers.mkdir(exist_ok=True)
        environment = clean_environment(os.environ) | {
            "FRESH_SEED": str(seed),
            "PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin:{servers}/usr/sbin",
            "PYTHONUNBUFFERED": "1",
            "SWARM_TEST_LOGS": str(self.folder / "daemons"),
            "SWARM_TEST_OUTCOMES": str(outcomes),
        }

        def call(*words):
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            return subprocess.call(words, cwd=self._root, env=environment, **streams)

        if suite.packages and call(ROOT / "tools/need", *suite.packages):
            return FAILED, "its packages could not be installed"
        for name in suite.servers:
            if call("sh", "-ec", _UNPACK, "unpack", servers, name):
                return FAILED, f"{name} could not be unpacked"
        exit_codes = [call("sh", "-exc", command) for command in suite.commands]
        lines = outcomes.read_text().splitlines()
        return judge_run(suite, max(exit_codes, key=abs), [line.split()[0] for line in lines])


def check_release(checkout, required):
    """Run the required suites that have no result for this commit; tell whether all have one."""
    for suite in checkout.list_pending(required):
        if changes := checkout.list_changes(suite):
            sys.exit("\n".join(["Commit or remove these changes first:", *changes]))
        checkout.run(suite)
    pending = checkout.list_pending(required)
    print(f"\n{format_table(required, checkout.read_results(), pending)}\n")
    verdict = "is incomplete" if pending else "has passed"
    print(f"The release check {verdict}: {len(required) - len(pending)} of {len(required)} suites.")
    return not pending


def run_oldest(checkout, suites, minutes, clock=time.monotonic):
    """Run what has gone longest without passing and fits the time; tell whether those passed."""
    end, passes = clock() + 60 * minutes, []
    for suite in sort_by_last_pass(suites, checkout.read_results()):
        if clock() + 60 * suite.minutes <= end:
            passes.append(checkout.run(suite))  # noqa: PERF401 -- each run takes from the time
    results = checkout.read_results()
    print(f"\n{format_table(sort_by_last_pass(suites, results), results)}\n")
    if passes:
        print(f"{sum(passes)} of the {len(passes)} suites that fitted into the time have passed.")
    return all(passes)


def main(arguments=None, required=REQUIRED, others=OTHERS, root=ROOT):
    """Run the release check, or the suites that the arguments select; return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.release.run", description=__doc__)
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--names", nargs="+", default=(), help="run these suites")
    choice.add_argument("--minutes", type=float, help="run other suites for about this time")
    options = parser.parse_args(arguments)
    try:
        named = select_suites((*required, *others), options.names)
    except ValueError as error:
        parser.error(str(error))
    checkout = Checkout(root, (*required, *others))
    with (checkout.folder / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit("Other suites are running in this checkout.")
        if named:
            return int(sum(map(checkout.run, named)) < len(named))
        if options.minutes is not None:
            return int(not run_oldest(checkout, others, options.minutes))
        return int(not check_release(checkout, required))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("\nInterrupted. The results of the finished suites are recorded.")
