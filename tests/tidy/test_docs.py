"""The pages of `docs` name tests and routes that exist. `make docs` checks all other links."""

import re

from tests.packages import ROOT

DOCS = ROOT / "docs"


def test_each_claim_about_migration_has_its_test():
    """Each row of the three tables links to a file, with the name of a test in it as the title."""
    tables = (DOCS / "migration.md").read_text().partition("## The same")[2]
    rows = [row for row in tables.splitlines() if row.startswith("| ") and "shown by" not in row]
    assert rows
    for row in rows:
        ((path, name),) = re.findall(r'\[test\]\((\S+) "(\w+)"\)', row)
        assert f"def {name}(" in (DOCS / path).read_text(), row


def test_the_routes_of_our_own_are_described():
    """They are those with a version of their own in the path."""
    code = "".join(path.read_text() for path in (ROOT / "engine" / "routes").glob("*.py"))
    routes = set(re.findall(r'\("(GET|POST|DELETE)", "(/\w+/v1[^"]*)"', code))
    page = (DOCS / "api.md").read_text()
    assert routes
    assert [route for route in sorted(routes) if f"`{' '.join(route)}`" not in page] == []
