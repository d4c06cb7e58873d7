"""`make help` and tests/README.md are complete, and the architecture names code that exists."""

import re
import subprocess

from tests.support.packages import PACKAGES, ROOT
from tests.tidy.test_house import tracked

MAKEFILE = (ROOT / "Makefile").read_text()
TARGETS = set(re.findall(r"^([\w-]+):", MAKEFILE, re.MULTILINE))
README = (ROOT / "tests/README.md").read_text()


def run_make(folder, *arguments):
    """Run the Makefile in a folder without any setup."""
    command = ["make", "--no-print-directory", "-f", ROOT / "Makefile", *arguments]
    return subprocess.check_output(command, cwd=folder, text=True, timeout=60)


def test_help_lists_every_target_without_setup(tmp_path):
    """A target needs a line `## Summary` above it."""
    listed = re.findall(r"^  (\S+) +\S", run_make(tmp_path, "help"), re.MULTILINE)
    assert sorted(listed) == sorted(TARGETS)


def test_plain_make_sets_up(tmp_path):
    """Scripts rely on it."""
    assert run_make(tmp_path, "--dry-run") == "tools/setup\n"


def test_every_target_is_phony():
    """Some have the name of a folder, and would count as up to date."""
    assert set(" ".join(re.findall(r"^\.PHONY:(.*)", MAKEFILE, re.MULTILINE)).split()) == TARGETS


def test_the_readme_has_a_row_for_each_folder():
    """Each long suite has its own; a shared module belongs in `support`."""
    tests = ROOT / "tests"
    paths = (path.relative_to(tests).parts for path in tests.rglob("*.py"))
    present = {"/".join(parts[:2]) if parts[0] == "long" else parts[0] for parts in paths}
    assert set(re.findall(r"^\| \[?`([^`]+)`", README, re.MULTILINE)) == present


def test_documents_name_only_existing_targets():
    """Their commands work. The changelog also describes earlier releases."""
    named = {
        (str(path), name)
        for path in tracked("*.md", "*.toml", "tests/*.py", ":!CHANGELOG.md")
        for name in re.findall(r"`make ([a-z][\w-]*)", path.read_text())
    }
    assert sorted(entry for entry in named if entry[1] not in TARGETS) == []


def test_the_architecture_names_only_existing_code():
    """A module that moves takes its mention along."""
    names = re.findall(r"`([\w./]+)`", (ROOT / "docs/architecture.md").read_text())
    paths = [name for name in names if name.partition("/")[0] in PACKAGES]
    assert [path for path in paths if not (ROOT / path).exists()] == []
