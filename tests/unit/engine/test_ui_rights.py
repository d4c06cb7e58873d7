"""The web UI computes plain permissions itself. Its own tests use the same table."""

import json
from pathlib import Path

from manager.access.rights import Rights

TABLE = json.loads((Path(__file__).parents[3] / "ui/test/rights.json").read_text())


def test_the_manager_decides_like_the_page():
    """Without a collection, an action on any one counts."""
    granted = {True: {}, False: {}}
    for row in TABLE["Permissions"]:
        granted[row["IsInherited"]][row["Collection"]] = frozenset(row["Actions"])
    rights = Rights(inherited=granted[True], exact=granted[False])
    for action, allowed in TABLE["Allowed"].items():
        found = [rights.allows(action, p) if p else rights.may_ask(action) for p in TABLE["Places"]]
        assert found == allowed, action
