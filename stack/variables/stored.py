"""The variables that a cluster keeps with a stack, as compose files see them. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any, override

from proto.deployments.generated import Recipe
from proto.deployments.gitwire import HOST_VARIABLE
from proto.deployments.stacks import Substitution, is_password_name
from stack.compose_mode import PROJECT_MOUNT
from stack.variables.interpolation import SecretVariableError, Variables
from stack.variables.secret_references import find_references

_ASSIGNMENT = re.compile(r"""\b(\w{1,255})["']?(?:=|: {1,9})["']?\$\{?(\w{1,255})""")


class StackSource(Mapping[str, str]):
    """The base of mappings that hold a stack's own variables, with those to be generated."""

    recipes: Mapping[str, Recipe] = {}


class StoredVariables(StackSource):
    """Plain variables with their values, and secret ones, whose lookup raises an error."""

    def __init__(
        self,
        values: Mapping[str, str],
        secrets: Collection[str] = (),
        recipes: Mapping[str, Recipe] = {},
    ) -> None:
        """Take the plain variables, and the names of the secret ones."""
        self._values = values
        self.recipes = {n: r for n, r in recipes.items() if n not in values and n not in secrets}
        self.secrets = frozenset(secrets).union(self.recipes)

    @override
    def __getitem__(self, name: str) -> str:
        if name in self.secrets:
            raise SecretVariableError(name)
        return self._values[name]

    @override
    def __contains__(self, name: object) -> bool:
        return name in self.secrets or name in self._values

    @override
    def __iter__(self) -> Iterator[str]:
        return iter([*self._values, *sorted(self.secrets)])

    @override
    def __len__(self) -> int:
        return len(self._values) + len(self.secrets)


def list_recipes(variables: Mapping[str, str]) -> dict[str, Recipe]:
    """Return how the leader makes the variables that the stack lacks."""
    sources = variables.sources if isinstance(variables, Variables) else ()
    return {n: r for s in sources if isinstance(s, StackSource) for n, r in s.recipes.items()}


def read_stand_in(variables: Variables) -> dict[str, str]:
    """Return the stack's variables as the content of its `.env`; secret ones are references."""
    own = Variables({}, *(s for s in variables.sources if isinstance(s, StackSource)))
    referring = own.with_references()
    found = {name: referring[name] for name in sorted(own) if name != HOST_VARIABLE}
    variables.found.update(found)
    variables.add(sum(len(name) + len(value) for name, value in found.items()))
    return found


def complete_dotenv(given: Mapping[str, str], variables: Variables) -> dict[str, str]:
    """Add the stack's variables to a `.env` that only has changes; secret ones stay references.

    One that both have gets the value of `${NAME}`, so `list_overridden` notices each change.
    """
    own = read_stand_in(variables)
    plain = (name for name in given if name in own and not find_references(own[name]))
    return {**given, **own} | {name: variables.with_references()[name] for name in plain}


def is_delivered(manifest: Mapping[str, Any], path: str) -> bool:
    """Tell whether tasks get a file of the project: as a mount, a secret or a config."""
    mounts = (row for keys in manifest["services"].values() for row in keys.get("volumes", ()))
    files = (
        row for section in ("secrets", "configs") for row in manifest.get(section, {}).values()
    )
    return any(row.get("type") == PROJECT_MOUNT and row["source"] == path for row in mounts) or any(
        row.get("file") == path for row in files
    )


def list_passed_on(manifest: Mapping[str, Any]) -> set[str]:
    """Return the variables that services and builds take from outside, by their name alone."""
    return {
        name
        for service in manifest["services"].values()
        for values in (service.get("environment"), service.get("build", {}).get("args"))
        for name, value in (values or {}).items()
        if value is None
    }


def list_overridden(
    variables: Variables, stored: Mapping[str, str], is_chosen: Callable[[str], bool]
) -> dict[str, Substitution]:
    """After a load, return the variables that do not get their stored values.

    `is_chosen` tells whether a value is from the shell, or from a file that a flag names.
    """
    found, values = {}, variables.with_references()
    for name in sorted(variables.found.intersection(stored)):
        if Variables(stored).is_secret(name):
            if not find_references(values[name]):
                found[name] = Substitution.SECRET
        elif values[name] != stored[name]:
            found[name] = Substitution.SHELL if is_chosen(name) else Substitution.DOTENV
    return found


def list_unset(
    variables: Variables, last_used: Collection[str], empty: Collection[str], texts: Iterable[str]
) -> dict[str, Substitution]:
    """After a load, return the variables that have lost their values, and unset passwords.

    `empty` names further variables that have no default, and `texts` are the compose files.
    """
    lacking = variables.missing.union(empty) - variables.found
    found = {
        name: Substitution.EMPTY
        if name in variables.unset or name in empty
        else Substitution.DEFAULT
        for name in lacking.intersection(last_used)
    }
    assignments = (pair for text in texts if variables.unset for pair in _ASSIGNMENT.findall(text))
    passwords = {name for key, name in assignments if is_password_name(key)}
    found |= {
        name: Substitution.EMPTY
        for name in variables.unset
        if name in passwords or is_password_name(name)
    }
    return dict(sorted(found.items()))
