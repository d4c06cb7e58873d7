"""Undoes past fixes, and reports which of them the simulator finds; see ../README.md.

One pass serves all fixes: each story is played with all those undone that are not found yet. A fix
counts once a story fails with it alone undone, and passes with none undone.
"""

import argparse
import contextlib
import functools
import itertools
import multiprocessing
import sys
import time
from typing import NamedTuple

from tests.sim.cluster.kinds import draw_any_story
from tests.sim.cluster.play import play
from tests.sim.cluster.run import STORIES_PER_PROCESS, add_drawing_options, prepare_process
from tests.sim.cluster.undone.first import FIRST_DRAW
from tests.sim.cluster.undone.second import SECOND_DRAW
from tests.support.planting import plant_mistake

PAST_FIXES = FIRST_DRAW | SECOND_DRAW
_NO_FIX = "no fix undone"
_IS_FOUND = multiprocessing.RawArray("b", len(PAST_FIXES))


class _Trial(NamedTuple):
    """`failures` are by fix, or `_NO_FIX` has the story's own."""

    seed: int
    cpu_seconds: float
    failures: dict[str, str]


def find_culprits(fixes, find_failure):
    """Given fixes that together fail, return those that do so alone, each with its failure."""
    culprits = {}
    for half in (fixes[: len(fixes) // 2], fixes[len(fixes) // 2 :]):
        if half and (failure := find_failure(half)):
            culprits |= {half[0]: failure} if len(half) == 1 else find_culprits(half, find_failure)
    return culprits


def _try_story(options, seed):
    story = draw_any_story(seed, options.kind, options.features)

    def find_failure(fixes):
        with contextlib.ExitStack() as stack:
            for mistake in itertools.chain(*map(PAST_FIXES.get, fixes)):
                stack.enter_context(plant_mistake(*mistake))
            return play(seed, story).kind

    fixes = [fix for number, fix in enumerate(PAST_FIXES) if not _IS_FOUND[number]]
    began = time.process_time()
    has_failed = find_failure(fixes)
    trial = _Trial(seed, time.process_time() - began, {})
    if has_failed:
        own = find_failure(())
        trial.failures.update({_NO_FIX: own} if own else find_culprits(fixes, find_failure))
    for number, fix in enumerate(PAST_FIXES):
        _IS_FOUND[number] |= fix in trial.failures
    return trial


def _search(options, chosen):
    """Yield each fix when it is found, with its story's seed, its failure and the time so far."""
    _IS_FOUND[:] = [fix not in chosen for fix in PAST_FIXES]
    missing, cpu_minutes = set(chosen), 0.0
    # No story takes less than half a second.
    seeds = range(options.seed, options.seed + int(120 * options.minutes) + 1)
    context = multiprocessing.get_context("fork")
    with context.Pool(options.jobs, maxtasksperchild=STORIES_PER_PROCESS) as pool:
        for trial in pool.imap(functools.partial(_try_story, options), seeds):
            cpu_minutes += trial.cpu_seconds / 60
            if cpu_minutes > options.minutes or not missing:
                return
            for fix in sorted(trial.failures.keys() & {*missing, _NO_FIX}):
                missing.discard(fix)
                yield fix, f"seed {trial.seed}, {cpu_minutes:.1f} minutes: {trial.failures[fix]}"


def main():
    """Exit with 1 if a story fails although no fix is undone."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commits", nargs="*", help="only these fixes")
    add_drawing_options(parser)
    parser.set_defaults(minutes=20)
    options = parser.parse_args()
    prepare_process()
    chosen = [fix for fix in PAST_FIXES if fix.startswith(tuple(options.commits) or "")]
    if unknown := [c for c in options.commits if not any(fix.startswith(c) for fix in chosen)]:
        parser.error(f"in neither draw: {' '.join(unknown)}")
    found = set()
    for fix, finding in _search(options, chosen):
        print(f"{fix}: {finding}", flush=True)
        found.add(fix)
    for fix in (fix for fix in chosen if fix not in found):
        print(f"{fix}: not found")
    for name, draw in (("first", FIRST_DRAW.keys()), ("second", SECOND_DRAW.keys())):
        print(f"{name} draw: {len(draw & found)} of {len(draw & chosen)} found")
    sys.exit(_NO_FIX in found)


if __name__ == "__main__":
    main()
