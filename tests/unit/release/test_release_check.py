"""What `make release-check` and `make suites` run, and what they count as passed."""

import re
import subprocess
import sys

import pytest

from tests.release.results import (
    FAILED,
    FRESH_SEEDS_START,
    NOT_RUN,
    PASSED,
    RESULTS_FILE,
    Result,
    clean_environment,
    covers,
    derive_seed,
    format_results,
    format_table,
    judge_run,
    list_pending,
    matches,
    parse_results,
    select_suites,
)
from tests.release.run import Checkout, main, run_oldest
from tests.release.suites import REQUIRED, SUITES, Suite
from tests.run import SAMPLES
from tests.support.packages import ROOT
from tests.tidy.test_house import tracked

TESTS = Suite("tests", 1, (f"{sys.executable} -m pytest",), ("test_it.py",))


def make_script(name, minutes, paths=("*",)):
    """Return a suite that notes its run, and then calls the project's hook."""
    commands = ("sh app/hook", f"echo {name} >>dist/runs")
    return Suite(name, minutes, commands, paths, uses_pytest=False)


SCRIPT, OTHER = make_script("soak", 1, ("app",)), make_script("other", 5)


def test_each_long_test_file_is_in_a_suite_or_in_ci():
    """Otherwise nobody would run it. A suite names the file or its folder, also through make."""
    makefile = (ROOT / "Makefile").read_text()
    recipes = dict(re.findall(r"^([\w-]+):.*\n((?:\t.*\n)+)", makefile, re.MULTILINE))
    commands = " ".join(command for suite in SUITES for command in suite.commands)
    commands += " ".join(recipes[name] for name in re.findall(r"\bmake ([\w-]+)", commands))
    named = {*re.findall(r"tests/[\w/.]+", commands), *(w for p in SAMPLES for w in p.command)}
    files = [path.relative_to(ROOT) for path in tracked("tests/long/*test_*.py", "tests/ui/test_*")]
    assert [file for file in files if not named & set(map(str, (file, *file.parents)))] == []
    assert [
        name for name in named if name.startswith("tests/") and not (ROOT / name).exists()
    ] == []


def test_the_release_check_fits_into_two_hours():
    """A longer one would not be run."""
    assert sum(suite.minutes for suite in REQUIRED) <= 120


def test_each_path_of_a_suite_exists():
    """Otherwise a folder that moves would silently stop voiding its suite's result."""
    files = [str(path.relative_to(ROOT)) for path in tracked("*")]
    patterns = {path.removeprefix("!") for suite in SUITES for path in suite.paths + suite.pages}
    assert [name for name in patterns if not any(matches(name, file) for file in files)] == []


def test_each_suite_has_a_line_of_results():
    """A missing line would conflict with its neighbour's when two clones add them."""
    text = (ROOT / RESULTS_FILE).read_text()
    assert text == format_results(SUITES, parse_results(text))


@pytest.mark.parametrize(
    "path", [RESULTS_FILE, "tests/README.md", "CHANGELOG.md", "raft/README.md"]
)
def test_no_suite_covers_results_or_notes_for_developers(path):
    """These are written after the check."""
    assert [suite.name for suite in SUITES if covers(suite, path)] == []


def test_the_last_matching_path_decides():
    """A folder does not cover one whose name only begins with its own."""
    suite = Suite("vm", 1, (), ("vm", "!vm/test_*", "vm/test_b.py"), pages=("docs",))
    covered = ["vm/a.py", "vm/test_b.py", "docs/guides/a.md"]
    others = ["vm/test_a.py", "vms/a.py", "vm/README.md", "docs/a.png"]
    assert [path for path in covered + others if covers(suite, path)] == covered


def test_fresh_seeds_follow_from_the_digest():
    """The ranges of two digests do not overlap."""
    assert derive_seed("0" * 16) == FRESH_SEEDS_START
    assert derive_seed("0000001ff") == FRESH_SEEDS_START + 1000


@pytest.mark.parametrize("line", ["<<<<<<< HEAD", "soak | good", "tests | passed"])
def test_invalid_results_are_rejected(line):
    """A merge can leave a marker, or two lines for a suite."""
    with pytest.raises(ValueError, match="invalid or repeated line"):
        parse_results(f"tests | failed\n{line}\n")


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
        (Result(FAILED, "new"), "failed"),
        (Result(NOT_RUN, "new"), "not run"),
        (Result(PASSED, "old"), "passed before a change"),
    ],
)
def test_only_a_pass_with_the_present_digest_holds(result, shown):
    """The table still shows the others."""
    results, digests = {"tests": Result(PASSED, "a"), "soak": result}, {"tests": "a", "soak": "new"}
    assert list_pending([TESTS, SCRIPT], results, digests) == [SCRIPT]
    assert re.search(rf"\| soak +\| 1 +\| {shown} +\|", format_table([SCRIPT], results, [SCRIPT]))


def test_suites_are_selected_by_name():
    """A misspelt name is an error, since the run would otherwise pass without a test."""
    suites = [TESTS, SCRIPT, OTHER]
    assert select_suites(suites, ["other", "soak", "other"]) == [OTHER, SCRIPT]
    with pytest.raises(ValueError, match="unknown suite sock; choose from tests soak other"):
        select_suites(suites, ["sock"])


def test_variables_that_select_tests_or_packages_are_not_inherited():
    """`make release-check K=x` must not pass with a few tests."""
    given = dict.fromkeys(("PATH", "K", "MAKEFLAGS", "SWARM_PACKAGES", "PYTEST_ADDOPTS"), "x")
    assert clean_environment(given) == {"PATH": "x"}


