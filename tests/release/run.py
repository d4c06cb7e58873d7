"""Runs the long suites on the last commit, and prints a table: `make release-check`.

A suite that has passed on this commit is not run again, so the same command resumes the check.
Results and logs are in dist/release-check. The exit code is 0 if all selected suites have passed.
"""

import argparse
import fcntl
import json
import os
import shutil
import subprocess
import sys
import time

from tests.release.results import (
    FAILED,
    NOT_RUN,
    PASSED,
    Result,
    clean_environment,
    format_table,
    judge_run,
    list_pending,
    select_suites,
)
from tests.release.suites import SUITES
from tests.support.packages import ROOT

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

    def __init__(self, root):
        self._root, self.folder = root, root / "dist/release-check"
        self.folder.mkdir(parents=True, exist_ok=True)
        self._file = self.folder / "results.json"
        stored = json.loads(self._file.read_text()) if self._file.exists() else {}
        self.results = {name: Result(**fields) for name, fields in stored.items()}
        self.commit = self._read_commit()

    def _git(self, *arguments):
        return subprocess.check_output(["git", *arguments], cwd=self._root, text=True).strip()

    def _read_commit(self):
        return self._git("rev-parse", "--short=12", "HEAD")

    def require_commit(self):
        """Exit unless the files are those of the commit, to which results are attributed."""
        if self._read_commit() != self.commit:
            sys.exit("release-check: the commit has changed during the check; run it again")
        if changes := self._git("status", "--short"):
            sys.exit(f"release-check: commit or remove these changes first:\n{changes}")

    def run(self, suite):
        """Run a suite, and store its result."""
        self.require_commit()
        began, log = time.monotonic(), self.folder / f"{suite.name}.log"
        print(f"make {suite.command} >{log.relative_to(self._root)}", flush=True)
        with log.open("w") as output:
            state, detail = self._execute(suite, output)
        self.require_commit()
        seconds = time.monotonic() - began
        self.results[suite.name] = Result(state, self.commit, suite.command, detail, seconds)
        draft = self._file.with_suffix(".new")
        draft.write_text(json.dumps({name: row._asdict() for name, row in self.results.items()}))
        draft.replace(self._file)
        if state != PASSED:
            print(*log.read_text(errors="replace").splitlines()[-15:], sep="\n")
        print(f"{suite.name}: {state}{f' ({detail})' if detail else ''}", flush=True)

    def _execute(self, suite, output):
        if missing := [name for name in suite.programs if shutil.which(name) is None]:
            return NOT_RUN, f"install {' and '.join(missing)}"
        outcomes, servers = self.folder / f"{suite.name}.outcomes", self.folder / "servers"
        outcomes.write_text("")
        outcomes.with_suffix(".failures").unlink(missing_ok=True)
        servers.mkdir(exist_ok=True)
        environment = clean_environment(os.environ) | {
            "PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin:{servers}/usr/sbin",
            "PYTEST_ADDOPTS": " ".join(f"--ignore={path}" for path in suite.ignored),
            "PYTHONUNBUFFERED": "1",
            "SWARM_TEST_LOGS": str(self.folder / "daemons"),
            "SWARM_TEST_OUTCOMES": str(outcomes),
        }

        def call(*command):
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            return subprocess.call(command, cwd=self._root, env=environment, **streams)

        if suite.packages and call(ROOT / "tools/need", *suite.packages):
            return FAILED, "its packages could not be installed"
        for name in suite.servers:
            if call("sh", "-ec", _UNPACK, "unpack", servers, name):
                return FAILED, f"{name} could not be unpacked"
        exit_code = call("make", "--no-print-directory", *suite.command.split())
        lines = outcomes.read_text().splitlines()
        return judge_run(suite, exit_code, [line.split()[0] for line in lines])


def main(arguments=None, suites=SUITES, root=ROOT):
    """Run the selected suites that are pending; return the exit code."""
    parser = argparse.ArgumentParser(prog="release-check", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="SUITE", help="by default, all")
    parser.add_argument("--table", action="store_true", help="only print the table")
    options = parser.parse_args(arguments)
    try:
        selected = select_suites(suites, options.names)
    except ValueError as error:
        parser.error(str(error))
    check = Check(root)
    try:
        if not options.table:
            _run_pending(check, selected)
    except KeyboardInterrupt:
        print("\nInterrupted. The same command resumes the check.")
    finally:
        print(f"\n{format_table(suites, check.results, check.commit)}")
    return int(bool(list_pending(selected, check.results, check.commit)))


def _run_pending(check, selected):
    with (check.folder / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit("release-check: another check is running in this checkout")
        check.require_commit()
        for suite in list_pending(selected, check.results, check.commit):
            check.run(suite)


if __name__ == "__main__":
    sys.exit(main())
