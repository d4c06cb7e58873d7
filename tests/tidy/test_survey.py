"""The benchmark `survey` keeps up with the commands and the routes."""

from tests.bench.survey.script import Script, find_gaps, read_script


def test_each_command_and_route_has_a_row_or_a_reason():
    """Add what is missing to tests/bench/survey/script.txt."""
    assert find_gaps(read_script()) == []


def test_missing_rows_and_needless_reasons_are_named():
    """The check above can fail."""
    steps, reasons = read_script()
    kept = [step for step in steps if step.line not in {"swarm node ls", "GET /nodes"}]
    assert find_gaps(Script(kept, reasons | {"service ls": "it has a row"})) == [
        "nothing is left out as service ls",
        "GET /nodes has no row and no reason",
        "node ls has no row and no reason",
    ]
