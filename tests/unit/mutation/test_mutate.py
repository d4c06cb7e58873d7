"""The mutants are what a person could write by error, each under a name of its own."""

import ast
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]

SOURCE = '''
class Counter:
    """Counts."""

    limit: int = 3

    def add(self, number: int) -> bool:
        """Add, up to the limit."""
        assert number >= 0
        if self.total + number <= self.limit and self.is_open:
            self.total += number
            return True
        if not self.is_open:
            raise ValueError("closed after 7")
        return False
'''

_SUM = "self.total + number <= self.limit and self.is_open"
KEYS = [
    "m Counter: limit: int = 3 -> limit: int = 4",
    "m Counter: limit: int = 3 -> limit: int = 2",
    f"m Counter.add: {_SUM} -> True",
    f"m Counter.add: {_SUM} -> False",
    f"m Counter.add: {_SUM} -> self.total + number <= self.limit or self.is_open",
    f"m Counter.add: {_SUM} -> self.is_open",
    f"m Counter.add: {_SUM} -> self.total + number <= self.limit",
    f"m Counter.add: {_SUM} -> self.total + number < self.limit and self.is_open",
    f"m Counter.add: {_SUM} -> self.total - number <= self.limit and self.is_open",
    "m Counter.add: self.total += number -> pass",
    "m Counter.add: self.total += number -> self.total -= number",
    "m Counter.add: return True -> pass",
    "m Counter.add: return True -> return False",
    "m Counter.add: not self.is_open -> True",
    "m Counter.add: not self.is_open -> False",
    "m Counter.add: not self.is_open -> self.is_open",
    "m Counter.add: raise ValueError('closed after 7') -> pass",
    "m Counter.add: return False -> return True",
]


def test_every_small_mistake(mutate):
    """Comparisons, numbers, conditions and statements; neither assertions nor text."""
    assert [mutant.key for mutant in mutate.mutants_of(SOURCE, "m")] == KEYS


def test_one_mistake_each(mutate):
    """The change that the key tells is in the source, and nothing else is changed."""
    original = ast.unparse(ast.parse(SOURCE)).splitlines()
    for mutant in mutate.mutants_of(SOURCE, "m"):
        lines = ast.unparse(mutate.mutated(SOURCE, mutant.number)).splitlines()
        assert len(lines) == len(original)
        differing = [pair for pair in zip(original, lines, strict=True) if pair[0] != pair[1]]
        assert len(differing) == 1, mutant.key
        assert mutant.key.split(": ", 1)[1].rsplit(" -> ", 1)[1] in differing[0][1]


@pytest.mark.parametrize(
    "source",
    [
        "class CoreConfig:\n    ticks: int = 3\n",
        "def check(self):\n    if self.a > 1:\n        raise ValueError\n",
        "def f(a):\n    assert_never(a)\n",
        "def f(a):\n    b = zip(a, a, strict=True)\n",
        "def f(a):\n    return None\n",
    ],
)
def test_what_no_test_should_tell_stays(mutate, source):
    """Choices, checks, and what makes no difference."""
    assert mutate.mutants_of(source, "m") == []


def test_marks_tell_which_statements_were_reached(mutate):
    """Each mutant lies in a statement that has a mark of its own."""
    tree, places = mutate.marked(SOURCE, "hits")
    names = {"hits": bytearray(len(places))}
    exec(compile(tree, "marked", "exec"), names)
    counter = names["Counter"]()
    counter.total, counter.is_open = 3, True
    assert counter.add(1) is False
    reached = [SOURCE.splitlines()[line - 1].strip() for line, _ in places]
    reached = [text for text, hit in zip(reached, names["hits"], strict=True) if hit]
    assert reached == [
        '"""Add, up to the limit."""',
        "assert number >= 0",
        "if self.total + number <= self.limit and self.is_open:",
        "if not self.is_open:",
        "return False",
    ]
    inside = [m for m in mutate.mutants_of(SOURCE, "m") if m.scope == "Counter.add"]
    assert {mutant.statement for mutant in inside} <= set(places)


def test_the_same_mistake_twice_has_two_names(mutate):
    """A reason for one says nothing about the other."""
    source = "def f(a):\n    g(a)\n    g(a)\n"
    keys = [mutant.key for mutant in mutate.mutants_of(source, "m")]
    assert keys == ["m f: g(a) -> pass", "m f: g(a) -> pass #2"]


@pytest.mark.parametrize(
    "path", sorted((ROOT / "raft" / "core").glob("*.py")), ids=lambda p: p.stem
)
def test_mutants_of_the_core_compile(mutate, path):
    """And no two have one name."""
    source = path.read_text()
    mutants = mutate.mutants_of(source, path.stem)
    for mutant in mutants[:: 1 + len(mutants) // 10]:
        compile(mutate.mutated(source, mutant.number), "mutant", "exec")
    assert len({mutant.key for mutant in mutants}) == len(mutants)
