"""Writes a configuration file of `swarmd` with every option, its default and its help. Pure."""

from __future__ import annotations

import argparse
import json
import textwrap

from node.settings.dockerdkeys import key_of
from node.settings.options import CHECK, INSTALL_UNITS, PREPARE_DOWNGRADE, PRINT_CONFIG, SHUTDOWN

_WIDTH = 98
_HEAD = """\
# Configuration of the Swarm daemon. Every option is listed with its default, commented out.
# Command-line options take precedence over this file. Validate changes with `swarmd --check`,
# then restart the daemon; containers keep running.
"""
_NOT_IN_FILES = {
    "--help",
    "--config-file",
    CHECK,
    PRINT_CONFIG,
    INSTALL_UNITS,
    SHUTDOWN,
    PREPARE_DOWNGRADE,
}
# Defaults that follow from other options, or that a file writes otherwise than the command line.
_USUAL = {
    "cgroup-parent": '"/swarm"',
    "host": '["unix:///run/swarm/docker.sock"]',
    "icc": "true",
    "instance": '""',
    "log-opt": "{}",
    "default-ulimit": "{}",
}


def default_text(parser: argparse.ArgumentParser) -> str:
    """Write the file, in TOML."""
    every = parser._actions  # noqa: SLF001 -- argparse has no other list of its options
    actions = [action for action in every if action.option_strings[-1] not in _NOT_IN_FILES]
    # A table ends the plain keys: those after it would belong to it.
    actions.sort(key=lambda action: _value(action) == "{}")
    return "\n".join([_HEAD, *(_described(parser, action) for action in actions)])


def _described(parser: argparse.ArgumentParser, action: argparse.Action) -> str:
    text = (action.help or "") % {"default": action.default, "prog": parser.prog}
    lines = textwrap.wrap(text.replace("; may be repeated", ""), _WIDTH)
    return "".join(
        f"# {line}\n" for line in [*lines, f"{key_of(_name(action))} = {_value(action)}"]
    )


def _name(action: argparse.Action) -> str:
    return action.option_strings[-1].removeprefix("--")


def _value(action: argparse.Action) -> str:
    return _USUAL.get(_name(action)) or json.dumps(action.default, default=str)
