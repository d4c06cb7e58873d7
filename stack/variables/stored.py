"""The variables that a cluster keeps with a stack, as compose files see them. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

from proto.deployments.gitwire import HOST_VARIABLE
from proto.deployments.stacks import Substitution
from proto.marks import override
from stack.variables.interpolation import SecretVariableError, Variables
from stack.variables.secret_references import find_references


class StackSource(Mapping[str, str]):
    """The base of mappings that hold a stack's own variables."""


class StoredVariables(StackSource):
    """Plain variables with their values, and secret ones, whose lookup raises an error."""

    def __init__(self, values: Mapping[str, str], secrets: Collection[str] = ()) -> None:
        """Take the plain variables, and the names of the secret ones."""
        self._values = values
        self._secrets = frozenset(secrets)

    @override
    def __getitem__(self, name: str) -> str:
        if name in self._secrets:
            raise SecretVariableError(name)
        return self._values[name]

    @override
    def __contains__(self, name: object) -> bool:
        return name in self._secrets or name in self._values

    @override
    def __iter__(self) -> Iterator[str]:
        return iter([*self._values, *sorted(self._secrets)])

    @override
    def __len__(self) -> int:
        return len(self._values) + len(self._secrets)


def read_stand_in(variables: Variables) -> dict[str, str]:
    """Return the stack's variables as the content of its `.env`; secret ones are references."""
    own = Variables({}, *(s for s in variables.sources if isinstance(s, StackSource)))
    referring = own.with_references()
    found = {name: referring[name] for name in sorted(own) if name != HOST_VARIABLE}
    variables.found.update(found)
    variables.add(sum(len(name) + len(value) for name, value in found.items()))
    return found


def complete_dotenv(given: Mapping[str, str], variables: Variables) -> dict[str, str]:
    """Add the stack's variables to a `.env` that only has changes; secret ones stay references."""
    own = read_stand_in(variables)
    return own | {k: v for k, v in given.items() if not find_references(own.get(k, ""))}


def describe_overridden(variables: Variables, stored: Mapping[str, str]) -> list[str]:
    """After a load, name the secret variables for which another value was taken."""
    return [
        f"the shell or an env file overrides the stack's secret variable {name}, and a spec that "
        "uses that value shows it: unset it there to use the stored one"
        for name in sorted(variables.found)
        if Variables(stored).is_secret(name)
        and not find_references(variables.with_references()[name])
    ]


def describe_lacking(variables: Variables, last_used: Collection[str]) -> list[str]:
    """After a load, name the variables that the last deployment had, and this one would lack."""
    return [
        f"the variable {name} is not set, but the last deployment had it: set it, or remove it "
        "from the file"
        for name in sorted(variables.missing.intersection(last_used) - variables.found)
    ]


def list_passed_on(manifest: Mapping[str, Any]) -> set[str]:
    """Return the variables that services and builds take from outside, by their name alone."""
    return {
        name
        for service in manifest["services"].values()
        for values in (service.get("environment"), service.get("build", {}).get("args"))
        for name, value in (values or {}).items()
        if value is None
    }


def list_substitutions(
    variables: Variables,
    stored: Mapping[str, str],
    last_used: Collection[str],
    *,
    passed_on: Collection[str],
    is_chosen: Callable[[str], bool],
) -> dict[str, Substitution]:
    """After a load, return the variables that do not get their stored or last values.

    `is_chosen` tells whether a value is from the shell, or from a file that a flag names.
    """
    found, values = {}, variables.with_references()
    for name in sorted(variables.found.intersection(stored)):
        if Variables(stored).is_secret(name):
            if not find_references(values[name]):
                found[name] = Substitution.SECRET
        elif values[name] != stored[name]:
            found[name] = Substitution.SHELL if is_chosen(name) else Substitution.DOTENV
    for name in sorted(variables.missing.intersection(last_used) - variables.found):
        is_empty = name in variables.unset or name in passed_on
        found[name] = Substitution.EMPTY if is_empty else Substitution.DEFAULT
    return found
