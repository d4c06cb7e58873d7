"""Fetches the variables that the cluster keeps with a stack, if its files need any."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Any, override

from cli.commands.stacks.objects import stack_path
from cli.program import Console
from stack.loading.generated import find_recipes
from stack.variables.stored import StackSource, StoredVariables


class ClusterVariables(StackSource):
    """A stack's variables. The daemon is asked at the first lookup."""

    def __init__(self, console: Console, stack: str, files: Iterable[tuple[str, str]]) -> None:
        """Begin without a request; `stack` is "" if it has no name. `files` may generate some."""
        self._console = console
        self._stack = stack
        self.recipes = find_recipes(files)

    @cached_property
    def answer(self) -> Any:
        """The daemon's JSON, with those yet to be generated; None if the stack has no name."""
        if not self._stack:
            return None
        answer = self._console.engine.get(stack_path(self._stack, "variables"))
        lacking = self.recipes.keys() - {row["Name"] for row in answer["Variables"]}
        answer["Variables"] += ({"Name": name, "Secret": True} for name in sorted(lacking))
        return answer

    @cached_property
    def _stored(self) -> StoredVariables:
        rows = self.answer["Variables"] if self.answer else ()
        values = {row["Name"]: row["Value"] for row in rows if not row["Secret"]}
        return StoredVariables(values, [row["Name"] for row in rows if row["Secret"]], self.recipes)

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
