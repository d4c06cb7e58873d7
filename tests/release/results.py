"""Decides which suites have to run and what their outcomes mean, and formats the table. Pure."""

from collections import Counter
from typing import NamedTuple

PASSED, FAILED, NOT_RUN = "passed", "failed", "not run"
# Each would make a suite run fewer tests, or test something else than the commit.
_OVERRIDES = frozenset(
    """MAKEFLAGS MFLAGS MAKELEVEL MAKEOVERRIDES PYTEST_ADDOPTS PYTHONPATH
    K M SIZE SUITE SEED SEEDS COUNT CYCLES FACTOR MINUTES PLANNED""".split()  # noqa: SIM905
)


class Result(NamedTuple):
    """The last run of a suite, with its arguments of make."""

    state: str
    commit: str
    command: str
    detail: str = ""
    seconds: float = 0.0


def select_suites(suites, names):
    """Return the named suites in their usual order, or all.

    Raises:
        ValueError: a name is unknown.
    """
    known = [suite.name for suite in suites]
    if unknown := [name for name in names if name not in known]:
        raise ValueError(f"unknown suite {', '.join(unknown)}; the suites are {' '.join(known)}")
    return [suite for suite in suites if not names or suite.name in names]


def list_pending(suites, results, commit):
    """Return the suites that have not passed on a commit, with their present arguments."""
    return [
        suite
        for suite in suites
        if results.get(suite.name, ())[:3] != (PASSED, commit, suite.command)
    ]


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


def format_table(suites, results, commit):
    """Return a Markdown table with a row for each suite, and the verdict."""
    pending = list_pending(suites, results, commit)
    rows = [("Suite", "Result", "Commit", "Minutes", "Tests")]
    for suite in suites:
        result = results.get(suite.name)
        if result is None:
            rows.append((suite.command, NOT_RUN, "", "", ""))
            continue
        is_current = (result.commit, result.command) == (commit, suite.command)
        state = result.state if is_current else f"{result.state} earlier"
        minutes = f"{result.seconds / 60:.1f}"
        rows.append((suite.command, state, result.commit, minutes, result.detail))
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    rows.insert(1, tuple("-" * width for width in widths))
    lines = [f"| {' | '.join(map(str.ljust, row, widths))} |" for row in rows]
    verdict = "is incomplete" if pending else "has passed"
    count = f"{len(suites) - len(pending)} of {len(suites)} suites have passed on {commit}"
    return "\n".join([*lines, "", f"The release check {verdict}: {count}."])
