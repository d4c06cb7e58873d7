"""The terminal interface of `swarm top`, made with textual.

All that is shown comes from somebody else, so it passes `printable` and is never read as markup.
Requests run in threads, each kind on a connection of its own, and one after the other.
"""

from __future__ import annotations

import asyncio
import contextlib
import subprocess
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, ClassVar, override

from rich.text import Text
from textual import events, work
from textual.app import App, ComposeResult
from textual.binding import Binding, BindingType
from textual.containers import Horizontal, Vertical
from textual.screen import ModalScreen
from textual.widgets import DataTable, Footer, Input, Label, Log, Static

from cli.commands.services.service import return_to_previous, scale_one
from cli.connection.transport import filters
from cli.output.colours import colour_of
from cli.output.jsonstream import MessageReader
from cli.top.board import IDLE_SHARE, Board, Rows, Selection
from cli.top.feed import LINES_MAX, QuietConsole, TaskLine, ask, open_log, read_log
from cli.top.history import (
    HISTORY_PERIOD_SECONDS,
    SETTLE_SECONDS,
    SPANS,
    STATS_PERIOD_SECONDS,
    Charts,
    ask_charts,
    ask_stats,
)
from proto.errors import SwarmError
from proto.text import printable

LOG_PERIOD_SECONDS = 0.2
RETRY_SECONDS = 1.0
SILENCE_SECONDS_MAX = 5.0
THREADS_MAX = 16


class Table(DataTable[Text]):
    """A table whose rows are replaced as a whole, and whose cursor stays on its object."""

    def __init__(self, identifier: str, headers: Sequence[str]) -> None:
        """Make an empty table."""
        super().__init__(id=identifier, cursor_type="row", zebra_stripes=True)
        self._headers = headers
        self._shown: Rows = []

    @override
    def on_mount(self) -> None:
        """Make the columns, which a table cannot have before it is on the screen."""
        self.add_columns(*self._headers)

    @property
    def chosen(self) -> str:
        """The ID of the object under the cursor; "" in an empty table."""
        return self._shown[self.cursor_row][0] if 0 <= self.cursor_row < len(self._shown) else ""

    @property
    def on_screen(self) -> list[str]:
        """The IDs of the rows that fit on the screen."""
        first = int(self.scroll_offset.y)
        return [key for key, _ in self._shown[first : first + self.size.height]]

    def show(self, rows: Rows) -> None:
        """Show these rows, and touch only what has changed."""
        if rows == self._shown:
            return
        chosen = self.chosen
        keys = [key for key, _ in rows]
        if keys == [key for key, _ in self._shown]:
            columns = list(self.columns)
            for (key, cells), (_, former) in zip(rows, self._shown, strict=True):
                for column, cell, before in zip(columns, cells, former, strict=True):
                    if cell != before:
                        value = Text(cell.text, style=colour_of(*cell))
                        self.update_cell(key, column, value, update_width=True)
            self._shown = rows
            return
        self.clear()
        self._shown = rows
        for key, cells in rows:
            self.add_row(*(Text(cell.text, style=colour_of(*cell)) for cell in cells), key=key)
        if chosen in keys:
            self.move_cursor(row=keys.index(chosen))


class HistoryPanel(Static):
    """The charts of the selected service or node, as wide as the panel is."""

    charts = Charts()

    def show(self, charts: Charts) -> None:
        """Show other charts."""
        self.charts = charts
        self.update(Text(charts.draw(self.size.width)))

    def on_resize(self) -> None:
        """Draw the charts for the new width."""
        self.show(self.charts)


class Question(ModalScreen[str | None]):
    """Asks the user for one line of text; the answer is None if there is none."""

    BINDINGS: ClassVar[list[BindingType]] = [Binding("escape", "dismiss(None)", "Cancel")]

    def __init__(self, text: str, value: str = "") -> None:
        """Ask `text`, and propose `value`."""
        super().__init__()
        self._text = text
        self._value = value

    @override
    def compose(self) -> ComposeResult:
        with Vertical():
            yield Label(printable(self._text), markup=False)
            yield Input(self._value)

    def on_input_submitted(self, event: Input.Submitted) -> None:
        """Give the answer to whoever asked."""
        _ = self.dismiss(event.value)  # Whoever asked waits for it, and not this method.


