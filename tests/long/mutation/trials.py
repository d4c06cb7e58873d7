"""Tries mutants in forks of one warm process, the likeliest checks first.

A *probe* is one test, or one seed of the simulator. Before the first mutant each runs once with the
real code, and it is noted which statements it reaches: a mutant meets only those that reach its
own, first what found others in the same function, then what is cheap. A fork puts the mutated code
in the place of the function's and stops at the first failure. Where that does not do (a class's
attributes), the fork imports the package anew.
"""

from __future__ import annotations

import hashlib
import importlib.util
import multiprocessing
import os
import resource
import signal
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from importlib.abc import InspectLoader, MetaPathFinder
from importlib.machinery import ModuleSpec
from multiprocessing.connection import Connection, wait
from pathlib import Path
from types import CodeType, FunctionType, ModuleType

import msgspec
import pytest
from hypothesis import Phase, settings
from mutate import Mutant, marked, mutated

from tests.sim.raft.run import run_seed

ROOT = Path(__file__).parents[3]
SURVIVED = "survived"
ENDLESS = "ran for too long"
BY_IMPORT = "a test after a new import"
# A mutant may run for ever, or ask for all memory. Time is the processor's: others may be busy.
_SECONDS_MIN = 3.0
_SLOWNESS_MAX = 30.0
_IMPORT_SECONDS_MAX = 60.0
_WALL_SECONDS_MAX = 600
_MEMORY_BYTES_MAX = 2 << 30
_HITS = "_statements_reached"
# What is imported already is so on purpose.
ARGUMENTS = (
    *("-q", "--tb=no", "-p", "no:cacheprovider"),
    *("-W", "ignore::pytest.PytestAssertRewriteWarning"),
)


class Verdict(msgspec.Struct, frozen=True):
    """What became of a mutant.

    Attributes:
        key: the mutant's.
        basis: a hash of the module and of all that tested it.
        fate: `SURVIVED`, or the probe that found it.
    """

    key: str
    basis: str
    fate: str


class Probe(msgspec.Struct):
    """One check: a test, or a seed if `test` is None."""

    name: str
    seed: int
    test: pytest.Item | None
    seconds: float = 0.0

    def fails(self) -> bool:
        """Run it."""
        if self.test is None:
            return bool(run_seed(self.seed).failure)
        session = self.test.session
        before = session.testsfailed
        self.test.ihook.pytest_runtest_protocol(item=self.test, nextitem=None)
        return session.testsfailed > before


class Examples:
    """Settings of the property tests: every mutant meets the same examples.

    A failure is not made smaller, nor remembered.
    """

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection(self) -> None:
        """Come after `conftest.py` and before the tests."""
        phases = (Phase.explicit, Phase.generate)
        settings.register_profile(
            "mutants", settings(derandomize=True, database=None, phases=phases)
        )
        settings.load_profile("mutants")


class Bench:
    """The probes, and which statements of the core each of them reaches."""

    def __init__(self, session: pytest.Session, core: Path, seeds: int) -> None:
        """Run everything once with the real code."""
        self.seeds = seeds
        self.tests = sorted({str(item.path) for item in session.items})
        self.probes = [Probe(item.nodeid, -1, item) for item in session.items]
        self.probes += [Probe(f"seed {seed}", seed, None) for seed in range(seeds)]
        self.paths = sorted(core.glob("*.py"))
        receiver, sender = multiprocessing.Pipe(duplex=False)
        process = _fork(self._measure, sender)
        try:
            seconds, self.reached = receiver.recv()
        finally:
            process.join()
        for probe, taken in zip(self.probes, seconds, strict=True):
            probe.seconds = taken

    def _measure(self, answer: Connection) -> None:
        """Send the seconds of each probe, and the numbers of those that reach each statement."""
        places, hits = [], []
        for path in self.paths:
            module = _module(path)
            tree, statements = marked(path.read_text(), _HITS)
            setattr(module, _HITS, bytearray(len(statements)))
            hits.append(getattr(module, _HITS))
            places.append([(path.stem, place) for place in statements])
            for name, code in _functions(compile(tree, str(path), "exec")):
                function = _function(module, name)
                if function is not None:
                    function.__code__ = code
        seconds = []
        reached: dict[tuple[str, tuple[int, int]], list[int]] = defaultdict(list)
        for number, probe in enumerate(self.probes):
            for each in hits:
                each[:] = bytes(len(each))
            start = time.process_time()
            if probe.fails():
                raise AssertionError(f"{probe.name} fails without a mistake")
            seconds.append(time.process_time() - start)
            for those, each in zip(places, hits, strict=True):
                for place, is_hit in zip(those, each, strict=True):
                    if is_hit:
                        reached[place].append(number)
        answer.send((seconds, dict(reached)))

    def basis(self, path: Path) -> str:
        """Hash a module, and what tests it."""
        digest = hashlib.sha256(path.read_bytes())
        for file in [*self.tests, *sorted(map(str, (ROOT / "tests/sim/raft").glob("*.py")))]:
            digest.update(Path(file).read_bytes())
        digest.update(str(self.seeds).encode())
        return digest.hexdigest()[:16]


