"""How a command line finds its command or its help."""

import subprocess
import sys

import pytest

from cli import main


@pytest.mark.parametrize(
    ("line", "usage"),
    [
        ("", "swarm COMMAND"),
        ("-H unix:///none", "swarm COMMAND"),
        ("help help", "swarm COMMAND"),
        ("node", "swarm node COMMAND"),
        ("template -h", "swarm template COMMAND"),
        ("help image retention", "swarm image retention COMMAND"),
        ("--help node ls", "swarm node ls [OPTIONS]"),
        ("node -h ls", "swarm node ls [OPTIONS]"),
        ("node -- ls --help", "swarm node ls [OPTIONS]"),
    ],
)
def test_help(line, usage, capsys):
    """It needs no daemon."""
    assert main.run(line.split()) == 0
    assert capsys.readouterr().out.splitlines()[0] == f"Usage:  {usage}"


@pytest.mark.parametrize(
    ("line", "code", "message"),
    [
        ("node lss", 1, "unknown command: swarm node lss; did you mean ls?"),
        ("node --quiet ls", 125, "unknown flag: --quiet"),
        ("-H", 125, "flag needs an argument"),
        ("-f a.yaml up", 125, "-f comes after the command"),
        ("-H ssh:// node ls", 1, "invalid SSH address"),
    ],
)
def test_wrong_command_line(line, code, message, capsys):
    """The codes are those of Docker's client."""
    assert main.run(line.split()) == code
    assert message in capsys.readouterr().err


def test_closed_streams_cause_no_traceback():
    """Their output is lost."""
    script = '"$0" -m cli.start --help <&- >&-'
    done = subprocess.run(["sh", "-c", script, sys.executable], capture_output=True, check=False)
    assert (done.returncode, done.stderr) == (0, b"")
