"""Decides which suites have to run and what their outcomes mean, and formats the results. Pure."""

import hashlib
from collections import Counter
from fnmatch import fnmatchcase
from typing import NamedTuple

PASSED, FAILED, NOT_RUN = "passed", "failed", "not run"
RESULTS_FILE = "tests/release/results.txt"
FRESH_SEEDS_START = 1_000_000
"""Lower seeds are for runs by hand."""
_HEADER = """\
# `make release-check` and `make suites` write this file; commit it.
# Empty lines let git merge changes of neighbours.
# suite | result | digest of what it covers | time (UTC) | minutes | tests
"""
# Each would make a suite run fewer tests, or test something else than the commit.
_OVERRIDES = frozenset(
    """MAKEFLAGS MFLAGS MAKELEVEL MAKEOVERRIDES PYTEST_ADDOPTS PYTHONPATH K KIND COUNT COVERAGE
    MUTANTS""".split()  # noqa: SIM905
)


class Result(NamedTuple):
    """The last run of a suite, as the fields of its line."""

    state: str = NOT_RUN
    digest: str = ""
    date: str = ""
    minutes: str = ""
    detail: str = ""


def parse_results(text):
    """Return the results in the text of `RESULTS_FILE`, by suite.

    Raises:
        ValueError: a line is no result, such as the marker of a conflict.
    """
    results = {}
    for line in text.splitlines():
        if line and not line.startswith("#"):
            name, *fields = (field.strip() for field in line.split("|", len(Result._fields)))
            if not fields or fields[0] not in {PASSED, FAILED, NOT_RUN} or name in results:
                raise ValueError(f"{RESULTS_FILE} has an invalid or repeated line: {line}")
            results[name] = Result(*fields)
    return results


def format_results(suites, results):
    """Return the text of `RESULTS_FILE`. Every suite has a line, so that none has to be added."""
    names = sorted(suite.name for suite in suites)
    lines = (" | ".join((name, *results.get(name, Result()))).rstrip(" |") for name in names)
    return _HEADER + "".join(f"\n{line}\n" for line in lines)


def matches(pattern, path):
    """Tell whether a pattern names a file, or a folder that contains it."""
    if "*" in pattern:
        return fnmatchcase(path, pattern)
    return f"{path}/".startswith(f"{pattern}/")


def covers(suite, path):
    """Tell whether a change of a file voids the suite's result."""
    if path == RESULTS_FILE:
        return False
    for pattern in reversed(suite.pages if path.endswith(".md") else suite.paths):
        if matches(pattern.removeprefix("!"), path):
            return not pattern.startswith("!")
    return False


def compute_digest(suite, files):
    """Return a digest of what a suite runs and covers, given the mode and blob of each file."""
    covered = (f"{files[path]} {path}" for path in sorted(files) if covers(suite, path))
    text = "\0".join((*suite.commands, *covered))
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def derive_seed(digest):
    """Return a first seed. Other code gets other seeds, and a second attempt the same ones."""
    return FRESH_SEEDS_START + int(digest[:7], 16) * 1000


def select_suites(suites, names):
    """Return the named suites.

    Raises:
        ValueError: a name is unknown.
    """
    known = {suite.name: suite for suite in suites}
    if unknown := [name for name in names if name not in known]:
        raise ValueError(f"unknown suite {', '.join(unknown)}; choose from {' '.join(known)}")
    return [known[name] for name in dict.fromkeys(names)]


def list_pending(suites, results, digests):
    """Return the suites without a result that holds."""
    return [
        suite
        for suite in suites
        if results.get(suite.name, Result())[:2] != (PASSED, digests[suite.name])
    ]


def sort_by_last_pass(suites, results):
    """Put first what has gone longest without passing, and among equals the shorter suite."""

    def rank(suite):
        result = results.get(suite.name, Result())
        return result.date if result.state == PASSED else "", suite.minutes

    return sorted(suites, key=rank)


def judge_run(suite, exit_code, outcomes):
    """Return the state and the detail of a run, given the outcome of each test."""
    counts = Counter(outcomes)
    detail = ", ".join(f"{count} {outcome}" for outcome, count in sorted(counts.items()))
    if exit_code or counts["failed"]:
        return FAILED, detail if counts["failed"] else f"exit code {exit_code}"
    if counts["skipped"] and not suite.may_skip:
        return NOT_RUN, detail
    if suite.uses_pytest and not counts["passed"]:
        return NOT_RUN, "no test ran"
    return PASSED, detail


def clean_environment(environment):
    """Return the variables that a suite may inherit."""
    return {
        name: value
        for name, value in environment.items()
        if name not in _OVERRIDES and not name.startswith("SWARM_")
    }


def format_table(suites, results, outdated=()):
    """Return a Markdown table with a row for each suite; `outdated` ones have changed since."""
    rows = [("Suite", "Usual minutes", "Result", "Time", "Minutes", "Tests")]
    for suite in suites:
        result = results.get(suite.name, Result())
        note = " before a change" if suite in outdated and result.state == PASSED else ""
        cells = (result.state + note, result.date, result.minutes, result.detail)
        rows.append((suite.name, str(suite.minutes), *cells))
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    rows.insert(1, tuple("-" * width for width in widths))
    return "\n".join(f"| {' | '.join(map(str.ljust, row, widths, strict=False))} |" for row in rows)
