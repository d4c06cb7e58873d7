"""Reads `script.txt`, and finds the commands and routes that it neither times nor leaves out."""

import fnmatch
import re
from pathlib import Path
from typing import NamedTuple

from cli.main import TABLES
from engine.server.app import ROUTES

METHODS = ("GET", "POST")


class Step(NamedTuple):
    """A line of a section; the top of `script.txt` explains them."""

    section: str
    line: str

    @property
    def text(self):
        return self.line.partition("  # ")[0]

    @property
    def is_request(self):
        return self.line.startswith(METHODS)

    @property
    def is_timed(self):
        return self.is_request or self.line.startswith(("swarm ", "sleep "))

    def find_note(self, name):
        """Return the value of a note such as `exit 1`, or ""."""
        found = re.search(rf"  # (?:.*, )?{name} ([^,]+)", self.line)
        return found[1] if found else ""


class Script(NamedTuple):
    """The steps, and the reasons for what is left out, by patterns of commands and routes."""

    steps: list[Step]
    reasons: dict[str, str]


def read_script():
    script, section = Script([], {}), ""
    for line in Path(__file__).with_name("script.txt").read_text().splitlines():
        if line.startswith("["):
            section = line.strip("[]")
        elif line.startswith("skip "):
            patterns, reason = line.removeprefix("skip ").split(": ", 1)
            script.reasons.update(dict.fromkeys(patterns.split(", "), reason))
        elif line and not line.startswith("#"):
            script.steps.append(Step(section, line))
    return script


def list_subjects():
    """Return all commands, each under its first name, and all routes that read."""
    commands = {}
    for group, entries in TABLES.items():
        for name, entry in entries.items():
            if entry.module and not entry.hidden:
                words = name if group == "swarm" else f"{group} {name}"
                commands.setdefault((entry.module, entry.name), words)
    return [*commands.values(), *(f"GET {route.path}" for route in ROUTES if route.method == "GET")]


def find_subject(step):
    """Return the command or the route that a step times, or ""."""
    first, *words = step.text.split()
    if step.is_request:
        path = words[0].partition("?")[0]
        routes = [route.path for route in ROUTES if route.method == first]
        # A route with fewer parameters is more specific.
        for route in sorted(routes, key=lambda route: (route.count("{"), -len(route))):
            if re.fullmatch(re.sub(r"\{[^}]*\}", "[^/]+", route), path):
                return f"{first} {route}"
    elif first == "swarm":
        words, group = words[2:] if words[0] in {"-H", "-c"} else words, "swarm"
        for count, word in enumerate(words, 1):
            if (entry := TABLES[group][word]).module:
                return " ".join(words[:count])
            group = entry.name
    return ""


def find_gaps(script):
    """Name each subject without a row or a reason, and each needless reason."""
    untimed = set(list_subjects()) - set(map(find_subject, script.steps))
    gaps, explained = [], set()
    for pattern in script.reasons:
        if not (found := fnmatch.filter(untimed, pattern)):
            gaps.append(f"nothing is left out as {pattern}")
        explained.update(found)
    return gaps + [f"{name} has no row and no reason" for name in sorted(untimed - explained)]
