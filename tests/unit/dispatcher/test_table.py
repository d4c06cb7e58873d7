"""The table of a node's states in DESIGN.md, made by the machine. `SWARM_REWRITE=1` renews it."""

import ast
import inspect
import os
from pathlib import Path

from manager.dispatcher.liveness import detector
from manager.dispatcher.liveness.detector import ORPHAN_SECONDS, Presence
from proto.objects import Node, NodeState, NodeStatus
from tests.unit.dispatcher.driver import WALL_OFFSET, Driver

DESIGN = Path(detector.__file__).parents[1] / "DESIGN.md"
HEAD = "| state | the node | what comes next |\n|---|---|---|\n"


def _up():
    return Driver(Node(id="n", status=NodeStatus(state=NodeState.READY)))


def _down():
    return Driver(Node(id="n", status=NodeStatus(state=NodeState.DOWN), down_since=WALL_OFFSET))


def _connected(**options):
    driver = _up()
    driver.open("n", **options)
    return driver


def _disconnected():
    driver = _connected()
    driver.end("n")
    return driver


def _failed():
    driver = _connected()
    driver.end("n", is_goodbye=True)
    return driver


def _abandoned():
    driver = _down()
    driver.pass_time(2 * ORPHAN_SECONDS)
    return driver


BEGINNINGS = {
    Presence.UNKNOWN: Driver,
    Presence.EXPECTED: _up,
    Presence.CONNECTED: _connected,
    Presence.LOCAL: lambda: _connected(is_local=True),
    Presence.DISCONNECTED: _disconnected,
    Presence.FAILED: _failed,
    Presence.DOWN: _down,
    Presence.ABANDONED: _abandoned,
}


def _add(driver):
    if "n" not in driver.view.nodes:
        driver.change(lambda tx: tx.create(Node(id="n")))


def _register(driver, **options):
    _add(driver)
    driver.store_all()
    driver.open("n", **options)


def _remove(driver):
    _add(driver)
    driver.change(lambda tx: tx.delete("nodes", "n"))


def _refuse(driver):
    if driver.writes:
        driver.store(is_refused=True)


EVENTS = {
    "registers": _register,
    "registers in this process": lambda driver: _register(driver, is_local=True),
    "its session ends": lambda driver: driver.end("n"),
    "says goodbye": lambda driver: driver.end("n", is_goodbye=True),
    "is silent for too long": lambda driver: driver.pass_time(60, is_storing=False),
    "that is stored": Driver.store_all,
    "that cannot be stored": _refuse,
    "a day passes": lambda driver: driver.pass_time(2 * ORPHAN_SECONDS, is_storing=False),
    "is removed": _remove,
}


def presence_of(driver):
    """Return what the machine knows of the node."""
    return driver.machine._detector.presence_of("n")


def meanings():
    """Return what the module says of each state."""
    (body,) = ast.parse(inspect.getsource(Presence)).body
    named = zip(body.body[1::2], body.body[2::2], strict=True)
    return {name.targets[0].id: text.value.value.removeprefix("It ") for name, text in named}


def table():
    """Let each event happen in each state."""
    rows = []
    for state, begin in BEGINNINGS.items():
        nexts = []
        for event, happen in EVENTS.items():
            driver = begin()
            assert presence_of(driver) is state
            happen(driver)
            after = presence_of(driver)
            # A longer wait tells no more than the shorter one that did the same.
            if after is not state and not (event == "a day passes" and state in detector.WATCHED):
                nexts.append(f"{event}: **{after.value}**")
        rows.append(f"| **{state.value}** | {meanings()[state.name]} | {'; '.join(nexts)} |\n")
    return HEAD + "".join(rows)


def test_the_table_of_states_is_what_the_machine_does():
    """Each state and each event: what DESIGN.md says is what happens."""
    assert list(BEGINNINGS) == list(Presence)
    text = DESIGN.read_text()
    before, found, after = text.partition(HEAD)
    assert found
    rows, _, rest = after.partition("\n\n")
    if os.environ.get("SWARM_REWRITE") == "1":
        DESIGN.write_text(before + table() + "\n" + rest)
        return
    assert table() == HEAD + rows + "\n"
