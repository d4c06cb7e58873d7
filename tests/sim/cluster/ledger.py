"""What the user may expect after some commands, from their words and exit codes alone.

Each fact has the values that it may have. A command that succeeds leaves one. One that fails may
have been carried out all the same, and adds its own.
"""

from collections import defaultdict
from itertools import pairwise

ABSENT = "absent"
_NODE_VERBS = {
    "promote": ("role", "manager"),
    "demote": ("role", "worker"),
    "drain": ("availability", "drain"),
}
_FIELDS = ("image", "replicas")


class Ledger:
    """The facts are keyed by the name of a service or node, and a field."""

    def __init__(self):
        self._possible = defaultdict(lambda: {ABSENT})
        self._past = defaultdict(lambda: {ABSENT})
        self._rolling_back = set()

    def assume(self, facts):
        """Begin with these facts."""
        for key, value in facts.items():
            self._possible[key], self._past[key] = {value}, {value, ABSENT}

    def forget(self, name):
        """Expect anything of a node that may have joined again."""
        self._possible[name, "role"] = {"worker", "manager"}
        self._possible[name, "availability"] |= {"active"}

    def record(self, words, file, *, has_succeeded):
        """Take a command, and the compose file that it has read."""
        for key, values in self._list_changes(words, file).items():
            self._past[key] |= values
            self._possible[key] = values if has_succeeded else values | self._possible[key]

    def compare(self, facts):
        """Describe the facts that no order of the commands explains."""
        for key in sorted({*facts, *self._possible}):
            possible, value = self._possible[key], facts.get(key, ABSENT)
            if key[0] in self._rolling_back and possible != {ABSENT}:
                possible = possible | self._past[key] - {ABSENT}
            if value not in possible:
                yield f"a command has not had its effect: {key} is {value}, not {sorted(possible)}"

    def _list_changes(self, words, file):
        words = [part for w in words for part in (w.split("=", 1) if w[:2] == "--" else [w])]
        flags = {flag[2:]: value for flag, value in pairwise(words)}
        name = flags.get("name", words[-1])
        changes = {}
        match words[:2]:
            case ["service", "create"]:
                if "update-failure-action" in flags:
                    self._rolling_back.add(name)
                values = words[-1], flags.get("replicas", "global" if "global" in words else "1")
                changes = {(name, f): {v} for f, v in zip(_FIELDS, values, strict=True)}
            case ["service" | "node", "update"]:
                fields = flags.keys() & {*_FIELDS, "role", "availability"}
                changes = {(name, field): {flags[field]} for field in fields}
            case ["node", "promote" | "demote" | "drain" as verb]:
                field, value = _NODE_VERBS[verb]
                changes = {(name, field): {value}}
            case ["service", "scale"]:
                counts = (word.split("=") for word in words if "=" in word)
                changes = {(service, "replicas"): {count} for service, count in counts}
            case ["service", "rm"]:
                changes = {(service, f): {ABSENT} for service in words[2:] for f in _FIELDS}
            case ["service", "rollback"]:
                changes = {(name, field): self._past[name, field] - {ABSENT} for field in _FIELDS}
            case ["stack", verb]:
                changes = self._list_stack_changes(verb, name, file)
        return changes

    def _list_stack_changes(self, verb, name, file):
        keys = [key for key in self._past if key[0].startswith(f"{name}_")]
        if verb == "rollback":
            return {key: set(self._past[key]) for key in keys}
        if verb not in {"deploy", "rm"}:
            return {}
        changes = {key: {ABSENT} for key in keys}
        for service, spec in file.get("services", {}).items():
            replicas = spec.get("deploy", {}).get("replicas", 1)
            if "volumes" not in spec:
                self._rolling_back.add(f"{name}_{service}")
            changes[f"{name}_{service}", "image"] = {spec["image"]}
            changes[f"{name}_{service}", "replicas"] = {str(replicas)}
        return changes