class Trials:
    """Tries mutants, and learns which probes find most."""

    def __init__(self, bench: Bench, known: dict[str, Verdict], jobs: int) -> None:
        """Go on from what is known."""
        self._bench = bench
        self._known = known
        self._jobs = jobs
        self._numbers = {probe.name: number for number, probe in enumerate(bench.probes)}
        self._found: defaultdict[str, Counter[int]] = defaultdict(Counter)

    def run(self, mutants: list[tuple[Path, Mutant]]) -> Iterator[tuple[Path, Mutant, Verdict]]:
        """Yield the verdict on each mutant when it is known."""
        bases = {path: self._bench.basis(path) for path in {path for path, _ in mutants}}
        running: dict[Connection, tuple[Path, Mutant, multiprocessing.Process]] = {}
        waiting = list(reversed(mutants))
        while waiting or running:
            while waiting and len(running) < self._jobs:
                path, mutant = waiting.pop()
                verdict = self._known.get(mutant.key)
                if verdict is not None and verdict.basis == bases[path]:
                    self._learn(mutant, verdict.fate)
                    yield path, mutant, verdict
                    continue
                receiver, sender = multiprocessing.Pipe(duplex=False)
                order = self._order(path, mutant)
                process = _fork(self._try, sender, path, mutant, order)
                running[receiver] = path, mutant, process
            if not running:
                break  # The last ones were all known, and `wait` would never return.
            for receiver in wait(list(running)):
                path, mutant, process = running.pop(receiver)
                try:
                    fate = receiver.recv()
                except EOFError:
                    fate = ENDLESS
                process.join()
                receiver.close()
                self._learn(mutant, fate)
                yield path, mutant, Verdict(mutant.key, bases[path], fate)

    def _learn(self, mutant: Mutant, fate: str) -> None:
        if fate in self._numbers:
            self._found[mutant.scope][self._numbers[fate]] += 1

    def _order(self, path: Path, mutant: Mutant) -> list[int]:
        """Return the probes that can find a mutant, the likeliest for its time first."""
        probes = self._bench.probes
        reaching = self._bench.reached.get((path.stem, mutant.statement), [])
        found = self._found[mutant.scope]
        former = self._known.get(mutant.key)
        first = self._numbers.get(former.fate, -1) if former is not None else -1

        def worth(number: int) -> tuple[bool, float]:
            return number == first, (found[number] + 0.1) / (probes[number].seconds + 0.001)

        return sorted(reaching, key=worth, reverse=True)

    def _try(self, answer: Connection, path: Path, mutant: Mutant, order: list[int]) -> None:
        """Run the probes against a mutant, in a process that is lost to anything else."""
        code = compile(mutated(path.read_text(), mutant.number), str(path), "exec")
        if not _put(_module(path), mutant.scope, code):
            answer.send(_fate_by_import(path, code, self._bench))
            return
        for number in order:
            probe = self._bench.probes[number]
            limit = max(_SECONDS_MIN, _SLOWNESS_MAX * probe.seconds)
            signal.setitimer(signal.ITIMER_VIRTUAL, limit)
            if _is_found(probe):
                answer.send(probe.name)
                return
        answer.send(SURVIVED)


