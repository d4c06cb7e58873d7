"""The variables that a cluster keeps with a stack, as compose files see them. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from proto.marks import override
from stack.variables import SecretVariableError, Variables


class StoredVariables(Mapping[str, str]):
    """Plain variables with their values, and secret ones, whose lookup is an error."""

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


def describe_lacking(variables: Variables, last_used: Collection[str]) -> list[str]:
    """After a load, name the variables that the last deployment had, and this one would lack."""
    return [
        f"the variable {name} is not set, but the last deployment had it: set it, or remove it "
        "from the file"
        for name in sorted(variables.missing.intersection(last_used) - variables.found)
    ]
