"""Follows the commands in a page of the documentation, and compares what they print.

Commands stand in blocks of the language `console`, after `$ ` for the reader's machine or `HOST# `
for a host of the lab. What the reader does not type, such as a failure, stands in a comment. Each
line that is shown below a command has to be part of its output; `…` stands for anything. A
backslash at the end of a line continues the command. One that shows `access denied` has to fail.
"""

import os
import re
import shlex
import subprocess
import time
from typing import NamedTuple

from cli.commands.setup.lab import OUTSIDE
from lab.host import path_inside
from lab.lab import Lab
from tests.support.packages import ROOT

WITHIN_SECONDS = 120
_PARTS = re.compile(r"^```console\n(.*?)^```|^<!-- (.*?) -->", re.MULTILINE | re.DOTALL)
_PROMPT = re.compile(r"^(?:\$|(\w+)#) ", re.MULTILINE)
# A person repeats these until the cluster has settled. All others have one attempt.
_LOOKS = re.compile(
    r"curl|swarm (doctor|info|exec|trace|\w+ (ls|logs|ps|runs|explain|services|deployments))"
)
# These exit with 2 when they have something to report.
_FINDINGS = re.compile(r"swarm (doctor$|stack deploy --dry-run)")


class Step(NamedTuple):
    """A command, the host that it is typed on, and the lines that the page shows for it."""

    host: str | None
    command: str
    shown: list[str]


def steps_of(page):
    """Yield the commands of a page in `docs`."""
    for block, comment in _PARTS.findall((ROOT / "docs" / page).read_text()):
        before, *pairs = _PROMPT.split(block or comment)
        assert not before, f"{page}: this has no prompt: {before}"
        for host, text in zip(pairs[::2], pairs[1::2], strict=True):
            has_document = re.search(r"<<'?END", text)
            command, *shown = [text] if has_document else text.replace("\\\n", "").splitlines()
            yield Step(host, command, shown)


def is_shown(line, output):
    """Tell whether a line of a page is in an output, whatever the widths of its columns."""
    pattern = ".*".join(re.escape(" ".join(part.split())) for part in line.split("…"))
    return any(re.search(pattern, " ".join(found.split())) for found in output.splitlines())


def shell_in(directory):
    """Return a `run` for `follow` that works in a directory of this machine."""

    def run(line):
        return subprocess.run(
            ["sh", "-c", line],
            cwd=directory,
            env={
                **os.environ,
                "PATH": path_inside(),
                "SHELL": "/bin/sh",
                "no_proxy": "*",
                "DOCKER_CONFIG": f"{directory}/.docker",
            },
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )

    return run


def wrap_in_lab_exec(host, command):
    """Return the line by which a reader runs a command on a host."""
    return f"swarm lab exec {host} -- sh -c {shlex.quote(command)}"


def wrap_in_nsenter(lab, directory, name, command):
    """Return the line that `swarm lab exec` would run, which saves the start of that program."""
    if name == OUTSIDE:
        return wrap_in_lab_exec(name, command)
    host = Lab(lab).running(name)
    docker_host = f"DOCKER_HOST={host.environment['DOCKER_HOST']}"
    return shlex.join(host.enter(["env", docker_host, "sh", "-c", command], f"--wdns={directory}"))


def follow(steps, run, lab="lab", wrap=wrap_in_lab_exec):
    """Carry out steps in a lab of this name.

    `run` takes a line for the shell of the reader's machine, runs it without input and always in
    the same directory, and returns a `CompletedProcess` with text. `wrap` makes such a line of a
    host's command.
    """
    for host, command, shown in steps:
        line = wrap(host, command) if host else command
        line = re.sub(r"^swarm lab \w+", rf"\g<0> --name {lab}", line)
        print(time.strftime("%X"), line)
        deadline = time.monotonic() + (WITHIN_SECONDS if _LOOKS.match(command) else 0)
        is_denied = any("access denied" in text for text in shown) and "|| true" not in command
        codes = {1} if is_denied else {0, 2} if _FINDINGS.match(command) else {0}
        while True:
            done = run(line)
            output = done.stderr if is_denied else done.stdout
            if done.returncode in codes and all(is_shown(text, output) for text in shown):
                break
            assert time.monotonic() < deadline, f"{command}\n{done.stdout}{done.stderr}"
            time.sleep(0.5)
