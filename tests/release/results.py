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
# `make release-check` writes this file; commit it. Empty lines let git merge changes of neighbours.
# suite | result | digest of what it covers | date | minutes | arguments of make | tests
"""
# Each would make a suite run fewer tests, or test something else than the commit.
_OVERRIDES = frozenset(
    """MAKEFLAGS MFLAGS MAKELEVEL MAKEOVERRIDES PYTEST_ADDOPTS PYTHONPATH K KIND M SIZE SUITE SEED
    SKIP SEEDS COUNT COVERAGE CYCLES FACTOR MINUTES PLANNED PLANNED_MINUTES""".split()  # noqa: SIM905
)


class Result(NamedTuple):
    """The last run of a suite, as the fields of its line."""

    state: str = NOT_RUN
    digest: str = ""
    date: str = ""
    minutes: str = ""
    command: str = ""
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


def compute_digest(suite, files, recipe):
    """Return a digest of what a suite runs and covers, given the mode and blob of each file."""
    covered = (f"{files[path]} {path}" for path in sorted(files) if covers(suite, path))
    text = "\0".join((suite.command, recipe, *suite.ignored, *covered))
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def format_command(suite, digest):
    """Return the arguments of make. Other code gets other seeds, and a repetition the same ones."""
    if not suite.has_fresh_seeds:
        return suite.command
    return f"{suite.command} SEED={FRESH_SEEDS_START + int(digest[:7], 16) * 1000}"


def select_suites(suites, names, groups):
    """Return the suites that are named, or are in a named group, in their usual order.

    Raises:
        ValueError: a name is unknown.
    """
    known = groups | {suite.name: [suite] for suite in suites}
    if unknown := [name for name in names if name not in known]:
        raise ValueError(f"unknown suite {', '.join(unknown)}; choose from {' '.join(known)}")
    return [suite for suite in suites if any(suite in known[name] for name in names)]


def list_pending(suites, results, digests):
    """Return the suites without a result that holds."""
    return [
        suite
        for suite in suites
        if results.get(suite.name, Result())[:2] != (PASSED, digests[suite.name])
    ]


def list_due(suites, results, digests, changed):
    """Return the pending suites that cover one of the changed files."""
    pending = list_pending(suites, results, digests)
    return [suite for suite in pending if any(covers(suite, path) for path in changed)]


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


def format_table(suites, results, digests):
    """Return a Markdown table with a row for each suite."""
    rows = [("Suite", "Result", "Date", "Minutes", "Tests")]
    for suite in suites:
        result = results.get(suite.name, Result())
        is_current = result.state == NOT_RUN or result.digest == digests[suite.name]
        state = result.state if is_current else f"{result.state} before a change"
        rows.append((suite.name, state, result.date, result.minutes, result.detail))
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    rows.insert(1, tuple("-" * width for width in widths))
    return "\n".join(f"| {' | '.join(map(str.ljust, row, widths))} |" for row in rows)


def format_verdict(required, pending, due):
    """Return whether the check has passed, and which other suites are due."""
    verdict = "is incomplete" if pending else "has passed"
    count = f"{len(required) - len(pending)} of its {len(required)} suites have passed"
    names = " ".join(suite.name for suite in due) or "none"
    return f"The release check {verdict}: {count}.\nDue since the last release: {names}"
