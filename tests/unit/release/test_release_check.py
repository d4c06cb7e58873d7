"""What `make release-check` runs, and what it counts as passed."""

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
    format_command,
    format_results,
    format_table,
    judge_run,
    list_pending,
    matches,
    parse_results,
    select_suites,
)
from tests.release.run import main
from tests.release.suites import SUITES, Suite
from tests.support.packages import ROOT
from tests.tidy.test_house import tracked

TESTS = Suite("tests", ("test_it.py",))
SCRIPT = Suite("soak", ("app",), "MINUTES=1", uses_pytest=False)
OTHER = Suite("other", ("lib",), uses_pytest=False)
LEFT_OUT = {
    "in CI": {"unit", "integration"},
    "part of peers or machines": {"registry-peers", "same-as-compose", "same-as-docker", "traefik"},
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
    assert targets - set().union(*LEFT_OUT.values()) == {s.target or s.name for s in SUITES}
    for suite in SUITES:
        target = suite.target or suite.name
        recipe = dict(recipes)[target]
        assert (target in uses_pytest) == suite.uses_pytest, suite.name
        for variable in suite.variables.split():
            assert f"$({variable.partition('=')[0]})" in recipe, suite.name


def test_each_path_of_a_suite_exists():
    """Otherwise a folder that moves would silently stop making its suite due."""
    files = [str(path.relative_to(ROOT)) for path in tracked("*")]
    patterns = {path.removeprefix("!") for suite in SUITES for path in suite.paths + suite.pages}
    assert [name for name in patterns if not any(matches(name, file) for file in files)] == []


def test_each_suite_has_a_line_of_results_and_a_usual_time():
    """A missing line would conflict with its neighbour's when two clones add them."""
    text = (ROOT / RESULTS_FILE).read_text()
    assert text == format_results(SUITES, parse_results(text))
    table = (ROOT / "tests/README.md").read_text().partition("## Usual times")[2].split("\n## ")[0]
    cells = re.findall(r"^\| ([a-z][^|]*) \|", table, re.MULTILINE)
    assert sorted(", ".join(cells).split(", ")) == sorted(suite.name for suite in SUITES)


@pytest.mark.parametrize(
    "path", [RESULTS_FILE, "tests/README.md", "CHANGELOG.md", "raft/README.md"]
)
def test_no_suite_covers_results_or_notes_for_developers(path):
    """These are written after the check."""
    assert [suite.name for suite in SUITES if covers(suite, path)] == []


def test_the_last_matching_path_decides():
    """A folder does not cover one whose name only begins with its own."""
    suite = Suite("vm", ("vm", "!vm/test_*", "vm/test_b.py"), pages=("docs",))
    covered = ["vm/a.py", "vm/test_b.py", "docs/guides/a.md"]
    others = ["vm/test_a.py", "vms/a.py", "vm/README.md", "docs/a.png"]
    assert [path for path in covered + others if covers(suite, path)] == covered


def test_fresh_seeds_follow_from_the_digest():
    """The ranges of two digests do not overlap."""
    suite = SCRIPT._replace(has_fresh_seeds=True)
    assert format_command(SCRIPT, "0" * 16) == "soak MINUTES=1"
    assert format_command(suite, "0" * 16) == f"soak MINUTES=1 SEED={FRESH_SEEDS_START}"
    assert format_command(suite, "0000001ff") == f"soak MINUTES=1 SEED={FRESH_SEEDS_START + 1000}"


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
    assert re.search(rf"\| soak +\| {shown} +\|", format_table([SCRIPT], results, digests))


def test_suites_are_selected_by_name_or_group():
    """A misspelt name is an error, since the check would otherwise pass with nothing run."""
    suites, groups = [TESTS, SCRIPT, OTHER], {"due": [OTHER]}
    assert select_suites(suites, ["due", "soak", "other"], groups) == [SCRIPT, OTHER]
    with pytest.raises(ValueError, match="unknown suite sock; choose from due tests soak other"):
        select_suites(suites, ["sock"], groups)


def test_variables_that_select_tests_or_packages_are_not_inherited():
    """`make release-check K=x` must not pass with a few tests."""
    given = dict.fromkeys(("PATH", "K", "MAKEFLAGS", "SWARM_PACKAGES", "PYTEST_ADDOPTS"), "x")
    assert clean_environment(given) == {"PATH": "x"}


class Project:
    """A small repository with the real conftest.py, a skipped test and a missing program."""

    REQUIRED = (TESTS, SCRIPT)
    OTHERS = (OTHER, Suite("peer", ("peer",), programs=("no-such-program",)))
    MAKEFILE = (
        f".PHONY: tests\ntests:\n\t{sys.executable} -m pytest\n"
        "soak other peer:\n\techo $@ >>dist/runs\n\tsh app/hook\n"
    )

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

    def check(self, *names):
        """Return the exit code of a check, and the scripts that it has run."""
        (runs := self.root / "dist/runs").parent.mkdir(exist_ok=True)
        runs.write_text("")
        code = main(names, self.REQUIRED, self.OTHERS, self.root, "release")
        return code, runs.read_text().split()


@pytest.fixture
def project(tmp_path):
    """Its only commit is the last release."""
    project = Project(tmp_path / "project")
    project.root.mkdir()
    project.git("init")
    project.commit(
        {
            ".gitignore": "dist\n.*\n!.gitignore\n__pycache__\n",
            "Makefile": Project.MAKEFILE,
            "conftest.py": (ROOT / "tests/conftest.py").read_text(),
            "test_it.py": "import pytest\ndef test_a(): pass\ndef test_b(): pytest.skip('no')\n",
            "app/hook": "",
            RESULTS_FILE: format_results(Project.REQUIRED + Project.OTHERS, {}),
        }
    )
    project.git("tag", "release")
    return project


def test_check_goes_on_after_a_suite_and_resumes(project, capsys):
    """Neither a skipped test nor a missing program counts as passed."""
    assert project.check() == (1, ["soak"])
    assert "is incomplete: 1 of its 2 suites have passed" in capsys.readouterr().out
    assert project.check("all") == (1, ["other"])
    table = capsys.readouterr().out
    assert re.search(r"\| tests +\| not run .*\| 1 passed, 1 skipped", table)
    assert re.search(r"\| peer +\| not run .*\| install no-such-program", table)
    project.commit({"test_it.py": "def test_a(): pass\n"})
    assert project.check() == (0, [])
    assert "The release check has passed" in capsys.readouterr().out


def test_result_holds_until_its_paths_or_its_recipe_change(project, tmp_path):
    """It survives other commits and a new checkout."""
    assert project.check("soak") == (0, ["soak"])
    project.commit({"app/README.md": "", "lib/a": "", "Makefile": f"{Project.MAKEFILE}new:\n"})
    clone = project.clone(tmp_path / "clone")
    assert clone.check("soak") == (0, [])
    for change in ({"app/new": ""}, {"Makefile": f"{Project.MAKEFILE}\ttrue\n"}):
        clone.commit(change)
        assert clone.check("--table", "soak") == (1, [])
        assert clone.check("soak") == (0, ["soak"])


def test_other_suites_are_due_after_a_change_since_the_release(project, capsys):
    """A pass ends that."""
    assert project.check("due") == (0, [])
    project.commit({"lib/a": ""})
    project.check("--table")
    assert capsys.readouterr().out.endswith("Due since the last release: other\n")
    assert project.check("due") == (0, ["other"])
    assert "Due since the last release: none\n" in capsys.readouterr().out


def test_results_of_neighbouring_suites_merge(project, tmp_path):
    """Two clones share the work."""
    clone = project.clone(tmp_path / "clone")
    for checkout, names in ((project, ["other", "soak"]), (clone, ["peer"])):
        checkout.check(*names)
        checkout.commit({})
    clone.git("pull", "--rebase")
    assert clone.check("other", "soak") == (0, [])
    assert "install no-such-program" in (clone.root / RESULTS_FILE).read_text()


@pytest.mark.parametrize(
    ("hook", "message"),
    [
        ("touch lib.py", "commit or remove these changes first:\nlib.py"),
        (
            "touch app/new; git add app; git -c user.name=a -c user.email=a@test commit -m a",
            "files of soak changed while it ran",
        ),
    ],
)
def test_no_result_is_stored_for_files_that_changed_meanwhile(project, hook, message):
    """It would be attributed to files that were not tested."""
    project.commit({"app/hook": hook})
    with pytest.raises(SystemExit, match=message):
        project.check("soak")
    assert "soak | not run\n" in (project.root / RESULTS_FILE).read_text()
