"""Fetches the variables that the cluster keeps with a stack, if its files need any."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cached_property
from typing import Any, override

from cli.commands.stacks.objects import stack_path
from cli.program import Console
from stack.variables.stored import StackSource, StoredVariables


class ClusterVariables(StackSource):
    """A stack's variables. The daemon is asked at the first lookup."""

    def __init__(self, console: Console, find_name: Callable[[], str]) -> None:
        """Begin without a request; `find_name` returns the stack's name, or "" if it has none."""
        self._console = console
        self._find_name = find_name

    @cached_property
    def answer(self) -> Any:
        """The daemon's JSON; None if the stack has no name."""
        if not (name := self._find_name()):
            return None
        return self._console.engine.get(stack_path(name, "variables"))

    @cached_property
    def _stored(self) -> StoredVariables:
        rows = self.answer["Variables"] if self.answer else ()
        values = {row["Name"]: row["Value"] for row in rows if not row["Secret"]}
        return StoredVariables(values, [row["Name"] for row in rows if row["Secret"]])

    @override
    def __getitem__(self, name: str) -> str:
        return self._stored[name]

    @override
    def __contains__(self, name: object) -> bool:
        return name in self._stored

    @override
    def __iter__(self) -> Iterator[str]:
        return iter(self._stored)

    @override
    def __len__(self) -> int:
        return len(self._stored)
