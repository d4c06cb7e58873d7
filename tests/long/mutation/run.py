"""Tests the tests of `raft.core`: `run.py [--sample N] [--jobs N] [--only TEXT] [--survivors]`.

Each mutant (`mutate`) meets the unit, property and golden tests of the core and seeds of the
simulator; one that passes all is a survivor: printed, and a fault of the tests unless
`equivalent.toml` says why it means the same as the original. `README.md` says what makes it fast.

The exit code is 1 if a survivor without a reason is left, or a reason without a mutant.
"""

from __future__ import annotations

import argparse
import os
import random
import sys
import tomllib
from pathlib import Path

import msgspec
import pytest
from mutate import Mutant, mutants_of
from trials import ARGUMENTS, SURVIVED, Bench, Examples, Trials, Verdict

ROOT = Path(__file__).parents[3]
CORE = ROOT / "raft" / "core"
TESTS = (
    "tests/unit/raft_core",
    "tests/property/test_raft_core_log.py",
    "tests/property/test_raft_core_quorum.py",
)
EQUIVALENT = Path(__file__).with_name("equivalent.toml")


def parse() -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--sample", type=int, default=0, help="so many, drawn by --seed; 0: all")
    parser.add_argument("--seed", type=int, default=1, help="of the sample")
    parser.add_argument("--jobs", type=int, default=1, help="so many at once")
    parser.add_argument("--seeds", type=int, default=200, help="of the simulator, for each mutant")
    parser.add_argument("--only", default="", help="mutants whose name contains this")
    parser.add_argument("--survivors", action="store_true", help="only those that once survived")
    parser.add_argument("--results", type=Path, default=ROOT / ".mutants.jsonl")
    return parser.parse_args()


def remembered(path: Path) -> dict[str, Verdict]:
    """Read the newest verdict on each mutant."""
    if not path.exists():
        return {}
    lines = path.read_bytes().splitlines()
    verdicts = [msgspec.json.decode(line, type=Verdict) for line in lines]
    return {verdict.key: verdict for verdict in verdicts}


def chosen(options: argparse.Namespace, known: dict[str, Verdict]) -> list[tuple[Path, Mutant]]:
    """Return the mutants that are asked for, with the module of each."""
    every = [
        (path, mutant)
        for path in sorted(CORE.glob("*.py"))
        if path.stem != "__init__"  # It only exports names.
        for mutant in mutants_of(path.read_text(), path.stem)
        if options.only in mutant.key
    ]
    if options.survivors:
        every = [
            each for each in every if each[1].key in known and known[each[1].key].fate == SURVIVED
        ]
    if options.sample and options.sample < len(every):
        every = random.Random(options.seed).sample(every, options.sample)
    return every


class Plugin:
    """Takes the place of pytest's own loop: the tests are collected once, then run in forks."""

    def __init__(self, options: argparse.Namespace) -> None:
        """Read what is known of former runs."""
        self._options = options
        self._known = remembered(options.results)
        self.mutants = chosen(options, self._known)
        self.fates: dict[str, str] = {}

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        """Try each mutant."""
        if not self.mutants:
            return True
        options = self._options
        bench = Bench(session, CORE, options.seeds)
        with options.results.open("ab") as results:
            for path, mutant, verdict in Trials(bench, self._known, options.jobs).run(self.mutants):
                self.fates[mutant.key] = verdict.fate
                if verdict != self._known.get(mutant.key):
                    results.write(msgspec.json.encode(verdict) + b"\n")
                    results.flush()
                    if verdict.fate == SURVIVED:
                        print(f"survived: {path.stem}.py:{mutant.line}: {mutant.key}", flush=True)
        return True


def main() -> int:
    """Try the mutants, and print what survived without a reason."""
    options = parse()
    os.chdir(ROOT)
    plugin = Plugin(options)
    arguments = [*ARGUMENTS, "-s", "-p", "no:terminalreporter", *TESTS]
    code = pytest.main(arguments, plugins=[Examples(), plugin])
    if code != pytest.ExitCode.OK or len(plugin.fates) < len(plugin.mutants):
        print(f"the tests do not run: {code!s}")
        return 2
    is_whole = not (options.sample or options.only or options.survivors)
    return report(plugin.mutants, plugin.fates, is_whole=is_whole)


def report(mutants: list[tuple[Path, Mutant]], fates: dict[str, str], *, is_whole: bool) -> int:
    """Print the survivors without a reason and a line of totals; return the exit code."""
    reasons = tomllib.loads(EQUIVALENT.read_text())["equivalent"]
    survivors = [mutant for _, mutant in mutants if fates[mutant.key] == SURVIVED]
    unexplained = [mutant for mutant in survivors if mutant.key not in reasons]
    keys = {mutant.key for _, mutant in mutants}
    stale = [key for key in reasons if is_whole and (key not in keys or fates[key] != SURVIVED)]
    for mutant in unexplained:
        print(f"line {mutant.line}: {mutant.key}")
    for key in stale:
        print(f"no such survivor any more, remove its reason: {key}")
    print(
        f"{len(mutants)} mutants, {len(mutants) - len(survivors)} found, "
        f"{len(survivors) - len(unexplained)} equivalent, {len(unexplained)} unexplained"
    )
    return 1 if unexplained or stale else 0


if __name__ == "__main__":
    sys.exit(main())
