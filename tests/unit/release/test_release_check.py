"""What `make release-check` runs, and what it counts as passed."""

import re
import subprocess
import sys

import pytest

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
from tests.release.run import main
from tests.release.suites import SUITES, Suite
from tests.support.packages import ROOT

TESTS, SCRIPT = Suite("tests"), Suite("soak", "MINUTES=1", uses_pytest=False)
LEFT_OUT = {
    "in CI": {"unit", "integration"},
    "part of peers or machines": {"registry-peers", "same-as-docker", "traefik"},
    "no test of the product": {
        "gen",
        "mutants",
        "undone-fixes",
        "bench",
        "bench-peer",
        "release-check",
    },
}


def test_every_make_target_with_tests_is_in_the_check():
    """A new one must be added to it, or left out for a reason."""
    recipes = re.findall(
        r"^([\w-]+):.*\n((?:\t.*\n)+)", (ROOT / "Makefile").read_text(), re.MULTILINE
    )
    runners = "-m pytest|tools/test long|[.]ci/run"
    uses_pytest = {name for name, text in recipes if re.search(runners, text)}
    targets = uses_pytest | {name for name, text in recipes if re.search(r"\btests[/.]", text)}
    assert targets - set().union(*LEFT_OUT.values()) == {suite.name for suite in SUITES}
    for suite in SUITES:
        recipe = dict(recipes)[suite.name]
        assert (suite.name in uses_pytest) == suite.uses_pytest, suite.name
        for variable in suite.variables.split():
            assert f"$({variable.partition('=')[0]})" in recipe, suite.name


@pytest.mark.parametrize(
    ("suite", "exit_code", "outcomes", "expected"),
    [
        (TESTS, 0, ["passed", "passed"], (PASSED, "2 passed")),
        (TESTS, 0, ["passed", "skipped"], (NOT_RUN, "1 passed, 1 skipped")),
        (TESTS, 0, [], (NOT_RUN, "no test ran")),
        (TESTS, 0, ["failed", "skipped"], (FAILED, "1 failed, 1 skipped")),
        (TESTS, 2, ["passed"], (FAILED, "exit code 2")),
        (SCRIPT, 0, [], (PASSED, "")),
        (SCRIPT, 1, [], (FAILED, "exit code 1")),
    ],
)
def test_suite_passes_only_if_all_its_tests_ran(suite, exit_code, outcomes, expected):
    """A skipped test counts as not run."""
    assert judge_run(suite, exit_code, outcomes) == expected


@pytest.mark.parametrize(
    ("result", "shown"),
    [
        (Result(FAILED, "new", SCRIPT.command), "failed"),
        (Result(NOT_RUN, "new", SCRIPT.command), "not run"),
        (Result(PASSED, "old", SCRIPT.command), "passed earlier"),
        (Result(PASSED, "new", "soak MINUTES=0"), "passed earlier"),
    ],
)
def test_only_a_pass_on_this_commit_is_kept(result, shown):
    """The table still says on which commit each result was."""
    results = {"tests": Result(PASSED, "new", "tests"), "soak": result}
    assert list_pending([TESTS, SCRIPT], results, "new") == [SCRIPT]
    table = format_table([TESTS, SCRIPT], results, "new")
    assert re.search(rf"\| soak MINUTES=1 \| {shown} +\| {result.commit} ", table)
    assert table.endswith("is incomplete: 1 of 2 suites have passed on new.")


def test_suites_are_selected_by_name():
    """A misspelt name is an error, since the check would otherwise pass with nothing run."""
    assert select_suites([TESTS, SCRIPT], []) == [TESTS, SCRIPT]
    assert select_suites([TESTS, SCRIPT], ["soak"]) == [SCRIPT]
    with pytest.raises(ValueError, match="unknown suite sock; the suites are tests soak"):
        select_suites([TESTS, SCRIPT], ["sock"])


def test_variables_that_select_tests_or_packages_are_not_inherited():
    """`make release-check K=x` must not pass with a few tests."""
    given = dict.fromkeys(("PATH", "K", "MAKEFLAGS", "SWARM_PACKAGES", "PYTEST_ADDOPTS"), "x")
    assert clean_environment(given) == {"PATH": "x"}


def test_check_resumes_and_attributes_results_to_the_commit(tmp_path, capsys):
    """A small project has the real conftest.py, a skipped test and a missing program."""

    def commit():
        git = ["git", "-C", tmp_path, "-c", "user.name=test", "-c", "user.email=test@example.com"]
        for words in (["init"], ["add", "."], ["commit", "--allow-empty", "-m", "change"]):
            subprocess.run([*git, *words], check=True, capture_output=True)

    def check(*names):
        suites = [TESTS, SCRIPT, Suite("peer", programs=("no-such-program",))]
        return main(names, suites, tmp_path), (tmp_path / "dist/runs").read_text().count("\n")

    files = {
        ".gitignore": "dist\n.*\n__pycache__\n",
        "Makefile": f"tests:\n\t{sys.executable} -m pytest\nsoak:\n\techo >>dist/runs\n",
        "conftest.py": (ROOT / "tests/conftest.py").read_text(),
        # The release check must not count a suite with a skipped test as run.
        "test_it.py": "import pytest\ndef test_a(): pass\ndef test_b(): pytest.skip('no')\n",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    commit()
    assert check() == (1, 1)
    table = capsys.readouterr().out
    assert re.search(r"\| tests +\| not run .*\| 1 passed, 1 skipped", table)
    assert re.search(r"\| peer +\| not run .*\| install no-such-program", table)
    assert check("soak") == (0, 1)
    (tmp_path / "new.py").touch()
    with pytest.raises(SystemExit, match="commit or remove these changes"):
        check("soak")
    commit()
    assert check("--table", "soak") == (1, 1)
    assert check("soak") == (0, 2)
