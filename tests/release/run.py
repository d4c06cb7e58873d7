"""Runs suites on the last commit, and prints a table: `make release-check`.

A suite whose result still holds is not run again, so the same command resumes the check. Results
are in tests/release/results.txt, and logs in dist/release-check. The exit code is 0 if all
selected suites have passed.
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
    format_command,
    format_results,
    format_table,
    format_verdict,
    judge_run,
    list_due,
    list_pending,
    parse_results,
    select_suites,
)
from tests.release.suites import OTHERS, REQUIRED
from tests.support.packages import ROOT
from tools.released import RELEASES

_UNPACK = """
cd "$1"
apt-get download -q "$2" || { apt-get update -q && apt-get download -q "$2"; }
DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=300 satisfy -qy \
    --no-install-recommends "$(dpkg-deb --field "$2"_*.deb Depends)"
dpkg-deb --extract "$2"_*.deb .
rm "$2"_*.deb
"""


class Check:
    """The check of a checkout, with its stored results."""

    def __init__(self, root, suites):
        self._root, self._suites, self.folder = root, suites, root / "dist/release-check"
        self.folder.mkdir(parents=True, exist_ok=True)

    def _git(self, *arguments):
        return subprocess.check_output(["git", *arguments], cwd=self._root, text=True)

    def _list(self, command, *arguments):
        return self._git(command, "-z", *arguments).split("\0")[:-1]

    def list_changed(self, *commits):
        """Return the files that differ between two commits, or between one and the checkout."""
        return self._list("diff", "--name-only", "--no-renames", *commits, "--")

    def read_results(self):
        """Return the results by suite."""
        try:
            return parse_results((self._root / RESULTS_FILE).read_text())
        except ValueError as error:
            sys.exit(f"release-check: {error}")

    def compute_digests(self, suites):
        """Return each suite's digest in the last commit. Of the Makefile, its recipe counts."""
        entries = (entry.split("\t", 1) for entry in self._list("ls-tree", "-r", "HEAD"))
        files, makefile = {path: blob for blob, path in entries}, self._git("show", "HEAD:Makefile")

        def expand_recipe(suite):
            command = ["make", "--dry-run", "--file=-", *suite.command.split()]
            environment = clean_environment(os.environ)
            try:
                return subprocess.check_output(
                    command, input=makefile, cwd=self._root, env=environment, text=True
                )
            except subprocess.CalledProcessError:
                sys.exit(f"release-check: the committed Makefile cannot run {suite.name}")

        return {suite.name: compute_digest(suite, files, expand_recipe(suite)) for suite in suites}

    def _read_clean_digest(self, suite):
        """Exit unless the files that could affect a suite are those of the last commit."""
        new = self._list("ls-files", "--others", "--exclude-standard")
        changes = [
            path
            for path in (*self.list_changed("HEAD"), *new)
            if path != RESULTS_FILE and (covers(suite, path) or not path.endswith(".md"))
        ]
        if changes:
            sys.exit("\n".join(["release-check: commit or remove these changes first:", *changes]))
        return self.compute_digests([suite])[suite.name]

    def run(self, suite):
        """Run a suite, and store its result."""
        digest = self._read_clean_digest(suite)
        command = format_command(suite, digest)
        began, log = time.monotonic(), self.folder / f"{suite.name}.log"
        print(f"make {command} >{log.relative_to(self._root)}", flush=True)
        with log.open("w") as output:
            state, detail = self._execute(suite, command, output)
        if state != PASSED:
            print(*log.read_text(errors="replace").splitlines()[-15:], sep="\n")
        print(f"{suite.name}: {state}{f' ({detail})' if detail else ''}", flush=True)
        if self._read_clean_digest(suite) != digest:
            sys.exit(f"release-check: files of {suite.name} changed while it ran; run it again")
        minutes = f"{(time.monotonic() - began) / 60:.1f}"
        result = Result(state, digest, time.strftime("%F", time.gmtime()), minutes, command, detail)
        draft = self.folder / "results.new"
        draft.write_text(format_results(self._suites, self.read_results() | {suite.name: result}))
        draft.replace(self._root / RESULTS_FILE)

    def _execute(self, suite, command, output):
        if missing := [name for name in suite.programs if shutil.which(name) is None]:
            return NOT_RUN, f"install {' and '.join(missing)}"
        outcomes, servers = self.folder / f"{suite.name}.outcomes", self.folder / "servers"
        outcomes.write_text("")
        outcomes.with_suffix(".failures").unlink(missing_ok=True)
        servers.mkdir(exist_ok=True)
        environment = clean_environment(os.environ) | {
            "PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin:{servers}/usr/sbin",
            "PYTEST_ADDOPTS": " ".join(f"--deselect={path}" for path in suite.ignored),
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
        exit_code = call("make", "--no-print-directory", *command.split())
        lines = outcomes.read_text().splitlines()
        return judge_run(suite, exit_code, [line.split()[0] for line in lines])


def main(arguments=None, required=REQUIRED, others=OTHERS, root=ROOT, release=RELEASES[-1]):
    """Run the selected suites that are pending; return the exit code."""
    parser = argparse.ArgumentParser(prog="release-check", description=__doc__)
    parser.add_argument(
        "names", nargs="*", metavar="SUITE", help="a name, `due` or `all`; by default `required`"
    )
    parser.add_argument("--table", action="store_true", help="only print the table")
    options = parser.parse_args(arguments)
    suites = (*required, *others)
    check = Check(root, suites)
    changed = check.list_changed(release, "HEAD")
    results, digests = check.read_results(), check.compute_digests(suites)
    due = list_due(others, results, digests, changed)
    try:
        groups = {"required": required, "due": due, "all": suites}
        selected = select_suites(suites, options.names or ["required"], groups)
    except ValueError as error:
        parser.error(str(error))
    if not options.table:
        try:
            _run_suites(check, list_pending(selected, results, digests))
        except KeyboardInterrupt:
            print("\nInterrupted. The same command resumes the check.")
        results, digests = check.read_results(), check.compute_digests(suites)
        due = list_due(others, results, digests, changed)
    print(f"\n{format_table(selected, results, digests)}\n")
    print(format_verdict(required, list_pending(required, results, digests), due))
    if RESULTS_FILE in check.list_changed("HEAD"):
        print(f"Commit {RESULTS_FILE} to keep the new results.")
    return int(bool(list_pending(selected, results, digests)))


def _run_suites(check, suites):
    with (check.folder / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit("release-check: another check is running in this checkout")
        for suite in suites:
            check.run(suite)


if __name__ == "__main__":
    sys.exit(main())