class TopScreen(App[None]):
    """Shows services, nodes, tasks, their history and logs, and changes services."""

    TITLE: str | None = "swarm top"
    ENABLE_COMMAND_PALETTE = False
    CSS = """
    #status { height: 1; background: $primary-darken-2; }
    #left, #right { width: 1fr; }
    #services { height: 2fr; } #nodes { height: 1fr; } #routes { height: 1fr; display: none; }
    #tasks { height: 1fr; } #logs { height: 1fr; border-top: solid $primary; }
    #history { height: 11; max-height: 50%; border-top: solid $primary; text-wrap: nowrap; }
    DataTable:focus { background-tint: $foreground 8%; }
    Question { align: center middle; }
    Question Vertical { width: 60; height: auto; border: round $primary; padding: 0 1; }
    """
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("slash", "find", "Find"),
        Binding("s", "scale", "Scale"),
        Binding("r", "roll_back", "Roll back"),
        Binding("l", "logs", "Logs"),
        Binding("h", "span", "History"),
        Binding("e", "execute", "Shell"),
        Binding("q", "quit", "Quit"),
    ]

    def __init__(self, connect: Callable[[], QuietConsole], program: Sequence[str]) -> None:
        """Make the interface.

        Args:
            connect: gives a connection of its own with the daemon.
            program: the command line that starts `swarm` for the same daemon.
        """
        super().__init__()
        self._connect = connect
        self._clock = connect()
        self._program = program
        self._board = Board()
        self._kind = "service"
        self._part = ""
        self._problem = ""
        self._asked_at: float | None = None
        self._wake = asyncio.Event()
        # Unlike asyncio's own threads these do not keep the program from ending when the daemon
        # does not answer.
        self._threads = ThreadPoolExecutor(THREADS_MAX, "top")
        self._lines: deque[TaskLine] = deque(maxlen=LINES_MAX)
        self._followed = Selection()
        self._span = next(iter(SPANS))
        self._are_charts_outdated = asyncio.Event()

    @override
    def compose(self) -> ComposeResult:
        yield Static(id="status", markup=False)
        with Horizontal():
            with Vertical(id="left"):
                yield Table("services", ("SERVICE", "REPLICAS", "IMAGE", "PORTS"))
                yield Table("routes", ("ROUTE", "SERVICE", "REQ/S", "ERRORS", "LATENCY"))
                yield Table(
                    "nodes", ("NODE", "STATUS", "AVAILABILITY", "MANAGER", "CPU", "MEM", "DISK")
                )
            with Vertical(id="right"):
                yield Table("tasks", ("TASK", "NODE", "STATE", "ERROR"))
                yield HistoryPanel(id="history", markup=False)
                yield Log(id="logs", max_lines=LINES_MAX)
        yield Footer()

    def on_mount(self) -> None:
        """Begin to ask and to listen."""
        self._table("services").focus()
        self._ask()
        self._listen()
        self._ask_stats()
        self._ask_charts()
        self.set_interval(LOG_PERIOD_SECONDS, self._write_log)
        self.set_interval(RETRY_SECONDS, self._write_status)

    async def _in_thread[Result](
        self, act: Callable[..., Result], *arguments: Any, **named: Any
    ) -> Result:
        """Run a function that blocks."""
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._threads, partial(act, *arguments, **named))

    @property
    def _is_ending(self) -> bool:
        """Whether the tables are being removed; messages and timers can still come then."""
        return not self.is_running or not self.screen_stack

    def _table(self, name: str) -> Table:
        return self.screen_stack[0].query_one(f"#{name}", Table)

    # --- what comes from the daemon ---

    @work
    async def _ask(self) -> None:
        """Ask for what is due, and show the answers, until the program ends."""
        clock, board = self._clock, self._board
        while True:
            questions, self._asked_at = board.questions(), clock.monotonic
            try:
                answers = await self._in_thread(ask, self._connect(), questions, board.routed())
            except SwarmError as error:
                self._problem = error.message
                board.fail(clock.monotonic)
            else:
                self._problem = ""
                board.answer(questions, answers, clock.monotonic)
            self._asked_at = None
            self._show()
            self._wake.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(max(0.0, board.due - clock.monotonic)):
                    await self._wake.wait()

    @work
    async def _ask_stats(self) -> None:
        """Ask what the nodes use. One that hangs delays this, but not the tables."""
        while True:
            begin = self._clock.monotonic
            self._board.note_stats(await self._in_thread(ask_stats, self._connect()))
            if not self._is_ending:
                self._table("nodes").show(self._board.node_table())
            seconds = self._clock.monotonic - begin
            await asyncio.sleep(max(STATS_PERIOD_SECONDS, IDLE_SHARE * seconds))

    @work
    async def _ask_charts(self) -> None:
        """Ask for the history of what is selected, with one request at a time."""
        outdated = self._are_charts_outdated
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(HISTORY_PERIOD_SECONDS):
                    await outdated.wait()
            outdated.clear()
            await asyncio.sleep(SETTLE_SECONDS)
            selection = self._board.selection
            if selection.id and not outdated.is_set():
                name = self._board.name_of(selection)
                console = self._connect()
                charts = await self._in_thread(ask_charts, console, selection, name, self._span)
                if not outdated.is_set():
                    self._show_charts(charts)

    def _show_charts(self, charts: Charts) -> None:
        if self._is_ending:
            return
        panel = self.screen_stack[0].query_one(HistoryPanel)
        name = self._board.name_of(self._board.selection)
        panel.border_title = Text(printable(name and f"{name}, last {self._span}"))
        panel.show(charts)

    def _renew_charts(self) -> None:
        self._show_charts(Charts())
        self._are_charts_outdated.set()

    @work
    async def _listen(self) -> None:
        """Follow the events; whenever that begins anew, everything is asked for again."""
        console = self._connect()
        wanted = {"filters": filters({"type": ["service", "node"]})}
        while True:
            # The board asks too, and tells the user if there is no answer.
            with contextlib.suppress(SwarmError):
                stream = await self._in_thread(console.engine.follow, "/events", wanted)
                reader = MessageReader()
                self._board.restart(self._clock.monotonic)
                self._wake.set()
                try:
                    while data := await self._in_thread(stream.read):
                        for event in reader.feed(data):
                            self._board.hear(event)
                finally:
                    stream.cut()
                    stream.close()
            await asyncio.sleep(RETRY_SECONDS)

    def _show(self) -> None:
        if self._is_ending:
            return
        self._table("services").show(self._board.service_table(self._part))
        routes = self._board.route_table()
        self._table("routes").show(routes)
        self._table("routes").display = bool(routes)
        self._table("nodes").show(self._board.node_table())
        self._table("tasks").show(self._board.task_table(self._clock.now))
        self._write_status()
        self._look()

    def _write_status(self) -> None:
        """Say how the cluster is, or why nobody knows."""
        if self._is_ending:
            return
        since = self._clock.monotonic - (self._asked_at or self._clock.monotonic)
        problem = f"NO RESPONSE, retrying: {self._problem}" if self._problem else ""
        if since > SILENCE_SECONDS_MAX:
            problem = f"NO RESPONSE for {since:.0f} s"
        problem = problem or self._board.warning
        text = self._board.summary() + (f" | filter: {self._part}" if self._part else "")
        status = self.screen_stack[0].query_one("#status", Static)
        status.update(Text(printable(problem or text), style="bold red" if problem else "bold"))

    # --- where the user is ---

    def on_data_table_row_highlighted(self) -> None:
        """Show the tasks of the service or node under the cursor."""
        self._look()

    def on_descendant_focus(self, event: events.DescendantFocus) -> None:
        """Show the tasks of what is under the cursor of the table that the user has gone to."""
        if event.widget.id in {"services", "nodes"}:
            self._kind = event.widget.id.removesuffix("s")
            self._look()

    def _look(self) -> None:
        """Tell the board what the user sees."""
        if self._is_ending:
            return
        services, before = self._table("services"), self._board.selection
        chosen = self._table(f"{self._kind}s").chosen
        selection = Selection(self._kind, chosen) if chosen else Selection()
        self._board.look(services.on_screen, selection, self._clock.monotonic)
        if selection != before:
            self._table("tasks").show([])
            self._renew_charts()
            self._wake.set()

    def _target(self) -> Selection:
        """Return what logs and shells are for: the task under the cursor, or the service."""
        if self._kind == "node" or self._table("tasks").has_focus:
            return Selection("task", self._table("tasks").chosen)
        return Selection("service", self._table("services").chosen)

    # --- what the user does ---

    @work
    async def action_find(self) -> None:
        """Show the services whose names have a part."""
        part = await self.push_screen_wait(Question("Filter by service name:", self._part))
        if part is not None:
            self._part = part.strip()
            self._show()

    @work
    async def action_scale(self) -> None:
        """Ask for the number of replicas, and set it."""
        service = self._table("services").chosen
        name = self._board.name_of(Selection("service", service))
        count = await self.push_screen_wait(Question(f"Replicas of {name}:")) if name else None
        if count:
            await self._change(f"{name} scaled to {count}", scale_one, service, count.strip())

    @work
    async def action_roll_back(self) -> None:
        """Return the service to its previous version, if the user is sure."""
        service = self._table("services").chosen
        name = self._board.name_of(Selection("service", service))
        question = Question(f"Type yes to roll back {name} to its previous version:")
        if name and await self.push_screen_wait(question) == "yes":
            await self._change(f"{name} is rolling back", return_to_previous, service)

    async def _change(self, done: str, act: Callable[..., object], *arguments: str) -> None:
        """Change something in a thread, and say how it went."""
        console = self._connect()
        try:
            await self._in_thread(act, console, *arguments)
        except SwarmError as error:
            self.notify(printable(error.message), severity="error", markup=False)
        else:
            self.notify(printable(done), markup=False)
        finally:
            console.engine.close()

    def action_span(self) -> None:
        """Let the charts reach further back, and after the longest time begin again."""
        spans = list(SPANS)
        self._span = spans[(spans.index(self._span) + 1) % len(spans)]
        self._renew_charts()

    def action_logs(self) -> None:
        """Follow the log of the service or task; the same key ends that."""
        target = self._target()
        self._followed = Selection() if target == self._followed or not target.id else target
        self._lines.clear()
        self.screen_stack[0].query_one("#logs", Log).clear()
        self._follow(self._followed)

    @work(exclusive=True, group="logs")
    async def _follow(self, target: Selection) -> None:
        if not target.id:
            return
        console = self._connect()
        try:
            stream = await self._in_thread(open_log, console, target)
        except SwarmError as error:
            self._lines.append(TaskLine("", printable(error.message)))
            return
        lines = self._lines = deque(maxlen=LINES_MAX)
        try:
            is_raw = self._board.has_terminal(target)
            await self._in_thread(read_log, stream, lines, is_raw=is_raw)
        finally:
            stream.cut()
            stream.close()

    def _write_log(self) -> None:
        """Show the lines that have come since the last time."""
        if self._is_ending:
            return
        lines = [self._lines.popleft() for _ in range(len(self._lines))]
        if lines:
            log = self.screen_stack[0].query_one("#logs", Log)
            names = {task: self._board.task_name(task) for task in {line.task for line in lines}}
            log.write_lines(
                f"{names[line.task]} | {line.text}" if line.task else line.text for line in lines
            )

    def action_execute(self) -> None:
        """Give the terminal to a shell in the task until that ends."""
        target = self._target()
        if not target.id:
            return
        with self.suspend():
            done = subprocess.run([*self._program, "exec", target.id, "sh"], check=False)
            if done.returncode:
                input(f"The shell exited with code {done.returncode}. Press Enter. ")
        self.refresh()
