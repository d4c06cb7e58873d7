"""The table of states in DESIGN.md is made from the code; SWARM_REWRITE=1 writes it anew."""

import os

from node.statemachine.states import STATES, State
from tests.support.packages import ROOT

DESIGN = ROOT / "node/DESIGN.md"
BEGIN = "<!-- made by tests/unit/node/test_states.py -->\n"


def table():
    """Write a row for each state, with the events that lead to another one."""
    lines = ["| state | the node | leaves it by |", "|---|---|---|"]
    for state in State:
        ways = [
            f"{event.__name__} → {', '.join(after.name for after in State if after in left)}"
            for event, found in STATES[state].items()
            if (left := found - {state})
        ]
        lines.append(f"| {state.name} | {state.value} | {'; '.join(ways)} |")
    return "\n".join(lines) + "\n"


def test_the_table_in_the_design_is_fresh():
    """It is the last thing in the document."""
    text = DESIGN.read_text()
    above, _, found = text.partition(BEGIN)
    if os.environ.get("SWARM_REWRITE") == "1":
        DESIGN.write_text(above + BEGIN + table())
        return
    assert table() == found
