"""`swarm stack deploy --watch`: deploys again whenever a file that the stack is made of changes.

Files are polled, which works on every system and file system. Each is noted as it was read, so
an edit during a deployment causes the next.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from cli.commands.stacks.finding import working_directory
from cli.commands.stacks.inputs import Inputs, WatchedInputs
from cli.commands.stacks.outcome import Outcome
from cli.program import Console
from proto.errors import SwarmError

POLL_SECONDS = 0.1
# Editors and `git checkout` write in several steps.
SETTLE_SECONDS = 0.03
SETTLE_ROUNDS_MAX = 50
# A large context is polled less often, so that watching takes at most a fifth of a CPU.
_PAUSE_PER_SCAN = 4


def watch(console: Console, deploy: Callable[[Inputs], Outcome]) -> None:
    """Deploy after each change until the user interrupts; an error only ends its own round.

    Args:
        console: where the user is.
        deploy: deploys once, notes what it reads, and returns the deployment's outcome.
    """
    directory = working_directory()
    try:
        while True:
            inputs = WatchedInputs(directory)
            outcome = None
            try:
                outcome = deploy(inputs)
            except SwarmError as error:
                console.warn(error.message)
            console.line("Watching for changes. Press Ctrl-C to stop.")
            console.flush()
            _await_change(console, inputs, outcome)
    except KeyboardInterrupt:
        console.line("Stopped watching. The stack keeps running.")


def _await_change(console: Console, inputs: WatchedInputs, outcome: Outcome | None) -> None:
    """Return after the next change, and meanwhile report how the deployment has ended."""
    while True:
        started = console.monotonic
        if path := inputs.changed_path():
            console.line(f"Changed: {path}")
            break
        pause = max(POLL_SECONDS, _PAUSE_PER_SCAN * (console.monotonic - started))
        try:
            if outcome is not None and (ending := outcome.poll()) is not None:
                outcome = None
                if ending.error:
                    console.warn("\n".join([ending.error, *ending.aftermath]))
                else:
                    console.line("All services are running.")
                console.flush()
        except SwarmError as error:
            outcome = None
            console.warn(error.message)
        time.sleep(pause)
    for _ in range(SETTLE_ROUNDS_MAX):
        time.sleep(SETTLE_SECONDS)
        if not inputs.changed_path():
            break
