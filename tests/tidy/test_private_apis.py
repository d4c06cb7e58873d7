"""`PRIVATE_APIS.md` lists the uses of private APIs, with real bounds and tests."""

import re
import tomllib

from tests.support.packages import PACKAGES, ROOT

ROWS = [
    [re.findall(r"`([^`]+)`", cell) for cell in line.strip("|").split("|")]
    for line in (ROOT / "PRIVATE_APIS.md").read_text().splitlines()
    if line.startswith("| `")
]
FOREIGN = [row for row in ROWS if len(row) == 5]


def test_each_slf001_exception_is_listed():
    """A row names the file and the attribute; an exception for a whole file cannot be listed."""
    listed = {(file, name) for row in ROWS for file in row[0] for name in row[1]}
    found = {
        (str(path.relative_to(ROOT)), name)
        for package in PACKAGES
        for path in (ROOT / package).rglob("*.py")
        for line in path.read_text().splitlines()
        if "SLF001" in line
        for name in re.findall(r"(?<!\bself)\.(_[a-zA-Z]\w*)", line) or [line]
    }
    assert found
    assert found - listed == set()


def test_each_bound_is_declared():
    """The page repeats the bounds of `pyproject.toml` and of the Debian package."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    control = (ROOT / "packaging/debian/control").read_text()
    breaks = re.search(r"^Breaks: (.*)", control, re.MULTILINE)[1].split(", ")
    declared = {f"python{project['requires-python']}", *project["dependencies"], *breaks}
    assert FOREIGN
    assert [row[0] for row in FOREIGN if not row[3] or not declared.issuperset(row[3])] == []


def test_each_test_exists():
    """Each row names at least one."""
    for row in FOREIGN:
        assert row[4], row[0]
        for test in row[4]:
            file, _, name = test.partition("::")
            assert (f"def {name}(" if name else "def test_") in (ROOT / file).read_text(), test
