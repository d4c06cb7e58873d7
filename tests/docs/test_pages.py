"""Links work in a clone, each guarantee has its tests, and the reference lacks nothing."""

import ast
import re
import tomllib
from collections import Counter
from functools import cache
from pathlib import Path

import pytest

from proto.volumes import backuplabels
from tests.support.packages import ROOT
from tests.tidy.test_house import tracked
from tools.reference import fill_constants, format_size, format_time, read_sections

_FENCED = re.compile(r"^ *```.*?^ *```$", re.MULTILINE | re.DOTALL)
_CODE = re.compile(r"`[^`\n]*`")
_LINK = re.compile(r"\]\((?!\w+:)([^)\s#]*)(?:#([^)\s]*))?\)")


def list_anchors(text):
    """Return the anchors that a forge gives to the headings of a page."""
    anchors, seen = set(), Counter()
    for heading in re.findall(r"^#+ (.*)", _FENCED.sub("", text), re.MULTILINE):
        words = re.sub(r"\]\([^)]*\)", "", heading.lower())
        anchor = re.sub(r"[^\w -]", "", words).replace(" ", "-")
        anchors.add(f"{anchor}-{seen[anchor]}" if seen[anchor] else anchor)
        seen[anchor] += 1
    return anchors


def find_broken_links(files):
    """Return the relative links in these files that lead to none of them, or to no heading."""
    present = {place for file in files for place in (file, *file.parents)}
    anchors_of = cache(lambda page: list_anchors(page.read_text()))
    broken = []
    for page in (file for file in files if file.suffix == ".md"):
        for path, anchor in _LINK.findall(_CODE.sub("", _FENCED.sub("", page.read_text()))):
            target = (page.parent / path).resolve() if path else page
            if target not in present or (
                anchor and target.suffix == ".md" and anchor not in anchors_of(target)
            ):
                broken.append((page, f"{path}#{anchor}".rstrip("#")))
    return broken


@pytest.mark.capability("documented links")
def test_each_link_works_in_a_clone():
    """Only files that git tracks count, so a link to a built file fails."""
    assert find_broken_links([file.resolve() for file in tracked()]) == []


def test_broken_links_are_found(tmp_path):
    """Links in code and to other sites are not followed."""
    (tmp_path / "built.md").write_text("# Built\n")
    (page := tmp_path / "page.md").write_text(
        "# A node's `name`\n## Twice\n## Twice\n```sh\n# Comment [x](code.md)\n```\n"
        "[a](#a-nodes-name) [b](page.md#twice-1) [c](.) [d](https://example.com) `[e](code.md)`\n"
        "[`f`](built.md) [g](#comment)\n"
    )
    assert find_broken_links([page]) == [(page, "built.md"), (page, "#comment")]


def has_test(name):
    """Tell whether a test exists, given as pytest names it below `tests`."""
    file, _, function = name.partition("::")
    path = ROOT / "tests" / file
    pattern = rf"^(async )?def {function}\("
    return path.exists() and bool(re.search(pattern, path.read_text(), re.MULTILINE))


@pytest.mark.capability("documented guarantees")
def test_each_guarantee_has_tests_that_exist():
    """A guarantee is an item that begins in bold, above what Swarm cannot do."""
    promises, found, _ = (
        (ROOT / "docs/guarantees.md").read_text().partition("\n## What Swarm cannot")
    )
    assert found
    tests = tomllib.loads(Path(__file__).with_name("guarantees.toml").read_text())
    items = re.findall(r"^- (?:\*\*(.+?)\*\*)?", promises, re.MULTILINE)
    assert items == [guarantee for guarantee, names in tests.items() if names]
    assert [name for names in tests.values() for name in names if not has_test(name)] == []


def list_names(table):
    """Return the names in the first column of a file in `tools/tables`."""
    cells = (row[0] for section in read_sections(table).values() for row in section.rows)
    return {name for cell in cells for name in re.findall(r"`(.+?)`", cell)}


def list_texts(*nodes):
    """Return the strings in parts of a module that have the form of a rule's name."""
    values = (n.value for node in nodes for n in ast.walk(node) if isinstance(n, ast.Constant))
    return {v for v in values if isinstance(v, str) and re.fullmatch(r"[a-z]+(-[a-z]+)*", v)}


@pytest.mark.capability("documented alerts")
def test_the_table_has_the_rules_of_the_code():
    """A rule's name is passed to a `Condition` or a `Problem`, or is a constant of its module."""
    rules = set()
    for path in tracked("manager/alerts/rules", "manager/*/problems.py", "proto/objects/alerts.py"):
        tree = ast.parse(path.read_text() if path.suffix == ".py" else "")
        for node in ast.walk(tree):
            match node:
                case ast.keyword("rule", name) | ast.Call(ast.Name("Problem"), [name, *_]):
                    rules |= list_texts(name)
        for node in tree.body:
            match node:
                case ast.Assign([ast.Name(name)]) if name.endswith("RULE"):
                    rules |= list_texts(node)
                case ast.Assign():
                    rules |= {text for text in list_texts(node) if "-" in text}
    assert list_names("alerts") == rules


def test_the_table_has_each_backup_label():
    """The other labels with a default describe themselves."""
    assert set(backuplabels._LABELS) <= list_names("labels")


@pytest.mark.capability("documented limits")
def test_each_limit_comes_from_a_constant():
    """A number in the table itself would not follow the code."""
    limits = [row[1] for section in read_sections("limits").values() for row in section.rows]
    assert len(limits) > 300
    assert [text for text in limits if "{" not in text or "{" in fill_constants(text)] == []
    assert [text for text in limits if re.search(r"\d", re.sub(r"\{.*?\}", "", text))] == []


def test_units_lose_nothing():
    """A value is never rounded to fit a unit."""
    assert [format_size(n) for n in (1_024_000, 1 << 30, 1000)] == [
        "1,000 KiB",
        "1 GiB",
        "1,000 bytes",
    ]
    assert [format_time(n) for n in (0, 0.1, 90, 60, 172_800)] == [
        "0 s",
        "0.1 s",
        "90 s",
        "1 minute",
        "2 days",
    ]
