"""The manual describes each of our own API routes. `make docs` checks its links."""

import re

from tests.packages import ROOT

DOCS = ROOT / "docs"


def test_the_routes_of_our_own_are_described():
    """They are those with a version of their own in the path."""
    code = "".join(path.read_text() for path in (ROOT / "engine" / "routes").glob("*.py"))
    routes = set(re.findall(r'\("(GET|POST|DELETE)", "(/\w+/v1[^"]*)"', code))
    page = (DOCS / "api.md").read_text()
    assert routes
    assert [route for route in sorted(routes) if f"`{' '.join(route)}`" not in page] == []
