"""Plants each mistake of `mistakes.py`, and checks that the test of its safety rule fails."""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Iterator

import pytest
from mistakes import MISTAKES
from trials import ARGUMENTS, ROOT, Probe

from proto.errors import InvariantViolationError
from tests.support.planting import StaleMistakeError, plant_mistake

_TESTS = ROOT / "tests" / "unit" / "raft_core" / "safety"
# Any other exception, such as a NameError, means that the mistake is badly written.
_DETECTIONS = (AssertionError, InvariantViolationError, pytest.fail.Exception)


class Rules:
    """A pytest plugin that tries the mistakes in place of the usual test loop."""

    def __init__(self) -> None:
        """Start without results."""
        self._is_detected = False

    def pytest_runtest_makereport(self, call: pytest.CallInfo) -> None:
        """Note whether a test has detected the planted mistake."""
        if call.excinfo is not None and call.excinfo.errisinstance(_DETECTIONS):
            self._is_detected = True

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        """Print each problem, and fail the session if there is one."""
        cases = defaultdict(list)
        for item in session.items:
            cases[item.originalname].append(Probe(item.nodeid, -1, item))
        names = sorted({*cases, *MISTAKES})
        problems = [f"{name}: {text}" for name in names for text in self._check(name, cases[name])]
        count = sum(map(len, MISTAKES.values()))
        print(
            *problems, f"{len(names)} rules, {count} mistakes, {len(problems)} problems", sep="\n"
        )
        session.testsfailed = len(problems)
        return True

    def _check(self, name: str, cases: list[Probe]) -> Iterator[str]:
        if not cases or not MISTAKES.get(name):
            yield "needs both a test and a mistake"
            return
        if any(case.fails() for case in cases):
            yield "fails without a mistake"
            return
        for function, old, new in MISTAKES[name]:
            try:
                with plant_mistake(function, old, new):
                    is_detected = self._detects(cases)
            except StaleMistakeError as error:
                yield str(error)
            else:
                if not is_detected:
                    yield f"does not detect {new!r} for {old!r} in {function.__qualname__}"

    def _detects(self, cases: list[Probe]) -> bool:
        self._is_detected = False
        return any(case.fails() and self._is_detected for case in cases)


if __name__ == "__main__":
    sys.exit(pytest.main([*ARGUMENTS, "-s", "-p", "no:terminalreporter", str(_TESTS)], [Rules()]))