class Project:
    """A small repository with the real conftest.py, a skipped test and a missing program."""

    REQUIRED = (TESTS, SCRIPT)
    OTHERS = (OTHER, Suite("peer", 9, ("true",), programs=("no-such-program",)))

    def __init__(self, root):
        self.root = root

    def git(self, *words):
        """Run git in it."""
        identity = ("-c", "user.name=test", "-c", "user.email=test@example.com")
        subprocess.run(["git", "-C", self.root, *identity, *words], check=True, capture_output=True)

    def commit(self, files):
        """Write some files, and commit all changes."""
        for name, text in files.items():
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            (self.root / name).write_text(text)
        self.git("add", ".")
        self.git("commit", "-m", "change")

    def clone(self, root):
        """Return a new checkout."""
        self.git("clone", self.root, root)
        return Project(root)

    def check(self, *arguments):
        """Return the exit code of a check, and the scripts that it has run."""
        (runs := self.root / "dist/runs").parent.mkdir(exist_ok=True)
        runs.write_text("")
        code = main(arguments, self.REQUIRED, self.OTHERS, self.root)
        return code, runs.read_text().split()


@pytest.fixture
def project(tmp_path):
    """No suite has run in it."""
    project = Project(tmp_path / "project")
    project.root.mkdir()
    project.git("init")
    project.commit(
        {
            ".gitignore": "dist\n.*\n!.gitignore\n__pycache__\n",
            "conftest.py": (ROOT / "tests/conftest.py").read_text(),
            "test_it.py": "import pytest\ndef test_a(): pass\ndef test_b(): pytest.skip('no')\n",
            "app/hook": "",
            RESULTS_FILE: format_results(Project.REQUIRED + Project.OTHERS, {}),
        }
    )
    return project


def test_check_goes_on_after_a_suite_and_resumes(project, capsys):
    """A skipped test does not count as passed."""
    assert project.check() == (1, ["soak"])
    table = capsys.readouterr().out
    assert "is incomplete: 1 of 2 suites" in table
    assert re.search(r"\| tests .*\| not run .*\| 1 passed, 1 skipped", table)
    project.commit({"test_it.py": "def test_a(): pass\n"})
    assert project.check() == (0, [])
    assert "The release check has passed" in capsys.readouterr().out


def test_result_holds_until_its_paths_or_its_commands_change(project, tmp_path, monkeypatch):
    """It survives other commits and a new checkout."""
    monkeypatch.setattr(Project, "REQUIRED", (SCRIPT,))
    assert project.check() == (0, ["soak"])
    project.commit({"app/README.md": "", "lib/a": ""})
    clone = project.clone(tmp_path / "clone")
    assert clone.check() == (0, [])
    clone.commit({"app/new": ""})
    assert clone.check() == (0, ["soak"])
    monkeypatch.setattr(Project, "REQUIRED", (SCRIPT._replace(commands=SCRIPT.commands[1:]),))
    assert clone.check() == (0, ["soak"])


def test_a_failed_command_fails_its_suite_and_the_next_still_runs(project):
    """One run then shows all failures."""
    project.commit({"app/hook": "exit 3"})
    assert project.check("--names", "other", "soak") == (1, ["other", "soak"])
    assert "| exit code 3" in (project.root / RESULTS_FILE).read_text()


def test_what_has_gone_longest_without_passing_runs_first_if_it_fits(project):
    """A suite that is too long for the rest of the time does not hold up the shorter ones."""
    lengths = {"new": 10, "old": 10, "long": 45, "red": 20, "never": 10, "newest": 10}
    suites = [make_script(name, minutes) for name, minutes in lengths.items()]
    days = {"red": 9, "old": 2, "long": 1, "new": 3, "newest": 4}
    results = {
        name: Result(FAILED if name == "red" else PASSED, "a", f"2020-01-0{day} 10:00")
        for name, day in days.items()
    }
    project.commit({RESULTS_FILE: format_results(suites, results)})
    checkout, runs = Checkout(project.root, suites), project.root / "dist/runs"

    def run_for(minutes):
        runs.write_text("")

        def clock():
            return 60 * sum(lengths[name] for name in runs.read_text().split())

        assert run_oldest(checkout, suites, minutes, clock)
        return runs.read_text().split()

    assert run_for(50) == ["never", "red", "old", "new"]
    assert run_for(55) == ["long", "newest"]
    assert run_for(0) == []


def test_results_of_neighbouring_suites_merge(project, tmp_path):
    """Two clones share the work. A missing program does not count as passed."""
    clone = project.clone(tmp_path / "clone")
    for checkout, names, code in ((project, ["other", "soak"], 0), (clone, ["peer"], 1)):
        assert checkout.check("--names", *names)[0] == code
        checkout.commit({})
    clone.git("pull", "--rebase")
    results = parse_results((clone.root / RESULTS_FILE).read_text())
    assert [results[name].state for name in ("other", "peer", "soak")] == [PASSED, NOT_RUN, PASSED]
    assert results["peer"].detail == "install no-such-program"


@pytest.mark.parametrize(
    "hook",
    [
        "touch lib.py",
        "touch app/new; git add app; git -c user.name=a -c user.email=a@test commit -m a",
    ],
)
def test_no_result_is_stored_for_files_that_changed_meanwhile(project, hook, capsys):
    """It would be attributed to files that were not tested."""
    project.commit({"app/hook": hook})
    assert project.check("--names", "soak") == (0, ["soak"])
    assert "soak: not recorded" in capsys.readouterr().out
    assert "soak | not run\n" in (project.root / RESULTS_FILE).read_text()


def test_the_release_check_needs_a_commit(project):
    """It would otherwise run for two hours without a result."""
    (project.root / "lib.py").touch()
    with pytest.raises(SystemExit, match=r"Commit or remove these changes first:\nlib\.py"):
        project.check()