def _is_found(probe: Probe) -> bool:
    try:
        return probe.fails()
    except BaseException:  # noqa: BLE001 -- whatever a mutant raises has found it
        return True


def _fork(target, answer: Connection, *arguments: object) -> multiprocessing.Process:
    context = multiprocessing.get_context("fork")
    process = context.Process(target=_quietly, args=(target, answer, *arguments))
    process.start()
    answer.close()
    return process


def _quietly(target, answer: Connection, *arguments: object) -> None:
    """Be nice, within bounds, and silent."""
    resource.setrlimit(resource.RLIMIT_AS, (_MEMORY_BYTES_MAX, _MEMORY_BYTES_MAX))
    signal.alarm(_WALL_SECONDS_MAX)
    target(answer, *arguments)


def _module(path: Path) -> ModuleType:
    return importlib.import_module(f"raft.core.{path.stem}")


def _functions(code: CodeType) -> Iterator[tuple[str, CodeType]]:
    """Yield the code of each function, with its name in the module."""
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield inner.co_qualname, inner
            yield from _functions(inner)


def _function(module: ModuleType, name: str) -> FunctionType | None:
    """Return the function or method of this name; of a nested one, None."""
    found: object = module
    for part in name.split("."):
        found = vars(found).get(part) if isinstance(found, type | ModuleType) else None
    if isinstance(found, property):
        found = found.fget
    if isinstance(found, classmethod | staticmethod):
        found = found.__func__
    return found if isinstance(found, FunctionType) else None


def _put(module: ModuleType, scope: str, code: CodeType) -> bool:
    """Give a function its mutated code; return False if that cannot be done in place."""
    function = _function(module, scope)
    if function is None:
        return False
    mutated_code = dict(_functions(code))[scope]
    if len(mutated_code.co_freevars) != len(function.__code__.co_freevars):
        return False
    function.__code__ = mutated_code
    return True


class _Loader(InspectLoader):
    def __init__(self, code: CodeType) -> None:
        self._code = code

    def get_source(self, fullname: str) -> None:
        """Keep it: nobody asks."""

    def get_code(self, fullname: str) -> CodeType:  # noqa: ARG002 -- the protocol's
        return self._code


class _Finder(MetaPathFinder):
    """Gives the mutant for the module that it is a mutant of."""

    def __init__(self, path: Path, code: CodeType) -> None:
        self._name = f"raft.core.{path.stem}"
        self._loader = _Loader(code)

    def find_spec(self, fullname, path=None, target=None) -> ModuleSpec | None:  # noqa: ARG002
        if fullname != self._name:
            return None
        return importlib.util.spec_from_loader(fullname, self._loader)


def _fate_by_import(path: Path, code: CodeType, bench: Bench) -> str:
    """Import the package and the tests anew, with the mutant in its place, and run them."""
    signal.setitimer(signal.ITIMER_VIRTUAL, _IMPORT_SECONDS_MAX)
    for name in list(sys.modules):
        if name.split(".")[0] in ("raft", "tests"):
            del sys.modules[name]
    sys.meta_path.insert(0, _Finder(path, code))
    null = os.open(os.devnull, os.O_WRONLY)
    os.dup2(null, 1)
    os.dup2(null, 2)
    try:
        if (
            pytest.main(["-x", *ARGUMENTS, *bench.tests], plugins=[Examples()])
            != pytest.ExitCode.OK
        ):
            return BY_IMPORT
        run = importlib.import_module("tests.sim.raft.run").run_seed
        for seed in range(bench.seeds):
            if run(seed).failure:
                return f"seed {seed}"
    except BaseException:  # noqa: BLE001 -- whatever a mutant raises has found it
        return BY_IMPORT
    return SURVIVED
