"""Reads a story that a person has written, and rejects lines that would test nothing."""

import json
import re
import shlex

from .faults import FAULTS, OF_ALL_HOSTS
from .feature import NAMES

_NUMBER = r"\d+(\.\d+)?(e-\d+)?"


def _list_forms(managers, workers, *features):
    host = f"n[1-{int(managers) + int(workers)}]"
    counts = {
        "cut": "{2}",
        "isolate": "+",
    } | dict.fromkeys(OF_ALL_HOSTS, "{0}")
    moment = rf"(after {_NUMBER}|at start|at stop|at exit)"
    yield from ("recover", "lose answers")
    for kind in FAULTS:
        yield rf"{moment} {kind}( {host}| leader){counts.get(kind, '')} for {_NUMBER}"
    yield rf"at write [1-9]\d* ({'|'.join(FAULTS.keys() - {'cut', *OF_ALL_HOSTS})}) for {_NUMBER}"
    yield from (f"wait {_NUMBER}", rf"{host}\$ (?!.* -c .*<<<).+", *(f"{f} .+" for f in features))


def _explain_mismatch(words):
    if words[0] in NAMES:
        return "the line `cluster` lacks this feature, or the feature's line lacks its words"
    if words[0].endswith("$"):
        return "the cluster has no such host, or the command is missing or has both -c and <<<"
    if words[0] not in {"after", "at"}:
        return "README.md has no line of this form"
    if FAULTS.keys().isdisjoint(words):
        return f"the fault is none of {', '.join(sorted(FAULTS))}"
    return "the fault's moment, hosts or seconds are wrong"


def read_story(path):
    """Return the seed and the lines of a file, or exit with its first mistake."""
    try:
        data = path.read_bytes()
    except OSError as error:
        raise SystemExit(f"{path}: {error.strerror}") from None
    stripped = (
        " ".join(line.split())
        for line in data.decode(json.detect_encoding(data), "replace").split("\n")
    )
    lines = [line for line in stripped if line and not line.startswith("#")]
    if not re.fullmatch(
        rf"seed \d+,cluster [1-5] [0-4]( ({'|'.join(NAMES)}))*", ",".join(lines[:2])
    ):
        raise SystemExit(
            f"{path}: begin with `seed N` and `cluster MANAGERS WORKERS`, "
            f"followed by any of: {' '.join(NAMES)}"
        )
    forms = list(_list_forms(*lines[1].split()[1:]))
    for line in lines[2:]:
        if not any(re.fullmatch(form, line) for form in forms):
            raise SystemExit(f"{path}: {_explain_mismatch(line.split())}: {line}")
        command, _, file = line.partition(" <<< ")
        try:
            shlex.split(command.partition("$ ")[2])
            json.loads(file or "{}")
        except ValueError as error:
            raise SystemExit(f"{path}: {error}: {line}") from None
    return int(lines[0].split()[1]), lines[1:]
