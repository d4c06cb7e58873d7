"""The command `swarm top`."""

from __future__ import annotations

import sys

from cli.errors import CommandError
from cli.parsing.flags import Flags
from cli.program import Console, Spec


def _top(console: Console, _flags: Flags, _arguments: list[str]) -> None:
    if not (sys.stdin.isatty() and console.is_terminal):
        raise CommandError(
            "swarm top requires a terminal: in scripts, use swarm service ls and swarm service ps"
        )
    try:
        import textual  # noqa: F401, PLC0415 -- an optional extra
    except ImportError:
        raise CommandError(
            "swarm top requires the textual library: install it with `pip install "
            "'swarm-orchestrator[top]'`, or `pip install textual`"
        ) from None
    from cli.top.feed import QuietConsole  # noqa: PLC0415 -- only here
    from cli.top.screen import TopScreen  # noqa: PLC0415 -- it needs textual

    # A wrong address or a missing permission is told here, and not on a screen that tries again.
    console.engine.get("/nodes")
    # The interpreter's arguments before `top` start this program again, for the same daemon.
    before_top = sys.orig_argv[1 : -1 - sys.orig_argv[::-1].index("top")]
    program = [sys.executable, *before_top]
    TopScreen(QuietConsole(console.host, console.context).again, program).run()


TOP = Spec(_top)
