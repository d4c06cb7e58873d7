"""`swarm top` against a real node: by textual's pilot, and on a real terminal."""

from __future__ import annotations

import asyncio
import json
import signal
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest
from textual.pilot import Pilot
from textual.widgets import Log, Static

from cli.top.feed import QuietConsole
from cli.top.screen import HistoryPanel, Table, TopScreen
from lab.host import Host
from tests.integration.cli.conftest import Client
from tests.integration.cli.terminals import Terminal

SECONDS_MAX = 60.0


@asynccontextmanager
async def opened(client: Client) -> AsyncIterator[tuple[TopScreen, Pilot[None]]]:
    """Open the screen for the node of the tests."""
    host = client.environment["SWARM_HOST"]
    app = TopScreen(QuietConsole(host).again, ["swarm"])
    async with app.run_test(size=(160, 40)) as pilot:
        yield app, pilot


async def until(app: TopScreen, holds: Callable[[], bool]) -> None:
    """Wait until something holds on the screen."""
    try:
        async with asyncio.timeout(SECONDS_MAX):
            while not holds():  # noqa: ASYNC110 -- it is looked at as a person would
                await asyncio.sleep(0.05)
    except TimeoutError:
        tables = {name: texts(app, name) for name in ("services", "nodes", "tasks")}
        pytest.fail(f"it never did: {status(app)}, {tables}, {log_of(app)}")


def texts(app: TopScreen, name: str) -> list[list[str]]:
    """Return the cells of a table."""
    table = app.screen_stack[0].query_one(f"#{name}", Table)
    return [[str(cell) for cell in table.get_row_at(row)] for row in range(table.row_count)]


def status(app: TopScreen) -> str:
    """Return the first line."""
    return str(app.screen_stack[0].query_one("#status", Static).content)


def log_of(app: TopScreen) -> str:
    """Return the log that is shown."""
    return "\n".join(app.screen_stack[0].query_one("#logs", Log).lines)


@pytest.mark.capability("swarm top")
async def test_services_are_watched_and_changed(swarm: Client, service: Callable[..., str]) -> None:
    """One screen shows a service and its log, scales it and brings its former version back."""
    text = r"\033]0;evil\007 [red]red[/]"
    service("shop", command=("sh", "-c", f"printf '{text}\\n'; exec sleep 1000"))
    async with opened(swarm) as (app, pilot):
        await until(app, lambda: [row[:2] for row in texts(app, "services")] == [["shop", "1/1"]])
        await until(app, lambda: [row[0] for row in texts(app, "tasks")] == ["shop.1"])
        await pilot.press("l")
        await until(app, lambda: r"shop.1 | \x1b]0;evil\x07 [red]red[/]" in log_of(app))
        await pilot.press("s", "2", "enter")
        await until(app, lambda: [row[1] for row in texts(app, "services")] == ["2/2"])
        await until(app, lambda: [row[0] for row in texts(app, "tasks")] == ["shop.1", "shop.2"])
        await asyncio.to_thread(swarm.ok, "service", "update", "-d", "--env-add", "NEW=1", "shop")
        await pilot.press("r", *"yes", "enter")
        spec = ("service", "inspect", "--format", "{{json .Spec}}", "shop")
        await until(app, lambda: "NEW=1" not in swarm.ok(*spec))
        await pilot.press("slash", *"nothing", "enter")
        await until(app, lambda: texts(app, "services") == [])
    # What was under way when the user left finds no tables any more.
    assert not app.screen_stack
    app.on_data_table_row_highlighted()
    app._show()


async def test_charts_follow_the_selection(swarm: Client, service: Callable[..., str]) -> None:
    """A service has its deployment marked, a node also has its disk, and `h` goes further back."""
    service("shop", command=("sleep", "1000"))
    async with opened(swarm) as (app, pilot):
        panel = app.query_one(HistoryPanel)
        await until(app, lambda: "deployed shop" in str(panel.content))
        assert (panel.border_title, "Disk" in str(panel.content)) == ("shop, last 1h", False)
        await pilot.press("h", "h")
        await until(app, lambda: (panel.charts.history or {}).get("StepSeconds") == 600)
        assert panel.border_title == "shop, last 24h"
        app.query_one("#nodes").focus()
        await until(app, lambda: "Disk" in str(panel.content))
        await until(app, lambda: all(cell.endswith("%") for cell in texts(app, "nodes")[0][-3:]))


async def test_mistakes_are_told(swarm: Client, service: Callable[..., str]) -> None:
    """A refused change is a message on the screen, and changes nothing."""
    service("shop", "--mode", "global", command=("sleep", "1000"))
    async with opened(swarm) as (app, pilot):
        await until(app, lambda: bool(texts(app, "services")))
        await pilot.press("s", "x", "enter")
        await until(app, lambda: any("invalid" in one.message for one in app._notifications))
        await pilot.press("s", "3", "enter")
        await until(app, lambda: any("replicated" in one.message for one in app._notifications))


async def test_a_manager_is_lost_and_comes_back(
    swarm: Client, node: Host, service: Callable[..., str]
) -> None:
    """The screen keeps what it has, says that it is old, and goes on by itself."""
    service("shop", command=("sleep", "1000"))
    async with opened(swarm) as (app, _pilot):
        await until(app, lambda: bool(texts(app, "services")))
        await asyncio.to_thread(node.kill_daemon)
        await until(app, lambda: "NO RESPONSE" in status(app))
        assert texts(app, "services")
        await asyncio.to_thread(node.start_daemon)
        await until(app, lambda: "1 of 1 nodes ready" in status(app))
        await asyncio.to_thread(service, "later", "-d", command=("sleep", "1000"))
        await until(app, lambda: [row[0] for row in texts(app, "services")] == ["later", "shop"])


def test_a_shell_has_the_terminal(swarm: Client, service: Callable[..., str]) -> None:
    """`e` leads into the task, and its end back to the screen."""
    service("shop", command=("sleep", "1000"))
    environment = swarm.environment | {"TERM": "xterm"}
    terminal = Terminal([sys.executable, "-m", "cli.start", "top"], environment)
    try:
        terminal.read_until("shop.1")
        terminal.type("e")
        terminal.read_until("# ")
        terminal.type("hostname; echo $((6*7))in; exit\r")
        name = json.loads(swarm.ok("service", "ps", "--format", "json", "shop"))["Name"]
        assert name == "shop.1"
        terminal.read_until("42in")
        terminal.read_until("shop.1")
        terminal.type("q")
    finally:
        terminal.close()


def test_a_daemon_that_hangs_holds_nobody(swarm: Client, node: Host) -> None:
    """The screen says that there is no answer, and can be left."""
    terminal = Terminal(
        [sys.executable, "-m", "cli.start", "top"], swarm.environment | {"TERM": "xterm"}
    )
    daemon = node.daemon
    assert daemon is not None
    try:
        terminal.read_until("nodes ready")
        daemon.kill(signal.SIGSTOP)
        terminal.read_until("NO RESPONSE")
        terminal.type("q")
        assert terminal.exit_code() == 0
    finally:
        daemon.kill(signal.SIGCONT)
        terminal.close()
