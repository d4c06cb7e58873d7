"""The measurement with undone fixes still works."""

from itertools import chain

from tests.sim.cluster.undone.run import PAST_FIXES, find_culprits
from tests.support.planting import compile_mistake


def test_each_fix_can_be_undone_beside_all_others():
    """If you rewrite a function that a mistake quotes, update the mistake."""
    mistakes = list(chain(*PAST_FIXES.values()))
    assert len({function for function, _, _ in mistakes}) == len(mistakes)
    for function, old, new in mistakes:
        assert compile_mistake(function, old, new).co_freevars == function.__code__.co_freevars


def test_only_fixes_that_fail_alone_count():
    """Here `a` and `b` fail only together."""

    def find_failure(fixes):
        return "".join(sorted({"d", "f"} & set(fixes))) or "both" * ({"a", "b"} <= set(fixes))

    assert find_culprits(list("abcdefg"), find_failure) == {"d": "d", "f": "f"}
